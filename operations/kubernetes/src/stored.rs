//! Decides whether a key of the store holds a Kubernetes object.
//!
//! Any program may write JSON or CBOR with an `apiVersion` and a `kind`. So these formats count
//! only where the API server stores them. Its protobuf and its ciphertexts count anywhere.

use crate::error::{DecodeLimits, Error};
use crate::key::DEFAULT_ROOT;
use crate::object::{ENCRYPTED, Object, PROTOBUF};

/// Decodes the value of a key. Returns `None` if it is not a Kubernetes object.
///
/// ```
/// use quorate_kubernetes::decode_at;
///
/// let value = br#"{"apiVersion":"v1","kind":"Dashboard"}"#;
/// assert!(decode_at(b"/registry/dashboards/sales", value).is_some());
/// assert!(decode_at(b"/cfg/dashboard", value).is_none());
/// ```
///
/// # Errors
/// As [`crate::decode`].
pub fn decode_at(key: &[u8], value: &[u8]) -> Option<Result<Object, Error>> {
    DecodeLimits::default().decode_at(key, value)
}

impl DecodeLimits {
    /// [`decode_at`] within these limits.
    pub fn decode_at(self, key: &[u8], value: &[u8]) -> Option<Result<Object, Error>> {
        let result = self.decode(value)?;
        let path = key.strip_prefix(DEFAULT_ROOT.as_bytes());
        let is_object = has_binary_prefix(value)
            || path.is_some_and(|path| path.starts_with(b"/"))
            || match &result {
                Ok(object) => is_own_key(key, object),
                Err(_) => may_be_own_key(key),
            };
        is_object.then_some(result)
    }

    /// Whether [`Self::decode_at`] returns `Some`. It parses only JSON and CBOR.
    pub fn is_object_at(self, key: &[u8], value: &[u8]) -> bool {
        has_binary_prefix(value) || self.decode_at(key, value).is_some()
    }
}

fn has_binary_prefix(value: &[u8]) -> bool {
    value.starts_with(PROTOBUF) || value.starts_with(ENCRYPTED)
}

/// Whether an API server with another `--etcd-prefix` has stored a custom resource or a Secret: the
/// object has a UID, and the key ends with its `GROUP/RESOURCE/[NAMESPACE/]NAME`.
fn is_own_key(key: &[u8], object: &Object) -> bool {
    let metadata = &object.fields["metadata"];
    let mut segments = key.rsplit(|byte| *byte == b'/');
    if object.uid().is_empty() || segments.next() != metadata["name"].as_str().map(str::as_bytes) {
        return false;
    }
    if let Some(namespace) = metadata["namespace"].as_str()
        && segments.next() != Some(namespace.as_bytes())
    {
        return false;
    }
    let resource = segments.next();
    match object.fields["apiVersion"].as_str().and_then(|version| version.split_once('/')) {
        Some((group, _)) => segments.next() == Some(group.as_bytes()),
        None => object.kind() == "Secret" && resource == Some(b"secrets"),
    }
}

/// As [`is_own_key`], for a value that is damaged, or too large to decode here.
fn may_be_own_key(key: &[u8]) -> bool {
    let segments: Vec<_> = key.rsplit(|byte| *byte == b'/').take(4).collect();
    // The name of an API group has a dot.
    let has_group = segments.iter().skip(2).any(|segment| segment.contains(&b'.'));
    has_group || segments.get(2).is_some_and(|resource| *resource == b"secrets")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_is_recognised_by_its_key_or_its_binary_prefix() {
        let metadata = json!({"namespace": "shop", "name": "a", "uid": "7"});
        let cat = json!({"apiVersion": "x.io/v1", "kind": "Cat", "metadata": metadata}).to_string();
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}).to_string();
        let manifest = cat.replace("uid", "x");
        for (key, value, expected) in [
            ("/registry/x.io/cats/shop/a", manifest.as_bytes(), true),
            ("/registry/x.io/cats/shop/a", &cat.as_bytes()[..40], true),
            ("/registry/services/web", b"10.0.0.1", false),
            ("/registry2/cats/a", cat.as_bytes(), false),
            ("/cfg/a", cat.as_bytes(), false),
            ("/cfg/a", &cat.as_bytes()[..40], false),
            ("/cfg/a", b"\xd9\xd9\xf7", false),
            ("/cfg/a", b"k8s\0", true),
            ("/cfg/a", b"k8s:enc:kms:v2:vault:", true),
            ("/other/x.io/cats/shop/a", cat.as_bytes(), true),
            ("/other/x.io/cats/shop/a", manifest.as_bytes(), false),
            ("/other/x.io/cats/home/a", cat.as_bytes(), false),
            ("/other/cats/shop/a", cat.as_bytes(), false),
            ("/other/secrets/shop/a", secret.as_bytes(), true),
            ("/other/secrets/shop/a", &secret.as_bytes()[..40], true),
            ("/other/x.io/cats/shop/a", &cat.as_bytes()[..40], true),
        ] {
            let text = value.escape_ascii();
            let is_object = DecodeLimits::default().is_object_at(key.as_bytes(), value);
            assert_eq!(is_object, expected, "{key} {text}");
            assert_eq!(decode_at(key.as_bytes(), value).is_some(), expected, "{key} {text}");
        }
    }
}
