//! Converts Kubernetes' protobuf to the JSON of its API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, SecondsFormat};
use serde_json::{Map, Value, json};

use crate::error::{DecodeLimits, Depth, Error, MAX_DEPTH};
use crate::schema::{self, Field, Shape};
use crate::wire::{self, Content, damaged};

/// Decodes the envelope, which follows the magic bytes: apiVersion and kind, then the object.
pub(crate) fn decode(envelope: &[u8], limits: DecodeLimits) -> Result<Map<String, Value>, Error> {
    let envelope = wire::fields(envelope, limits)?;
    let names = wire::fields(bytes_of(&envelope, 1), limits)?;
    let api_version = text(bytes_of(&names, 1));
    let kind = text(bytes_of(&names, 2));
    if kind.is_empty() {
        return Err(damaged("it has no kind"));
    }
    let name = schema::message_name(&api_version, &kind);
    let mut object = Depth::top(limits, |depth| message(&name, bytes_of(&envelope, 2), depth))?;
    object.insert("apiVersion".into(), api_version.into());
    object.insert("kind".into(), kind.into());
    Ok(object)
}

/// Returns the bytes of a field; none if it is missing.
fn bytes_of<'a>(fields: &[(u64, Content<'a>)], number: u64) -> &'a [u8] {
    match fields.iter().rfind(|field| field.0 == number) {
        Some((_, Content::Bytes(bytes))) => bytes,
        _ => &[],
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn message(name: &str, bytes: &[u8], depth: Depth<'_>) -> Result<Map<String, Value>, Error> {
    let known = schema::fields(name);
    let depth = depth.descend()?;
    let mut object = Map::new();
    for (number, content) in wire::fields(bytes, depth.limits)? {
        depth.count(1)?;
        let field = known.iter().find(|field| field.number == number);
        let is_added = field.map(|field| add(&mut object, field, content, depth));
        // A field of another type than in the schema counts as unknown (DECODE-2).
        if is_added.transpose()? != Some(true) {
            push(&mut object, format!("#{number}"), unknown(content, depth));
        }
    }
    // Without a schema, only a repetition shows that a field is a list.
    for (_, value) in object.iter_mut().filter(|(name, _)| name.starts_with('#')) {
        if let Some([single]) = value.as_array_mut().map(Vec::as_mut_slice) {
            *value = single.take();
        }
    }
    Ok(object)
}

/// Adds a field to its object. Returns false if its content does not have the field's type.
fn add(
    object: &mut Map<String, Value>,
    field: &Field,
    content: Content<'_>,
    depth: Depth<'_>,
) -> Result<bool, Error> {
    if field.shape == Shape::Map {
        return add_entry(object, field, content, depth.descend()?);
    }
    let depth = match field.shape {
        Shape::List => depth.descend()?,
        _ => depth,
    };
    match value(field.type_name, content, depth)? {
        None => return Ok(false),
        Some(value) if field.shape == Shape::List => push(object, field.name.into(), value),
        Some(value) if field.shape == Shape::OmittedIfEmpty && is_empty(&value) => {}
        Some(Value::Object(inner)) if field.name.is_empty() => {
            // The numbers of its unknown fields could be those of the parent's.
            let rename = |(name, value): (String, Value)| {
                if name.starts_with('#') {
                    (format!("(#{}){name}", field.number), value)
                } else {
                    (name, value)
                }
            };
            object.extend(inner.into_iter().map(rename));
        }
        Some(value) => drop(object.insert(field.name.into(), value)),
    }
    Ok(true)
}

/// Adds an entry of a map, which is a message with a key and a value.
fn add_entry(
    object: &mut Map<String, Value>,
    field: &Field,
    content: Content<'_>,
    depth: Depth<'_>,
) -> Result<bool, Error> {
    let Content::Bytes(entry) = content else {
        return Ok(false);
    };
    let (key, content) = match wire::fields(entry, depth.limits)?[..] {
        [(1, Content::Bytes(key)), (2, content)] => (key, content),
        [(1, Content::Bytes(key))] => (key, Content::Bytes(&[])),
        _ => return Ok(false),
    };
    let Some(value) = value(field.type_name, content, depth)? else {
        return Ok(false);
    };
    if let Value::Object(map) = object.entry(field.name).or_insert_with(|| json!({})) {
        map.insert(text(key), value);
    }
    Ok(true)
}

fn push(object: &mut Map<String, Value>, name: String, value: Value) {
    if let Value::Array(list) = object.entry(name).or_insert_with(|| json!([])) {
        list.push(value);
    }
}

fn is_empty(value: &Value) -> bool {
    value.is_null() || *value == false || *value == "" || value.as_f64() == Some(0.0)
}

/// Returns `None` if the content is not of this type.
fn value(type_name: &str, content: Content<'_>, depth: Depth<'_>) -> Result<Option<Value>, Error> {
    Ok(Some(match (type_name, content) {
        ("string", Content::Bytes(bytes)) => text(bytes).into(),
        ("bytes", Content::Bytes(bytes)) => STANDARD.encode(bytes).into(),
        ("bool", Content::Varint(value)) => (value != 0).into(),
        ("int", Content::Varint(value)) => value.cast_signed().into(),
        ("double", Content::Fixed64(bits)) => number(f64::from_bits(bits)),
        (name, Content::Bytes(bytes)) if name.contains('.') => {
            let mut object = message(name, bytes, depth)?;
            let has_unknown = object.keys().any(|name| name.starts_with('#'));
            let special = (!has_unknown).then(|| special(name, &mut object, depth));
            special.flatten().unwrap_or(Value::Object(object))
        }
        _ => return Ok(None),
    }))
}

/// Returns a number as Go prints it in JSON: without a fraction if it has none.
pub(crate) fn number(value: f64) -> Value {
    let integer = value as i64;
    if integer as f64 == value {
        integer.into()
    } else if value.is_finite() {
        value.into()
    } else {
        value.to_string().into()
    }
}

/// Converts the types that have their own form in JSON. Returns `None`, and leaves `object`
/// unchanged, for all others.
fn special(type_name: &str, object: &mut Map<String, Value>, depth: Depth<'_>) -> Option<Value> {
    let mut first_of = |names: [&str; 2]| names.into_iter().find_map(|name| object.remove(name));
    match type_name.rsplit('.').next()? {
        "Quantity" => object.remove("string"),
        "ExtraValue" => Some(object.remove("items").unwrap_or(json!([]))),
        "JSONSchemaPropsOrArray" => first_of(["JSONSchemas", "Schema"]),
        "JSONSchemaPropsOrBool" => first_of(["Schema", "Allows"]),
        "JSONSchemaPropsOrStringArray" => first_of(["Property", "Schema"]),
        "IntOrString" if *object.get("Type")? == 0 => object.remove("IntVal"),
        "IntOrString" => object.remove("StrVal"),
        "Time" | "MicroTime" | "FieldsV1" | "JSON" | "RawExtension" if object.is_empty() => {
            Some(Value::Null)
        }
        "Time" => time(object, SecondsFormat::Secs),
        "MicroTime" => time(object, SecondsFormat::Micros),
        "FieldsV1" | "JSON" | "RawExtension" => {
            let json = STANDARD.decode(object.get("Raw")?.as_str()?).ok()?;
            depth.count_json(&json).ok()?;
            let value = serde_json::from_slice(&json).ok()?;
            fits(&value, depth.level).then_some(value)
        }
        _ => None,
    }
}

fn time(object: &Map<String, Value>, format: SecondsFormat) -> Option<Value> {
    let seconds = object.get("seconds")?.as_i64()?;
    let nanos = object.get("nanos").and_then(Value::as_i64).unwrap_or(0);
    let time = DateTime::from_timestamp(seconds, nanos.try_into().ok()?)?;
    Some(time.to_rfc3339_opts(format, true).into())
}

/// Whether a value at this level stays within the limit.
fn fits(value: &Value, level: usize) -> bool {
    let child_fits = |child| fits(child, level + 1);
    match value {
        Value::Array(list) => level < MAX_DEPTH && list.iter().all(child_fits),
        Value::Object(map) => level < MAX_DEPTH && map.values().all(child_fits),
        _ => true,
    }
}

/// Guesses what a field without a schema is: text, else a message, else bytes.
fn unknown(content: Content<'_>, depth: Depth<'_>) -> Value {
    match content {
        Content::Varint(value) => value.cast_signed().into(),
        Content::Fixed64(bits) => format!("{bits:#018x}").into(),
        Content::Fixed32(bits) => format!("{bits:#010x}").into(),
        Content::Bytes(bytes) => match str::from_utf8(bytes) {
            Ok(text) if !text.contains(char::is_control) => text.into(),
            // It may be in a list, which is one more level.
            _ => match depth.descend().and_then(|depth| message("", bytes, depth)) {
                Ok(object) => object.into(),
                Err(_) => text_or_base64(bytes),
            },
        },
    }
}

/// Returns bytes as text if they are UTF-8, otherwise as base64 with a mark.
pub(crate) fn text_or_base64(bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => format!("(base64) {}", STANDARD.encode(bytes)).into(),
    }
}
