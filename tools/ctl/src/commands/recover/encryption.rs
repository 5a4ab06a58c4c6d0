//! Decrypts what the API server has encrypted at rest. The keys never leave this process.
//!
//! Source: values that Kubernetes 1.34.3 has stored.

use std::path::Path;

use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{self, DecryptionContext, PaddedBlockDecryptingKey, UnboundCipherKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit as _;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::yaml::{Node, Yaml};
use quorate_kubernetes::is_object;
use salsa20::XSalsa20;
use salsa20::cipher::{KeyIvInit as _, StreamCipher as _};

/// Takes the secret, the storage key, and the value after its prefix.
type Decrypt = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

const PROVIDERS: [(&str, Decrypt); 3] =
    [("aescbc", aes_cbc), ("aesgcm", aes_gcm), ("secretbox", secretbox)];

/// The keys of an `EncryptionConfiguration`.
#[derive(Default)]
pub(super) struct Keyring(Vec<EncryptionKey>);

struct EncryptionKey {
    /// The beginning of the values that it has encrypted.
    prefix: String,
    secret: Vec<u8>,
    decrypt: Decrypt,
}

impl Keyring {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let bytes = std::fs::read(path).map_err(|error| Failure::arguments(error.to_string()));
        let context = format!("cannot use --encryption-provider-config {}", path.display());
        bytes.and_then(|bytes| Self::parse(&bytes)).map_err(|failure| failure.context(&context))
    }

    fn parse(bytes: &[u8]) -> Result<Self, Failure> {
        let yaml = Yaml::parse(bytes).map_err(|error| Failure::arguments(error.to_string()))?;
        // All keys count for all resources, because the file may have changed since the write.
        let resources = yaml.documents.iter().flat_map(|document| list(document, "resources"));
        let mut keys = Vec::new();
        for entry in resources.flat_map(|resource| list(resource, "providers")) {
            for (provider, decrypt) in PROVIDERS {
                let settings = entry.get(provider).into_iter();
                for key in settings.flat_map(|settings| list(settings, "keys")) {
                    let key = EncryptionKey::new(provider, decrypt, key);
                    keys.push(key.ok_or(Failure::arguments(format!(
                        "each {provider} key needs a name and a base64-encoded secret of 16, 24 or \
                         32 bytes"
                    )))?);
                }
            }
        }
        if keys.is_empty() {
            return Err(Failure::arguments(
                "the file has no aescbc, aesgcm or secretbox key. For KMS, see docs/recover.md",
            ));
        }
        Ok(Self(keys))
    }

    /// Returns `None` if the value is not encrypted, or not with one of these keys.
    pub(super) fn decrypt(&self, storage_key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        // Two keys may have the same name. CBC has no MAC, so only its result shows a wrong key.
        self.0.iter().find_map(|key| {
            let sealed = value.strip_prefix(key.prefix.as_bytes())?;
            (key.decrypt)(&key.secret, storage_key, sealed).filter(|plaintext| is_object(plaintext))
        })
    }
}

impl EncryptionKey {
    fn new(provider: &str, decrypt: Decrypt, key: &Node) -> Option<Self> {
        let name = key.get("name")?.text()?;
        let secret = STANDARD.decode(key.get("secret")?.text()?.trim()).ok()?;
        let prefix = format!("k8s:enc:{provider}:v1:{name}:");
        [16, 24, 32].contains(&secret.len()).then_some(Self { prefix, secret, decrypt })
    }
}

fn list<'a>(node: &'a Node, name: &str) -> &'a [Node] {
    node.get(name).map_or(&[], Node::items)
}

fn aes_cbc(secret: &[u8], _: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match secret.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    let key = UnboundCipherKey::new(algorithm, secret).ok()?;
    let key = PaddedBlockDecryptingKey::cbc_pkcs7(key).ok()?;
    let (iv, ciphertext) = sealed.split_first_chunk::<16>()?;
    let mut buffer = ciphertext.to_vec();
    let context = DecryptionContext::Iv128(iv.into());
    Some(key.decrypt(&mut buffer, context).ok()?.to_vec())
}

fn aes_gcm(secret: &[u8], storage_key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match secret.len() {
        16 => &aead::AES_128_GCM,
        24 => &aead::AES_192_GCM,
        _ => &aead::AES_256_GCM,
    };
    let key = LessSafeKey::new(UnboundKey::new(algorithm, secret).ok()?);
    let (nonce, ciphertext) = sealed.split_first_chunk::<12>()?;
    let mut buffer = ciphertext.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    Some(key.open_in_place(nonce, Aad::from(storage_key), &mut buffer).ok()?.to_vec())
}

fn secretbox(secret: &[u8], _: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = sealed.split_at_checked(24)?;
    let (tag, ciphertext) = rest.split_at_checked(16)?;
    // The first 32 bytes of the key stream are the key of the MAC.
    let mut buffer = [&[0; 32], ciphertext].concat();
    XSalsa20::new_from_slices(secret, nonce).ok()?.apply_keystream(&mut buffer);
    let plaintext = buffer.split_off(32);
    let expected = Poly1305::new_from_slice(&buffer).ok()?.compute_unpadded(ciphertext);
    verify_slices_are_equal(&expected, tag).ok().map(|()| plaintext)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\
resources:
  - providers:
      - aescbc:
          keys:
            - name: 1
              secret: MDEyMzQ1Njc4OWFiY2RlZg==
";

    #[test]
    fn the_keys_do_not_depend_on_how_the_file_was_saved() {
        let utf16 = format!("\u{feff}{FILE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let variants: [Vec<u8>; 7] = [
            FILE.into(),
            FILE.replace('\n', "\r\n").into(),
            FILE.replace('\n', "  \n").into(),
            FILE.trim_end().into(),
            format!("\u{feff}{FILE}").into(),
            format!("{FILE}---\n").into(),
            utf16,
        ];
        for bytes in variants {
            let Ok(Keyring(keys)) = Keyring::parse(&bytes) else { panic!("{bytes:?}") };
            assert_eq!(keys[0].prefix, "k8s:enc:aescbc:v1:1:");
            assert_eq!(keys[0].secret, b"0123456789abcdef");
        }
        // The API server's keys are case-sensitive, too.
        assert!(Keyring::parse(FILE.replace("secret", "Secret").as_bytes()).is_err());
    }
}
