//! Reads a file in chunks, so that a segment is never in memory as a whole.

use alloc::string::String;
use alloc::vec;

use bytes::Bytes;

use crate::disk::{Disk, DiskError, if_readable};

const CHUNK_BYTES: usize = 1 << 20;

/// Buffers one chunk of a file. The returned slices share its memory.
#[derive(Debug)]
pub(crate) struct Window<D> {
    disk: D,
    name: String,
    /// The file's length, in bytes.
    length: u64,
    start: u64,
    chunk: Bytes,
    /// The end of the last chunk that had a bad block. Nothing is read ahead before this offset.
    bad_chunk_end: u64,
}

impl<D: Disk> Window<D> {
    pub(crate) fn new(disk: D, name: &str, length: u64) -> Self {
        Self {
            disk,
            name: String::from(name),
            length,
            start: 0,
            chunk: Bytes::new(),
            bad_chunk_end: 0,
        }
    }

    /// Returns `count` bytes at `offset`, fewer only at the end of the file. A bad block causes an
    /// error only if it has some of these bytes.
    pub(crate) fn get(&mut self, offset: u64, count: usize) -> Result<Bytes, DiskError> {
        let from = match self.within(offset, count) {
            Some(from) => from,
            None => {
                self.read_ahead(offset, count)?;
                0
            }
        };
        let to = self.chunk.len().min(from + count);
        Ok(self.chunk.slice(from..to))
    }

    fn read_ahead(&mut self, offset: u64, count: usize) -> Result<(), DiskError> {
        if offset >= self.bad_chunk_end {
            if if_readable(self.read(offset, count.max(CHUNK_BYTES)))?.is_some() {
                return Ok(());
            }
            // A disk may take seconds to give up on a block, so do not ask for it again and again.
            self.bad_chunk_end = offset + CHUNK_BYTES as u64;
        }
        self.read(offset, count)
    }

    fn read(&mut self, offset: u64, count: usize) -> Result<(), DiskError> {
        // Allocate no more than the file has, whatever `count` is.
        let left = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut chunk = vec![0; count.min(left)];
        let read = self.disk.read_at(&self.name, offset, &mut chunk)?;
        chunk.truncate(read);
        self.start = offset;
        self.chunk = chunk.into();
        Ok(())
    }

    fn within(&self, offset: u64, count: usize) -> Option<usize> {
        let from = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        (from.checked_add(count)? <= self.chunk.len()).then_some(from)
    }
}
