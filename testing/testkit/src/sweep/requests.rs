//! The largest and the most numerous requests of a method, from its descriptor.

use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use quorate_proto::method::Method;

use super::case::Request;
use crate::grpc;

/// A little less than the default of `--max-request-bytes`.
pub(super) const LONG_BYTES: usize = 1_500_000;
/// A list of the first length is decoded even by a small member. One of the second is about the
/// longest whose JSON is accepted.
const LIST_LENGTHS: [usize; 2] = [20_000, 200_000];
/// No message has this field.
const UNKNOWN_FIELD: u32 = 1_000;
/// Fields are searched this many messages deep.
const DEPTH: usize = 2;

/// `copy` makes the keys and names differ from those of other copies, so that no lock is held.
pub(super) fn of(method: Method, copy: usize) -> Vec<Request> {
    let input = grpc::descriptor(method.service(), method.name()).input();
    let mut requests = extremes(&input, b'a' + copy as u8, DEPTH);
    requests.push(request("empty", Vec::new()));
    let unknown = field(UNKNOWN_FIELD, &[]);
    requests.push(request("unknown fields", unknown.repeat(LIST_LENGTHS[0])));
    requests
}

/// For each field, messages that have that field as long, and as often, as possible.
fn extremes(message: &MessageDescriptor, filler: u8, depth: usize) -> Vec<Request> {
    let mut requests = Vec::new();
    for descriptor in message.fields() {
        let name = descriptor.name();
        let number = descriptor.number();
        match descriptor.kind() {
            Kind::Bytes | Kind::String => {
                let mut long = field(number, &vec![filler; LONG_BYTES]);
                // Most calls are refused at once without a key or a name, which is the first field.
                let first = message.get_field(1).filter(|first| *first != descriptor);
                if first.is_some_and(|first| matches!(first.kind(), Kind::Bytes | Kind::String)) {
                    long.extend(field(1, &[filler, b'0' + number as u8]));
                }
                requests.push(request(&format!("long {name}"), long));
            }
            Kind::Message(inner) if depth > 0 => {
                let wrap = |inner: Request| {
                    request(&format!("{name}: {}", inner.label), field(number, &inner.message))
                };
                requests.extend(extremes(&inner, filler, depth - 1).into_iter().map(wrap));
            }
            _ => {}
        }
        if descriptor.is_list() {
            // Nested lists are decoded by the same code, so the shorter length is enough for them.
            let lengths = if depth == DEPTH { &LIST_LENGTHS[..] } else { &LIST_LENGTHS[..1] };
            let list = |len| request(&format!("{len} {name}"), smallest(&descriptor).repeat(len));
            requests.extend(lengths.iter().copied().map(list));
        }
    }
    requests
}

/// The shortest element of a list.
fn smallest(list: &FieldDescriptor) -> Vec<u8> {
    match list.kind() {
        Kind::Bytes | Kind::String | Kind::Message(_) => field(list.number(), &[]),
        // A packed list of one zero.
        _ => field(list.number(), &[0]),
    }
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    bytes.extend_from_slice(content);
    bytes
}

fn request(label: &str, message: Vec<u8>) -> Request {
    Request { label: label.to_owned(), message, min_bytes: 0 }
}
