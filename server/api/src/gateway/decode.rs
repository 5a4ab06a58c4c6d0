//! Converts JSON to encoded messages by the rules of protojson: a field has two accepted names and
//! may occur once, only one field of a oneof may be set, null means "not set", and unknown names
//! are ignored except in writes.
//!
//! Errors must have protojson's texts and the position, so this module does not use
//! `prost-reflect`'s deserializer. That would also build a tree of many times the text's size.
//!
//! Source: docs/spec/v3-api.md §1.4; the ProtoJSON format of protobuf.dev.

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, Value};
use serde::de::IgnoredAny;
use tonic::Status;

use super::scalar;
use crate::grpc::PREFIX_BYTES;
use crate::grpc::limits::check_received;

/// Maximum nesting depth of messages. The services have about the same limit.
const MAX_DEPTH: usize = 90;
const MAX_REASON_BYTES: usize = 1 << 10;
/// The number of the field `TTL` in `LeaseGrantRequest`.
const TTL_NUMBER: u32 = 1;

/// The memory that [`message`] needs for a text of `len` bytes, at most.
pub(super) fn memory_bytes(len: usize, limit: usize) -> u64 {
    // A string is copied twice. Only a list of negative numbers makes the message grow beyond the
    // text's length, and that ends at the limit.
    (4 * len + (6 * len).min(2 * limit)) as u64
}

/// Converts the single JSON value in `text`, as [`super::scan::Reader`] found it, to a message with
/// its prefix. The message should have at most `limit` bytes.
///
/// # Errors
/// An `InvalidArgument` status for the client; that for a list beyond the limit.
pub(super) fn message(
    text: &[u8],
    descriptor: &MessageDescriptor,
    limit: usize,
) -> Result<Vec<u8>, Status> {
    let text = std::str::from_utf8(text).map_err(|error| {
        let valid = String::from_utf8_lossy(&text[..error.valid_up_to()]);
        let position = position(&valid, valid.len());
        invalid(&format!("syntax error {position}: invalid UTF-8 in string"))
    })?;
    // Validate the syntax up front, so that the tokenizer can assume well-formed JSON.
    let syntax = serde_json::from_str::<IgnoredAny>(text);
    syntax.map_err(|error| invalid(&format!("syntax error: {error}")))?;
    let mut out = Vec::with_capacity(PREFIX_BYTES + text.len());
    out.resize(PREFIX_BYTES, 0);
    let mut decoder = Decoder { text, at: 0, out, limit };
    decoder.fields(descriptor, MAX_DEPTH)?;
    let mut message = decoder.out;
    let len = u32::try_from(message.len() - PREFIX_BYTES).expect("the text has a limit");
    message[1..PREFIX_BYTES].copy_from_slice(&len.to_be_bytes());
    Ok(message)
}

/// A bracket or a scalar.
#[derive(Clone, Copy)]
struct Token<'a> {
    at: usize,
    raw: &'a str,
}

struct Decoder<'a> {
    text: &'a str,
    at: usize,
    out: Vec<u8>,
    limit: usize,
}

