//! JSON Web Tokens, compatible with etcd's. Any holder of the private key may create them.
//!
//! The claims are `username`, `revision` (the auth revision of the login) and `exp`.
//!
//! JWT-1: a member starts only with keys that can verify tokens, including those that it signs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED,
    ECDSA_P384_SHA384_FIXED_SIGNING, ED25519, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
    KeyPair as _, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, VerificationAlgorithm,
};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation, decode, encode,
    get_current_timestamp,
};
use quorate_net::tls::{Pem, rsa_private_key};
use quorate_secret::Secret;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};

use crate::config::JwtKeys;

/// Validity of the token with which the keys are tried, in seconds.
const TRIAL_TTL_S: u64 = 3_600;

/// A key file named in `--auth-token` cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("--auth-token: {file}: {reason}", file = file.display())]
pub struct KeyError {
    file: PathBuf,
    reason: String,
}

pub(crate) struct Jwt {
    header: Header,
    /// `None` if this member only verifies tokens.
    private: Option<EncodingKey>,
    public: DecodingKey,
    validation: Validation,
    ttl: Duration,
}

impl Jwt {
    pub(super) fn load(keys: &JwtKeys) -> Result<Self, KeyError> {
        let mut validation = Validation::new(keys.method);
        // By default, the library accepts a token for another minute after it expires.
        validation.leeway = 0;
        validation.validate_aud = false;
        let pair = keys.private.as_deref().map(|file| read(file, keys.method, key_pair));
        let (private, derived) = pair.transpose()?.unzip();
        let public = match (&keys.public, derived) {
            // HMAC has no public key: the same secret signs and verifies.
            (Some(file), _) if !is_secret(keys.method) => read(file, keys.method, public_key)?,
            (_, Some(derived)) => derived,
            (_, None) => unreachable!("the flag needs one of them"),
        };
        let header = Header::new(keys.method);
        let jwt = Self { header, private, public, validation, ttl: keys.ttl };
        if let Some(file) = &keys.private {
            jwt.try_keys(keys.public.as_deref()).map_err(|reason| key_error(file, reason))?;
        }
        Ok(jwt)
    }

    /// Signs and verifies one token (JWT-1).
    fn try_keys(&self, public_file: Option<&Path>) -> KeyResult<()> {
        let private = self.private.as_ref().expect("the flag names a private key");
        let claims = json!({ "exp": get_current_timestamp() + TRIAL_TTL_S });
        let token = encode(&self.header, &claims, private)
            .map_err(|reason| format!("the key cannot sign tokens: {reason}"))?;
        match (decode::<Value>(&token, &self.public, &self.validation), public_file) {
            (Ok(_), _) => Ok(()),
            (Err(_), Some(file)) => Err(format!(
                "the private key does not match the public key in {}: name both files of one \
                 pair, or omit pub-key",
                file.display()
            )
            .into()),
            (Err(reason), None) => Err(format!("the key cannot verify tokens: {reason}").into()),
        }
    }

    /// The method, and a fingerprint of the key. Even of a secret, that reveals less than a token.
    pub(crate) fn describe(&self) -> String {
        let key = self.public.try_get_as_bytes().expect("it was not made from RSA components");
        format!("{:?} with {}", self.header.alg, quorate_net::tls::fingerprint(key))
    }

    /// A token for an authenticated user; `None` without a private key.
    pub(crate) fn make(&self, name: &str, revision: u64) -> Option<Arc<str>> {
        let end = get_current_timestamp() + self.ttl.as_secs();
        let claims = json!({ "username": name, "revision": revision, "exp": end });
        let token = encode(&self.header, &claims, self.private.as_ref()?);
        token.ok().map(Arc::from)
    }

    /// The user of a token, and the auth revision of the login.
    pub(super) fn user(&self, token: &str) -> Option<(Arc<str>, u64)> {
        let claims: Value = decode(token, &self.public, &self.validation).ok()?.claims;
        let name = claims["username"].as_str().filter(|name| !name.is_empty())?;
        Some((name.into(), claims["revision"].as_u64()?))
    }

    /// When a valid token expires, in seconds since 1970.
    pub(super) fn expiry_s(&self, token: &str) -> Option<u64> {
        let claims: Value = decode(token, &self.public, &self.validation).ok()?.claims;
        // Other issuers may write a fraction.
        Some(claims["exp"].as_f64()?.ceil() as u64)
    }
}

fn is_secret(method: Algorithm) -> bool {
    AlgorithmFamily::Hmac.algorithms().contains(&method)
}

fn read<T>(
    file: &Path,
    method: Algorithm,
    parse: fn(Algorithm, &[u8]) -> KeyResult<T>,
) -> Result<T, KeyError> {
    let secret = Secret::read(file).map_err(|reason| key_error(file, reason))?;
    parse(method, secret.bytes()).map_err(|reason| key_error(file, reason))
}

