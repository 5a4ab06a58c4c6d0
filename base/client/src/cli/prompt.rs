//! Questions on the terminal.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _, stderr, stdin};

use crate::cli::failure::Failure;

/// The usual question after a preview.
pub const QUESTION: &str = "Apply these changes? [y/N]";

/// Asks the question of a command that has `--yes`. `verb` is the name of the command.
///
/// # Errors
/// Unless standard input is a terminal, and the user says yes.
pub fn ask_for_consent(verb: &str, question: &str) -> Result<(), Failure> {
    if !stdin().is_terminal() {
        let text = format!("nothing was written: use --yes to {verb} non-interactively");
        return Err(Failure::error(text));
    }
    if agrees(question)? { Ok(()) } else { Err(Failure::error("nothing was written")) }
}

/// Whether the user says yes. The end of the input means no.
///
/// # Errors
/// As [`ask`].
pub fn agrees(question: &str) -> io::Result<bool> {
    Ok(matches!(&ask(question)?[..], "y" | "Y" | "yes"))
}

/// Prints a question to standard error, and returns the line that the user types.
///
/// # Errors
/// Those of standard input and standard error.
pub fn ask(question: &str) -> io::Result<String> {
    write!(stderr(), "{question} ")?;
    let mut input = String::new();
    stdin().lock().read_line(&mut input)?;
    Ok(input.trim().to_owned())
}
