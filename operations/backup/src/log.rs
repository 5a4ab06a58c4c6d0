//! Writes and reads chunks of the log.

use bytes::Bytes;
use quorate_store::codec::{DecodeError, Read, Wire as _, Write as _};
use quorate_store::{Epoch, wire};

use crate::catalog::{LogChunk, UploadEnd};
use crate::error::BackupError;
use crate::limits::MAX_CHUNK_ENTRIES;
use crate::object::Request;

/// The content of a [`LogChunk`].
#[derive(Debug, Default)]
pub struct LogEntries {
    /// Term and command of each entry.
    pub(crate) entries: Vec<(u64, Bytes)>,
    /// Only the last chunk of an upload has one.
    pub(crate) trailer: Option<Trailer>,
}

/// Describes the state after the last entry of a chunk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trailer {
    /// The digest of the store.
    pub digest: u64,
    /// See [`quorate_store::Ancestry::client_writes`].
    pub client_writes: u64,
    /// The position of the last command, which shows whose state it is.
    pub epoch: Epoch,
}

wire! { struct Trailer { digest, client_writes, epoch } }

impl LogEntries {
    /// Appends an entry to the content of a chunk, which ends with an optional [`Trailer`].
    pub fn encode(term: u64, command: &[u8], content: &mut Vec<u8>) {
        content.varint(term);
        content.bytes(command);
    }

    /// The request that writes a chunk.
    pub(crate) fn put(chunk: &LogChunk, mut content: Vec<u8>, trailer: Option<Trailer>) -> Request {
        trailer.encode(&mut content);
        Request::put(&chunk.name(), content)
    }

    /// The end of the upload, if `chunk`, which has these entries, is its last one.
    pub(crate) fn upload_end(&self, chunk: &LogChunk) -> Option<UploadEnd> {
        let Trailer { client_writes, epoch, .. } = self.trailer?;
        Some(UploadEnd { point: chunk.end, client_writes, epoch })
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
            let trailer = Option::decode(&mut read)?;
            read.finish().map(|()| Self { entries, trailer })
        };
        decode().map_err(|error| BackupError::corrupt(&chunk.name(), error))
    }
}
