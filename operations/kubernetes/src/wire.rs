//! Splits a protobuf message into its fields, without knowing their types.
//!
//! Source: protobuf's encoding guide. Kubernetes has no groups, so they count as damage.

use crate::error::{DecodeLimits, Error};

/// The content of one field.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(&'a [u8]),
}

/// Returns the numbers and contents of a message's fields, in their order.
pub(crate) fn fields(
    mut rest: &[u8],
    limits: DecodeLimits,
) -> Result<Vec<(u64, Content<'_>)>, Error> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        if fields.len() >= limits.items {
            return Err(Error::TooLarge);
        }
        let tag = varint(&mut rest)?;
        let content = match tag & 7 {
            _ if tag >> 3 == 0 => return Err(damaged("invalid field number 0")),
            0 => Content::Varint(varint(&mut rest)?),
            1 => Content::Fixed64(u64::from_le_bytes(array(&mut rest)?)),
            2 => {
                let length = usize::try_from(varint(&mut rest)?).unwrap_or(usize::MAX);
                Content::Bytes(rest.split_off(..length).ok_or_else(truncated)?)
            }
            5 => Content::Fixed32(u32::from_le_bytes(array(&mut rest)?)),
            _ => return Err(damaged("a field has an invalid wire type")),
        };
        fields.push((tag >> 3, content));
    }
    Ok(fields)
}

fn varint(rest: &mut &[u8]) -> Result<u64, Error> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let [byte] = array(rest)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(damaged("a varint is longer than 10 bytes"))
}

fn array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Error> {
    let (first, others) = rest.split_first_chunk().ok_or_else(truncated)?;
    *rest = others;
    Ok(*first)
}

fn truncated() -> Error {
    damaged("a field extends past the end of its message")
}

pub(crate) fn damaged(reason: &str) -> Error {
    Error::damaged("protobuf", reason)
}