impl<'a> Decoder<'a> {
    /// The next token. The text is known to be valid JSON, so separators can be skipped.
    fn token(&mut self) -> Token<'a> {
        let is_separator = |c: char| c.is_ascii_whitespace() || c == ',' || c == ':';
        let rest = self.text[self.at..].trim_start_matches(is_separator);
        let at = self.text.len() - rest.len();
        let len = match rest.as_bytes().first() {
            None => 0,
            Some(b'{' | b'}' | b'[' | b']') => 1,
            Some(b'"') => text_len(rest),
            Some(_) => {
                rest.find(|c| is_separator(c) || matches!(c, '}' | ']')).unwrap_or(rest.len())
            }
        };
        self.at = at + len;
        Token { at, raw: &rest[..len] }
    }

    fn peek(&mut self) -> Token<'a> {
        let before = self.at;
        let token = self.token();
        self.at = before;
        token
    }

    /// Skips one value.
    fn skip(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.token().raw {
                "{" | "[" => depth += 1,
                "}" | "]" => depth = depth.saturating_sub(1),
                // The end of the text, which cannot be within a complete value.
                "" => return,
                _ => {}
            }
            if depth == 0 {
                return;
            }
        }
    }

    /// Converts an object to the fields of a message; `depth` is the number of nested levels that
    /// it may have.
    fn fields(&mut self, descriptor: &MessageDescriptor, depth: usize) -> Result<(), Status> {
        let open = self.token();
        if open.raw != "{" {
            return Err(self.unexpected(open));
        }
        let Some(depth) = depth.checked_sub(1) else {
            return Err(invalid("exceeded max recursion depth"));
        };
        let mut seen: Vec<u32> = Vec::new();
        let mut set_fields: Vec<u32> = Vec::new();
        loop {
            let name = self.token();
            // In valid JSON, anything but a name here is the closing brace.
            if !name.raw.starts_with('"') {
                return Ok(());
            }
            let Some(unescaped) = scalar::text(name.raw) else {
                return Err(self.error_at(name, &format!("invalid field name {}", name.raw)));
            };
            let field = descriptor
                .get_field_by_json_name(&unescaped)
                .or_else(|| descriptor.get_field_by_name(&unescaped));
            let Some(field) = field else {
                if is_write(descriptor) {
                    return Err(self.error_at(name, &format!("unknown field {}", name.raw)));
                }
                let is_ttl = descriptor.name() == "LeaseGrantRequest"
                    && unescaped.eq_ignore_ascii_case("ttl");
                if is_ttl && !set_fields.contains(&TTL_NUMBER) {
                    self.misspelled_ttl();
                }
                self.skip();
                continue;
            };
            // Compare field numbers, since the same field can appear under both of its names.
            if seen.contains(&field.number()) {
                return Err(self.error_at(name, &format!("duplicate field {}", name.raw)));
            }
            seen.push(field.number());
            if self.peek().raw == "null" {
                self.skip();
                continue;
            }
            self.check_oneof(name, &field, &set_fields)?;
            set_fields.push(field.number());
            self.field(&field, depth)?;
        }
    }

    /// Uses the value of a `ttl`, unless a `TTL` follows. etcd would grant its shortest lease. It
    /// is never an error, because clients may send any unknown field.
    fn misspelled_ttl(&mut self) {
        if let Some(ttl) = scalar::value(self.peek().raw, &Kind::Int64) {
            put_scalar(&mut self.out, TTL_NUMBER, &ttl);
        }
    }

    /// Refuses a second field of a oneof.
    fn check_oneof(
        &self,
        name: Token<'_>,
        field: &FieldDescriptor,
        set_fields: &[u32],
    ) -> Result<(), Status> {
        let Some(oneof) = field.containing_oneof() else {
            return Ok(());
        };
        if !oneof.fields().any(|other| set_fields.contains(&other.number())) {
            return Ok(());
        }
        let raw = name.raw;
        let full = oneof.full_name();
        Err(self.error_at(name, &format!("error parsing {raw}, oneof {full} is already set")))
    }

    fn field(&mut self, field: &FieldDescriptor, depth: usize) -> Result<(), Status> {
        if !field.is_list() {
            return self.value(field, depth);
        }
        let open = self.token();
        if open.raw != "[" {
            return Err(self.unexpected(open));
        }
        while !matches!(self.peek().raw, "]" | "") {
            check_received(self.out.len() - PREFIX_BYTES, self.limit)?;
            self.value(field, depth)?;
        }
        self.token();
        Ok(())
    }

    /// Converts one value of a field.
    fn value(&mut self, field: &FieldDescriptor, depth: usize) -> Result<(), Status> {
        let kind = field.kind();
        if let Kind::Message(descriptor) = &kind {
            encode_key(field.number(), WireType::LengthDelimited, &mut self.out);
            let start = self.out.len();
            self.fields(descriptor, depth)?;
            let mut len = Vec::new();
            encode_varint((self.out.len() - start) as u64, &mut len);
            self.out.splice(start..start, len);
        } else if let Some(value) = self.scalar(field, kind.clone())?
            // A default value must not count towards the size of the request.
            && (field.is_list() || field.supports_presence() || !value.is_default(&kind))
        {
            put_scalar(&mut self.out, field.number(), &value);
        }
        Ok(())
    }

    /// Reads a string, number or literal; `None` for an unknown name of an enum value.
    fn scalar(&mut self, field: &FieldDescriptor, kind: Kind) -> Result<Option<Value>, Status> {
        let token = self.token();
        if let Kind::Enum(descriptor) = &kind
            && let Some(name) = scalar::text(token.raw)
        {
            let value = descriptor.get_value_by_name(&name);
            // In a write, an unknown name falls through to the error below. Ignoring it would
            // select the enum's default, and so change the meaning of a comparison.
            if value.is_some() || !is_write(field.parent_message()) {
                return Ok(value.map(|value| Value::EnumNumber(value.number())));
            }
        }
        match scalar::value(token.raw, &kind) {
            Some(value) => Ok(Some(value)),
            None => {
                let kind = match kind {
                    Kind::Enum(_) => "enum".to_owned(),
                    scalar => format!("{scalar:?}"),
                };
                let name = field.json_name();
                let raw = token.raw;
                Err(self.error_at(token, &format!("invalid value for {kind} field {name}: {raw}")))
            }
        }
    }

    fn unexpected(&self, token: Token<'_>) -> Status {
        let position = position(self.text, token.at);
        let raw = token.raw;
        invalid(&format!("syntax error {position}: unexpected token {raw}"))
    }

    fn error_at(&self, token: Token<'_>, reason: &str) -> Status {
        invalid(&format!("{}: {reason}", position(self.text, token.at)))
    }
}

