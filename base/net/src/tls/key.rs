//! The keys that etcd accepts and our cryptography library refuses, without saying why.

use std::ops::RangeInclusive;

use rustls::pki_types::PrivateKeyDer;
use x509_parser::der_parser::parse_der;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521,
};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::RSAPublicKey;

/// Source: aws-lc-rs.
const RSA_BITS: RangeInclusive<usize> = 2_048..=8_192;
/// The number of fields of a private key in PKCS #1 (RFC 8017 §A.1.2).
const PKCS_1_FIELDS: usize = 9;

#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum UnsupportedKey {
    #[error("an RSA key of {0} bits (supported: 2048 to 8192)")]
    RsaSize(usize),
    #[error("a key on an elliptic curve other than P-256, P-384 and P-521")]
    Curve,
}

/// Returns an RSA key in PKCS #1, also from within PKCS #8; `None` for any other key.
pub fn rsa_private_key<'a>(key: &'a PrivateKeyDer<'_>) -> Option<&'a [u8]> {
    let mut der = key.secret_der();
    if matches!(key, PrivateKeyDer::Pkcs8(_)) {
        // The fields are the version, the algorithm and the key (RFC 5208 §5).
        der = parse_der(der).ok()?.1.as_sequence().ok()?.get(2)?.as_slice().ok()?;
    }
    rsa_modulus(der).map(|_| der)
}

pub(super) fn check_private(key: &PrivateKeyDer<'_>) -> Result<(), UnsupportedKey> {
    rsa_private_key(key).and_then(rsa_modulus).map_or(Ok(()), check_modulus)
}

pub(super) fn check_public(key: &SubjectPublicKeyInfo<'_>) -> Result<(), UnsupportedKey> {
    if key.algorithm.algorithm != OID_KEY_TYPE_EC_PUBLIC_KEY {
        return check_rsa_public(&key.subject_public_key.data);
    }
    let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    match curve {
        Some(curve) if [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&curve) => Ok(()),
        _ => Err(UnsupportedKey::Curve),
    }
}

/// Passes anything that is not an RSA key in PKCS #1.
pub(super) fn check_rsa_public(der: &[u8]) -> Result<(), UnsupportedKey> {
    RSAPublicKey::from_der(der).map_or(Ok(()), |(_, key)| check_modulus(key.modulus))
}

fn rsa_modulus(pkcs_1: &[u8]) -> Option<&[u8]> {
    let (_, key) = parse_der(pkcs_1).ok()?;
    let fields = key.as_sequence().ok()?;
    if fields.len() < PKCS_1_FIELDS {
        return None;
    }
    fields[1].as_slice().ok()
}

fn check_modulus(modulus: &[u8]) -> Result<(), UnsupportedKey> {
    let bits = 8 * modulus.iter().skip_while(|byte| **byte == 0).count();
    if RSA_BITS.contains(&bits) { Ok(()) } else { Err(UnsupportedKey::RsaSize(bits)) }
}
