//! Reads the fields of an encoded message without building it.
//!
//! A field of two bytes can become an element of several hundred. So a request is measured here
//! first, and decoded only once that memory is reserved.

use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{Kind, MessageDescriptor};

/// The memory of a decoded message, also in a list that has just doubled, and as an operation.
const MESSAGE_BYTES: u64 = 512;
/// That of any other element of a list, or of an unknown field, beside its bytes.
const ELEMENT_BYTES: u64 = 128;
/// That of each byte of a packed list, which may be a whole number.
const PACKED_BYTES: u64 = 24;
/// The depth at which prost stops decoding.
const MAX_DEPTH: usize = 100;

/// The content of a field.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// A type that none of our messages has.
    Other,
}

/// The numbers and contents of a message's fields. Ends early where a decoder would fail.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = (u32, Content<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let (number, wire_type) = decode_key(&mut self.0).ok()?;
        let content = match wire_type {
            WireType::Varint => Content::Number(decode_varint(&mut self.0).ok()?),
            WireType::LengthDelimited => {
                let len = usize::try_from(decode_varint(&mut self.0).ok()?).ok()?;
                Content::Bytes(self.0.split_off(..len)?)
            }
            WireType::SixtyFourBit => self.0.split_off(..8).map(|_| Content::Other)?,
            WireType::ThirtyTwoBit => self.0.split_off(..4).map(|_| Content::Other)?,
            // A decoder skips a group, and continues after it.
            WireType::StartGroup | WireType::EndGroup => Content::Other,
        };
        Some((number, content))
    }
}

/// The memory that the elements of a message take once it is decoded, in bytes, at most. Values
/// stay in the message, but keys and names are copied `copies` times.
pub(crate) fn element_bytes(descriptor: &MessageDescriptor, message: &[u8], copies: u64) -> u64 {
    measure(descriptor, message, copies, MAX_DEPTH)
}

fn measure(descriptor: &MessageDescriptor, message: &[u8], copies: u64, depth: usize) -> u64 {
    let mut bytes = 0;
    for (number, content) in Fields(message) {
        let Some(field) = descriptor.get_field(number) else {
            bytes += ELEMENT_BYTES;
            continue;
        };
        bytes += match (field.kind(), content) {
            (Kind::Message(inner), Content::Bytes(message)) if depth > 0 => {
                MESSAGE_BYTES + measure(&inner, message, copies, depth - 1)
            }
            (_, Content::Bytes(text)) if !field.is_list() && field.name() != "value" => {
                copies * text.len() as u64
            }
            _ if !field.is_list() => 0,
            (Kind::String | Kind::Bytes, _) | (_, Content::Number(_) | Content::Other) => {
                ELEMENT_BYTES
            }
            (_, Content::Bytes(packed)) => PACKED_BYTES * packed.len() as u64,
        };
    }
    bytes
}

#[cfg(test)]
mod tests {
    use quorate_proto::method::{KvMethod, Method, UnaryMethod};

    use super::*;
    use crate::grpc::descriptor;

    #[test]
    fn elements_after_a_group_or_in_a_nested_txn_count_too() {
        let txn = descriptor(Method::Unary(UnaryMethod::Kv(KvMethod::Txn))).input();
        let empty_op: &[u8] = b"\x12\x00";
        let group: &[u8] = b"\x7b\x7c";
        let nested: &[u8] = b"\x12\x04\x22\x02\x12\x00";
        let bytes = |parts: &[&[u8]]| element_bytes(&txn, &parts.concat(), 0);
        assert_eq!(bytes(&[empty_op, empty_op]), 2 * MESSAGE_BYTES);
        assert_eq!(bytes(&[group, empty_op]), 2 * ELEMENT_BYTES + MESSAGE_BYTES);
        assert_eq!(bytes(&[nested]), 3 * MESSAGE_BYTES);
    }
}
