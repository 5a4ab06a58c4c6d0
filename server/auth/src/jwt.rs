//! JSON Web Tokens, compatible with etcd's. Any holder of the private key may create them.
//!
//! The claims are `username`, `revision` (the auth revision of the login) and `exp`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair,
    EcdsaSigningAlgorithm,
};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation, decode, encode,
    get_current_timestamp,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use crate::config::JwtKeys;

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
        let private = keys.private.as_ref().map(|file| read(file).map(|text| (file, text)));
        let private = private.transpose()?;
        let public = match (&keys.public, &private) {
            // HMAC has no public key: the same secret signs and verifies.
            (Some(file), _) if !is_secret(keys.method) => {
                public_key(keys.method, &read(file)?).map_err(|reason| key_error(file, reason))?
            }
            (_, Some((file, text))) => {
                let derived = derive_public_key(keys.method, text);
                derived.map_err(|reason| key_error(file, reason))?
            }
            (_, None) => unreachable!("the flag needs one of them"),
        };
        let private = private.map(|(file, text)| {
            let key = private_key(keys.method, &text);
            key.map_err(|reason| key_error(file, reason))
        });
        Ok(Self {
            header: Header::new(keys.method),
            private: private.transpose()?,
            public,
            validation,
            ttl: keys.ttl,
        })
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

fn read(file: &Path) -> Result<Vec<u8>, KeyError> {
    std::fs::read(file).map_err(|reason| key_error(file, reason))
}

fn key_error(file: &Path, reason: impl ToString) -> KeyError {
    KeyError { file: file.to_owned(), reason: reason.to_string() }
}

type KeyResult<T> = Result<T, Box<dyn std::error::Error>>;

fn private_key(method: Algorithm, text: &[u8]) -> KeyResult<EncodingKey> {
    Ok(match method {
        Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512 => EncodingKey::from_secret(text)?,
        Algorithm::ES256 => ec_key(&ECDSA_P256_SHA256_FIXED_SIGNING, text)?,
        Algorithm::ES384 => ec_key(&ECDSA_P384_SHA384_FIXED_SIGNING, text)?,
        Algorithm::EdDSA => EncodingKey::from_ed_pem(text)?,
        _ => EncodingKey::from_rsa_pem(text)?,
    })
}

/// Reads a PKCS #8 key, or a SEC 1 key after an `EC PARAMETERS` block, as `openssl ecparam -genkey`
/// writes it.
fn ec_key(curve: &'static EcdsaSigningAlgorithm, text: &[u8]) -> KeyResult<EncodingKey> {
    let key = PrivateKeyDer::from_pem_slice(text)?;
    let pair = EcdsaKeyPair::from_private_key_der(curve, key.secret_der())
        .map_err(|reason| format!("not a private key for the signing method's curve: {reason}"))?;
    Ok(EncodingKey::from_ec_der(pair.to_pkcs8v1()?.as_ref()))
}

fn public_key(method: Algorithm, text: &[u8]) -> KeyResult<DecodingKey> {
    Ok(match method {
        Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512 => DecodingKey::from_secret(text)?,
        Algorithm::ES256 | Algorithm::ES384 => DecodingKey::from_ec_pem(text)?,
        Algorithm::EdDSA => DecodingKey::from_ed_pem(text)?,
        _ => DecodingKey::from_rsa_pem(text)?,
    })
}

/// The public part of a private key.
fn derive_public_key(method: Algorithm, text: &[u8]) -> KeyResult<DecodingKey> {
    if is_secret(method) {
        return public_key(method, text);
    }
    let pair = rcgen::KeyPair::try_from(&PrivateKeyDer::from_pem_slice(text)?)?;
    public_key(method, pair.public_key_pem().as_bytes())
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
}
