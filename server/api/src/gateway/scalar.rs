//! Converts JSON strings, numbers and literals to values of a field.

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use prost_reflect::{Kind, Value};
use serde_json::Number;

/// An `f64` represents all integers up to this one exactly.
const MAX_EXACT: f64 = (1_u64 << 53) as f64;

/// Converts a token to a value of `kind`; `None` if it is invalid.
pub(super) fn value(raw: &str, kind: &Kind) -> Option<Value> {
    Some(match kind {
        Kind::Bool => Value::Bool(raw.parse().ok()?),
        Kind::String => Value::String(text(raw)?),
        Kind::Bytes => Value::Bytes(bytes(text(raw)?)?),
        Kind::Enum(_) => Value::EnumNumber(integer(raw)?.try_into().ok()?),
        Kind::Int32 => Value::I32(number(raw)?.try_into().ok()?),
        Kind::Int64 => Value::I64(number(raw)?.try_into().ok()?),
        Kind::Uint32 => Value::U32(number(raw)?.try_into().ok()?),
        Kind::Uint64 => Value::U64(number(raw)?.try_into().ok()?),
        // No message of the API has such a field.
        _ => return None,
    })
}

/// The content of a string token; `None` for other tokens, and for lone surrogates.
pub(super) fn text(raw: &str) -> Option<String> {
    serde_json::from_str(raw).ok()
}

/// Decodes base64 in either alphabet, with or without padding. Line breaks are ignored.
fn bytes(mut text: String) -> Option<Bytes> {
    text.retain(|c| !matches!(c, '\r' | '\n'));
    let is_url_safe = text.contains(['-', '_']);
    let alphabet = if is_url_safe { &URL_SAFE } else { &STANDARD };
    let padding = match text.len() % 4 {
        0 => DecodePaddingMode::RequireCanonical,
        _ => DecodePaddingMode::RequireNone,
    };
    let config = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(padding);
    let decoded = GeneralPurpose::new(alphabet, config).decode(text);
    decoded.ok().map(Bytes::from)
}

/// A whole number, or a string that contains one.
fn number(raw: &str) -> Option<i128> {
    text(raw).map_or_else(|| integer(raw), |text| integer(&text))
}

/// A whole number, also as `1.0` or `1e2` if it is exact.
fn integer(raw: &str) -> Option<i128> {
    let number: Number = serde_json::from_str(raw).ok()?;
    // serde_json skips surrounding whitespace, but a string such as `" 1"` is not a number.
    if raw.contains(char::is_whitespace) {
        return None;
    }
    let exact = || {
        let number = number.as_f64()?;
        let is_integer = number.fract() == 0.0 && number.abs() <= MAX_EXACT;
        is_integer.then_some(number as i128)
    };
    number.as_i128().or_else(exact)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_accepted_in_every_notation() {
        let cases = [
            ("0", Some(0)),
            ("-0.0e9", Some(0)),
            ("1.0", Some(1)),
            ("1e2", Some(100)),
            ("1.25E+2", Some(125)),
            ("1200e-2", Some(12)),
            ("-12.30e1", Some(-123)),
            ("\"42\"", Some(42)),
            ("\"1e1\"", Some(10)),
            ("9223372036854775808", Some(1 << 63)),
            ("1.5", None),
            ("12e-2", None),
            ("1e-9", None),
            ("1e99999999999999999999", None),
            ("1e200", None),
            ("\" 1\"", None),
            ("\"\"", None),
            ("\"+1\"", None),
            ("\"0x1\"", None),
            ("\"01\"", None),
            ("true", None),
        ];
        for (raw, expected) in cases {
            assert_eq!(number(raw), expected, "{raw}");
        }
        assert_eq!(value("9223372036854775808", &Kind::Int64), None);
        assert_eq!(value("-1", &Kind::Uint64), None);
        assert_eq!(value("4294967296", &Kind::Uint32), None);
    }

    #[test]
    fn base64_comes_in_two_alphabets_padded_or_not() {
        let cases: [(&str, Option<&[u8]>); 9] = [
            ("", Some(b"")),
            ("YQ==", Some(b"a")),
            ("YQ", Some(b"a")),
            ("_-8=", Some(&[0xff, 0xef])),
            ("/+8", Some(&[0xff, 0xef])),
            ("YW\nJj", Some(b"abc")),
            ("YQ=", None),
            ("_+8=", None),
            ("@@", None),
        ];
        for (text, expected) in cases {
            assert_eq!(bytes(text.into()).as_deref(), expected, "{text}");
        }
    }
}
