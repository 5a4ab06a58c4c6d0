//! The error of a failed command: a message, and an exit code for scripts.
//!
//! Source: docs/spec/v3-api.md §4.1.

use std::process::ExitCode;

use crate::{Error, ErrorKind, Reason};
use tonic::Status;

use crate::cli::note;
use crate::cli::setting::with_flags;

/// A command's error. The text is printed to standard error after `Error: `.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// One line. Empty if the message was already printed.
    pub text: String,
    /// The lines that follow the text.
    pub details: Vec<String>,
    /// The cause of a failed request. Decide by this, never by the text.
    pub reason: Option<Reason>,
}

impl Failure {
    /// The server refused the request, or another error occurred.
    pub fn error(text: impl Into<String>) -> Self {
        Self::new(1, text)
    }

    /// No connection is possible.
    pub fn connection(text: impl Into<String>) -> Self {
        Self::new(2, text)
    }

    /// Standard input is invalid.
    pub fn input(text: impl Into<String>) -> Self {
        Self::new(3, text)
    }

    /// The option does not exist or is not supported here.
    pub fn feature(text: impl Into<String>) -> Self {
        Self::new(4, text)
    }

    /// The command was interrupted.
    pub fn interrupted(text: impl Into<String>) -> Self {
        Self::new(5, text)
    }

    /// The command line is invalid.
    pub fn arguments(text: impl Into<String>) -> Self {
        Self::new(128, text)
    }

    /// A child process exited with this code and has printed its own error.
    pub fn exit(code: u8) -> Self {
        Self::new(code, "")
    }

    /// Adds what has failed, as in `bad TTL (cause)`.
    pub fn context(self, operation: &str) -> Self {
        Self { text: format!("{operation} ({})", self.text), ..self }
    }

    /// Adds lines below the text.
    pub fn with_details(mut self, lines: impl IntoIterator<Item: Into<String>>) -> Self {
        self.details.extend(lines.into_iter().map(Into::into));
        self
    }

    /// Whether [`Self::connection`] has created it, as for a refused login.
    pub fn is_connection(&self) -> bool {
        self.code == 2
    }

    /// Prints the message and returns the exit code.
    pub fn report(&self) -> ExitCode {
        if !self.text.is_empty() {
            note!("Error: {}", self.text);
        }
        for line in &self.details {
            note!("{line}");
        }
        self.code.into()
    }

    fn new(code: u8, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), details: Vec::new(), reason: None }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let text = with_flags(&error.to_string(), &[]);
        let reason = error.reason();
        let failure = if matches!(reason, Some(Reason::LoginFailed | Reason::NoEndpoints)) {
            Self::connection(text)
        } else if error.kind() == ErrorKind::InvalidSettings {
            Self::arguments(text)
        } else {
            Self::error(text)
        };
        Self { reason, ..failure }
    }
}

/// The error of a stream.
impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Error::from(status).into()
    }
}

/// Standard output cannot be written. A closed pipe, as after `head`, is not reported.
impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Self::exit(141),
            _ => Self::new(6, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Client;

    use super::*;

    #[test]
    fn errors_of_the_library_name_flags_and_have_the_exit_codes_of_etcdctl() {
        let login = "etcdserver: authentication failed, invalid user ID or password";
        let no_key = Client::builder(["a:1"]).identity("a.crt", "");
        let cases = [
            (
                Client::builder([""]).build().unwrap_err(),
                2,
                "no available endpoints: set --endpoints",
            ),
            (no_key.build().unwrap_err(), 128, "--cert and --key must both be set"),
            (Status::invalid_argument(login).into(), 2, login),
            (Status::not_found("ours").into(), 1, "ours (NotFound)"),
        ];
        for (error, code, text) in cases {
            let failure = Failure::from(error);
            assert_eq!((failure.code, &failure.text[..]), (code, text));
        }
    }
}