fn put_scalar(out: &mut Vec<u8>, number: u32, value: &Value) {
    let (varint, bytes): (u64, Option<&[u8]>) = match value {
        Value::Bool(flag) => (u64::from(*flag), None),
        Value::I32(value) | Value::EnumNumber(value) => (i64::from(*value).cast_unsigned(), None),
        Value::I64(value) => (value.cast_unsigned(), None),
        Value::U32(value) => (u64::from(*value), None),
        Value::U64(value) => (*value, None),
        Value::String(text) => (text.len() as u64, Some(text.as_bytes())),
        Value::Bytes(bytes) => (bytes.len() as u64, Some(bytes)),
        other => unreachable!("no token is converted to {other:?}"),
    };
    encode_key(number, bytes.map_or(WireType::Varint, |_| WireType::LengthDelimited), out);
    encode_varint(varint, out);
    out.extend_from_slice(bytes.unwrap_or_default());
}

/// protojson's errors have a no-break space after the colon.
fn invalid(reason: &str) -> Status {
    // The reason may quote a token of any length.
    let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
    Status::invalid_argument(format!("proto:\u{a0}{reason}"))
}

/// Whether a message is part of a write or its conditions. Unknown fields in it are errors:
/// ignoring a misspelled condition or value would change what is written.
fn is_write(message: &MessageDescriptor) -> bool {
    matches!(
        message.name(),
        "PutRequest" | "DeleteRangeRequest" | "TxnRequest" | "RequestOp" | "Compare"
    )
}

/// Length of the string at the start of `text`, including its quotes.
fn text_len(text: &str) -> usize {
    let mut escaped = false;
    for (at, byte) in text.bytes().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return at + 1,
            _ => {}
        }
    }
    text.len()
}

