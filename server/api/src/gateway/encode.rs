//! Encodes responses and errors as JSON, by the rules of protojson.
//!
//! Each field goes straight from the encoded message to the text, so that nothing but the two is in
//! memory. That relies on how we encode messages: in the order of their fields, and without default
//! values. A test compares the result with that of `prost-reflect`.

use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::decode_varint;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use quorate_net::memory::CallMemory;
use tonic::Status;

use crate::grpc::wire::{Content, Fields};

/// An error may quote the request, and is cut off after this many bytes.
const MAX_ERROR_BYTES: usize = 16 << 10;

/// The text of a longer message is measured first, so that its buffer never grows.
const SHORT_BYTES: usize = 4 << 10;

/// Encodes a reply of a streaming call as a line of the response.
pub(super) fn line(
    memory: &CallMemory<'_>,
    descriptor: &MessageDescriptor,
    reply: Result<&[u8], &Status>,
) -> Vec<u8> {
    match reply {
        Ok(reply) => encode_between(memory, b"{\"result\":", descriptor, reply, b"}\n"),
        Err(status) => format!("{{\"error\":{}}}\n", error(status)).into_bytes(),
    }
}

pub(super) fn encode(
    memory: &CallMemory<'_>,
    descriptor: &MessageDescriptor,
    reply: &[u8],
) -> Vec<u8> {
    encode_between(memory, b"", descriptor, reply, b"")
}

/// The body of a failed call. Clients of etcd 3.4 read its text from the field `error`.
pub(super) fn error_body(status: &Status) -> String {
    let mut body = error(status);
    body["error"] = body["message"].clone();
    body.to_string()
}

fn error(status: &Status) -> serde_json::Value {
    let message = status.message();
    let message = &message[..message.floor_char_boundary(MAX_ERROR_BYTES)];
    serde_json::json!({ "code": i32::from(status.code()), "message": message })
}

fn encode_between(
    memory: &CallMemory<'_>,
    before: &[u8],
    descriptor: &MessageDescriptor,
    reply: &[u8],
    after: &[u8],
) -> Vec<u8> {
    let mut length = Length(before.len() + after.len());
    if reply.len() > SHORT_BYTES {
        write_message(&mut length, descriptor, reply).expect("counting cannot fail");
        // The call has reserved an estimate of this.
        memory.charge((reply.len() + length.0) as u64);
    }
    let mut text = Vec::with_capacity(length.0);
    text.extend_from_slice(before);
    write_message(&mut text, descriptor, reply).expect("a vector takes all");
    text.extend_from_slice(after);
    text
}

/// Where JSON is written to.
trait Text: Write {
    fn write_base64(&mut self, bytes: &[u8]);
}

/// Only counts the bytes.
struct Length(usize);

impl Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Text for Length {
    fn write_base64(&mut self, bytes: &[u8]) {
        self.0 += base64_len(bytes);
    }
}

impl Text for Vec<u8> {
    fn write_base64(&mut self, bytes: &[u8]) {
        let start = self.len();
        self.resize(start + base64_len(bytes), 0);
        STANDARD.encode_slice(bytes, &mut self[start..]).expect("it has the exact length");
    }
}

fn base64_len(bytes: &[u8]) -> usize {
    bytes.len().div_ceil(3) * 4
}

fn write_message(
    out: &mut impl Text,
    descriptor: &MessageDescriptor,
    message: &[u8],
) -> io::Result<()> {
    out.write_all(b"{")?;
    let mut previous: Option<FieldDescriptor> = None;
    for (number, content) in Fields(message) {
        if previous.as_ref().is_some_and(|field| field.number() == number) {
            out.write_all(b",")?;
        } else {
            // An unknown field is padding.
            let Some(field) = descriptor.get_field(number) else { continue };
            if let Some(previous) = &previous {
                out.write_all(if previous.is_list() { b"]," } else { b"," })?;
            }
            write!(out, "\"{}\":{}", field.name(), if field.is_list() { "[" } else { "" })?;
            previous = Some(field);
        }
        write_value(out, &previous.as_ref().expect("it was set above").kind(), content)?;
    }
    out.write_all(if previous.is_some_and(|field| field.is_list()) { b"]}" } else { b"}" })
}

