//! Prints results and notes.

use std::fmt::Display;
use std::io::{self, Write as _};

/// Prints a line. A closed pipe is no error, since readers such as `head` stop early.
pub(crate) fn print(line: impl Display) -> Result<(), String> {
    match writeln!(io::stdout(), "{line}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("standard output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Prints a line to standard error; failures are ignored.
pub(crate) fn note(text: impl Display) {
    let text = text.to_string();
    let _ = writeln!(io::stderr(), "quorate: {}", quorate_net::redact(&text));
}
