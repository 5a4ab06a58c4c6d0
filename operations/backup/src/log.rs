//! Writes and reads chunks of the log.

use bytes::Bytes;
use quorate_store::codec::{DecodeError, Read, Wire as _, Write as _};

use crate::catalog::LogChunk;
use crate::error::BackupError;
use crate::limits::MAX_CHUNK_ENTRIES;
use crate::object::Request;

/// The content of a [`LogChunk`].
#[derive(Debug, Default)]
pub(crate) struct LogEntries {
    /// Term and command of each entry.
    pub(crate) entries: Vec<(u64, Bytes)>,
    /// The digest of the store after the last entry, if it is known.
    pub(crate) digest: Option<u64>,
}

impl LogEntries {
    /// Appends an entry to the content for [`Self::put`].
    pub(crate) fn encode(term: u64, command: &[u8], content: &mut Vec<u8>) {
        content.varint(term);
        content.bytes(command);
    }

    /// The request that writes a chunk.
    pub(crate) fn put(chunk: &LogChunk, mut content: Vec<u8>, digest: Option<u64>) -> Request {
        digest.encode(&mut content);
        Request::put(&chunk.name(), content)
    }

    pub(crate) fn decode(chunk: &LogChunk, content: Bytes) -> Result<Self, BackupError> {
        if chunk.end.index.saturating_sub(chunk.first) >= MAX_CHUNK_ENTRIES {
            return Err(BackupError::corrupt(&chunk.name(), "it has too many entries"));
        }
        let mut read = Read::new(content);
        let decode = || {
            let entries =
                (chunk.first..=chunk.end.index).map(|_| Ok((read.varint()?, read.bytes()?)));
            let entries = entries.collect::<Result<_, DecodeError>>()?;
            let digest = Option::decode(&mut read)?;
            read.finish().map(|()| Self { entries, digest })
        };
        decode().map_err(|error| BackupError::corrupt(&chunk.name(), error))
    }
}
