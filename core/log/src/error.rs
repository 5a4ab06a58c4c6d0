//! Errors of reading and writing durable data. Each variant says what the caller does next.

use alloc::string::String;

use crate::disk::{DiskError, DiskErrorKind};

/// Data that is unreadable, or differs from what was written and is not an incomplete last write.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{file} is corrupt at offset {offset}: {what}")]
pub struct Corrupt {
    /// The file's name within the data directory.
    pub file: String,
    /// Offset in the file at which the invalid data starts, in bytes.
    pub offset: u64,
    /// What is wrong with it.
    pub what: String,
    /// The file is intact, but older than another one in the directory (LOG-9).
    pub is_stale: bool,
}

impl Corrupt {
    /// Describes invalid data at `offset` of a file.
    pub fn new(file: impl Into<String>, offset: u64, what: impl Into<String>) -> Self {
        Self { file: file.into(), offset, what: what.into(), is_stale: false }
    }

    /// Notes that the file is an earlier version of itself, and adds the advice for that.
    pub(crate) fn into_stale(mut self) -> Self {
        self.what += ". The files are from different moments. If a saved copy was written over \
                      this directory, restore that copy into an empty directory instead";
        self.is_stale = true;
        self
    }

    pub(crate) fn unreadable(file: impl Into<String>, offset: u64) -> Self {
        Self::new(file, offset, "the disk cannot read the data")
    }
}

/// Why a journal, checkpoint or identity could not be read or written.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LogError {
    /// The disk returned an error. The journal is poisoned: halt, do not retry.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// There is no space for the next segment or the identity, not even in the reserve. Halt and
    /// show the message.
    #[error(
        "the disk is full, and so is its reserve ({0}): free some space, then restart this member"
    )]
    Full(DiskError),
    /// Acknowledged data would be lost. Halt and show the message; nothing was changed.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
    /// Written by a later version of this program. Start that version instead.
    #[error(
        "{file} has format version {found}, but this binary supports only versions up to \
         {UPGRADED_VERSION}: upgrade it"
    )]
    Newer {
        /// The file's name within the data directory.
        file: String,
        /// The version found.
        found: u32,
    },
    /// Written in an earlier format, which this crate does not read. It is not corruption, so
    /// repair nothing.
    #[error(
        "{file} has the earlier format version {found}. Nothing was changed. Start the server once \
         on this data directory: it converts the files, or says why it cannot"
    )]
    Older {
        /// The file's name within the data directory.
        file: String,
        /// The version found.
        found: u32,
    },
    /// An earlier write or sync failed. Halt: the contents of the disk are no longer known.
    #[error("the journal is closed because an earlier write or sync failed")]
    Poisoned,
    /// An entry does not fit into an empty segment. Refuse such requests when they are received.
    #[error("an entry of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The entry's length.
        bytes: u64,
        /// The longest entry that fits.
        limit: u64,
    },
}

impl LogError {
    /// Converts an error of an operation that may use the reserve: [`DiskErrorKind::Full`] means
    /// that the reserve is used up, too.
    pub fn of_reserve(error: DiskError) -> Self {
        match error.kind {
            DiskErrorKind::Full => Self::Full(error),
            DiskErrorKind::NotFound | DiskErrorKind::Unreadable | DiskErrorKind::Other => {
                Self::Disk(error)
            }
        }
    }

    /// Converts the error of a read at `offset`: a bad block is corruption.
    pub(crate) fn of_read(error: DiskError, offset: u64) -> Self {
        if error.kind == DiskErrorKind::Unreadable {
            Corrupt::unreadable(error.file, offset).into()
        } else {
            Self::Disk(error)
        }
    }

    /// Whether the cause is a full disk.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Disk(error) | Self::Full(error) if error.kind == DiskErrorKind::Full)
    }
}

/// The format version of the files.
pub const FORMAT_VERSION: u32 = 4;
/// The newest version of an identity: see [`identity_version`].
pub const UPGRADED_VERSION: u32 = 7;

/// The version of an identity whose log may have commands of this data format. The layout is the
/// same, but a build that cannot apply these commands refuses the directory before it changes
/// anything.
pub const fn identity_version(data_format: u8) -> u32 {
    match data_format {
        ..7 => FORMAT_VERSION,
        7 => 5,
        8 => 6,
        9.. => UPGRADED_VERSION,
    }
}

/// Checks the version in a header whose checksum is correct.
pub(crate) fn check_version(file: &str, found: u32) -> Result<(), LogError> {
    let file = String::from(file);
    match found {
        FORMAT_VERSION..=UPGRADED_VERSION => Ok(()),
        ..FORMAT_VERSION => Err(LogError::Older { file, found }),
        _ => Err(LogError::Newer { file, found }),
    }
}