/// The line and column of a position, counted from 1, with columns in characters.
fn position(text: &str, at: usize) -> String {
    let before = &text[..at];
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!("(line {line}:{column})")
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use prost_reflect::DescriptorPool;
    use quorate_proto::etcdserverpb::{Compare, RangeRequest, TxnRequest, compare::TargetUnion};

    fn read<M: Message + Default>(name: &str, text: &str) -> Result<M, Status> {
        let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("descriptors");
        let of = pool.get_message_by_name(&format!("etcdserverpb.{name}"));
        let of = of.expect("a message");
        let message = message(text.as_bytes(), &of, usize::MAX)?;
        let message = prost_reflect::DynamicMessage::decode(of, &message[PREFIX_BYTES..]).unwrap();
        Ok(M::decode(&message.encode_to_vec()[..]).expect("the same message"))
    }

    #[test]
    fn fields_are_found_by_both_names_and_values_in_all_their_forms() {
        let text = r#"{"key":"YQ", "rangeEnd":"_-8=", "min_mod_revision":"12", "limit":1.5e1,
            "unknown":{"a":[1,{"b":"}"}]}, "sort_order":"DESCEND", "sortTarget":3,
            "keys_only":true, "count_only":null}"#;
        let request: RangeRequest = read("RangeRequest", text).expect("a request");
        let expected = RangeRequest {
            key: "a".into(),
            range_end: vec![0xff, 0xef].into(),
            min_mod_revision: 12,
            limit: 15,
            sort_order: 2,
            sort_target: 3,
            keys_only: true,
            ..RangeRequest::default()
        };
        assert_eq!(request, expected);
    }

    #[test]
    fn default_oneof_and_null_list_are_accepted() {
        let text = r#"{"compare":[{"version":0},{"version":null,"value":""}],"success":null}"#;
        let request: TxnRequest = read("TxnRequest", text).expect("a request");
        let compare = |target| Compare { target_union: Some(target), ..Compare::default() };
        let expected = [compare(TargetUnion::Version(0)), compare(TargetUnion::Value("".into()))];
        assert_eq!(request.compare, expected);
    }

    #[test]
    fn a_lease_gets_a_ttl_that_is_written_in_lower_case() {
        for (text, ttl) in [
            (r#"{"ttl":60}"#, 60),
            (r#"{"Ttl":"60"}"#, 60),
            (r#"{"ttl":60,"TTL":5}"#, 5),
            (r#"{"TTL":5,"ttl":60}"#, 5),
            (r#"{"ttl":{"unit":"s"},"other":1}"#, 0),
        ] {
            let request: quorate_proto::etcdserverpb::LeaseGrantRequest =
                read("LeaseGrantRequest", text).expect("a request");
            assert_eq!(request.ttl, ttl, "{text}");
        }
    }

    #[test]
    fn unknown_enum_name_is_ignored() {
        let request: RangeRequest =
            read("RangeRequest", r#"{"sort_order":"UP"}"#).expect("a request");
        assert_eq!(request, RangeRequest::default());
    }

    #[test]
    fn a_write_with_an_unknown_part_is_refused() {
        for (text, reason) in [
            (r#"{"compares":[]}"#, r#"unknown field "compares""#),
            (r#"{"compare":[{"modRevison":1}]}"#, r#"unknown field "modRevison""#),
            (
                r#"{"compare":[{"target":"VERSOIN"}]}"#,
                r#"invalid value for enum field target: "VERSOIN""#,
            ),
            (r#"{"success":[{"requestPut":{"valeu":"YQ"}}]}"#, r#"unknown field "valeu""#),
        ] {
            let refused = read::<TxnRequest>("TxnRequest", text).expect_err("it is refused");
            assert!(refused.message().ends_with(reason), "{refused}");
        }
    }

    #[test]
    fn errors_have_line_and_column() {
        let nested =
            format!("{}{{}}{}", "{\"success\":[{\"request_txn\":".repeat(60), "}]}".repeat(60));
        let cases = [
            ("[]", "syntax error (line 1:1): unexpected token ["),
            ("{\n \"compare\":{}}", "syntax error (line 2:12): unexpected token {"),
            ("{\"compare\":[null]}", "syntax error (line 1:13): unexpected token null"),
            (
                "{\"success\":[{\"request_range\":{\"é\":1}}],\"success\":[]}",
                "(line 1:40): duplicate field \"success\"",
            ),
            (
                "{\"compare\":[{\"lease\":1,\"version\":2}]}",
                "(line 1:24): error parsing \"version\", oneof \
                 etcdserverpb.Compare.target_union is already set",
            ),
            (
                "{\"compare\":[{\"lease\":1.5}]}",
                "(line 1:22): invalid value for int64 field lease: 1.5",
            ),
            (
                "{\"compare\":[{\"result\":true}]}",
                "(line 1:23): invalid value for enum field result: true",
            ),
            (&nested, "exceeded max recursion depth"),
        ];
        for (text, expected) in cases {
            let error = read::<TxnRequest>("TxnRequest", text).expect_err("refused");
            assert_eq!(error.message(), format!("proto:\u{a0}{expected}"), "{text}");
        }
    }
}
