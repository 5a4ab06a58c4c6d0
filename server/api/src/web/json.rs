//! Writes JSON, and the times in it, exactly like Go's `encoding/json`.
//!
//! Not a general serializer: keys and values may be invalid UTF-8, and clients expect etcd's order
//! of fields and its omitted fields.

use std::io::Write as _;

use quorate_store::UnixMs;
use serde::Serialize;

use crate::web::path::len_before;

/// Encodes a string or a list of strings. Like Go, also escapes the special characters of HTML.
pub(crate) fn encode(value: impl Serialize) -> String {
    let mut text = serde_json::to_string(&value).expect("strings are valid JSON");
    // These characters can occur only inside strings, so replacing them everywhere is safe.
    for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        if text.contains(special) {
            text = text.replace(special, &format!("\\u{:04x}", u32::from(special)));
        }
    }
    text
}

/// The length of a string from which its text is measured first.
const LONG_BYTES: usize = 32 << 10;

/// The length of the text that [`string`] writes, at most.
pub(crate) fn max_string_len(bytes: &[u8]) -> usize {
    let chunk_len = |chunk: std::str::Utf8Chunk<'_>| {
        let escapes = chunk.valid().bytes().filter(|byte| may_need_escape(*byte)).count();
        chunk.valid().len() + 5 * escapes + 6 * chunk.invalid().len()
    };
    2 + bytes.utf8_chunks().map(chunk_len).sum::<usize>()
}

/// Appends a quoted string. Each byte that is not valid UTF-8 becomes U+FFFD.
pub(crate) fn string(out: &mut Vec<u8>, bytes: &[u8]) {
    // Includes room for the text around a long value, because growing would copy the value.
    if bytes.len() >= LONG_BYTES {
        out.reserve_exact(max_string_len(bytes) + LONG_BYTES / 8);
    }
    out.push(b'"');
    if let Ok(text) = std::str::from_utf8(bytes) {
        escaped(out, text.as_bytes());
    } else {
        for chunk in bytes.utf8_chunks() {
            escaped(out, chunk.valid().as_bytes());
            // Go writes one replacement per byte, whereas `from_utf8_lossy` writes one per
            // sequence.
            for _ in chunk.invalid() {
                out.extend_from_slice(b"\\ufffd");
            }
        }
    }
    out.push(b'"');
}

const HEX: &[u8; 16] = b"0123456789abcdef";

/// Whether this byte can begin a character that is escaped. It has no branches, for [`len_before`].
fn may_need_escape(byte: u8) -> bool {
    let specials = b"\"\\<>&\xe2".iter();
    specials.fold(byte < 0x20, |found, special| found | (byte == *special))
}

/// Appends UTF-8, escaped. Outside ASCII, only U+2028 and U+2029 (E2 80 A8 and A9) are escaped.
fn escaped(out: &mut Vec<u8>, text: &[u8]) {
    let mut literal_start = 0;
    let mut at = 0;
    loop {
        at += len_before(&text[at..], may_need_escape);
        let Some(&byte) = text.get(at) else { break };
        let (len, code) = match (byte, text.get(at + 1..at + 3)) {
            (0xe2, Some([0x80, last @ (0xa8 | 0xa9)])) => (3, 0x2028 + u32::from(last - 0xa8)),
            // Another character with the same first byte stays in the unescaped run.
            (0xe2, _) => {
                at += 1;
                continue;
            }
            _ => (1, u32::from(byte)),
        };
        out.extend_from_slice(&text[literal_start..at]);
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            _ => {
                let [a, b, c, d] = [12, 8, 4, 0].map(|shift| HEX[(code >> shift) as usize & 0xf]);
                out.extend_from_slice(&[b'\\', b'u', a, b, c, d]);
            }
        }
        at += len;
        literal_start = at;
    }
    out.extend_from_slice(&text[literal_start..]);
}

/// Appends a decimal number.
pub(crate) fn number(out: &mut Vec<u8>, number: impl std::fmt::Display) {
    write!(out, "{number}").expect("a vector takes all");
}

/// Formats a time as RFC 3339 in UTC, without trailing zeros in its fraction.
pub(crate) fn rfc3339(time: UnixMs) -> String {
    let text = quorate_proto::time::rfc3339(time.0);
    let text = text.trim_end_matches('Z').trim_end_matches('0');
    format!("{}Z", text.trim_end_matches('.'))
}

/// Converts milliseconds to seconds, rounded up.
pub(crate) fn seconds(ms: i128) -> i64 {
    // Floor division of the negated value rounds up, for negative times too.
    let seconds = -(-ms).div_euclid(1000);
    i64::try_from(seconds).expect("milliseconds of 64 bits are fewer seconds")
}

/// An array of items that are JSON already.
pub(crate) fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.into_iter().collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quoted(bytes: &[u8]) -> String {
        let mut out = Vec::new();
        string(&mut out, bytes);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn strings_are_escaped_as_go_does() {
        assert_eq!(
            quoted("<a>&\"é\u{2028}\u{2027}\\\t\x01\x7f".as_bytes()),
            "\"\\u003ca\\u003e\\u0026\\\"é\\u2028\u{2027}\\\\\\t\\u0001\x7f\""
        );
        // Go replaces each byte separately, even in a truncated sequence.
        assert_eq!(quoted(b"\xffx\xe2\x82"), "\"\\ufffdx\\ufffd\\ufffd\"");
    }

    #[test]
    fn times_are_rfc_3339() {
        assert_eq!(rfc3339(UnixMs(0)), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(UnixMs(951_827_696_120)), "2000-02-29T12:34:56.12Z");
        assert_eq!(rfc3339(UnixMs(8_795_436_127_001)), "2248-09-19T00:42:07.001Z");
    }

    #[test]
    fn seconds_left_are_rounded_up() {
        for (ms, rounded) in [(5000, 5), (4999, 5), (0, 0), (-400, 0), (-1000, -1), (-1400, -1)] {
            assert_eq!(seconds(ms), rounded, "{ms}");
        }
    }
}
