//! The error of a command line, with its exit code.

use std::fmt;

/// Printed after an error about a flag.
const USAGE: &str = "\
Usage: quorate [COMMAND] [flags]
Run 'quorate -h' for an overview, or 'quorate --help' for all flags.
";

/// Why a command line is invalid. The text for standard error ends with a newline. It may quote
/// a rejected argument, which can be any URL (REDACT-1).
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{}", quorate_net::redact(.text))]
pub struct UsageError {
    text: String,
    exit_code: u8,
}

impl UsageError {
    /// An unknown flag or an invalid value. As in Go, the usage follows, and the exit code is 2.
    #[must_use]
    pub fn flags(text: String) -> Self {
        Self { text: format!("{text}\n{USAGE}"), exit_code: 2 }
    }

    /// Any other error in the settings. The exit code is 1.
    pub fn config(text: impl fmt::Display) -> Self {
        Self {
            text: format!("error verifying flags, {text}. See 'quorate --help'.\n"),
            exit_code: 1,
        }
    }

    /// An error in the arguments of a command, which `text` explains in full. The exit code is 2.
    #[must_use]
    pub fn command(text: String) -> Self {
        Self { text, exit_code: 2 }
    }

    /// Appends a sentence that says what to do.
    #[must_use]
    pub fn with_advice(self, advice: &str) -> Self {
        Self { text: format!("{}{advice}\n", self.text), ..self }
    }

    /// The exit code of the process.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        self.exit_code
    }
}
