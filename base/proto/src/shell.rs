//! Formats the words of commands that messages tell an operator to run.
//!
//! SHELL-1: a quoted word is one line without control characters, and any POSIX shell passes the
//!     original bytes to the command. So it has no `$'…'`, which dash lacks.
//!
//! The console has the same rules in `text.js`.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::text::is_control;

/// Command substitution drops final newlines. Shells start with space, tab and newline in `IFS`.
const NEWLINE: &str = r#""${IFS#??}""#;
/// No argument can contain a NUL. This stops the shell, which would otherwise pass another name.
const NUL_ERROR: &str = r#""${nul_byte?cannot be passed to a command}""#;

/// `text` as one word for a POSIX shell, in quotes only if it needs them.
pub fn quote(text: &str) -> String {
    quote_bytes(text.as_bytes())
}

/// As [`quote`], for a path. The word never looks like a flag.
pub fn quote_path(path: &Path) -> String {
    let bytes = path.as_os_str().as_bytes();
    let directory = if bytes.starts_with(b"-") { "./" } else { "" };
    format!("{directory}{}", quote_bytes(bytes))
}

/// As [`quote`], for a key.
pub fn quote_bytes(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_literal) => text.to_owned(),
        Ok(text) if !text.contains(is_control) => format!("'{}'", text.replace('\'', r"'\''")),
        _ if bytes.contains(&0) => NUL_ERROR.to_owned(),
        _ => with_printf(bytes),
    }
}

/// The command `START OPERANDS FLAGS`, of which only the operands still need quoting. If one of
/// them looks like a flag, they come last, after `--`.
pub fn command(start: &str, operands: &[impl AsRef<[u8]>], flags: &str) -> String {
    let words: Vec<_> = operands.iter().map(|operand| quote_bytes(operand.as_ref())).collect();
    let words = words.join(" ");
    if operands.iter().any(|operand| operand.as_ref().starts_with(b"-")) {
        format!("{start} {flags} -- {words}")
    } else {
        format!("{start} {words} {flags}")
    }
}

fn is_literal(character: char) -> bool {
    character.is_alphanumeric() || "/._-:,@+".contains(character)
}

fn with_printf(bytes: &[u8]) -> String {
    let final_newlines = bytes.iter().rev().take_while(|byte| **byte == b'\n').count();
    let mut format = String::new();
    for &byte in &bytes[..bytes.len() - final_newlines] {
        let is_option = format.is_empty() && byte == b'-';
        if byte.is_ascii() && (is_literal(byte.into()) || byte == b' ') && !is_option {
            format.push(byte.into());
        } else {
            format += &format!("\\{byte:03o}");
        }
    }
    format!("\"$(printf '{format}')\"{}", NEWLINE.repeat(final_newlines))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Output};

    use super::*;

    fn run(shell: &str, words: &str) -> Output {
        let script = format!(r"printf '%s\0' {words}");
        Command::new(shell).args(["-c", &script]).output().expect("a shell")
    }

    #[test]
    fn shell_1_a_quoted_word_reaches_the_command_unchanged() {
        let texts = ["", "\n", "a\n\n", "-v\t", "it's $HOME", "%s\\n\x1b", "é\u{202e}", "{a,b}"];
        let mut names: Vec<_> = texts.iter().map(|text| text.as_bytes().to_vec()).collect();
        for byte in 1..=u8::MAX {
            names.extend([vec![byte], vec![b'\t', byte, b'7']]);
        }
        let words = names.iter().map(|name| quote_bytes(name)).collect::<Vec<_>>().join(" ");
        assert!(!words.contains(is_control));
        let mut expected = names.join(&0);
        expected.push(0);
        for shell in ["sh", "bash"] {
            assert_eq!(run(shell, &words).stdout, expected, "{shell}");
        }
    }

    #[test]
    fn a_word_with_a_nul_stops_the_command() {
        for shell in ["sh", "bash"] {
            let output = run(shell, &quote("a\0b"));
            assert!(!output.status.success() && output.stdout.is_empty(), "{shell}");
        }
    }

    #[test]
    fn no_name_is_taken_for_a_flag() {
        assert_eq!(command("add", &["a b"], "--url=http://a:1"), "add 'a b' --url=http://a:1");
        assert_eq!(command("add", &["a", "-b"], "--yes"), "add --yes -- a -b");
        assert_eq!(quote_path(Path::new("-a b")), "./'-a b'");
    }
}
