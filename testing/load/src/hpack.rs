//! Header compression: encodes requests, and finds the status in responses.
//!
//! Requests use the dynamic table, as real clients do: the first request has all headers, later
//! ones need seven bytes. For responses the client announces a table of size 0, so that each block
//! can be decoded separately.
//!
//! Source: RFC 7541.

use std::collections::VecDeque;

/// The first index of the dynamic table.
const FIRST_OF_TABLE: usize = 62;
/// Maximum number of entries, so that each index fits into one byte.
const MAX_ENTRIES: usize = 127 - FIRST_OF_TABLE;

/// The fields of every request: the name or its index in the static table, and the value.
const FIELDS: [(Name, &str); 4] = [
    (Name::Static(1), "127.0.0.1"),
    (Name::Static(31), "application/grpc"),
    (Name::Literal("te"), "trailers"),
    (Name::Static(58), "quorate-load/0.1"),
];
const PATH: Name = Name::Static(4);

#[derive(Clone, Copy)]
enum Name {
    Static(u8),
    Literal(&'static str),
}

/// The dynamic table for requests.
#[derive(Default)]
pub(crate) struct Table {
    /// Sent with every request, unless it is empty.
    pub(crate) token: String,
    /// Newest first, as HPACK numbers them.
    values: VecDeque<String>,
}

impl Table {
    pub(crate) fn write_request(&mut self, path: &str, out: &mut Vec<u8>) {
        // :method POST and :scheme http are in the static table.
        out.extend([0x83, 0x86]);
        self.write(PATH, path, out);
        for (name, value) in FIELDS {
            self.write(name, value, out);
        }
        if !self.token.is_empty() {
            self.write(Name::Literal("token"), &self.token.clone(), out);
        }
    }

    /// Encodes a field, by its index if it is in the table. The value alone identifies it.
    fn write(&mut self, name: Name, value: &str, out: &mut Vec<u8>) {
        if let Some(at) = self.values.iter().position(|known| known == value) {
            out.push(0x80 | u8::try_from(FIRST_OF_TABLE + at).expect("at most 127"));
            return;
        }
        assert!(self.values.len() < MAX_ENTRIES, "too many paths");
        match name {
            Name::Static(index) => out.push(0x40 | index),
            Name::Literal(name) => {
                out.push(0x40);
                write_string(name, out);
            }
        }
        write_string(value, out);
        self.values.push_front(value.to_owned());
    }
}

fn write_string(text: &str, out: &mut Vec<u8>) {
    assert!(text.len() < 127, "a long header field");
    out.push(text.len() as u8);
    out.extend(text.as_bytes());
}

/// The status fields of a response's header block.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Status {
    pub(crate) http: Option<String>,
    pub(crate) grpc: Option<String>,
    pub(crate) message: Option<String>,
}

/// Decodes a block. `None` if it is malformed or uses a dynamic table.
pub(crate) fn read(block: &[u8]) -> Option<Status> {
    let mut status = Status::default();
    for (name, value) in quorate_http2::hpack::read_block(block)? {
        let value = String::from_utf8_lossy(&value).into_owned();
        match &name[..] {
            b":status" => status.http = Some(value),
            b"grpc-status" => status.grpc = Some(value),
            b"grpc-message" => status.message = Some(value),
            _ => {}
        }
    }
    Some(status)
}

#[cfg(test)]
mod tests {
    use super::{Status, Table, read};

    #[test]
    fn the_status_is_found_among_other_fields() {
        let mut block = vec![0x20, 0x88, 0x5f, 1, b'x', 0x40, 11];
        block.extend(b"grpc-status\x0211");
        let status = read(&block).expect("a block");
        let found = (status.http.as_deref(), status.grpc.as_deref());
        assert_eq!(found, (Some("200"), Some("11")));
        let status = read(&[0x48, 0x82, 0x64, 0x02]).expect("a block");
        assert_eq!(status.http.as_deref(), Some("302"));
    }

    #[test]
    fn truncated_blocks_and_dynamic_table_references_are_refused() {
        assert_eq!(read(&[0xbe]), None);
        assert_eq!(read(&[0x7f, 0x00]), None);
        assert_eq!(read(&[0x40, 5, b'a']), None);
        assert_eq!(read(&[0x80]), None);
        assert_eq!(read(&[]), Some(Status::default()));
    }

    #[test]
    fn a_repeated_request_is_seven_bytes() {
        let (mut table, mut first, mut other, mut again) =
            (Table::default(), vec![], vec![], vec![]);
        table.write_request("/a", &mut first);
        assert_eq!(first[..6], [0x83, 0x86, 0x44, 2, b'/', b'a']);
        table.write_request("/b", &mut other);
        // The authority was the second of six inserted fields.
        assert_eq!(other, [0x83, 0x86, 0x44, 2, b'/', b'b', 0xc2, 0xc1, 0xc0, 0xbf]);
        table.write_request("/a", &mut again);
        assert_eq!(again, [0x83, 0x86, 0xc3, 0xc2, 0xc1, 0xc0, 0xbf]);
        table.token = "abc".into();
        table.write_request("/a", &mut again);
        assert!(again.ends_with(b"\x40\x05token\x03abc"));
    }
}
