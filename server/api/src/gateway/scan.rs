//! Splits a request body into JSON values while it arrives.
//!
//! Finds the end of a value by its brackets and quotes, and examines every byte once.
//! [`super::decode`] checks the syntax of the value.

use bytes::Bytes;
use quorate_net::body::InputBuffer;
use quorate_net::memory::{CallMemory, Client, Purpose, Refusal};

/// The result of [`Reader::next`].
pub(super) enum Next {
    /// A value without the whitespace around it.
    Value(Bytes),
    /// More bytes are needed.
    More,
    /// The body has ended, and contains no more values.
    End,
}

/// Splits a body into values.
pub(super) struct Reader {
    received: InputBuffer,
    /// Number of received bytes that were examined.
    examined: usize,
    /// Number of open brackets.
    depth: usize,
    in_string: bool,
    is_escaped: bool,
}

impl Reader {
    pub(super) fn new(client: &Client, purpose: Purpose) -> Self {
        Self {
            received: InputBuffer::new(client, purpose),
            examined: 0,
            depth: 0,
            in_string: false,
            is_escaped: false,
        }
    }

    /// See [`InputBuffer::push`].
    pub(super) fn push(&mut self, piece: &[u8], expected_len: usize) -> Result<(), Refusal> {
        self.received.push(piece, expected_len)
    }

    /// Number of buffered bytes.
    pub(super) fn len(&self) -> usize {
        self.received.len()
    }

    /// Returns the next value. `ended` means that all pieces were added.
    ///
    /// # Errors
    /// If the body ends within a value.
    pub(super) fn next(
        &mut self,
        memory: &CallMemory<'_>,
        ended: bool,
    ) -> Result<Next, &'static str> {
        while let Some(&byte) = self.received.get(self.examined) {
            let is_outside = self.depth == 0 && !self.in_string;
            // Top-level whitespace ends a bare number or literal, and is skipped otherwise.
            if is_outside && byte.is_ascii_whitespace() {
                if self.examined > 0 {
                    return Ok(self.value(memory));
                }
                self.received.advance(1);
                continue;
            }
            self.examined += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.in_string,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            let may_end = matches!(byte, b'"' | b'}' | b']');
            if may_end && self.depth == 0 && !self.in_string {
                return Ok(self.value(memory));
            }
        }
        match (ended, self.examined) {
            (false, _) => Ok(Next::More),
            (true, 0) => Ok(Next::End),
            (true, _) if self.depth == 0 && !self.in_string => Ok(self.value(memory)),
            (true, _) => Err("unexpected EOF"),
        }
    }

    fn value(&mut self, memory: &CallMemory<'_>) -> Next {
        Next::Value(self.received.take(memory, std::mem::take(&mut self.examined)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All values of `text`, given in pieces of `size`, and the error after them.
    fn read(text: &str, size: usize) -> (Vec<String>, Option<&'static str>) {
        let memory = CallMemory::for_member();
        let mut reader = Reader::new(memory.client(), Purpose::Input);
        let mut pieces = text.as_bytes().chunks(size);
        let mut values = Vec::new();
        let mut ended = false;
        loop {
            match reader.next(&memory, ended) {
                Ok(Next::Value(value)) => {
                    values.push(String::from_utf8(value.to_vec()).expect("text"));
                }
                Ok(Next::End) => return (values, None),
                Err(error) => return (values, Some(error)),
                Ok(Next::More) => match pieces.next() {
                    Some(piece) => reader.push(piece, usize::MAX).unwrap(),
                    None => ended = true,
                },
            }
        }
    }

    #[test]
    fn values_are_found_however_they_are_cut() {
        let text = " {\"a\":[1,-2.5e+3, {} ,[]],\"\\u00e9\\\"}\":null}\n{}true \"x\"7";
        for size in 1..=text.len() {
            let (values, error) = read(text, size);
            let expected =
                ["{\"a\":[1,-2.5e+3, {} ,[]],\"\\u00e9\\\"}\":null}", "{}", "true", "\"x\"", "7"];
            assert_eq!(values, expected, "pieces of {size}");
            assert_eq!(error, None);
        }
    }

    #[test]
    fn a_body_that_ends_within_a_value_is_an_error() {
        for text in ["{", "[1,", "\"", "{\"a\":\"}", "{\"a\":\"\\\""] {
            assert_eq!(read(text, 1), (vec![], Some("unexpected EOF")), "{text}");
        }
    }
}
