//! Converts the errors of the client library. Their messages name the running program's flags.

use quorate_client::cli::failure::Failure;
use quorate_client::cli::setting::{Flag, with_flags};
use quorate_client::{Error, Reason};

use crate::stop::RequestError;

/// The program that the user has started.
#[derive(Clone, Copy)]
pub(super) enum Program {
    /// `quorate migrate`, which has flags for each of its two clusters.
    Migrate,
    /// `quoratectl`, which restores and clones tenants.
    Ctl,
}

impl Program {
    pub(super) fn request_error(self, error: Error) -> RequestError {
        RequestError {
            reason: error.reason(),
            is_temporary: error.is_temporary(),
            text: self.error_text(&error),
        }
    }

    /// The message of a failed request.
    pub(super) fn error_text(self, error: &Error) -> String {
        with_flags(&error.to_string(), self.flag_overrides()) + self.advice(error)
    }

    /// What follows the server's text. Empty for most errors.
    pub(super) fn advice(self, error: &Error) -> &'static str {
        match (self, error.reason()) {
            (Self::Migrate, Some(Reason::NoUser)) => ": use --from-user or --to-user",
            _ => "",
        }
    }

    fn flag_overrides(self) -> &'static [Flag] {
        match self {
            Self::Migrate => &[
                ("`endpoints`", "the URL"),
                ("`cacert`", "--from-cacert or --to-cacert"),
                ("`cert` and `key`", "--from-cert and --from-key, or --to-cert and --to-key"),
            ],
            Self::Ctl => &[],
        }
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
    fn a_message_names_the_flags_of_the_running_program() {
        let no_user = "etcdserver: user name is empty";
        let cases = [
            (
                Client::builder([""]).build().unwrap_err(),
                "no available endpoints: set the URL",
                "no available endpoints: set --endpoints",
            ),
            (
                Client::builder(["a:1"]).identity("a.crt", "").build().unwrap_err(),
                "--from-cert and --from-key, or --to-cert and --to-key must both be set",
                "--cert and --key must both be set",
            ),
            (
                Error::of_cancel_reason(no_user),
                "etcdserver: user name is empty: use --from-user or --to-user",
                no_user,
            ),
        ];
        for (error, of_migrate, of_ctl) in cases {
            assert_eq!(Program::Migrate.error_text(&error), of_migrate);
            assert_eq!(Program::Ctl.error_text(&error), of_ctl);
        }
    }
}
