//! Files of variables, such as `/etc/default/quorate`.
//!
//! Source: `EnvironmentFile=` in systemd.exec(5), as of systemd 254. Unlike a shell, it expands no
//! variables, and has no comments after a value. Unlike systemd, we honour a byte order mark.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::Variables;

const BLANKS: [char; 2] = [' ', '\t'];
const LINE_BREAKS: [char; 2] = ['\n', '\r'];
/// The characters that a backslash escapes between double quotes.
const SPECIAL: [char; 4] = ['"', '\\', '`', '$'];

/// The text of a file, and the variables that it sets.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct EnvironmentFile {
    text: String,
    assignments: Vec<Assignment>,
    ignored_lines: Vec<usize>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
struct Assignment {
    name: String,
    value: String,
    /// Its bytes in the text, with the final line break.
    span: Range<usize>,
}

impl EnvironmentFile {
    /// Reads a file. Its comments may be in any encoding.
    ///
    /// # Errors
    /// If it cannot be read, or a value is not UTF-8.
    pub fn read(path: &Path) -> io::Result<Self> {
        let bytes = std::fs::read(path)?;
        let file = Self::parse(&encoding_rs::UTF_8.decode(&bytes).0);
        for Assignment { name, value, .. } in &file.assignments {
            if value.contains(char::REPLACEMENT_CHARACTER) {
                let reason = format!("the value of {name} is not UTF-8");
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
        }
        Ok(file)
    }

    /// Parses lines of the form `NAME=VALUE`.
    pub fn parse(text: &str) -> Self {
        let mut file = Self { text: text.to_owned(), ..Self::default() };
        let mut rest = text.trim_ascii_start();
        while !rest.is_empty() {
            let start = text.len() - rest.len();
            let (line, tail) = rest.split_at(rest.find(LINE_BREAKS).unwrap_or(rest.len()));
            if line.starts_with(['#', ';']) {
                rest = tail.trim_ascii_start();
                continue;
            }
            let (name, value, tail) = match line.find('=') {
                Some(end) => {
                    let (value, tail) = read_value(&rest[end + 1..]);
                    (line[..end].trim_ascii_end(), value, tail)
                }
                None => ("", String::new(), tail),
            };
            if is_name(name) {
                let span = start..text.len() - tail.trim_prefix('\r').trim_prefix('\n').len();
                file.assignments.push(Assignment { name: name.to_owned(), value, span });
            } else {
                file.ignored_lines.push(text[..start].matches('\n').count() + 1);
            }
            rest = tail.trim_ascii_start();
        }
        file
    }

    /// The whole text, with its comments.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The last value of a variable; empty if it is not set.
    pub fn get(&self, name: &str) -> &str {
        let last = self.assignments.iter().rfind(|assignment| assignment.name == name);
        last.map_or("", |assignment| &assignment.value)
    }

    /// The last value of each variable.
    pub fn variables(&self) -> Variables {
        let assignments = self.assignments.iter().cloned();
        assignments.map(|assignment| (assignment.name, assignment.value)).collect()
    }

    /// The numbers of the lines that are neither comments nor assignments, such as `export A=b`.
    pub fn ignored_lines(&self) -> &[usize] {
        &self.ignored_lines
    }

    /// Replaces the assignments of a variable by one at the end, unless it has this value.
    pub fn set(&mut self, name: &str, value: &str) {
        if self.get(name) == value {
            return;
        }
        let mut text = self.text.clone();
        for assignment in self.assignments.iter().rev().filter(|old| old.name == name) {
            text.replace_range(assignment.span.clone(), "");
        }
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        *self = Self::parse(&format!("{text}{name}={}\n", quote(value)));
    }
}

fn is_name(text: &str) -> bool {
    text.starts_with(|char: char| !char.is_ascii_digit())
        && text.chars().all(|char| char.is_ascii_alphanumeric() || char == '_')
}

/// Returns the value at the start of `text`, and the text from the line break that ends it.
fn read_value(text: &str) -> (String, &str) {
    let mut value = String::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(BLANKS);
        if let Some(quoted) = rest.strip_prefix('\'') {
            let (inner, tail) = quoted.split_once('\'').unwrap_or((quoted, ""));
            value += inner;
            rest = tail;
        } else if let Some(quoted) = rest.strip_prefix('"') {
            rest = read_double_quoted(quoted, &mut value);
        } else {
            let tail = read_unquoted(rest, &mut value);
            return (value, tail);
        }
    }
}

