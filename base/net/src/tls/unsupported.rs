//! Names the features of certificates that etcd accepts and webpki cannot verify.
//!
//! This module only explains and warns: it never makes a certificate acceptable.
//!
//! TLS-5: a certificate that is refused for such a feature gets an error that names it, and the
//!     same feature is found in files without a handshake.
//!
//! Source: docs/compat.md, "Certificates".

use std::io;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, OtherError};
use x509_parser::oid_registry::Oid;
use x509_parser::prelude::{GeneralName, X509Certificate, X509Name, X509Version};

use super::certificate;
use super::key::{self, UnsupportedKey};

/// The extensions that webpki accepts as critical: key usage, alternative names, basic constraints,
/// name constraints, CRL distribution points, extended key usage, and signed timestamps.
const KNOWN_EXTENSIONS: [&str; 7] = [
    "2.5.29.15",
    "2.5.29.17",
    "2.5.29.19",
    "2.5.29.30",
    "2.5.29.31",
    "2.5.29.37",
    "1.3.6.1.4.1.11129.2.4.2",
];
/// With RSA, and with ECDSA.
const SHA_1_SIGNATURES: [&str; 2] = ["1.2.840.113549.1.1.5", "1.2.840.10045.4.1"];
/// The other side chooses the texts in its certificates, and they end up in the log.
const MAX_TEXT_CHARS: usize = 100;
/// The longest encoded OID or name that is formatted. The time to format an OID is quadratic, and
/// anybody who can connect chooses it.
const MAX_ENCODED_BYTES: usize = 1_024;
const TOO_LONG: &str = "(too long to print)";

/// A certificate, and a feature of it that webpki cannot verify.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "the certificate {subject:?} {feature}. Quorate does not support this: {}",
    feature.advice()
)]
pub(super) struct Unsupported {
    subject: String,
    feature: Feature,
}

#[derive(Clone, Debug, thiserror::Error)]
enum Feature {
    #[error("has X.509 version 1")]
    Version1,
    #[error("has the critical extension {0}")]
    CriticalExtension(String),
    #[error("has {0}")]
    Key(UnsupportedKey),
    #[error("is signed with SHA-1")]
    Sha1,
    #[error("has CA:TRUE, but identifies a client or a server")]
    AuthorityAsLeaf,
    #[error("has name constraints for directory names (dirName)")]
    DirectoryConstraint,
    #[error("has name constraints for URIs")]
    UriConstraint,
    #[error("has name constraints for email addresses")]
    EmailConstraint,
}

impl Feature {
    fn advice(&self) -> &'static str {
        match self {
            Self::Version1 => "reissue it with an extension, such as subjectAltName",
            Self::CriticalExtension(_) => "reissue it without marking the extension as critical",
            Self::Key(_) => "replace it by one with another key",
            Self::Sha1 => "reissue it with SHA-256",
            Self::AuthorityAsLeaf => "reissue it with CA:FALSE",
            Self::DirectoryConstraint => "use a CA without these constraints",
            Self::UriConstraint => "use a CA without them for certificates that contain a URI",
            Self::EmailConstraint => {
                "use a CA without them for certificates with an email address as alternative name"
            }
        }
    }

    /// Whether this makes webpki fail with `error` for a chain with these alternative names.
    fn causes(&self, error: &webpki::Error, names: &[&GeneralName<'_>]) -> bool {
        use webpki::Error;
        match (self, error) {
            (Self::Version1, Error::UnsupportedCertVersion)
            | (Self::CriticalExtension(_), Error::UnsupportedCriticalExtension)
            | (Self::Key(UnsupportedKey::RsaSize(_)), Error::InvalidSignatureForPublicKey)
            | (
                Self::Key(UnsupportedKey::Curve),
                Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_),
            )
            | (Self::Sha1, Error::UnsupportedSignatureAlgorithmContext(_))
            | (Self::AuthorityAsLeaf, Error::CaUsedAsEndEntity)
            | (Self::DirectoryConstraint, Error::NameConstraintViolation) => true,
            (Self::UriConstraint, Error::NameConstraintViolation) => {
                names.iter().any(|name| matches!(name, GeneralName::URI(_)))
            }
            (Self::EmailConstraint, Error::NameConstraintViolation) => {
                names.iter().any(|name| matches!(name, GeneralName::RFC822Name(_)))
            }
            _ => false,
        }
    }
}

impl Unsupported {
    /// Returns the cause of a failed handshake, if it is of this type.
    pub(super) fn of(error: &io::Error) -> Option<&Self> {
        match error.get_ref()?.downcast_ref()? {
            rustls::Error::InvalidCertificate(CertificateError::Other(other)) => {
                other.0.downcast_ref()
            }
            _ => None,
        }
    }
}

impl From<Unsupported> for rustls::Error {
    fn from(unsupported: Unsupported) -> Self {
        CertificateError::Other(OtherError(Arc::new(unsupported))).into()
    }
}

/// The features of a trusted certificate that affect the certificates below it.
pub(super) fn in_authority(der: &CertificateDer<'_>) -> Vec<Unsupported> {
    let Some(certificate) = certificate::read(der) else {
        return Vec::new();
    };
    describe(&certificate, issuer_features(&certificate))
}