fn key_error(file: &Path, reason: impl ToString) -> KeyError {
    KeyError { file: file.to_owned(), reason: reason.to_string() }
}

type KeyResult<T> = Result<T, Box<dyn std::error::Error>>;

/// Reads a private key, and derives its public key. As in etcd, all bytes of a secret count.
fn key_pair(method: Algorithm, file: &[u8]) -> KeyResult<(EncodingKey, DecodingKey)> {
    if is_secret(method) {
        return Ok((EncodingKey::from_secret(file)?, DecodingKey::from_secret(file)?));
    }
    let key = Pem::parse(file).private_key()?;
    let pair = match method {
        Algorithm::ES256 => ec_pair(&ECDSA_P256_SHA256_FIXED_SIGNING, &key),
        Algorithm::ES384 => ec_pair(&ECDSA_P384_SHA384_FIXED_SIGNING, &key),
        Algorithm::EdDSA => ed_pair(&key),
        _ => rsa_pair(&key),
    };
    pair.map_err(|reason| format!("not a private key for sign-method={method:?}: {reason}").into())
}

fn ec_pair(
    curve: &'static EcdsaSigningAlgorithm,
    key: &PrivateKeyDer<'_>,
) -> KeyResult<(EncodingKey, DecodingKey)> {
    let pair = EcdsaKeyPair::from_private_key_der(curve, key.secret_der())?;
    let private = EncodingKey::from_ec_der(pair.to_pkcs8v1()?.as_ref());
    Ok((private, DecodingKey::from_ec_der(pair.public_key().as_ref())))
}

fn ed_pair(key: &PrivateKeyDer<'_>) -> KeyResult<(EncodingKey, DecodingKey)> {
    let pair = Ed25519KeyPair::from_pkcs8(key.secret_der())?;
    let private = EncodingKey::from_ed_der(key.secret_der());
    Ok((private, DecodingKey::from_ed_der(pair.public_key().as_ref())))
}

fn rsa_pair(key: &PrivateKeyDer<'_>) -> KeyResult<(EncodingKey, DecodingKey)> {
    let der = rsa_private_key(key).ok_or("it is not an RSA key")?;
    let pair = RsaKeyPair::from_der(der)?;
    Ok((EncodingKey::from_rsa_der(der), DecodingKey::from_rsa_der(pair.public_key().as_ref())))
}

