//! Why an old directory is not converted.

use quorate_log::{Corrupt, DiskError, LogError};

use crate::state::StateError;

/// Why an old directory is not converted. Its files are unchanged.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DirectoryError {
    /// Something that the member needs is damaged or missing. Another attempt fails, too.
    #[error(transparent)]
    Damaged(#[from] Corrupt),
    /// The data is intact, but has no place in today's formats.
    #[error(transparent)]
    Refused(StateError),
    /// This crate has no reader for a file.
    #[error("{file} has format version {found}, but only versions 1 and 2 can be converted")]
    Version {
        /// The file's name within the data directory.
        file: String,
        /// The version found.
        found: u32,
    },
    /// The disk has failed, or is full. Another attempt may succeed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The new files cannot be written. Another attempt may succeed.
    #[error(transparent)]
    Write(#[from] LogError),
}

impl DirectoryError {
    /// The error for a row or a command at this offset of a file.
    pub(super) fn of_state(error: StateError, file: &str, offset: u64) -> Self {
        match error {
            StateError::Invalid(error) => Corrupt::new(file, offset, error.to_string()).into(),
            refusal => Self::Refused(refusal),
        }
    }
}
