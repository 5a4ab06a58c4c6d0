//! Writes and reads chunks of the log.

use bytes::Bytes;
use quorate_store::codec::{DecodeError, Read, Write as _};

use crate::{BackupError, LogChunk, Repository};

/// The content of a [`LogChunk`].
#[derive(Debug, Default)]
pub struct LogEntries {
    /// Term and command of each entry.
    pub entries: Vec<(u64, Bytes)>,
    /// The digest of the store after the last entry, if it is known.
    pub digest: Option<u64>,
}

impl LogEntries {
    /// Appends an entry to the content for [`Repository::put_log`].
    pub fn encode(term: u64, command: &[u8], content: &mut Vec<u8>) {
        content.varint(term);
        content.bytes(command);
    }

    pub(crate) fn decode(chunk: &LogChunk, content: Bytes) -> Result<Self, BackupError> {
        let mut read = Read::new(content);
        let decode = || {
            let entries =
                (chunk.first..=chunk.end.index).map(|_| Ok((read.varint()?, read.bytes()?)));
            let entries = entries.collect::<Result<_, DecodeError>>()?;
            let digest = read.optional()?;
            read.finish().map(|()| Self { entries, digest })
        };
        decode().map_err(|why| BackupError::corrupt(&chunk.name(), why))
    }
}

impl Repository {
    /// Writes a chunk, whose entries are from [`LogEntries::encode`].
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn put_log(
        &self,
        chunk: &LogChunk,
        mut entries: Vec<u8>,
        digest: Option<u64>,
    ) -> Result<(), BackupError> {
        entries.optional(digest);
        self.put(&chunk.name(), entries)
    }

    /// Reads a chunk.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Corrupt`], [`BackupError::Key`].
    pub fn get_log(&self, chunk: &LogChunk) -> Result<LogEntries, BackupError> {
        LogEntries::decode(chunk, self.get(&chunk.name())?)
    }
}
