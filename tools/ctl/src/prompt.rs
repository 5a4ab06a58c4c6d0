//! Questions on the terminal.

use std::io::{BufRead as _, IsTerminal as _, Write as _, stderr, stdin};

use quorate_client::cli::failure::Failure;

/// The usual question after a preview.
pub(crate) const QUESTION: &str = "Apply these changes? [y/N]";

/// Fails unless the user says yes. `verb` is the name of the command.
pub(crate) fn ask_for_consent(verb: &str, question: &str) -> Result<(), Failure> {
    if !stdin().is_terminal() {
        let text = format!("nothing was written: use --yes to {verb} non-interactively");
        return Err(Failure::error(text));
    }
    match &ask(question)?[..] {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::error("nothing was written")),
    }
}

/// Returns the line that the user types.
pub(crate) fn ask(question: &str) -> Result<String, Failure> {
    write!(stderr(), "{question} ")?;
    let mut input = String::new();
    stdin().lock().read_line(&mut input)?;
    Ok(input.trim().to_owned())
}
