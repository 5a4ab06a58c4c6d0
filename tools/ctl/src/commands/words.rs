//! Splits the lines of `txn` and `watch -i` into words, which may be quoted: `'verbatim'` or
//! `"with Go's escapes\n"`.
//!
//! Lines are bytes, because keys and values need not be UTF-8.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use clap::{Command, Subcommand};
use quorate_client::cli::failure::Failure;
use quorate_client::cli::flags::with_go_booleans;

/// Parses a line as one of the subcommands of `T`.
pub(super) fn command<T: Subcommand>(line: &[u8]) -> Result<T, Failure> {
    let command = T::augment_subcommands(Command::new("line").infer_subcommands(true));
    let command = with_go_booleans(command.no_binary_name(true).args_override_self(true));
    let mut words = words(line)?;
    if let Some(name) = words.first_mut() {
        name.make_ascii_lowercase();
    }
    let matches = command.try_get_matches_from(words);
    let parsed = matches.and_then(|matches| T::from_arg_matches(&matches));
    // Keep only the first line: the usage text after it describes a program, not a line of input.
    parsed.map_err(|error| {
        let text = error.to_string();
        let first = text.lines().next().unwrap_or_default();
        Failure::input(first.trim_start_matches("error: "))
    })
}

fn words(line: &[u8]) -> Result<Vec<OsString>, Failure> {
    let unterminated = || Failure::input("unterminated quote or invalid escape sequence");
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.first() {
        let word;
        (word, rest) = match first {
            b'\'' => {
                let (word, rest) = split_once(&rest[1..], b'\'').ok_or_else(unterminated)?;
                (word.to_vec(), rest)
            }
            b'"' => quoted(rest).ok_or_else(unterminated)?,
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace);
                let (word, rest) = rest.split_at(end.unwrap_or(rest.len()));
                (word.to_vec(), rest)
            }
        };
        if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
            let text = "text follows a closing quote: escape the quotes inside a value as \\\"";
            return Err(Failure::input(text));
        }
        words.push(OsString::from_vec(word));
        rest = rest.trim_ascii_start();
    }
    Ok(words)
}

/// Returns the bytes before and after the first `separator`.
pub(super) fn split_once(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let position = text.iter().position(|byte| *byte == separator)?;
    Some((&text[..position], &text[position + 1..]))
}

/// Parses a string in double quotes or backquotes at the start. Returns it and the rest.
pub(super) fn quoted(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    if let Some(raw) = text.strip_prefix(b"`") {
        return split_once(raw, b'`').map(|(raw, rest)| (raw.to_vec(), rest));
    }
    let mut rest = text.strip_prefix(b"\"")?;
    let mut bytes = Vec::new();
    loop {
        let first;
        (first, rest) = rest.split_first()?;
        match first {
            b'"' => return Some((bytes, rest)),
            b'\\' => rest = escape(rest, &mut bytes)?,
            other => bytes.push(*other),
        }
    }
}

/// Parses an escape sequence after its backslash, and returns the rest.
fn escape<'a>(text: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (&first, rest) = text.split_first()?;
    let number = |digits, radix| u32::from_str_radix(std::str::from_utf8(digits).ok()?, radix).ok();
    let unescaped = match first {
        b'a' => 7,
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 11,
        b'\\' | b'\'' | b'"' => first,
        b'x' => {
            bytes.push(number(rest.get(..2)?, 16)? as u8);
            return rest.get(2..);
        }
        b'0'..=b'7' => {
            bytes.push(u8::try_from(number(text.get(..3)?, 8)?).ok()?);
            return text.get(3..);
        }
        b'u' | b'U' => {
            let length = if first == b'u' { 4 } else { 8 };
            let character = char::from_u32(number(rest.get(..length)?, 16)?)?;
            bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
            return rest.get(length..);
        }
        _ => return None,
    };
    bytes.push(unescaped);
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::words;

    #[test]
    fn words_are_split_and_unquoted() {
        let read = words(r#" put 'a "b"' "c\n\x41é\u00e9\101" --x=y "#.as_bytes()).unwrap();
        assert_eq!(read, ["put", "a \"b\"", "c\nAééA", "--x=y"]);
        for broken in ["'a", "\"a", "'a'b", r#""{"a":1}""#, r#""\q""#, r#""\x4"#, r#""\"#] {
            assert!(words(broken.as_bytes()).is_err(), "{broken}");
        }
    }
}
