//! Verification of the other side's certificate.
//!
//! webpki checks the chain and the host name. The other rules are etcd's: a certificate that is
//! itself in the file of authorities is trusted; a revoked certificate anywhere in the presented
//! chain is refused; and the certificate can be required to have one of several common names or
//! host names. Unlike in etcd, a revocation list applies only to its own issuer.
//!
//! TLS-3: an authority is trusted only during its own validity period, as in Go.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate;
use super::chain::{Chain, Purpose};
use super::files::{Authorities, Revoked};
use super::unsupported::Unsupported;

/// The rules for a certificate, in addition to its chain to an authority.
#[derive(Debug)]
pub(super) struct Rules {
    pub(super) authorities: Arc<Authorities>,
    pub(super) revoked: Option<Arc<Revoked>>,
    pub(super) allowed_cns: Vec<String>,
    pub(super) allowed_hostnames: Vec<String>,
}

impl Rules {
    /// Accepts any certificate that the authorities have signed.
    pub(super) fn new(authorities: Arc<Authorities>) -> Self {
        Self { authorities, revoked: None, allowed_cns: Vec::new(), allowed_hostnames: Vec::new() }
    }

    /// Whether the certificate itself is in the file of authorities, and valid now.
    fn is_trusted_itself(&self, cert: &CertificateDer<'_>, now: UnixTime) -> Result<bool, Error> {
        let mut authorities = self.authorities.iter();
        let Some(authority) = authorities.find(|authority| authority.certificate == *cert) else {
            return Ok(false);
        };
        authority.validity.check(now)?;
        Ok(true)
    }

    /// Verifies a chain with the authorities that are valid now (TLS-3).
    fn verify_chain(
        &self,
        chain: &Chain<'_>,
        now: UnixTime,
        provider: &CryptoProvider,
    ) -> Result<(), Error> {
        let valid = self.authorities.iter();
        let valid: Vec<_> =
            valid.filter(|authority| authority.validity.check(now).is_ok()).collect();
        let result = chain.verify(&valid, now, provider);
        // Only for the error: would the chain be accepted at another time?
        result.map_err(|error| {
            let cause = self.authorities.iter().find_map(|authority| {
                let cause = authority.validity.check(now).err()?;
                chain.verify(&[authority], now, provider).is_ok().then_some(cause)
            });
            cause.map_or(error, Error::from)
        })
    }

    fn check(&self, cert: &CertificateDer<'_>, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        if let Some(revoked) = &self.revoked {
            for cert in std::iter::once(cert).chain(chain) {
                let id = certificate::id(cert).ok_or(CertificateError::BadEncoding)?;
                if revoked.contains(&id) {
                    return Err(CertificateError::Revoked.into());
                }
            }
        }
        let is_name_allowed = self.allowed_cns.is_empty()
            || self.allowed_cns.contains(&certificate::common_name(cert));
        let mut hosts = self.allowed_hostnames.iter();
        let is_host_allowed =
            self.allowed_hostnames.is_empty() || hosts.any(|host| certificate::is_for(cert, host));
        if is_name_allowed && is_host_allowed {
            return Ok(());
        }
        // The error cannot contain a text, so the reason is logged here.
        tracing::warn!(
            common_name = certificate::common_name(cert),
            "certificate does not match any allowed name"
        );
        // etcd: "client certificate authentication failed".
        Err(CertificateError::ApplicationVerificationFailure.into())
    }
}

/// Explains the error of a handshake that failed because of an unsupported certificate, or of an
/// authority's validity period.
pub fn certificate_error(error: &io::Error) -> Option<String> {
    let unsupported = Unsupported::of(error).map(ToString::to_string);
    unsupported.or(authority_error(error).map(str::to_owned))
}

/// Explains the error of a handshake that failed because of an authority's validity period.
pub(super) fn authority_error(error: &io::Error) -> Option<&'static str> {
    // For the certificates that the other side presents, webpki uses the variants with a context.
    match error.get_ref()?.downcast_ref()? {
        Error::InvalidCertificate(CertificateError::Expired) => {
            Some("the CA certificate has expired: renew it in the trusted CA file")
        }
        Error::InvalidCertificate(CertificateError::NotValidYet) => {
            Some("the CA certificate is not valid yet: check this machine's clock")
        }
        _ => None,
    }
}

/// The two methods that check the signature of a handshake, for a verifier with a `provider`.
macro_rules! verify_signatures {
    () => {
        verify_signatures!(verify_tls12_signature);
        verify_signatures!(verify_tls13_signature);
    };
    ($name:ident) => {
        fn $name(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            rustls::crypto::$name(message, cert, signed, algorithms).map_err(|error| {
                let cause = $crate::tls::unsupported::in_leaf(cert).into_iter().next();
                cause.map_or(error, Error::from)
            })
        }
    };
}
pub(super) use verify_signatures;

/// Verifies clients' certificates.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    /// For everything but the chain, which depends on the time.
    chain: Arc<dyn ClientCertVerifier>,
    provider: Arc<CryptoProvider>,
    rules: Rules,
}

impl ClientVerifier {
    /// # Errors
    /// When there is no authority.
    pub(super) fn new(
        rules: Rules,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Arc<Self>, VerifierBuilderError> {
        let anchors = rules.authorities.iter().map(|authority| authority.anchor.clone());
        let roots = Arc::new(anchors.collect::<RootCertStore>());
        let chain = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build()?;
        let provider = provider.clone();
        Ok(Arc::new(Self { chain, provider, rules }))
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if !self.rules.is_trusted_itself(cert, now)? {
            let chain = Chain { leaf: cert, intermediates: chain, purpose: Purpose::Client };
            self.rules.verify_chain(&chain, now, &self.provider)?;
        }
        // Revocation and the name allowlists also apply to directly trusted certificates.
        self.rules.check(cert, chain)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Verifies the certificate of a member that this one connects to.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    /// `None` accepts any certificate: each member has a self-signed one, or verification is
    /// disabled.
    rules: Option<Rules>,
    provider: Arc<CryptoProvider>,
}

impl ServerVerifier {
    /// # Errors
    /// When there is no authority.
    pub(super) fn new(
        rules: Rules,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Arc<Self>, VerifierBuilderError> {
        if rules.authorities.is_empty() {
            return Err(VerifierBuilderError::NoRootAnchors);
        }
        Ok(Arc::new(Self { rules: Some(rules), provider: provider.clone() }))
    }

    /// Accepts any certificate, as etcd does with `--peer-auto-tls`.
    pub(super) fn any(provider: &Arc<CryptoProvider>) -> Arc<Self> {
        Arc::new(Self { rules: None, provider: provider.clone() })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(rules) = &self.rules else {
            return Ok(ServerCertVerified::assertion());
        };
        if rules.is_trusted_itself(cert, now)? {
            // This branch bypasses webpki, which would otherwise check the host name.
            if !certificate::is_for(cert, &name.to_str()) {
                return Err(CertificateError::NotValidForName.into());
            }
        } else {
            let chain = Chain { leaf: cert, intermediates: chain, purpose: Purpose::Server };
            rules.verify_chain(&chain, now, &self.provider)?;
            verify_server_name(&ParsedCertificate::try_from(cert)?, name)?;
        }
        rules.check(cert, chain)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
