//! Why a member cannot read a part of the history in its backup.

use crate::BackupError;

/// Why a [`crate::HistoryReader`] has stopped, or has skipped to the next full copy.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The backup is unreachable, incomplete or corrupt.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The keys, the writes of one upload or the list of objects exceed the limit.
    #[error(
        "this member does not have enough memory to search that part of the backup: run quoratectl \
         with --from-backup"
    )]
    TooLarge,
    /// The index follows only the v3 API.
    #[error(
        "the server cannot replay that part of the backup because it contains v2 writes or a \
         migration: run quoratectl with --from-backup"
    )]
    Unsupported,
    /// LOOKBACK-2.
    #[error(
        "this member cannot determine which writes succeeded before revision {0}: run quoratectl \
         with --from-backup"
    )]
    Diverged(u64),
}

impl HistoryError {
    /// Whether the next full copy would fail, too.
    pub(super) fn is_fatal(&self) -> bool {
        match self {
            Self::Backup(BackupError::Corrupt(..) | BackupError::NotCovered(_))
            | Self::TooLarge
            | Self::Unsupported
            | Self::Diverged(_) => false,
            Self::Backup(_) => true,
        }
    }
}
