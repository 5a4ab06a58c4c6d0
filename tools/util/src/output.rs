//! The output and the exit code of a command. Each line is escaped (PRINT-1).

use std::error::Error;
use std::fmt::{self, Display};
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use quorate_proto::text::{escape, escape_lines};

/// The error is the text for the operator.
pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Whether the command succeeded, or the error to print.
pub type Done = std::result::Result<bool, Box<dyn Error>>;

/// Neither the arguments nor the server's settings have `--data-dir`.
#[derive(Debug)]
pub(crate) struct MissingDataDir;

impl Display for MissingDataDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("pass the server's --data-dir, or set its ETCD_DATA_DIR or ETCD_CONFIG_FILE")
    }
}

impl Error for MissingDataDir {}

/// The error of a command whose output would have ended with another command.
#[derive(Debug)]
pub(crate) struct NoPlan(pub(crate) Box<dyn Error>);

impl Display for NoPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for NoPlan {}

/// Prints the error, if any, and returns the exit code.
pub fn finish(done: Done) -> ExitCode {
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            note(&error);
            // After the error, so that it is also the last line with `2>&1`.
            if error.is::<NoPlan>() {
                print_failure_line();
            }
            // As for any other missing argument.
            if error.is::<MissingDataDir>() { ExitCode::from(2) } else { ExitCode::FAILURE }
        }
    }
}

/// Ends the output of a restore or a rescue that has failed. Scripts may pass its last line to a
/// shell, which must neither run the prose of an error, nor succeed on empty input.
pub(crate) fn print_failure_line() {
    if !io::stdout().is_terminal() {
        // The command fails anyway.
        let _ = print("The command did not succeed.");
    }
}

/// Prints one line.
///
/// # Errors
/// As [`print_lines`].
pub fn print(line: impl Display) -> Done {
    print_lines([line])
}

/// Prints several lines. Split a text into them only if no name in it can have a newline.
///
/// # Errors
/// Errors of standard output, except a closed pipe, since readers such as `head` stop early.
pub fn print_lines(lines: impl IntoIterator<Item: Display>) -> Done {
    match writeln!(io::stdout(), "{}", escape_lines(lines)) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("standard output: {error}").into())
        }
        _ => Ok(true),
    }
}

/// Prints a line to standard error; failures are ignored.
pub fn note(text: impl Display) {
    crate::progress::suspend(|| drop(writeln!(io::stderr(), "quorate: {}", escape(text))));
}

pub(crate) fn named(file: &Path, error: &dyn Display) -> String {
    format!("{}: {error}", file.display())
}
