//! Converts a long range reply to JSON while it arrives.
//!
//! Each part of a long reply has complete fields, so it is itself a message of the same type. It is
//! converted like any reply, and appended so that the keys of all parts form one array.
//!
//! The last bytes are written only after the call has succeeded, so a body that ends normally is
//! complete.

use std::collections::VecDeque;

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::stream;
use prost_reflect::MessageDescriptor;
use tonic::Status;

use super::call::Replies;
use super::encode::encode;

/// Start of the array of keys in a range reply.
const ARRAY: &[u8] = b"\"kvs\":[";

/// The response body for a reply that begins with `parts`.
pub(super) fn body(parts: [Bytes; 2], replies: Replies, descriptor: MessageDescriptor) -> Body {
    let start = Some((VecDeque::from(parts), replies, ObjectJoiner::default()));
    Body::from_stream(stream::try_unfold(start, move |state| {
        let descriptor = descriptor.clone();
        async move {
            let Some((mut parts, mut replies, mut joiner)) = state else {
                return Ok::<_, Status>(None);
            };
            let part = match parts.pop_front() {
                Some(part) => Some(part),
                // The HTTP status has already been sent, so an error can only abort the body.
                None => replies.part().await?,
            };
            let Some(part) = part else {
                return Ok(Some((joiner.end().to_vec(), None)));
            };
            let piece = joiner.join(&encode(descriptor, part)?);
            Ok(Some((piece, Some((parts, replies, joiner)))))
        }
    }))
}

/// Joins JSON objects, each with some of the fields, into one object.
#[derive(Default)]
struct ObjectJoiner {
    has_begun: bool,
    /// The text so far ends within an array, whose closing bracket is not written yet.
    in_array: bool,
}

impl ObjectJoiner {
    fn join(&mut self, object: &[u8]) -> Vec<u8> {
        let fields = object.strip_prefix(b"{").and_then(|o| o.strip_suffix(b"}"));
        let mut fields = fields.expect("a message is an object");
        if fields.is_empty() {
            // Padding, which an error follows.
            return Vec::new();
        }
        let mut out = Vec::with_capacity(object.len() + 2);
        let before: &[u8] = match (self.has_begun, self.in_array) {
            (false, _) => b"{",
            (true, false) => b",",
            // Continue the open array instead of starting a second `kvs` field.
            (true, true) if fields.starts_with(ARRAY) => {
                fields = &fields[ARRAY.len()..];
                b","
            }
            (true, true) => b"],",
        };
        out.extend_from_slice(before);
        out.extend_from_slice(fields);
        self.has_begun = true;
        // Hold back the closing bracket, because the next part may have more keys.
        self.in_array = out.pop_if(|last| *last == b']').is_some();
        out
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
                text.extend(joiner.join(object.as_bytes()));
            }
            text.extend_from_slice(joiner.end());
            assert_eq!(String::from_utf8(text).unwrap(), expected);
        }
    }
}
