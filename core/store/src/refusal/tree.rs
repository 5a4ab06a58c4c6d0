//! Why v2 refuses a request.

use alloc::vec::Vec;
use bytes::Bytes;

use crate::{Key, Revision};

/// Why a request to the tree was refused.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TreeRefusal {
    /// The node does not exist. Names the first missing path element.
    #[error("key not found")]
    NotFound(Key),
    /// The file does not meet the condition. Fields that differ have the expected and the actual
    /// value.
    #[error("compare failed")]
    CompareFailed {
        /// The value.
        value: Option<(Bytes, Vec<u8>)>,
        /// The `modifiedIndex`.
        index: Option<(u64, Revision)>,
    },
    /// The node is a directory. The root's path is empty.
    #[error("not a file")]
    NotFile(Key),
    /// An ancestor is a file.
    #[error("not a directory")]
    NotDirectory(Key),
    /// The node already exists.
    #[error("key already exists")]
    Exists(Key),
    /// The root cannot be written.
    #[error("root is read only")]
    RootReadOnly,
    /// The directory is not empty.
    #[error("directory not empty")]
    NotEmpty(Key),
    /// The path of an in-order key is too long.
    #[error("path too long")]
    TooLong,
    /// The requested history was compacted.
    #[error("the requested history has been cleared [{oldest}/{requested}]")]
    Outdated {
        /// The oldest available index.
        oldest: Revision,
        /// The requested index.
        requested: u64,
    },
}
