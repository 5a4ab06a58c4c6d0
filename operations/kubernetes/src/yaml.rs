//! Prints JSON as YAML in the layout of kubectl, but without folding long lines.
//!
//! kubectl reads YAML 1.1, in which `on`, `1_000` and `12:30` are not strings unless quoted. No
//! control character is printed as it is, because the output goes to terminals.

use serde_json::Value;

use crate::error::Error;

/// A longer key must follow `? `, and parsers refuse it otherwise beyond 1,024 characters.
const MAX_SIMPLE_KEY_BYTES: usize = 128;

pub(crate) fn document(value: &Value, max_bytes: usize) -> Result<String, Error> {
    let mut out = String::new();
    write(&mut out, value, 0, max_bytes)?;
    Ok(out)
}

/// Writes a value from the current column to the end of a line. Its further lines are indented.
fn write(out: &mut String, value: &Value, indent: usize, max_bytes: usize) -> Result<(), Error> {
    match value {
        Value::Object(map) if !map.is_empty() => {
            for (key, value) in map {
                begin_line(out, indent, max_bytes)?;
                write_entry(out, &string(key), value, indent, max_bytes)?;
            }
        }
        Value::Array(list) if !list.is_empty() => {
            for item in list {
                begin_line(out, indent, max_bytes)?;
                *out += "- ";
                write(out, item, indent + 2, max_bytes)?;
            }
        }
        Value::String(text) if is_block(text) => {
            *out += if text.ends_with('\n') { "|\n" } else { "|-\n" };
            for line in text.lines() {
                begin_line(out, if line.is_empty() { 0 } else { indent }, max_bytes)?;
                out.extend([line, "\n"]);
            }
        }
        _ => out.extend([&scalar(value), "\n"]),
    }
    Ok(())
}

fn write_entry(
    out: &mut String,
    key: &str,
    value: &Value,
    indent: usize,
    max_bytes: usize,
) -> Result<(), Error> {
    if key.len() > MAX_SIMPLE_KEY_BYTES {
        out.extend(["? ", key, "\n"]);
        begin_line(out, indent, max_bytes)?;
    } else {
        *out += key;
    }
    let (separator, indent) = match value {
        Value::Object(map) if !map.is_empty() => (":\n", indent + 2),
        Value::Array(list) if !list.is_empty() => (":\n", indent),
        _ => (": ", indent + 2),
    };
    *out += separator;
    write(out, value, indent, max_bytes)
}

/// Indents, unless the line has begun with the dash of a list.
fn begin_line(out: &mut String, indent: usize, max_bytes: usize) -> Result<(), Error> {
    if out.len() > max_bytes {
        return Err(Error::TooLarge);
    }
    if out.ends_with('\n') {
        out.extend(std::iter::repeat_n(' ', indent));
    }
    Ok(())
}

/// Whether a text is printed as lines of its own.
fn is_block(text: &str) -> bool {
    let is_plain = |c| c == '\n' || is_printable(c);
    text.contains('\n')
        && text.chars().all(is_plain)
        && !text.starts_with([' ', '\n'])
        && !text.ends_with("\n\n")
        && !text.lines().any(|line| line.ends_with(' '))
}

/// Returns a value without children on one line.
pub(crate) fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => string(text),
        // YAML 1.1 reads `1e21` as a string.
        Value::Number(number) if number.is_f64() && !number.to_string().contains('.') => {
            number.to_string().replace('e', ".0e")
        }
        _ => value.to_string(),
    }
}

pub(crate) fn string(text: &str) -> String {
    if !text.chars().all(is_printable) || resembles_another_type(text) {
        quoted(text)
    } else if has_indicator(text) {
        format!("'{}'", text.replace('\'', "''"))
    } else {
        text.to_owned()
    }
}

pub(crate) fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out += "\\n",
            '\t' => out += "\\t",
            _ if is_printable(c) => out.push(c),
            _ => out += &format!("\\u{:04X}", u32::from(c)),
        }
    }
    out + "\""
}

/// Excludes control characters, Unicode's line breaks, and what changes the direction of text.
fn is_printable(c: char) -> bool {
    let is_special = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    !c.is_control() && !is_special && !matches!(c, '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

fn resembles_another_type(text: &str) -> bool {
    const WORDS: &str = "~ null y n yes no on off true false .inf .nan << =";
    let unsigned = text.trim_start_matches(['+', '-']).replace('_', "");
    let is_word = |word: &str| word.eq_ignore_ascii_case(&unsigned);
    let has_radix = ["0x", "0o", "0b", "0X", "0O", "0B"].map(|prefix| unsigned.starts_with(prefix));
    let is_sexagesimal = unsigned.contains(':')
        && (unsigned.chars()).all(|c| c.is_ascii_digit() || c == ':' || c == '.');
    let is_date = (text.split_once('-')).is_some_and(|(year, rest)| {
        let begins_with_digit = rest.starts_with(|c: char| c.is_ascii_digit());
        year.len() == 4 && year.parse::<u16>().is_ok() && begins_with_digit
    });
    text.is_empty()
        || WORDS.split(' ').any(is_word)
        || unsigned.parse::<f64>().is_ok()
        || has_radix.contains(&true)
        || is_sexagesimal
        || is_date
}

/// Whether a parser would take a part of the text for syntax.
fn has_indicator(text: &str) -> bool {
    let begins_with = |word| text == word || text.starts_with(&format!("{word} "));
    text.starts_with(|c| " #,[]{}&*!|>'\"%@`".contains(c))
        || ["-", "?"].into_iter().any(begins_with)
        || ["---", "..."].iter().any(|mark| text.starts_with(mark))
        || text.ends_with([' ', ':'])
        || text.contains(": ")
        || text.contains(" #")
}
