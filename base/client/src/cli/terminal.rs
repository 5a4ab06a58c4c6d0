//! Password prompts.

use std::io::{Write as _, stdin, stdout};

use quorate_proto::text::escape;
use quorate_secret::Secret;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::cli::failure::Failure;
use crate::note;

/// Prints a prompt, and reads a password from standard input, without echo if that is a terminal.
///
/// # Errors
/// If standard input cannot be read, or is not UTF-8.
pub fn read_password(prompt: &str) -> Result<String, Failure> {
    let stdin = stdin();
    let mut stdout = stdout();
    write!(stdout, "{}", escape(prompt))?;
    stdout.flush()?;
    let visible = tcgetattr(&stdin).ok();
    if let Some(mut hidden) = visible.clone() {
        hidden.local_modes.remove(LocalModes::ECHO);
        let _ = tcsetattr(&stdin, OptionalActions::Now, &hidden);
    }
    let line = Secret::read_line(stdin.lock());
    if let Some(visible) = &visible {
        let _ = tcsetattr(&stdin, OptionalActions::Now, visible);
    }
    if !prompt.is_empty() {
        writeln!(stdout)?;
    }
    password_of(&line?, "standard input")
}

/// Returns the password in a secret, and warns if it has a flaw. `source` names its origin.
///
/// # Errors
/// If it is not UTF-8.
pub fn password_of(secret: &Secret, source: &str) -> Result<String, Failure> {
    let password = secret.password().map_err(|error| {
        Failure::error(format!("cannot read the password from {source}: {error}"))
    })?;
    if let Some(flaw) = secret.flaw_of_password() {
        note!("warning: the password from {source} {flaw}, and is used with its invisible bytes");
    }
    Ok(password.to_owned())
}
