//! Selects the format of a value, and what is shown of its object.

use serde_json::{Map, Value};

use crate::difference::{self, Change};
use crate::error::{DecodeLimits, Depth, Error, MAX_VALUE_BYTES};
use crate::{cbor, protobuf, yaml};

pub(crate) const PROTOBUF: &[u8] = b"k8s\0";
/// RFC 8949's tag for self-described CBOR.
const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// `PROVIDER:VERSION:KEY:` follows.
pub(crate) const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The API server's JSON begins with one of these, unless a custom resource has an earlier key.
const JSON: [&[u8]; 2] = [br#"{"apiVersion":""#, br#"{"kind":""#];
/// How much of a value is searched for its format or its encryption key, in bytes.
const MAX_HEADER_BYTES: usize = 256;
/// The prefixes of the annotations of a Secret that are known to have only names.
const PUBLIC_ANNOTATIONS: [&str; 2] = ["kubernetes.io/service-account.", "meta.helm.sh/"];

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
pub struct Object {
    /// A JSON object, whose `apiVersion` and `kind` are strings.
    pub(crate) fields: Value,
    pub(crate) is_protobuf: bool,
    /// The limit on its YAML and on its changes, from the [`DecodeLimits`] that have decoded it.
    pub(crate) max_text_bytes: usize,
}

/// Decodes a value that is expected to be an object; `None` if it has another form. For the value
/// of any key, use [`crate::decode_at`].
///
/// # Errors
/// If the value is encrypted, damaged or beyond a limit.
pub fn decode(value: &[u8]) -> Option<Result<Object, Error>> {
    DecodeLimits::default().decode(value)
}

impl DecodeLimits {
    /// [`decode`] within these limits.
    pub fn decode(self, value: &[u8]) -> Option<Result<Object, Error>> {
        if let Some(header) = value.strip_prefix(ENCRYPTED) {
            return Some(Err(encrypted(header)));
        }
        let decoded = if value.len() > MAX_VALUE_BYTES {
            Err(Error::TooLarge)
        } else if let Some(envelope) = value.strip_prefix(PROTOBUF) {
            return Some(protobuf::decode(envelope, self).map(|map| Object::new(map, true, self)));
        } else if let Some(item) = value.strip_prefix(CBOR) {
            cbor::decode(item, self)
        } else if value.starts_with(b"{") {
            json(value, self)
        } else {
            return None;
        };
        match decoded {
            Ok(Value::Object(map)) if has_kind(&map) => Some(Ok(Object::new(map, false, self))),
            Ok(_) => None,
            Err(error) => is_marked(value).then_some(Err(error)),
        }
    }
}

/// Whether [`decode`] returns `Some`. It parses only JSON and CBOR.
pub fn is_object(value: &[u8]) -> bool {
    value.starts_with(PROTOBUF) || decode(value).is_some()
}

/// Whether a value that cannot be decoded is from Kubernetes.
fn is_marked(value: &[u8]) -> bool {
    let head = &value[..value.len().min(MAX_HEADER_BYTES)];
    let has = |name: &[u8]| head.windows(name.len()).any(|window| window == name);
    // Other programs' JSON begins with `kind`, too.
    let is_json = JSON.iter().any(|start| head.starts_with(start)) && has(br#""apiVersion":""#);
    is_json || head.starts_with(PROTOBUF) || head.starts_with(CBOR)
}

fn has_kind(map: &Map<String, Value>) -> bool {
    let has_text = |name| map.get(name).is_some_and(Value::is_string);
    has_text("apiVersion") && has_text("kind")
}

fn json(value: &[u8], limits: DecodeLimits) -> Result<Value, Error> {
    Depth::top(limits, |depth| depth.count_json(value))?;
    // serde_json has no error code for its limit.
    serde_json::from_slice(value).map_err(|error| match error.to_string() {
        reason if reason.starts_with("recursion limit") => Error::TooDeep,
        reason => Error::damaged("JSON", reason),
    })
}

fn encrypted(header: &[u8]) -> Error {
    let header = String::from_utf8_lossy(&header[..header.len().min(MAX_HEADER_BYTES)]);
    let part = |at| header.split(':').nth(at).unwrap_or_default().to_owned();
    Error::Encrypted { provider: part(0), key: part(2) }
}

impl Object {
    fn new(fields: Map<String, Value>, is_protobuf: bool, limits: DecodeLimits) -> Self {
        Self { fields: fields.into(), is_protobuf, max_text_bytes: limits.text_bytes }
    }

    /// Returns the kind, such as `Deployment`.
    pub fn kind(&self) -> &str {
        self.fields["kind"].as_str().unwrap_or_default()
    }

    /// Whether its deletion was requested, and waits for finalizers or a grace period.
    pub fn is_terminating(&self) -> bool {
        !self.fields["metadata"]["deletionTimestamp"].is_null()
    }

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
        yaml::document(&object, self.max_text_bytes)
    }

    /// Returns the fields that differ from an earlier version, ordered by name.
    ///
    /// # Errors
    /// [`Error::TooLarge`].
    pub fn changes_since(&self, before: &Self, view: View) -> Result<Vec<Change>, Error> {
        let old = before.visible(view, None);
        let new = self.visible(view, Some(before));
        difference::changes(&old, &new, self.max_text_bytes)
    }

    /// Returns what the view shows. Hidden values that differ from those in `before` say so.
    fn visible(&self, view: View, before: Option<&Self>) -> Value {
        let mut object = self.fields.as_object().cloned().unwrap_or_default();
        if !view.secrets && self.kind() == "Secret" {
            // Fields that we do not know are hidden, too (DECODE-3).
            let public = ["apiVersion", "kind", "metadata", "type", "immutable"];
            let private = object.iter_mut();
            for (name, value) in private.filter(|(name, _)| !public.contains(&name.as_str())) {
                hide(value, before.and_then(|before| before.fields.get(name)));
            }
            // Tools such as kubectl and kapp keep a copy of the whole object in an annotation.
            let before = before.map(|before| &before.fields["metadata"]["annotations"]);
            let annotations =
                object.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations"));
            for (name, value) in annotations.and_then(Value::as_object_mut).into_iter().flatten() {
                if !PUBLIC_ANNOTATIONS.iter().any(|prefix| name.starts_with(prefix)) {
                    hide(value, before.and_then(|before| before.get(name)));
                }
            }
        }
        if !view.managed_fields
            && let Some(Value::Object(metadata)) = object.get_mut("metadata")
        {
            metadata.remove("managedFields");
        }
        Value::Object(object)
    }
}

/// The items of a list, which may be missing.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The entries that say which client has written which fields.
pub(crate) fn managed_fields(object: &Value) -> &[Value] {
    items(&object["metadata"]["managedFields"])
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
