//! Fields of a certificate: common name, alternative names, validity and serial number.
//!
//! `verify` decides whether it is trusted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use x509_parser::asn1_rs::{Class, Tag};
use x509_parser::error::X509Error;
use x509_parser::nom;
use x509_parser::prelude::{
    AttributeTypeAndValue, CertificateRevocationList, FromDer as _, GeneralName, X509Certificate,
    X509Name,
};

/// The common name; the last one if there are several, as in Go. Empty if there is none.
pub(super) fn common_name(der: &CertificateDer<'_>) -> String {
    let Some(certificate) = read(der) else {
        return String::new();
    };
    let last = certificate.subject().iter_common_name().last();
    last.and_then(attribute_text).unwrap_or_default()
}

/// Decodes the string types that Go 1.25 does, in the same way.
fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    // Go refuses these: they have the tag number of a string, but are another type.
    if value.class() != Class::Universal || value.header.is_constructed() {
        return None;
    }
    let bytes = attribute.as_slice();
    match value.tag() {
        // Latin-1.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        // UCS-2, which may end with a zero.
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks::<2>() else {
                return None;
            };
            let units = units.strip_suffix(&[[0, 0]]).unwrap_or(units);
            units.iter().map(|unit| char::from_u32(u16::from_be_bytes(*unit).into())).collect()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

/// The hosts that a certificate is valid for.
#[derive(Debug, Default, Eq, PartialEq)]
pub(super) struct Subjects {
    pub(super) names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
}

/// The subject alternative names.
pub(super) fn subjects(der: &CertificateDer<'_>) -> Subjects {
    let mut all = Subjects::default();
    let certificate = read(der);
    let extension = certificate
        .as_ref()
        .and_then(|certificate| certificate.subject_alternative_name().ok().flatten());
    for name in extension.iter().flat_map(|list| &list.value.general_names) {
        match name {
            GeneralName::DNSName(name) => all.names.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let any = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                all.addresses.extend(any);
            }
            _ => {}
        }
    }
    all
}

/// Whether a certificate is valid for a host name, which a wildcard may match, or an address.
pub(super) fn is_for(der: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(certificate) = ParsedCertificate::try_from(der) else {
        return false;
    };
    let Ok(name) = ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']')) else {
        return false;
    };
    verify_server_name(&certificate, &name).is_ok()
}

/// A certificate's validity period, in seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    not_before: i64,
    not_after: i64,
}

impl Validity {
    /// Returns `None` if the certificate is invalid.
    pub(super) fn of(der: &CertificateDer<'_>) -> Option<Self> {
        let certificate = read(der)?;
        Some(Self {
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
        })
    }

    pub(super) fn start(self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(self.not_before.max(0).cast_unsigned()))
    }

    pub(super) fn check(self, now: UnixTime) -> Result<(), rustls::CertificateError> {
        use rustls::CertificateError::{Expired, NotValidYet};
        let now = i64::try_from(now.as_secs()).map_err(|_| Expired)?;
        if now < self.not_before {
            return Err(NotValidYet);
        }
        if now > self.not_after {
            return Err(Expired);
        }
        Ok(())
    }
}

/// When a certificate expires, in seconds since 1970; `None` if it is invalid.
pub(super) fn expires_at(der: &CertificateDer<'_>) -> Option<i64> {
    Some(read(der)?.validity().not_after.timestamp())
}

/// When the first authority of a file expires. Of several certificates with the same subject and
/// key, the latest counts: it is a renewal, and verifies all that the others have signed.
pub(super) fn first_authority_expires_at(certificates: &[CertificateDer<'_>]) -> Option<i64> {
    let mut latest = BTreeMap::new();
    for certificate in certificates.iter().filter_map(read) {
        let authority = [certificate.subject().as_raw(), certificate.public_key().raw].concat();
        let end = certificate.validity().not_after.timestamp();
        let latest_end = latest.entry(authority).or_insert(end);
        *latest_end = end.max(*latest_end);
    }
    latest.into_values().min()
}

/// Identifies a certificate: a serial number is unique only for its issuer (RFC 5280 §4.1.2.2).
#[derive(Debug, Eq, Hash, PartialEq)]
pub(super) struct CertificateId {
    /// From [`comparable_name`].
    issuer: Arc<[u8]>,
    /// Without leading zeros.
    serial: Vec<u8>,
}

/// Returns `None` if the certificate is invalid.
pub(super) fn id(der: &CertificateDer<'_>) -> Option<CertificateId> {
    let certificate = read(der)?;
    let serial = significant(certificate.raw_serial()).to_vec();
    Some(CertificateId { issuer: comparable_name(certificate.issuer()), serial })
}

/// A name without the order, the case and the string types of its attributes. Some tools encode
/// the issuer's name again when they sign a list, which must still match its certificates.
fn comparable_name(name: &X509Name<'_>) -> Arc<[u8]> {
    let mut attributes = Vec::new();
    for attribute in name.iter_attributes() {
        let value = attribute.as_slice().to_ascii_lowercase();
        attributes.push([attribute.attr_type().as_bytes(), b"=", &value].concat());
    }
    attributes.sort();
    attributes.join(&0).into()
}

/// The certificates in a revocation list in DER.
pub(super) fn revoked_ids(list: &[u8]) -> Result<Vec<CertificateId>, nom::Err<X509Error>> {
    let (_, list) = CertificateRevocationList::from_der(list)?;
    let issuer = comparable_name(list.issuer());
    let mut ids = Vec::new();
    for revoked in list.iter_revoked_certificates() {
        let serial = significant(revoked.raw_serial()).to_vec();
        ids.push(CertificateId { issuer: issuer.clone(), serial });
    }
    Ok(ids)
}

pub(super) fn read<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, read)| read)
}

