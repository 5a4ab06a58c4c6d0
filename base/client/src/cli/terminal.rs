//! Password prompts.

use std::io::{BufRead as _, Write as _, stdin, stdout};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::cli::failure::Failure;

/// Prints a prompt, and reads a password from standard input, without echo if that is a terminal.
///
/// # Errors
/// If standard input cannot be read.
pub fn read_password(prompt: &str) -> Result<String, Failure> {
    let stdin = stdin();
    let mut stdout = stdout();
    write!(stdout, "{prompt}")?;
    stdout.flush()?;
    let visible = tcgetattr(&stdin).ok();
    if let Some(mut hidden) = visible.clone() {
        hidden.local_modes.remove(LocalModes::ECHO);
        let _ = tcsetattr(&stdin, OptionalActions::Now, &hidden);
    }
    let mut line = String::new();
    let read = stdin.lock().read_line(&mut line);
    if let Some(visible) = &visible {
        let _ = tcsetattr(&stdin, OptionalActions::Now, visible);
    }
    if !prompt.is_empty() {
        writeln!(stdout)?;
    }
    read?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
