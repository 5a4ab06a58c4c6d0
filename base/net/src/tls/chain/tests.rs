//! Client certificates that etcd accepts, and their nearest neighbours that it refuses.

use rustls::crypto::aws_lc_rs::default_provider;

use super::*;
use crate::tls::certificate::Validity;
use crate::tls::unsupported::Unsupported;
use crate::tls::{Pem, certificate_error, fixtures};

/// A chain, and the root that it is verified with.
struct Case {
    chain: Vec<CertificateDer<'static>>,
    root: Authority,
}

impl Case {
    fn read(name: &str) -> Self {
        let pem = Pem::parse(fixtures::text(&format!("{name}.crt")).as_bytes());
        let mut chain = pem.certificates().expect("valid PEM");
        let root = Authority::new(chain.pop().expect("a root")).expect("a valid root");
        Self { chain, root }
    }

    /// The error is the text for the log.
    fn verify(&self, purpose: Purpose) -> Result<(), Box<dyn std::error::Error>> {
        let chain = Chain { leaf: &self.chain[0], intermediates: &self.chain[1..], purpose };
        let now = Validity::of(chain.leaf).expect("a certificate").start();
        let result = chain.verify(&[&self.root], now, &default_provider());
        let Err(error) = result.map_err(std::io::Error::other) else {
            return Ok(());
        };
        Err(certificate_error(&error).unwrap_or(error.to_string()).into())
    }

    /// What a check of the files finds.
    fn warnings(&self) -> Vec<String> {
        let mut all = unsupported::in_chain(&self.chain, &[&self.root.certificate]);
        all.extend(unsupported::in_authority(&self.root.certificate));
        all.iter().map(Unsupported::to_string).collect()
    }
}

#[test]
fn any_extended_key_usage_serves_clients_and_servers() {
    for name in ["any-usage", "any-usage-intermediate", "rsa-2048"] {
        let case = Case::read(name);
        case.verify(Purpose::Client).unwrap();
        case.verify(Purpose::Server).unwrap();
        assert_eq!(case.warnings(), [""; 0], "{name}");
    }
}

#[test]
fn any_extended_key_usage_does_not_replace_a_trusted_signature() {
    let case = Case { root: Case::read("rsa-2048").root, ..Case::read("any-usage") };
    let error = case.verify(Purpose::Client).unwrap_err().to_string();
    assert!(error.contains("BadSignature"), "{error}");
}

#[test]
fn a_usage_for_servers_does_not_serve_clients() {
    for name in ["server-usage", "server-usage-intermediate"] {
        let case = Case::read(name);
        case.verify(Purpose::Server).unwrap();
        let error = case.verify(Purpose::Client).unwrap_err().to_string();
        assert!(error.contains("client authentication, allows server authentication"), "{error}");
    }
}

/// The check before a switch must predict the handshake (TLS-5).
#[test]
fn handshakes_and_file_checks_name_the_same_unsupported_feature() {
    for (name, cause) in [
        ("directory-constraint", "CN=root\" has name constraints for directory names"),
        ("uri-constraint", "CN=root\" has name constraints for URIs"),
        ("email-constraint", "CN=root\" has name constraints for email addresses"),
        ("policy-constraints", "CN=intermediate\" has the critical extension policyConstraints"),
        ("inhibit-any-policy", "CN=intermediate\" has the critical extension inhibitAnyPolicy"),
        ("critical-policy", "CN=leaf\" has the critical extension certificatePolicies"),
        ("rsa-1024-root", "CN=root\" has an RSA key of 1024 bits"),
        ("p-224-root", "CN=root\" has a key on an elliptic curve other than"),
        ("sha-1", "CN=leaf\" is signed with SHA-1"),
        ("version-1", "CN=leaf\" has X.509 version 1"),
        ("ca-as-leaf", "CN=leaf\" has CA:TRUE"),
    ] {
        let case = Case::read(name);
        let error = case.verify(Purpose::Client).expect_err(name).to_string();
        assert!(error.contains(cause), "{name}: {error}");
        assert_eq!(case.warnings(), [error]);
    }
}

/// webpki uses this key only for the signature of the handshake.
#[test]
fn a_short_key_of_the_leaf_is_named() {
    let causes = unsupported::in_leaf(&Case::read("rsa-1024").chain[0]);
    assert!(causes[0].to_string().contains("has an RSA key of 1024 bits"), "{causes:?}");
}

#[test]
fn overlong_oids_are_not_formatted() {
    let oid = vec![1; 2_000];
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CustomDnType(oid.clone()), "value");
    params.custom_extensions.push(rcgen::CustomExtension::from_oid_content(&oid, vec![5, 0]));
    params.custom_extensions[0].set_criticality(true);
    let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let case = Case { chain: vec![certificate.der().clone()], ..Case::read("any-usage") };
    let error = case.verify(Purpose::Client).unwrap_err().to_string();
    assert_eq!(error.matches("(too long to print)").count(), 2, "{error}");
}

#[test]
fn uri_constraints_are_not_blamed_for_a_certificate_without_uris() {
    Case::read("uri-constraint-unused").verify(Purpose::Client).unwrap();
    let error = Case::read("dns-constraint-violated").verify(Purpose::Client).unwrap_err();
    assert!(error.to_string().contains("NameConstraintViolation"), "{error}");
}

#[test]
fn an_untrusted_self_signed_certificate_has_an_unknown_issuer() {
    let chain = vec![Case::read("any-usage").root.certificate];
    let error = Case { chain, ..Case::read("rsa-2048") }.verify(Purpose::Server).unwrap_err();
    assert!(error.to_string().contains("UnknownIssuer"), "{error}");
}