/// The features that keep a certificate from being used in a handshake, whatever its issuer.
pub(super) fn in_leaf(der: &CertificateDer<'_>) -> Vec<Unsupported> {
    let Some(certificate) = certificate::read(der) else {
        return Vec::new();
    };
    let mut features = syntax_features(&certificate);
    features.extend(key::check_public(certificate.public_key()).err().map(Feature::Key));
    describe(&certificate, features)
}

/// The features of a certificate and of the issuers that follow it.
pub(super) fn in_chain(
    chain: &[CertificateDer<'_>],
    authorities: &[&CertificateDer<'_>],
) -> Vec<Unsupported> {
    let mut all = chain.first().map(in_leaf).unwrap_or_default();
    for (position, der) in chain.iter().enumerate() {
        let Some(certificate) = certificate::read(der) else {
            continue;
        };
        let is_leaf = position == 0;
        let mut features = if is_leaf { Vec::new() } else { issuer_features(&certificate) };
        // A certificate that is trusted itself is not verified.
        if !authorities.contains(&der) && certificate.subject() != certificate.issuer() {
            if !is_leaf {
                features.extend(syntax_features(&certificate));
            } else if certificate.is_ca() {
                features.push(Feature::AuthorityAsLeaf);
            }
            let signature = oid_text(&certificate.signature_algorithm.algorithm);
            if SHA_1_SIGNATURES.contains(&signature.as_str()) {
                features.push(Feature::Sha1);
            }
        }
        all.extend(describe(&certificate, features));
    }
    all
}

/// The feature for which webpki has refused `chain`, if there is one.
pub(super) fn cause(
    error: &webpki::Error,
    chain: &[CertificateDer<'_>],
    authorities: &[&CertificateDer<'_>],
) -> Option<Unsupported> {
    let parsed: Vec<_> = chain.iter().filter_map(certificate::read).collect();
    let mut candidates = in_chain(chain, authorities);
    for authority in authorities.iter().filter_map(|der| certificate::read(der)) {
        if parsed.iter().any(|certificate| certificate.issuer() == authority.subject()) {
            candidates.extend(describe(&authority, issuer_features(&authority)));
        }
    }
    let extensions = parsed.iter().filter_map(|parsed| parsed.subject_alternative_name().ok()?);
    let names: Vec<_> = extensions.flat_map(|names| &names.value.general_names).collect();
    candidates.into_iter().find(|candidate| candidate.feature.causes(error, &names))
}

/// The features for which webpki does not parse a certificate.
fn syntax_features(certificate: &X509Certificate<'_>) -> Vec<Feature> {
    if certificate.version() == X509Version::V1 {
        return vec![Feature::Version1];
    }
    let mut features = Vec::new();
    for extension in certificate.extensions().iter().filter(|extension| extension.critical) {
        let oid = oid_text(&extension.oid);
        let name = match oid.as_str() {
            oid if KNOWN_EXTENSIONS.contains(&oid) => continue,
            "2.5.29.32" => "certificatePolicies",
            "2.5.29.33" => "policyMappings",
            "2.5.29.36" => "policyConstraints",
            "2.5.29.54" => "inhibitAnyPolicy",
            oid => oid,
        };
        features.push(Feature::CriticalExtension(shorten(name)));
    }
    features
}

fn issuer_features(certificate: &X509Certificate<'_>) -> Vec<Feature> {
    let key = key::check_public(certificate.public_key());
    let mut features: Vec<_> = key.err().map(Feature::Key).into_iter().collect();
    let Ok(Some(constraints)) = certificate.name_constraints() else {
        return features;
    };
    let subtrees = [&constraints.value.permitted_subtrees, &constraints.value.excluded_subtrees];
    let names: Vec<_> = subtrees.into_iter().flatten().flatten().map(|tree| &tree.base).collect();
    if names.iter().any(|name| matches!(name, GeneralName::DirectoryName(_))) {
        features.push(Feature::DirectoryConstraint);
    }
    if names.iter().any(|name| matches!(name, GeneralName::URI(_))) {
        features.push(Feature::UriConstraint);
    }
    if names.iter().any(|name| matches!(name, GeneralName::RFC822Name(_))) {
        features.push(Feature::EmailConstraint);
    }
    features
}

fn describe(certificate: &X509Certificate<'_>, features: Vec<Feature>) -> Vec<Unsupported> {
    if features.is_empty() {
        return Vec::new();
    }
    let subject = subject_text(certificate.subject());
    features.into_iter().map(|feature| Unsupported { subject: subject.clone(), feature }).collect()
}

fn oid_text(oid: &Oid<'_>) -> String {
    if oid.as_bytes().len() > MAX_ENCODED_BYTES {
        return TOO_LONG.to_owned();
    }
    oid.to_id_string()
}

fn subject_text(name: &X509Name<'_>) -> String {
    if name.as_raw().len() > MAX_ENCODED_BYTES {
        return TOO_LONG.to_owned();
    }
    shorten(&name.to_string())
}

fn shorten(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}
