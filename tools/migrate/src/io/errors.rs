//! Converts the errors of the client library. Their messages name the flags of the command.

use quorate_client::cli::failure::Failure;
use quorate_client::cli::retries::note_retry;
use quorate_client::cli::setting::{Flag, with_flags};
use quorate_client::{Error, Notice, Reason};

use crate::stop::RequestError;

/// The command has flags for each of its two clusters.
const FLAGS: [Flag; 3] = [
    ("`endpoints`", "the URL"),
    ("`cacert`", "--from-cacert or --to-cacert"),
    ("`cert` and `key`", "--from-cert and --from-key, or --to-cert and --to-key"),
];

pub(super) fn request_error(error: Error) -> RequestError {
    RequestError {
        reason: error.reason(),
        is_temporary: error.is_temporary(),
        text: error_text(&error),
    }
}

/// The message of a failed request.
pub(super) fn error_text(error: &Error) -> String {
    with_flags(&error.to_string(), &FLAGS) + advice(error)
}

/// What follows the server's text. Empty for most errors.
pub(super) fn advice(error: &Error) -> &'static str {
    if error.reason() == Some(Reason::NoUser) { ": use --from-user or --to-user" } else { "" }
}

/// Reports a failed connection at once, because a request may take minutes to time out.
pub(super) fn note_notice(notice: Notice<'_>) {
    match notice {
        Notice::Debug(_) => {}
        Notice::Unreachable(text) => note_retry(&Failure::error(with_flags(text, &FLAGS))),
        Notice::WatchRetry(error) => note_retry(&Failure::error(error_text(error))),
    }
}

/// Why no client can be created.
pub(super) fn settings_error(error: Error) -> String {
    Failure::from(error).text
}

#[cfg(test)]
mod tests {
    use quorate_client::Client;

    use super::*;

    #[test]
    fn a_message_names_the_flags_of_the_command() {
        let cases = [
            (Client::builder([""]).build().unwrap_err(), "no available endpoints: set the URL"),
            (
                Client::builder(["a:1"]).identity("a.crt", "").build().unwrap_err(),
                "--from-cert and --from-key, or --to-cert and --to-key must both be set",
            ),
            (
                Error::of_cancel_reason("etcdserver: user name is empty"),
                "etcdserver: user name is empty: use --from-user or --to-user",
            ),
        ];
        for (error, text) in cases {
            assert_eq!(error_text(&error), text);
        }
    }
}