/// Appends to `value`, and returns the text after the closing quote.
fn read_double_quoted<'a>(text: &'a str, value: &mut String) -> &'a str {
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match char {
            '"' => break,
            '\\' => match chars.next() {
                None | Some('\n') => {}
                Some(escaped) if SPECIAL.contains(&escaped) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
            },
            _ => value.push(char),
        }
    }
    chars.as_str()
}

/// Appends the rest of the line to `value`, without final blanks. Quotes are ordinary characters.
fn read_unquoted<'a>(text: &'a str, value: &mut String) -> &'a str {
    let mut rest = text;
    loop {
        let end = rest.find(|char| char == '\\' || LINE_BREAKS.contains(&char));
        let (plain, tail) = rest.split_at(end.unwrap_or(rest.len()));
        let Some(escaped) = tail.strip_prefix('\\') else {
            *value += plain.trim_end_matches(BLANKS);
            return tail;
        };
        *value += plain;
        let mut chars = escaped.chars();
        value.extend(chars.next().filter(|char| !LINE_BREAKS.contains(char)));
        rest = chars.as_str();
    }
}

/// Formats a value so that [`read_value`] returns it.
fn quote(value: &str) -> String {
    if !value.contains(|char: char| char.is_whitespace() || "'\"\\".contains(char)) {
        return value.to_owned();
    }
    let mut quoted = String::from('"');
    for char in value.chars() {
        if SPECIAL.contains(&char) {
            quoted.push('\\');
        }
        quoted.push(char);
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> io::Result<EnvironmentFile> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, bytes)?;
        EnvironmentFile::read(file.path())
    }

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, value) in [
            ("A=1\nA=2", "2"),
            ("  A = a b \t\n", "a b"),
            ("A=a,\\\nb\nB=c", "a,b"),
            ("A=a \\\n  b", "a   b"),
            ("A=a,\\\r\nb", "a,"),
            ("A=a\\ ", "a "),
            ("A=a # b", "a # b"),
            ("A=a\"b\"", "a\"b\""),
            ("A=$B", "$B"),
            ("A=' a\\\n\"'", " a\\\n\""),
            ("A=\"a,\\\nb\\\"\\$\\n\"", "a,b\"$\\n"),
            ("A=\"a\" 'b' c", "abc"),
            ("A=\"a\nB=b", "a\nB=b"),
            ("A=a\n#A=b\n ;A=c", "a"),
            ("# b \\\nA=a", "a"),
            ("A=a\nA=\nB=b", ""),
        ] {
            assert_eq!(EnvironmentFile::parse(text).get("A"), value, "{text:?}");
        }
    }

    #[test]
    fn the_variables_do_not_depend_on_how_the_file_was_saved() {
        let text = "A=a\n# comment\nB=\"b c\"\n";
        let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let variants: [Vec<u8>; 6] = [
            text.replace('\n', "\r\n").into(),
            text.replace('\n', "  \n").into(),
            text.trim_end().into(),
            format!("\u{feff}{text}").into(),
            [b"# caf\xe9\n", text.as_bytes()].concat(),
            utf16,
        ];
        for bytes in variants {
            let file = read(&bytes).unwrap();
            assert_eq!(file.variables(), EnvironmentFile::parse(text).variables(), "{bytes:?}");
            assert!(file.ignored_lines().is_empty(), "{bytes:?}");
        }
        assert_eq!(read(b"A=caf\xe9").unwrap_err().to_string(), "the value of A is not UTF-8");
    }

    #[test]
    fn lines_that_set_nothing_are_reported() {
        let file = EnvironmentFile::parse("export A=a\n\nB=b,\\\r\nc\nC: c\n");
        assert_eq!(file.ignored_lines(), [1, 4, 5]);
        assert_eq!(file.get("A"), "");
    }

    #[test]
    fn a_new_value_replaces_all_lines_of_the_old_ones() {
        let mut file = EnvironmentFile::parse("A=1,\\\n2\n# comment\nA = '3\n4'\r\nB=b");
        file.set("A", "5");
        assert_eq!(file.text(), "# comment\nB=b\nA=5\n");
        for value in [" a ", "'a'", "a\\b", "a\nB=\"$c\"", "a # b"] {
            file.set("A", value);
            assert_eq!([file.get("A"), file.get("B")], [value, "b"]);
        }
    }
}
