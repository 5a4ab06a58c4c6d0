//! Events that a connection reports to the generator.

/// A part of a response.
pub(crate) enum Event {
    /// A slot's request has completed or failed.
    Done { slot: usize, result: Result<(), ResponseError> },
    /// A message of a call whose messages are read.
    Message { slot: usize, message: Vec<u8> },
}

/// Why a request failed, or why a connection is unusable.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum ResponseError {
    #[error("invalid response: {0}")]
    Invalid(&'static str),
    #[error("the response has only {0} bytes")]
    TooShort(usize),
    /// The server's status and message.
    #[error("{0}")]
    Refused(String),
}
