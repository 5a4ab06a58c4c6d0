//! Creates certificate authorities and certificates, as files in a directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    RevokedCertParams, SerialNumber,
};

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    dir: PathBuf,
    /// Its certificate.
    pub pem: String,
    /// The file with its certificate.
    pub file: PathBuf,
}

/// A certificate and its key.
#[derive(Clone)]
pub struct Identity {
    /// The certificate's PEM file.
    pub cert: PathBuf,
    /// The key's PEM file.
    pub key: PathBuf,
    /// The serial number, by which it is revoked.
    pub serial: u64,
}

impl Authority {
    /// Creates an authority in `dir/NAME.pem`. What it signs goes to `dir`, too.
    pub fn new(dir: &Path, name: &str) -> Result<Self> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name = called(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let pem = params.self_signed(&key)?.pem();
        let file = dir.join(format!("{name}.pem"));
        fs::write(&file, &pem)?;
        Ok(Self { issuer: Issuer::new(params, key), dir: dir.to_owned(), pem, file })
    }

    /// The certificate of a server on this machine.
    pub fn server(&self) -> Result<Identity> {
        self.sign("server", "server", &["127.0.0.1"])
    }

    /// Signs for a common name, hosts, addresses and URIs. `file` names the files.
    pub fn sign(&self, file: &str, common_name: &str, hosts: &[&str]) -> Result<Identity> {
        let serial = fastrand::u64(1..);
        let names = hosts.iter().map(|host| (*host).to_owned());
        let (uris, hosts): (Vec<_>, Vec<_>) = names.partition(|name| name.contains('/'));
        let mut params = CertificateParams::new(hosts)?;
        for uri in uris {
            let uri = rcgen::SanType::URI(uri.try_into()?);
            params.subject_alt_names.push(uri);
        }
        params.distinguished_name = called(common_name);
        params.serial_number = Some(SerialNumber::from(serial));
        let key_pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let [cert, key] = ["crt", "key"].map(|end| self.dir.join(format!("{file}.{end}")));
        fs::write(&cert, params.signed_by(&key_pair, &self.issuer)?.pem())?;
        fs::write(&key, key_pair.serialize_pem())?;
        Ok(Identity { cert, key, serial })
    }

    /// Writes a certificate revocation list with one certificate.
    pub fn revoke(&self, identity: &Identity) -> Result<PathBuf> {
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(identity.serial),
            revocation_time: rcgen::date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2026, 1, 1),
            next_update: rcgen::date_time_ymd(2060, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let file = self.dir.join("revoked");
        // Newer etcd needs DER.
        fs::write(&file, list.signed_by(&self.issuer)?.der())?;
        Ok(file)
    }
}

impl Identity {
    /// Server flags for the client port if `prefix` is empty, for the peer port if it is `peer-`.
    pub fn flags(&self, prefix: &str) -> Vec<String> {
        vec![
            format!("--{prefix}cert-file={}", self.cert.display()),
            format!("--{prefix}key-file={}", self.key.display()),
        ]
    }
}

fn called(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}
