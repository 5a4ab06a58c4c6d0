//! Selects the format of a value, and what is shown of its object.

use serde_json::{Map, Value};

use crate::difference::{self, Change};
use crate::error::{Error, MAX_VALUE_BYTES};
use crate::{cbor, protobuf, yaml};

const PROTOBUF: &[u8] = b"k8s\0";
/// RFC 8949's tag for self-described CBOR.
const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// `PROVIDER:VERSION:KEY:` follows.
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The API server's JSON begins with one of these, unless a custom resource has an earlier key.
const JSON: [&[u8]; 2] = [br#"{"apiVersion":""#, br#"{"kind":""#];
/// Maximum length of the header of an encrypted value, in bytes.
const MAX_HEADER_BYTES: usize = 256;
/// `kubectl apply` copies the whole manifest into this annotation.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// What is shown of an object. The default is the least.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    /// Show the data of Secrets, instead of `(hidden)`.
    pub secrets: bool,
    /// Show `metadata.managedFields`, which is half of a small object.
    pub managed_fields: bool,
}

/// An object as the API returns it in its stored version.
#[derive(Debug)]
pub struct Object(Map<String, Value>);

/// Decodes a stored value. Returns `None` if it is not from Kubernetes.
///
/// # Errors
/// If the value is encrypted, damaged or beyond a limit.
pub fn decode(value: &[u8]) -> Option<Result<Object, Error>> {
    if let Some(header) = value.strip_prefix(ENCRYPTED) {
        return Some(Err(encrypted(header)));
    }
    let is_marked = [PROTOBUF, CBOR, JSON[0], JSON[1]].map(|magic| value.starts_with(magic));
    let is_marked = is_marked.contains(&true);
    let decoded = if value.len() > MAX_VALUE_BYTES {
        Err(Error::TooLarge)
    } else if let Some(envelope) = value.strip_prefix(PROTOBUF) {
        return Some(protobuf::decode(envelope).map(Object));
    } else if let Some(item) = value.strip_prefix(CBOR) {
        cbor::decode(item)
    } else if value.starts_with(b"{") {
        json(value)
    } else {
        return None;
    };
    match decoded {
        Ok(Value::Object(map)) if is_object(&map) => Some(Ok(Object(map))),
        Ok(_) => None,
        Err(error) => is_marked.then_some(Err(error)),
    }
}

fn is_object(map: &Map<String, Value>) -> bool {
    let has_text = |name| map.get(name).is_some_and(Value::is_string);
    has_text("apiVersion") && has_text("kind")
}

fn json(value: &[u8]) -> Result<Value, Error> {
    // serde_json has no error code for its limit.
    serde_json::from_slice(value).map_err(|error| match error.to_string() {
        reason if reason.starts_with("recursion limit") => Error::TooDeep,
        reason => Error::damaged("JSON", reason),
    })
}

fn encrypted(header: &[u8]) -> Error {
    let header = String::from_utf8_lossy(&header[..header.len().min(MAX_HEADER_BYTES)]);
    let part = |at| header.split(':').nth(at).unwrap_or_default().to_owned();
    let (provider, key) = (part(0), part(2));
    Error::Encrypted { provider, key }
}

impl Object {
    /// Returns the YAML that `kubectl get -o yaml` prints, with long lines unfolded.
    ///
    /// `revision` is the key's mod revision, which the API calls `resourceVersion`.
    ///
    /// # Errors
    /// [`Error::TooLarge`].
    pub fn yaml(&self, revision: i64, view: View) -> Result<String, Error> {
        let mut object = self.visible(view, None);
        if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
            metadata.insert("resourceVersion".into(), revision.to_string().into());
        }
        yaml::document(&object)
    }

    /// Returns the fields that differ from an earlier version, ordered by name.
    ///
    /// # Errors
    /// [`Error::TooLarge`].
    pub fn changes_since(&self, before: &Self, view: View) -> Result<Vec<Change>, Error> {
        difference::changes(
            &before.visible(view, None),
            &self.visible(view, Some(before)),
        )
    }

    /// Returns what the view shows. Hidden values that differ from those in `before` say so.
    fn visible(&self, view: View, before: Option<&Self>) -> Value {
        let mut object = self.0.clone();
        if !view.secrets && self.is_secret() {
            // Fields that we do not know are hidden, too (DECODE-3).
            let public = ["apiVersion", "kind", "metadata", "type", "immutable"];
            let private = object.iter_mut();
            for (name, value) in private.filter(|(name, _)| !public.contains(&name.as_str())) {
                hide(value, before.and_then(|before| before.0.get(name)));
            }
            let pointer = format!("/annotations/{}", LAST_APPLIED.replace('/', "~1"));
            let metadata = object.get_mut("metadata");
            if let Some(value) = metadata.and_then(|it| it.pointer_mut(&pointer)) {
                let before = before.and_then(|before| before.0.get("metadata"));
                hide(value, before.and_then(|it| it.pointer(&pointer)));
            }
        }
        if let (false, Some(Value::Object(it))) = (view.managed_fields, object.get_mut("metadata"))
        {
            it.remove("managedFields");
        }
        Value::Object(object)
    }

    fn is_secret(&self) -> bool {
        self.0.get("kind").is_some_and(|kind| kind == "Secret")
    }
}

/// Replaces a value, or each value of a map.
fn hide(value: &mut Value, before: Option<&Value>) {
    match value {
        Value::Object(map) => {
            for (name, value) in map {
                hide(value, before.and_then(|before| before.get(name)));
            }
        }
        _ if before.is_some_and(|before| before != value) => *value = "(hidden, changed)".into(),
        _ => *value = "(hidden)".into(),
    }
}