fn write_value(out: &mut impl Text, kind: &Kind, content: Content<'_>) -> io::Result<()> {
    match (kind, content) {
        (Kind::Message(descriptor), Content::Bytes(message)) => {
            write_message(out, descriptor, message)
        }
        (Kind::String, Content::Bytes(text)) => {
            Ok(serde_json::to_writer(out, &String::from_utf8_lossy(text))?)
        }
        (Kind::Bytes, Content::Bytes(bytes)) => {
            out.write_all(b"\"")?;
            out.write_base64(bytes);
            out.write_all(b"\"")
        }
        // A packed list.
        (_, Content::Bytes(mut numbers)) => {
            while let Ok(number) = decode_varint(&mut numbers) {
                write_number(out, kind, number)?;
                out.write_all(if numbers.is_empty() { b"" } else { b"," })?;
            }
            Ok(())
        }
        (_, Content::Number(number)) => write_number(out, kind, number),
        (_, Content::Other) => unreachable!("no message has a number of fixed length"),
    }
}

fn write_number(out: &mut impl Text, kind: &Kind, number: u64) -> io::Result<()> {
    match kind {
        Kind::Bool => write!(out, "{}", number != 0),
        // JavaScript cannot represent all of these as numbers.
        Kind::Int64 => write!(out, "\"{}\"", number.cast_signed()),
        Kind::Uint64 => write!(out, "\"{number}\""),
        Kind::Enum(values) if let Some(value) = values.get_value(number as i32) => {
            write!(out, "\"{}\"", value.name())
        }
        Kind::Enum(_) | Kind::Int32 => write!(out, "{}", number as i32),
        Kind::Uint32 => write!(out, "{number}"),
        other => unreachable!("no message has a field of the type {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, SerializeOptions, Value};
    use quorate_proto::method::Method;

    use super::*;
    use crate::grpc::{Policy, descriptor};

    /// Sets each field. A list gets two elements.
    fn example(descriptor: MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields() {
            let value = match field.kind() {
                Kind::Message(_) if depth == 0 => continue,
                Kind::Message(inner) => Value::Message(example(inner, depth - 1)),
                Kind::Enum(values) => Value::EnumNumber(values.values().last().unwrap().number()),
                Kind::Bool => Value::Bool(true),
                Kind::Int32 => Value::I32(-1),
                Kind::Int64 => Value::I64(i64::MIN),
                Kind::Uint32 => Value::U32(u32::MAX),
                Kind::Uint64 => Value::U64(u64::MAX),
                Kind::String => Value::String("\"é\n".into()),
                Kind::Bytes => Value::Bytes(vec![0xff; 1 + 1_000 * depth].into()),
                other => panic!("the encoder must learn {other:?}"),
            };
            let value = if field.is_list() { Value::List(vec![value; 2]) } else { value };
            message.set_field(&field, value);
        }
        message
    }

    #[test]
    fn each_response_has_the_text_that_prost_reflect_writes() {
        let methods = Method::ALL.into_iter().filter(|one| !Policy::of(*one).paths.is_empty());
        for method in methods {
            let output = descriptor(method).output();
            let message = example(output.clone(), 5);
            let options = SerializeOptions::new().use_proto_field_name(true);
            let mut expected = Vec::new();
            let serializer = &mut serde_json::Serializer::new(&mut expected);
            message.serialize_with_options(serializer, &options).unwrap();
            let text = encode(&CallMemory::for_member(), &output, &message.encode_to_vec());
            assert_eq!(text.escape_ascii().to_string(), expected.escape_ascii().to_string());
            assert!(message.encoded_len() <= SHORT_BYTES || text.capacity() == text.len());
        }
    }
}
