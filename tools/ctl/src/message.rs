//! Formats any response as JSON or as lines of fields, by its `.proto` definition.
//!
//! The JSON is not protojson but that of Go's standard encoder for etcd's messages: names as in the
//! `.proto` file, numbers and enums as numbers, and no zero or empty values.

use std::fmt::Write as _;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, ReflectMessage, Value};
use quorate_history::is_printable;

static MESSAGES: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build checks them")
});

/// Converts a message to a dynamic one.
fn reflected<M: Name>(message: &M) -> DynamicMessage {
    let descriptor = MESSAGES.get_message_by_name(&M::full_name());
    let descriptor = descriptor.expect("the .proto files define each message");
    DynamicMessage::decode(descriptor, &message.encode_to_vec()[..])
        .expect("both types have the same definition")
}

/// `{"header":{"revision":2},"count":1}`
pub(crate) fn json(message: &impl Name) -> String {
    object(&reflected(message), false)
}

/// As [`json`], for `--hex`: the responses of `member` commands have ids as strings in hex.
pub(crate) fn hex_json<M: Name>(message: &M) -> String {
    object(&reflected(message), M::NAME.starts_with("Member"))
}

fn object(message: &DynamicMessage, hex: bool) -> String {
    let descriptor = message.descriptor();
    let fields = descriptor.fields().filter(|field| message.has_field(field)).map(|field| {
        let value = message.get_field(&field);
        let id = if hex { hex_id(&field, &value) } else { None };
        let text = id.map_or_else(|| item(&value, hex), |id| string(&id));
        // Go wraps a variant in an object that has the name of the oneof.
        match field.containing_oneof() {
            Some(oneof) => format!(r#""{}":{{"{}":{text}}}"#, camel(oneof.name()), field.name()),
            None => format!(r#""{}":{text}"#, field.name()),
        }
    });
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

fn item(value: &Value, hex: bool) -> String {
    match value {
        Value::Message(message) => object(message, hex),
        Value::List(items) => {
            let items: Vec<_> = items.iter().map(|value| item(value, hex)).collect();
            format!("[{}]", items.join(","))
        }
        Value::Bytes(bytes) => base64(bytes),
        Value::String(text) => string(text),
        other => number(other),
    }
}

/// Bytes in base64.
pub(crate) fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

/// A JSON string as Go writes it: safe for HTML.
pub(crate) fn string(text: &str) -> String {
    go_json(&text.into())
}

/// JSON with the escapes of Go's encoder.
pub(crate) fn go_json(value: &serde_json::Value) -> String {
    let escape =
        |json: String, letter: char| json.replace(letter, &format!("\\u{:04x}", letter as u32));
    ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(value.to_string(), escape)
}

fn number(value: &Value) -> String {
    match value {
        Value::Bool(value) => value.to_string(),
        Value::I32(value) | Value::EnumNumber(value) => value.to_string(),
        Value::I64(value) => value.to_string(),
        Value::U32(value) => value.to_string(),
        Value::U64(value) => value.to_string(),
        other => unreachable!("etcd's messages have no {other:?}"),
    }
}

/// The value in hex, if the field is the id of a cluster, a member or a lease.
fn hex_id(field: &FieldDescriptor, value: &Value) -> Option<String> {
    match (field.name(), value) {
        ("cluster_id" | "member_id" | "memberID" | "ID", Value::U64(id)) => Some(format!("{id:x}")),
        ("lease" | "ID", Value::I64(id)) => Some(lease_hex(*id)),
        _ => None,
    }
}

/// A lease id in 16 characters. A negative one has a sign, so that `lease revoke` can parse it.
pub(crate) fn lease_hex(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

/// `"Revision" : 2`, a line per field, including zeros. Fields of a previous key start with `Prev`.
/// `hex` selects the format of ids.
pub(crate) fn fields(message: &impl Name, hex: bool) -> String {
    let mut lines = FieldLines { out: String::new(), hex };
    lines.message(&reflected(message), "");
    lines.out
}

struct FieldLines {
    out: String,
    hex: bool,
}

impl FieldLines {
    fn message(&mut self, message: &DynamicMessage, prefix: &str) {
        let descriptor = message.descriptor();
        let mut fields: Vec<_> = descriptor.fields().collect();
        // In an event, the previous key comes first.
        fields.sort_by_key(|field| field.name() == "kv");
        for field in fields {
            let is_previous = field.name().starts_with("prev_");
            let prefix = if is_previous { "Prev" } else { prefix };
            let is_set = message.has_field(&field);
            match (descriptor.name(), field.name(), &*message.get_field(&field)) {
                ("ResponseHeader", "revision", _) | ("LeaseGrantResponse", "error", _)
                    if !is_set => {}
                (_, name, Value::Message(_)) if !is_set && name != "header" => {}
                (_, "roles", Value::List(roles)) => {
                    let roles = roles.iter().filter_map(Value::as_str);
                    let roles = roles.map(|role| format!(" {}", quoted(role.as_bytes())));
                    let _ = writeln!(self.out, "\"Roles\" :{}", roles.collect::<String>());
                }
                (_, _, Value::List(items)) => {
                    items.iter().for_each(|item| self.value(&field, item, prefix));
                }
                (_, _, value) => self.value(&field, value, prefix),
            }
        }
        if matches!(descriptor.name(), "Member" | "AlarmMember") {
            self.out.push('\n');
        }
    }

    fn value(&mut self, field: &FieldDescriptor, value: &Value, prefix: &str) {
        let text = match (value, field.kind()) {
            (Value::Message(message), _) => return self.message(message, prefix),
            (Value::EnumNumber(number), Kind::Enum(kind)) => {
                let value = kind.get_value(*number);
                value.map_or(number.to_string(), |value| value.name().to_owned())
            }
            (Value::Bytes(bytes), _) => quoted(bytes),
            (Value::String(text), _) => quoted(text.as_bytes()),
            (other, _) => {
                let id = if self.hex { hex_id(field, other) } else { None };
                id.unwrap_or_else(|| number(other))
            }
        };
        // etcdctl has a second space only here.
        let space = if field.name() == "permType" { " " } else { "" };
        let name = label(field.name());
        let _ = writeln!(self.out, "\"{prefix}{name}\" : {space}{text}");
    }
}

/// A field's name in lines of fields.
fn label(name: &str) -> String {
    match name {
        "cluster_id" => "ClusterID".into(),
        "member_id" => "MemberID".into(),
        "peerURLs" => "PeerURL".into(),
        "clientURLs" => "ClientURL".into(),
        "keys" => "Key".into(),
        "alarm" => "AlarmType".into(),
        other => camel(other),
    }
}

/// `range_end` as `RangeEnd`.
fn camel(name: &str) -> String {
    let words = name.split('_').map(|word| {
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_uppercase() + rest
    });
    words.collect()
}

/// Quotes bytes like Go's `%q`, which escapes unprintable characters.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    let mut out = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let _ = match character {
                '"' | '\\' => write!(out, "\\{character}"),
                '\x07' => write!(out, "\\a"),
                '\x08' => write!(out, "\\b"),
                '\x0b' => write!(out, "\\v"),
                '\x0c' => write!(out, "\\f"),
                '\n' => write!(out, "\\n"),
                '\r' => write!(out, "\\r"),
                '\t' => write!(out, "\\t"),
                '\0'..='\x1f' | '\x7f' => write!(out, "\\x{:02x}", u32::from(character)),
                _ if is_printable(character) => write!(out, "{character}"),
                '\0'..='\u{ffff}' => write!(out, "\\u{:04x}", u32::from(character)),
                _ => write!(out, "\\U{:08x}", u32::from(character)),
            };
        }
        for byte in chunk.invalid() {
            let _ = write!(out, "\\x{byte:02x}");
        }
    }
    out + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_printed_and_invisible_characters_are_escaped() {
        assert_eq!(quoted("e\u{301} \u{2764}\u{fe0f}".as_bytes()), "\"e\u{301} \u{2764}\u{fe0f}\"");
        assert_eq!(quoted("\u{a0}\u{200d}\u{e0001}".as_bytes()), r#""\u00a0\u200d\U000e0001""#);
    }
}
