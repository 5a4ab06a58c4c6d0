//! The errors of requests and steps, and which of them are retried.

use quorate_proto::Reason;

/// Why a request has failed.
#[derive(Clone, Debug)]
pub struct RequestError {
    /// The message for the user.
    pub text: String,
    /// The cause, if it is one that programs need to recognize.
    pub reason: Option<Reason>,
    /// Whether the same request may succeed later.
    pub is_temporary: bool,
}

/// Why a step ended early.
#[derive(Debug)]
pub enum Stop {
    /// A retry may succeed.
    Retry(String),
    /// The source has compacted changes that are not copied, or has not sent all.
    CopyAgain,
    /// The operator must fix the cause.
    Fail(String),
}

impl Stop {
    pub(crate) fn retry(reason: &str) -> Self {
        Self::Retry(reason.to_owned())
    }

    /// The message of a step that is not retried.
    pub(crate) fn into_text(self) -> String {
        match self {
            Self::Retry(text) | Self::Fail(text) => text,
            Self::CopyAgain => "the source has compacted changes that were not copied".to_owned(),
        }
    }

    pub(crate) fn fail(reason: &str) -> Self {
        Self::Fail(reason.to_owned())
    }
}

impl From<RequestError> for Stop {
    fn from(error: RequestError) -> Self {
        // The last request of a killed cut-over can take effect late. The next attempt reads the
        // status again.
        if error.is_temporary || error.reason == Some(Reason::NotMirror) {
            Self::Retry(error.text)
        } else {
            Self::Fail(error.text)
        }
    }
}
