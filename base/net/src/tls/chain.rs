//! Lets webpki verify a chain of certificates, and converts its errors.
//!
//! rustls' own verifiers make the same call, but cannot accept `anyExtendedKeyUsage`, as Go does.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, ExtendedKeyPurpose, OtherError};
use webpki::{
    EndEntityCert, Error, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage,
    RequiredEkuNotFoundContext,
};

use super::files::Authority;
use super::unsupported;

// Encoded OIDs. Source: RFC 5280 §4.2.1.12.
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];
const SERVER_PURPOSE: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
const CLIENT_PURPOSE: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Client,
    Server,
}

impl ExtendedKeyUsageValidator for Purpose {
    /// webpki calls this for the leaf and for each intermediate. A certificate without the
    /// extension has no purposes, and serves for all.
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        let (oid, required) = match self {
            Self::Client => (CLIENT_PURPOSE, KeyUsage::client_auth()),
            Self::Server => (SERVER_PURPOSE, KeyUsage::server_auth()),
        };
        let mut present = Vec::new();
        for purpose in purposes {
            let purpose = purpose?;
            if purpose == KeyPurposeId::new(oid) || purpose == KeyPurposeId::new(ANY_PURPOSE) {
                return Ok(());
            }
            present.push(purpose.to_decoded_oid());
        }
        if present.is_empty() {
            return Ok(());
        }
        Err(Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext { required, present }))
    }
}

/// The certificates that the other side has presented.
pub(super) struct Chain<'a> {
    pub(super) leaf: &'a CertificateDer<'a>,
    pub(super) intermediates: &'a [CertificateDer<'a>],
    pub(super) purpose: Purpose,
}

impl Chain<'_> {
    /// Checks signatures, dates, constraints and purposes, but no host name.
    pub(super) fn verify(
        &self,
        authorities: &[&Authority],
        now: UnixTime,
        provider: &CryptoProvider,
    ) -> Result<(), rustls::Error> {
        let anchors: Vec<_> =
            authorities.iter().map(|authority| authority.anchor.clone()).collect();
        let algorithms = provider.signature_verification_algorithms.all;
        let Self { leaf, intermediates, purpose } = *self;
        let result = EndEntityCert::try_from(leaf).and_then(|leaf| {
            leaf.verify_for_usage(algorithms, &anchors, intermediates, now, purpose, None, None)?;
            Ok(())
        });
        result.map_err(|error| self.explain(error, authorities))
    }

    fn explain(&self, error: Error, authorities: &[&Authority]) -> rustls::Error {
        let chain: Vec<_> = std::iter::once(self.leaf).chain(self.intermediates).cloned().collect();
        let trusted: Vec<_> = authorities.iter().map(|authority| &authority.certificate).collect();
        match unsupported::cause(&error, &chain, &trusted) {
            Some(cause) => cause.into(),
            None => convert(error).into(),
        }
    }
}

/// The variant decides which alert the other side gets.
fn convert(error: Error) -> CertificateError {
    match error {
        Error::BadDer | Error::BadDerTime | Error::TrailingData(_) => CertificateError::BadEncoding,
        Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        // Any CA certificate but a self-signed one was reported as unsupported.
        Error::UnknownIssuer | Error::CaUsedAsEndEntity => CertificateError::UnknownIssuer,
        Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Error::RequiredEkuNotFoundContext(context) => CertificateError::InvalidPurposeContext {
            required: key_purpose(context.required.oid_values().collect()),
            presented: context.present.into_iter().map(key_purpose).collect(),
        },
        error => CertificateError::Other(OtherError(Arc::new(error))),
    }
}

fn key_purpose(oid: Vec<usize>) -> ExtendedKeyPurpose {
    match oid.as_slice() {
        KeyUsage::CLIENT_AUTH_REPR => ExtendedKeyPurpose::ClientAuth,
        KeyUsage::SERVER_AUTH_REPR => ExtendedKeyPurpose::ServerAuth,
        _ => ExtendedKeyPurpose::Other(oid),
    }
}