/// Reads a public key or a certificate.
fn public_key(method: Algorithm, file: &[u8]) -> KeyResult<DecodingKey> {
    let key = Pem::parse(file).public_key()?;
    let (algorithm, public): (&'static dyn VerificationAlgorithm, _) = match method {
        Algorithm::ES256 => (&ECDSA_P256_SHA256_FIXED, DecodingKey::from_ec_der(&key)),
        Algorithm::ES384 => (&ECDSA_P384_SHA384_FIXED, DecodingKey::from_ec_der(&key)),
        Algorithm::EdDSA => (&ED25519, DecodingKey::from_ed_der(&key)),
        _ => (&RSA_PKCS1_2048_8192_SHA256, DecodingKey::from_rsa_der(&key)),
    };
    // Without a private key, there is no token to try it with (JWT-1).
    ParsedPublicKey::new(algorithm, &key)
        .map_err(|reason| format!("not a public key for sign-method={method:?}: {reason}"))?;
    Ok(public)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Created by `openssl ecparam -name prime256v1 -genkey`, for this test only.
    const SEC_1: &str = "-----BEGIN EC PARAMETERS-----
BggqhkjOPQMBBw==
-----END EC PARAMETERS-----
-----BEGIN EC PRIVATE KEY-----
MHcCAQEEIHxr1gU2PJtv9b1rKOdhHMUPxSvfCSLvfO3xWkSd4CinoAoGCCqGSM49
AwEHoUQDQgAERnc7g89/UwrthmtgYraI8FUt09gYKfvujC1cqmep2KN2QpKHc4kQ
qfhZ/dvLRewBkUVx0VC7LD3icc1Eewh02w==
-----END EC PRIVATE KEY-----
";

    #[test]
    fn tokens_signed_with_the_key_are_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let private = file("private", &pair.serialize_pem());
        let public = file("public", &pair.public_key_pem());
        let keys = |method, public, private, ttl| JwtKeys {
            method,
            public,
            private,
            ttl: Duration::from_secs(ttl),
        };
        let es = Algorithm::ES256;
        let maker = Jwt::load(&keys(es, None, Some(private.clone()), 60)).unwrap();
        let token = maker.make("al", 7).unwrap();
        let taker = Jwt::load(&keys(es, Some(public.clone()), None, 60)).unwrap();
        for jwt in [&maker, &taker] {
            assert_eq!(jwt.user(&token), Some(("al".into(), 7)));
            assert_eq!(jwt.user(&token[1..]), None);
        }
        assert_eq!(taker.make("al", 7), None, "it can only verify");
        let older = file("older", SEC_1);
        let older = Jwt::load(&keys(es, None, Some(older), 60)).unwrap();
        let token = older.make("al", 9).unwrap();
        assert_eq!(older.user(&token), Some(("al".into(), 9)));
        let secret = file("secret", "long enough to be one");
        let other = Jwt::load(&keys(Algorithm::HS256, None, Some(secret), 60)).unwrap();
        assert_eq!(other.user(&token), None);
        let hmac_token = other.make("al", 8).unwrap();
        assert_eq!(other.user(&hmac_token), Some(("al".into(), 8)));
        assert_eq!(maker.user(&hmac_token), None);
        let missing = Jwt::load(&keys(es, Some(public), Some(directory.path().join("none")), 60));
        assert!(missing.err().unwrap().to_string().starts_with("--auth-token: "));
    }

    /// A file that OpenSSL has created.
    fn fixture(name: &str) -> String {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testdata/certificates");
        std::fs::read_to_string(folder.join(name)).expect("the file is in the repository")
    }

    fn write_key(path: &Path, text: &str) -> Option<std::path::PathBuf> {
        if text.is_empty() {
            return None;
        }
        std::fs::write(path, text).expect("a file");
        Some(path.to_owned())
    }

    /// Loads files with these texts. An empty text means no file.
    fn load(method: Algorithm, private: &str, public: &str) -> Result<Jwt, KeyError> {
        let directory = tempfile::tempdir().expect("a directory");
        let private = write_key(&directory.path().join("private"), private);
        let public = write_key(&directory.path().join("public"), public);
        Jwt::load(&JwtKeys { method, public, private, ttl: Duration::from_secs(600) })
    }

    /// A private and a public key.
    fn generate(algorithm: &'static rcgen::SignatureAlgorithm) -> (String, String) {
        let pair = rcgen::KeyPair::generate_for(algorithm).expect("a key");
        (pair.serialize_pem(), pair.public_key_pem())
    }

    fn hand_edited(text: &str) -> String {
        let text = text.trim_end().replace('\n', " \r\n");
        format!("\u{feff}{}", text.replace("-----BEGIN", "-----begin"))
    }

    #[test]
    fn either_key_works_alone_and_both_work_together() {
        for (method, (private, public)) in [
            (Algorithm::RS256, (fixture("rsa-2048.key"), fixture("rsa-2048.pub"))),
            (Algorithm::RS384, (fixture("rsa-2048.key"), fixture("rsa-2048.crt"))),
            (Algorithm::PS512, (fixture("rsa-2048-pkcs1.key"), fixture("rsa-2048-pkcs1.pub"))),
            (Algorithm::ES256, (fixture("version-1.key"), fixture("version-1.crt"))),
            (Algorithm::ES384, generate(&rcgen::PKCS_ECDSA_P384_SHA384)),
            (Algorithm::EdDSA, generate(&rcgen::PKCS_ED25519)),
        ] {
            let signer = load(method, &private, "").unwrap();
            let token = signer.make("al", 7).unwrap();
            for jwt in [
                load(method, "", &public).unwrap(),
                load(method, &private, &public).unwrap(),
                load(method, &hand_edited(&private), &hand_edited(&public)).unwrap(),
            ] {
                assert_eq!(jwt.user(&token), Some(("al".into(), 7)), "{method:?}");
                assert_eq!(jwt.describe(), signer.describe(), "{method:?}");
            }
        }
    }

    /// Otherwise the member would start, and every login would fail (JWT-1).
    #[test]
    fn keys_that_would_refuse_every_token_stop_the_start() {
        let (private, public) = generate(&rcgen::PKCS_ECDSA_P256_SHA256);
        let (_, other) = generate(&rcgen::PKCS_ECDSA_P256_SHA256);
        for (method, private, public, cause) in [
            (Algorithm::ES256, &*private, &*other, "does not match the public key in /"),
            (Algorithm::ES384, &private, "", "private: not a private key for sign-method=ES384"),
            (Algorithm::RS256, &private, "", "private: not a private key for sign-method=RS256"),
            (Algorithm::EdDSA, &private, "", "private: not a private key for sign-method=EdDSA"),
            (Algorithm::ES384, "", &public, "public: not a public key for sign-method=ES384"),
            (Algorithm::RS256, "", &public, "public: not a public key for sign-method=RS256"),
            (Algorithm::EdDSA, "", &public, "public: not a public key for sign-method=EdDSA"),
            (Algorithm::RS256, &fixture("rsa-1024.key"), "", "an RSA key of 1024 bits"),
            (Algorithm::RS256, "", &fixture("rsa-1024.crt"), "an RSA key of 1024 bits"),
            (Algorithm::ES256, &fixture("encrypted.key"), "", "is encrypted"),
        ] {
            let error = load(method, private, public).err().expect(cause).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
