//! Converts a long range reply to JSON while it arrives.
//!
//! Each part of a long reply has complete fields, so it is itself a message of the same type. It is
//! converted like any reply, and appended so that the keys of all parts form one array.
//!
//! The last bytes are written only after the call has succeeded, so a body that ends normally is
//! complete.

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use prost_reflect::MessageDescriptor;
use quorate_net::memory::CallMemory;
use tonic::Status;

use super::call::Replies;
use super::encode::encode;

/// Start of the array of keys in a range reply.
const ARRAY: &[u8] = b"\"kvs\":[";

/// The response body for a reply that begins with `parts`.
pub(super) fn body(
    memory: &CallMemory<'_>,
    parts: [Bytes; 2],
    replies: Replies,
    descriptor: &'static MessageDescriptor,
) -> Body {
    let mut joiner = ObjectJoiner::default();
    // Both are converted now, so that neither waits for the client without a reservation.
    let [mut first, second] = parts.map(|part| joiner.join(encode(memory, descriptor, &part)));
    memory.charge(2 * (first.len() + second.len()) as u64);
    first.reserve_exact(second.len());
    first.extend_from_slice(&second);
    let start = Some((memory.share(), replies, joiner));
    let rest = stream::try_unfold(start, move |state| async move {
        let Some((memory, mut replies, mut joiner)) = state else {
            return Ok::<_, Status>(None);
        };
        // The HTTP status has already been sent, so an error can only abort the body.
        let Some(part) = replies.part().await? else {
            return Ok(Some((joiner.end().to_vec(), None)));
        };
        let piece = joiner.join(encode(&memory, descriptor, &part));
        Ok(Some((piece, Some((memory, replies, joiner)))))
    });
    Body::from_stream(stream::iter([Ok(first)]).chain(rest))
}

/// Joins JSON objects, each with some of the fields, into one object.
#[derive(Default)]
struct ObjectJoiner {
    has_begun: bool,
    /// The text so far ends within an array, whose closing bracket is not written yet.
    in_array: bool,
}

impl ObjectJoiner {
    /// Changes the text in place: it may have a long value.
    fn join(&mut self, mut object: Vec<u8>) -> Vec<u8> {
        assert_eq!(object.pop(), Some(b'}'), "a message is an object");
        if object == b"{" {
            // Padding, which an error follows.
            return Vec::new();
        }
        let (replaced_len, before): (usize, &[u8]) = match (self.has_begun, self.in_array) {
            (false, _) => (1, b"{"),
            (true, false) => (1, b","),
            // Continue the open array instead of starting a second `kvs` field.
            (true, true) if object[1..].starts_with(ARRAY) => (1 + ARRAY.len(), b","),
            (true, true) => (1, b"],"),
        };
        object.splice(..replaced_len, before.iter().copied());
        self.has_begun = true;
        // Hold back the closing bracket, because the next part may have more keys.
        self.in_array = object.pop_if(|last| *last == b']').is_some();
        object
    }

    /// The text after the last field.
    fn end(&self) -> &'static [u8] {
        match (self.has_begun, self.in_array) {
            (false, _) => b"{}",
            (true, false) => b"}",
            (true, true) => b"]}",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_merged_into_one_object() {
        let cases: [(&[&str], &str); 5] = [
            (&[], "{}"),
            (&[r#"{"header":{"a":"]"}}"#], r#"{"header":{"a":"]"}}"#),
            (
                &[r#"{"header":{},"kvs":[1]}"#, r#"{"kvs":[2,3]}"#, r#"{"kvs":[4]}"#],
                r#"{"header":{},"kvs":[1,2,3,4]}"#,
            ),
            (
                &[r#"{"kvs":[1]}"#, r#"{"kvs":[2],"more":true}"#, r#"{"count":"3"}"#],
                r#"{"kvs":[1,2],"more":true,"count":"3"}"#,
            ),
            (&[r#"{"kvs":[1]}"#, r#"{"count":"3"}"#], r#"{"kvs":[1],"count":"3"}"#),
        ];
        for (objects, expected) in cases {
            let mut joiner = ObjectJoiner::default();
            let mut text = Vec::new();
            for object in objects {
                text.extend(joiner.join(object.as_bytes().into()));
            }
            text.extend_from_slice(joiner.end());
            assert_eq!(String::from_utf8(text).unwrap(), expected);
        }
    }
}
