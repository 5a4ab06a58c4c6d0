//! Why a value cannot be shown, and the limits.

/// Maximum size of a value, in bytes. Kubernetes writes at most 1.5 MiB by default.
pub(crate) const MAX_VALUE_BYTES: usize = 4 << 20;
/// Maximum number of nested objects and lists. JSON's parser has the same limit.
pub(crate) const MAX_DEPTH: usize = 127;
/// Maximum size of the text for one object, in bytes. Indentation and paths multiply the input.
pub(crate) const MAX_TEXT_BYTES: usize = 32 << 20;

/// A value is from Kubernetes, but cannot be shown.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub enum Error {
    /// Only an API server with the key can read it.
    #[error("encrypted by provider {provider:?} with key {key:?}")]
    Encrypted {
        /// For example `aescbc` or `kms`.
        provider: String,
        /// The name in the API server's encryption configuration.
        key: String,
    },
    /// It is not valid in its format.
    #[error("damaged {format}: {reason}")]
    Damaged {
        /// `protobuf`, `JSON` or `CBOR`.
        format: &'static str,
        /// What the parser has found.
        reason: String,
    },
    /// It has more than 127 levels.
    #[error("nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    /// It has more than 4 MiB, or its text would have more than 32 MiB.
    #[error("too large to decode")]
    TooLarge,
}

impl Error {
    pub(crate) fn damaged(format: &'static str, reason: impl ToString) -> Self {
        let reason = reason.to_string();
        Self::Damaged { format, reason }
    }
}

/// Returns the depth of the children of an object or list.
pub(crate) fn descend(depth: usize) -> Result<usize, Error> {
    (depth < MAX_DEPTH)
        .then_some(depth + 1)
        .ok_or(Error::TooDeep)
}