fn significant(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}

/// Request extension: the certificate of the client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClientCertificate {
    /// Empty if there is none.
    pub common_name: Arc<str>,
}

impl ClientCertificate {
    pub(super) fn of(der: &CertificateDer<'_>) -> Self {
        Self { common_name: common_name(der).into() }
    }
}

/// A short name for a key or for certificates, by which an operator can tell whether two differ.
pub fn fingerprint(content: &[u8]) -> String {
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, content);
    let start = hash.as_ref().first_chunk().expect("the hash has 32 bytes");
    format!("fingerprint {:08x}", u32::from_be_bytes(*start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{Pem, fixtures};
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair, SerialNumber};

    fn certificate(names: &[&str], common_name: Option<&str>) -> CertificateDer<'static> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if let Some(name) = common_name {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        params.serial_number = Some(SerialNumber::from_slice(&[0x80, 1]));
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().clone()
    }

    #[test]
    fn names_and_serial_number_of_a_certificate_are_read() {
        let der = certificate(&["a.example", "*.b.example", "10.1.2.3", "::1"], Some("root"));
        assert_eq!(common_name(&der), "root");
        let subjects = subjects(&der);
        assert_eq!(subjects.names, ["a.example", "*.b.example"]);
        let addresses: Vec<IpAddr> = vec!["10.1.2.3".parse().unwrap(), "::1".parse().unwrap()];
        assert_eq!(subjects.addresses, addresses);
        for host in ["a.example", "x.b.example", "10.1.2.3", "::1", "[::1]"] {
            assert!(is_for(&der, host), "{host}");
        }
        for host in ["b.example", "x.y.b.example", "10.1.2.4", "", "root"] {
            assert!(!is_for(&der, host), "{host}");
        }
        assert_eq!(id(&der).unwrap().serial, [0x80, 1], "without a sign's zero");
        assert_eq!(common_name(&certificate(&["a"], None)), "");
    }

    #[test]
    fn a_common_name_may_be_a_t61_or_bmp_string() {
        for file in ["t61-name.pem", "bmp-name.pem"] {
            let pem = Pem::parse(fixtures::text(file).as_bytes());
            assert_eq!(common_name(&pem.certificates().unwrap()[0]), "zoë_1", "{file}");
        }
        for (bytes, expected) in [
            (&b"\0a\0\0"[..], Some("a")),
            (b"\0a\0\0\0b", Some("a\0b")),
            (b"\0a\0", None),
            (b"\0a\xd8\0", None),
        ] {
            let value = x509_parser::asn1_rs::Any::from_tag_and_data(Tag::BmpString, bytes);
            let oid = x509_parser::oid_registry::OID_X509_COMMON_NAME;
            let attribute = AttributeTypeAndValue::new(oid, value);
            assert_eq!(attribute_text(&attribute).as_deref(), expected);
        }
    }

    #[test]
    fn only_a_primitive_universal_string_is_a_name() {
        // T61String, and the same tag number as constructed and as context-specific.
        for (tag, expected) in [(0x14, Some("root")), (0x34, None), (0x94, None)] {
            let der = [&[0x30, 11, 6, 3, 0x55, 4, 3, tag, 4][..], b"root"].concat();
            let (_, attribute) = AttributeTypeAndValue::from_der(&der).unwrap();
            assert_eq!(attribute_text(&attribute).as_deref(), expected, "{tag:#x}");
        }
    }

    #[test]
    fn the_encoding_of_the_issuer_does_not_change_the_id() {
        let id_for = |attributes: [(DnType, DnValue); 2]| {
            let mut params = CertificateParams::default();
            params.distinguished_name = rcgen::DistinguishedName::new();
            for (kind, value) in attributes {
                params.distinguished_name.push(kind, value);
            }
            params.serial_number = Some(SerialNumber::from(1));
            id(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der()).unwrap()
        };
        let organization = (DnType::OrganizationName, DnValue::from("example"));
        let printable = DnValue::PrintableString("CA".try_into().unwrap());
        let original = id_for([(DnType::CommonName, "ca".into()), organization.clone()]);
        assert_eq!(original, id_for([organization.clone(), (DnType::CommonName, printable)]));
        assert_ne!(original, id_for([(DnType::CommonName, "cb".into()), organization]));
    }

    #[test]
    fn a_certificate_has_a_validity_period() {
        use rustls::CertificateError::{Expired, NotValidYet};
        let der = certificate(&["a"], None);
        let at = |secs| {
            let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(secs));
            Validity::of(&der).unwrap().check(now)
        };
        assert_eq!(at(946_684_799), Err(NotValidYet));
        assert_eq!(at(946_684_800), Ok(()));
        assert_eq!(at(978_307_201), Err(Expired));
        assert_eq!(expires_at(&der), Some(978_307_200));
    }

    #[test]
    fn an_invalid_certificate_has_no_names() {
        let junk = CertificateDer::from(vec![0x30, 3, 1, 2, 3]);
        assert_eq!((common_name(&junk), id(&junk)), (String::new(), None));
        assert_eq!(subjects(&junk), Subjects::default());
        assert!(!is_for(&junk, "a"));
        assert!(revoked_ids(b"-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----").is_err());
        assert!(revoked_ids(b"").is_err());
    }
}
