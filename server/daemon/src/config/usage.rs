//! The error of a command line, with its exit code.

use std::fmt;

use super::help;

/// Why a command line is invalid. The text for standard error ends with a newline.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{text}")]
pub struct UsageError {
    pub(super) text: String,
    pub(super) exit_code: u8,
}

impl UsageError {
    /// An unknown flag or an invalid value. As in Go, the usage follows, and the exit code is 2.
    pub(super) fn flags(text: String) -> Self {
        Self { text: format!("{text}\n{}", help::USAGE), exit_code: 2 }
    }

    /// Any other error in the settings. The exit code is 1.
    pub(super) fn config(text: impl fmt::Display) -> Self {
        Self {
            text: format!("error verifying flags, {text}. See 'quorate --help'.\n"),
            exit_code: 1,
        }
    }

    /// The exit code of the process.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        self.exit_code
    }
}
