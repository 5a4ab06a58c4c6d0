//! Header compression. Decodes clients' header blocks with the dynamic table; encodes without it.
//!
//! HPACK-1: after each decoded block, the table equals the client's, even if the request was
//! refused.
//! HPACK-2: the table holds at most [`TABLE_BYTES`], and a block's fields at most the given limit.
//!
//! Source: RFC 7541.

mod huffman;

use std::collections::VecDeque;

use quorate_planted::test_assert;

use crate::headers::{FIELD_BYTES, Fields};

/// Maximum size of the client's table: the default of HTTP/2.
pub(crate) const TABLE_BYTES: usize = 4096;
/// A size update to 0. It satisfies every limit of a client, and the encoder needs no table.
pub(crate) const EMPTY_TABLE: &[u8] = &[0x20];

/// A block that cannot be decoded. The table is then unknown, so the connection must be closed.
#[derive(Debug)]
pub(crate) struct Malformed;

/// Decodes one connection's header blocks.
#[derive(Debug)]
pub(crate) struct Decoder {
    /// Newest first, as HPACK numbers them.
    table: VecDeque<Entry>,
    bytes: usize,
    /// The table size that the client has announced.
    max_bytes: usize,
    /// Number of changes to the table.
    changes: u64,
}

#[derive(Debug)]
struct Entry {
    name_len: usize,
    /// Name and value.
    text: Box<[u8]>,
}

/// The representations of RFC 7541 §6.
enum Kind {
    Indexed,
    Literal { is_indexed: bool },
    TableSize,
}

impl Default for Decoder {
    fn default() -> Self {
        Self { table: VecDeque::new(), bytes: 0, max_bytes: TABLE_BYTES, changes: 0 }
    }
}

impl Decoder {
    /// Number of changes to the table. Equal blocks have equal fields as long as it stays the same.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Decodes a block. Omits the fields beyond `max_bytes`, and returns whether there were any.
    pub(crate) fn read(
        &mut self,
        mut block: &[u8],
        max_bytes: usize,
        to: &mut Fields,
    ) -> Result<bool, Malformed> {
        let mut too_large = false;
        let mut has_field = false;
        while let Some(&first) = block.first() {
            let (kind, bits) = match first {
                0x80.. => (Kind::Indexed, 7),
                0x40..=0x7f => (Kind::Literal { is_indexed: true }, 6),
                0x20..=0x3f => (Kind::TableSize, 5),
                0x00..=0x1f => (Kind::Literal { is_indexed: false }, 4),
            };
            let number = read_integer(&mut block, bits)?;
            match kind {
                // A size update must be at the start of a block.
                Kind::TableSize if has_field || number > TABLE_BYTES => return Err(Malformed),
                Kind::TableSize => self.resize(number),
                Kind::Indexed => {
                    let (name, value) = self.get(number).ok_or(Malformed)?;
                    if !too_large {
                        to.add(|text| {
                            text.extend_from_slice(name);
                            let name = text.len();
                            text.extend_from_slice(value);
                            Ok::<_, Malformed>(name)
                        })?;
                    }
                }
                Kind::Literal { is_indexed } => {
                    to.add(|text| self.read_literal(&mut block, number, text))?;
                    if is_indexed {
                        let (name, value) = to.get(to.len() - 1);
                        self.insert(name, value);
                    }
                    if too_large {
                        to.drop_last();
                    }
                }
            }
            has_field |= !matches!(kind, Kind::TableSize);
            if to.bytes() > max_bytes {
                too_large = true;
                to.drop_last();
            }
        }
        test_assert!(to.bytes() <= max_bytes, "HPACK-2: the fields of a block are bounded");
        Ok(too_large)
    }

    /// Appends name and value, and returns where the name ends.
    fn read_literal(
        &self,
        block: &mut &[u8],
        index: usize,
        text: &mut Vec<u8>,
    ) -> Result<usize, Malformed> {
        if index == 0 {
            read_string(block, text)?;
        } else {
            text.extend_from_slice(self.get(index).ok_or(Malformed)?.0);
        }
        let name = text.len();
        read_string(block, text)?;
        Ok(name)
    }

    fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        let index = index.checked_sub(1)?;
        if let Some((name, value)) = STATIC.get(index) {
            return Some((name.as_bytes(), value.as_bytes()));
        }
        let entry = self.table.get(index - STATIC.len())?;
        Some(entry.text.split_at(entry.name_len))
    }

    fn insert(&mut self, name: &[u8], value: &[u8]) {
        let len = name.len() + value.len() + FIELD_BYTES;
        // An entry that is larger than the table empties it.
        self.evict(self.max_bytes.saturating_sub(len));
        if len <= self.max_bytes {
            self.table
                .push_front(Entry { name_len: name.len(), text: [name, value].concat().into() });
            self.bytes += len;
        }
        test_assert!(self.bytes <= TABLE_BYTES, "HPACK-2: the table is bounded");
        self.changes += 1;
    }

    fn resize(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
        self.evict(max_bytes);
        self.changes += 1;
    }

    fn evict(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes {
            let oldest = self.table.pop_back().expect("it has bytes");
            self.bytes -= oldest.text.len() + FIELD_BYTES;
        }
    }
}

/// Decodes one block to names and values, for a client that allows no dynamic table. `None` if it
/// is malformed.
pub fn read_block(block: &[u8]) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut decoder = Decoder::default();
    let mut fields = Fields::default();
    decoder.read(block, usize::MAX, &mut fields).ok()?;
    let owned = |(name, value): (&[u8], &[u8])| (name.to_vec(), value.to_vec());
    Some(fields.iter().map(owned).collect())
}

