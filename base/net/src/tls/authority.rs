//! The certificate authority that a join secret determines, and one side of a handshake with it.
//!
//! All members that know a secret derive the same Ed25519 key from it, so each can issue its own
//! certificate. For every handshake, a member creates a key and presents one certificate of that
//! key for each of its secrets. The other side checks them against each of its own authorities.
//! Two members therefore connect if they share any secret, and need not negotiate which.
//!
//! JOINSECRET-1: a handshake succeeds only if the key that signed it has a certificate from the
//!     authority of one of this member's secrets.
//! JOINSECRET-2: certificates contain no name, address or id.
//! JOINSECRET-5: clocks are ignored. A key lives for one handshake, so dates would protect nothing.
//!
//! Source: docs/decisions/017-join-secret.md; HKDF is RFC 5869.

use std::fmt;
use std::sync::{Arc, OnceLock};

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519, PublicKeyData,
};
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, aws_lc_rs::default_provider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DistinguishedName, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};

use super::certificate::Validity;
use super::verify::verify_signatures;

/// The ALPN protocol by which a client asks for a handshake with the join secret.
pub(super) const PROTOCOL: &[u8] = b"quorate-join/1";
/// Maximum number of a member's secrets. A handshake verifies at most its square of signatures.
pub(super) const MAX_SECRETS: usize = 8;

// The inputs of HKDF and the authority's name are part of the protocol between members.
const SALT: &[u8] = b"quorate join secret";
const INFO: &[u8] = b"ed25519 authority 1";
const AUTHORITY_NAME: &str = "join secret";

/// Identifies a secret: the public key of its authority.
pub(super) type AuthorityId = [u8; 32];

/// The authority of one secret. The secret itself is not kept.
pub(super) struct Authority {
    pub(super) id: AuthorityId,
    issuer: Issuer<'static, KeyPair>,
    root: RootCertStore,
}

impl Authority {
    pub(super) fn derive(secret: &str) -> Self {
        let mut seed = [0; 32];
        let extracted = Salt::new(HKDF_SHA256, SALT).extract(secret.as_bytes());
        let expanded = extracted.expand(&[INFO], HKDF_SHA256);
        let filled = expanded.and_then(|expanded| expanded.fill(&mut seed));
        filled.expect("the seed is as long as the hash");
        let key = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
        let key = key.to_pkcs8v1().expect("a valid key can be encoded");
        let key = KeyPair::try_from(key.as_ref()).expect("rcgen supports Ed25519");

        let mut params = named(AUTHORITY_NAME);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let certificate = params.self_signed(&key).expect("the parameters are fixed");
        let mut root = RootCertStore::empty();
        root.add(certificate.into()).expect("rustls supports it");
        Self {
            id: key.der_bytes().try_into().expect("an Ed25519 public key"),
            issuer: Issuer::new(params, key),
            root,
        }
    }

    /// Issues a certificate that says nothing about the member (JOINSECRET-2).
    pub(super) fn issue(
        &self,
        key: &impl PublicKeyData,
    ) -> Result<CertificateDer<'static>, rcgen::Error> {
        Ok(named("member").signed_by(key, &self.issuer)?.into())
    }
}

fn named(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

/// This member's side of one handshake: presents its certificates, and verifies the peer's.
pub(super) struct SecretHandshake {
    authorities: Arc<Vec<Authority>>,
    provider: Arc<CryptoProvider>,
    shared: OnceLock<Vec<AuthorityId>>,
}

impl SecretHandshake {
    pub(super) fn new(authorities: Arc<Vec<Authority>>) -> Arc<Self> {
        Arc::new(Self {
            authorities,
            provider: Arc::new(default_provider()),
            shared: OnceLock::new(),
        })
    }

    pub(super) fn server_config(self: &Arc<Self>) -> Result<Arc<ServerConfig>, Error> {
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(self.clone())
            .with_cert_resolver(self.identity()?);
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        // A resumed session would skip the verification.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    pub(super) fn client_config(self: &Arc<Self>) -> Result<Arc<ClientConfig>, Error> {
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(self.clone())
            .with_client_cert_resolver(self.identity()?);
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        Ok(Arc::new(config))
    }

    /// The secrets that the peer has proved. Meaningful only after the handshake has succeeded.
    pub(super) fn shared(&self) -> &[AuthorityId] {
        self.shared.get().map_or(&[], Vec::as_slice)
    }

    /// Creates a key, and a certificate of it from each authority.
    fn identity(&self) -> Result<Arc<SingleCertAndKey>, Error> {
        let failed = |error: rcgen::Error| Error::General(error.to_string());
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(failed)?;
        let authorities = self.authorities.iter();
        let certificates = authorities.map(|authority| authority.issue(&key));
        let certificates = certificates.collect::<Result<_, _>>().map_err(failed)?;
        let identity = CertifiedKey::from_der(certificates, key.into(), &self.provider)?;
        Ok(Arc::new(identity.into()))
    }

    /// Records which authorities have certified the key of `first`, which signs the handshake.
    fn verify(&self, first: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> Result<(), Error> {
        let key = ParsedCertificate::try_from(first)?.subject_public_key_info();
        let algorithms = self.provider.signature_verification_algorithms.all;
        let mut shared = Vec::new();
        for certificate in std::iter::once(first).chain(rest).take(MAX_SECRETS) {
            // JOINSECRET-5: webpki needs a time, so take one at which the certificate is valid.
            let time = Validity::of(certificate).ok_or(CertificateError::BadEncoding)?.start();
            let certificate = ParsedCertificate::try_from(certificate)?;
            // JOINSECRET-1: anyone can get a member's certificates by connecting to it.
            if certificate.subject_public_key_info() != key {
                continue;
            }
            // Record every shared secret, so that the connection survives the removal of one of
            // them.
            for Authority { id, root, .. } in self.authorities.iter() {
                // The certificates have no key usage, so this check also serves for clients.
                let verify = verify_server_cert_signed_by_trust_anchor;
                shared.extend(verify(&certificate, root, &[], time, algorithms).ok().map(|()| *id));
            }
        }
        if shared.is_empty() {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let recorded = self.shared.set(shared);
        recorded.map_err(|_| Error::General("a handshake was verified twice".to_owned()))
    }
}

impl fmt::Debug for SecretHandshake {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("SecretHandshake").finish_non_exhaustive()
    }
}

impl ServerCertVerifier for SecretHandshake {
    fn verify_server_cert(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(first, rest)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

impl ClientCertVerifier for SecretHandshake {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(first, rest)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wrong clock must not keep a server from joining (JOINSECRET-5).
    #[test]
    fn a_certificate_is_accepted_whatever_its_dates() {
        let authorities = Arc::new(vec![Authority::derive("a secret")]);
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        for year in [1970, 2001, 2100] {
            let mut params = named("member");
            params.not_before = rcgen::date_time_ymd(year, 1, 1);
            params.not_after = rcgen::date_time_ymd(year, 1, 3);
            let certificate = params.signed_by(&key, &authorities[0].issuer).unwrap();
            SecretHandshake::new(authorities.clone()).verify(certificate.der(), &[]).unwrap();
        }
    }
}
