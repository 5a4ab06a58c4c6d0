//! The errors of requests and steps, and which of them are retried.

use quorate_store::mirror::Refusal;

/// The error of a member whose queue of writes is full.
pub(crate) const QUEUE_FULL: &str = "etcdserver: too many requests";
/// Beginnings of temporary errors that may have the code Unknown.
const TEMPORARY: [&str; 7] = [
    "etcdserver: request timed out",
    "etcdserver: server stopped",
    QUEUE_FULL,
    "raft proposal dropped",
    "context deadline exceeded",
    "context canceled",
    "the connection is not ready",
];
/// The beginning of a permanent error that has the code of a temporary one.
const TOO_LARGE: &str = "grpc: received message larger than max";

/// Why a request has failed.
#[derive(Clone, Debug)]
pub struct RequestError {
    /// The message for the user. For an error of etcd, this is exactly etcd's text.
    pub text: String,
    /// Whether its gRPC code says that the same request may succeed later.
    pub is_temporary: bool,
}

/// Why a step ended early.
#[derive(Debug)]
pub enum Stop {
    /// The same may succeed later.
    Retry(String),
    /// The source has compacted changes that are not copied, or has not sent all.
    CopyAgain,
    /// A person has to change something.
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
    fn from(RequestError { text, is_temporary }: RequestError) -> Self {
        // The last request of a killed cut-over can take effect late. The next attempt reads the
        // status again.
        let has_ended = text.starts_with(&Refusal::NotMirror.to_string());
        let may_pass = TEMPORARY.iter().any(|start| text.starts_with(start));
        match is_temporary && !text.starts_with(TOO_LARGE) || has_ended || may_pass {
            true => Self::Retry(text),
            false => Self::Fail(text),
        }
    }
}