fn read_integer(block: &mut &[u8], bits: u32) -> Result<usize, Malformed> {
    let mut next = || {
        let (&byte, rest) = block.split_first().ok_or(Malformed)?;
        *block = rest;
        Ok(usize::from(byte))
    };
    let largest = (1 << bits) - 1;
    let mut value = next()? & largest;
    if value < largest {
        return Ok(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(Malformed)
}

fn read_string(block: &mut &[u8], to: &mut Vec<u8>) -> Result<(), Malformed> {
    let coded = block.first().is_some_and(|first| first & 0x80 != 0);
    let len = read_integer(block, 7)?;
    let (string, rest) = block.split_at_checked(len).ok_or(Malformed)?;
    *block = rest;
    if coded {
        huffman::decode(string, to).ok_or(Malformed)
    } else {
        to.extend_from_slice(string);
        Ok(())
    }
}

/// Encodes the status of a response.
pub fn put_status(block: &mut Vec<u8>, status: u16) {
    match STATUSES.iter().position(|known| *known == status) {
        Some(at) => block.push(0x80 | (FIRST_STATUS + at as u8)),
        None => {
            block.push(FIRST_STATUS);
            put_string(block, status.to_string().as_bytes());
        }
    }
}

/// Encodes a field without using the dynamic table. `name` must be in lower case.
pub fn put_field(block: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    block.push(0);
    put_string(block, name);
    put_string(block, value);
}

fn put_string(block: &mut Vec<u8>, text: &[u8]) {
    let mut len = text.len();
    if len < 0x7f {
        block.push(len as u8);
    } else {
        block.push(0x7f);
        len -= 0x7f;
        while len >= 0x80 {
            block.push(len as u8 | 0x80);
            len >>= 7;
        }
        block.push(len as u8);
    }
    block.extend_from_slice(text);
}

/// Index of the first status in the static table.
const FIRST_STATUS: u8 = 8;
const STATUSES: [u16; 7] = [200, 204, 206, 304, 400, 404, 500];

/// Source: RFC 7541, appendix A.
const STATIC: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn read(decoder: &mut Decoder, block: &[u8]) -> Option<Vec<String>> {
        let mut fields = Fields::default();
        decoder.read(block, usize::MAX, &mut fields).ok()?;
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
        let fields = fields.iter().map(|(name, value)| text(name) + "=" + &text(value));
        Some(fields.collect())
    }

    /// Parses the RFC's hexadecimal notation.
    fn hex(text: &str) -> Vec<u8> {
        let digits: String = text.split_whitespace().collect();
        let pairs = (0..digits.len()).step_by(2).map(|at| &digits[at..at + 2]);
        pairs.map(|pair| u8::from_str_radix(pair, 16).expect("hex")).collect()
    }

    #[test]
    fn consecutive_requests_share_the_dynamic_table() {
        // RFC 7541, C.3 and C.4: the same requests without and with Huffman coding.
        let literal = [
            "8286 8441 0f77 7777 2e65 7861 6d70 6c65 2e63 6f6d",
            "8286 84be 5808 6e6f 2d63 6163 6865",
            "8287 85bf 400a 6375 7374 6f6d 2d6b 6579 0c63 7573 746f 6d2d 7661 6c75 65",
        ];
        let coded = [
            "8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff",
            "8286 84be 5886 a8eb 1064 9cbf",
            "8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf",
        ];
        for blocks in [literal, coded] {
            let mut decoder = Decoder::default();
            let mut read = |at: usize| read(&mut decoder, &hex(blocks[at])).expect("a block");
            let authority = ":authority=www.example.com";
            assert_eq!(read(0), [":method=GET", ":scheme=http", ":path=/", authority]);
            let cache = "cache-control=no-cache";
            assert_eq!(read(1), [":method=GET", ":scheme=http", ":path=/", authority, cache]);
            let custom = "custom-key=custom-value";
            let path = ":path=/index.html";
            assert_eq!(read(2), [":method=GET", ":scheme=https", path, authority, custom]);
            assert_eq!((decoder.table.len(), decoder.bytes), (3, 164));
        }
    }

    /// HPACK-2
    #[test]
    fn the_table_evicts_its_oldest_entries_first() {
        let mut decoder = Decoder::default();
        let mut block = hex("3f 61"); // 128 bytes: room for three of 35.
        for name in ["a", "b", "c", "d"] {
            block.extend([0x40, 1, name.as_bytes()[0], 2, b'x', b'x']);
        }
        read(&mut decoder, &block).expect("a block");
        assert_eq!(decoder.bytes, 105);
        let found = read(&mut decoder, &[0xbe, 0xbf, 0xc0]).expect("three entries");
        assert_eq!(found, ["d=xx", "c=xx", "b=xx"]);
        assert!(read(&mut decoder, &[0xc1]).is_none());
        let large = [&[0x40, 1, b'e', 100][..], &[b'x'; 100]].concat();
        read(&mut decoder, &large).expect("a block");
        assert_eq!((decoder.table.len(), decoder.bytes), (0, 0));
    }

    /// HPACK-1
    #[test]
    fn fields_over_the_size_limit_are_dropped_but_still_indexed() {
        let mut decoder = Decoder::default();
        let field = |name: u8| [&[0x40, 1, name, 60][..], &[b'x'; 60]].concat();
        let mut fields = Fields::default();
        let block = [field(b'a'), field(b'b'), vec![0xbe, 0x82], field(b'c')].concat();
        let too_large = decoder.read(&block, 100, &mut fields).expect("a block");
        assert!(too_large);
        assert_eq!(fields.len(), 1);
        assert_eq!(decoder.table.len(), 3, "K1");
    }

    #[test]
    fn malformed_blocks_are_refused() {
        for block in [
            &[0x80][..],                                // index 0
            &[0xbe],                                    // no such entry
            &[0x7e, 0],                                 // a name that is no entry
            &[0x82, 0x20],                              // a new size behind a field
            &[0x3f, 0xe2, 0x1f],                        // 4,097 bytes
            &[0x40],                                    // cut
            &[0x40, 5, b'a'],                           // cut
            &[0xff, 0x80, 0x80, 0x80, 0x80, 0x80, 0x0], // an endless integer
            &[0x00, 0x81, 0x00, 0x00],                  // padded by zeros
        ] {
            assert!(read(&mut Decoder::default(), block).is_none(), "{block:?}");
        }
        let sizes = read(&mut Decoder::default(), &[0x20, 0x3f, 0xe1, 0x1f, 0x82]);
        assert_eq!(sizes.expect("a block"), [":method=GET"]);
    }

    #[test]
    fn encoded_fields_decode_without_the_dynamic_table() {
        let mut block = Vec::new();
        for status in [200, 500, 431] {
            put_status(&mut block, status);
        }
        let long = "v".repeat(300);
        put_field(&mut block, b"grpc-message", long.as_bytes());
        put_field(&mut block, b"empty", b"");
        let mut decoder = Decoder::default();
        let fields = read(&mut decoder, &block).expect("a block");
        let message = format!("grpc-message={long}");
        let expected = [":status=200", ":status=500", ":status=431", &message, "empty="];
        assert_eq!(fields, expected);
        assert_eq!(decoder.changes(), 0);
    }
}
