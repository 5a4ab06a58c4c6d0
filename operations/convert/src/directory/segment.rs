//! Finds the batches in a segment of version 1 or 2.
//!
//! Version 2 has the batches of docs/formats/log.md. In version 1, a batch has a CRC instead of the
//! keyed checksum, and zeros instead of an end mark follow the last one.

use std::hash::Hasher as _;

use bytes::Bytes;
use quorate_log::{Corrupt, DirectoryId, Disk, EntryAt, segment_name};
use siphasher::sip::SipHasher13;

use super::DirectoryError;
use super::header::{Layout, crc32c, directory_id, malformed, read_exact};

const HEADER: Layout = Layout { magic: b"QRTSEGM\0", bytes: 64, max_version: 2 };
/// The offset of a segment's first batch.
pub(super) const FIRST_OFFSET: u32 = HEADER.bytes as u32;
pub(super) const BATCH_HEAD_BYTES: usize = 32;
/// Batches start at multiples of this.
const ALIGNMENT: usize = 8;

/// The start of a batch, and what its header must say about the previous one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) at: EntryAt,
    pub(super) checksum: u32,
    /// An offset, which is in the previous segment for the first batch of a segment.
    pub(super) previous_end: u32,
}

impl Default for Link {
    fn default() -> Self {
        let at = EntryAt { segment: 1, offset: FIRST_OFFSET };
        Self { at, checksum: 0, previous_end: FIRST_OFFSET }
    }
}

/// A batch whose checksum is right.
pub(super) struct Batch {
    previous_checksum: u32,
    previous_end: u32,
    pub(super) commit: u64,
    pub(super) records: Bytes,
    pub(super) next: Link,
}

impl Batch {
    pub(super) fn follows(&self, link: Link) -> bool {
        self.previous_checksum == link.checksum && self.previous_end == link.previous_end
    }
}

/// A whole segment in memory.
pub(super) struct Segment {
    directory: DirectoryId,
    number: u32,
    /// Whether it has version 2.
    is_keyed: bool,
    magic: u32,
    content: Bytes,
}

impl Segment {
    /// Reads the file `name` as the segment with this number.
    pub(super) fn read(
        disk: &impl Disk,
        directory: DirectoryId,
        number: u32,
        name: &str,
    ) -> Result<Self, DirectoryError> {
        let (version, mut fields) = HEADER.read(disk, name)?;
        if fields.u32() != Ok(number) || directory_id(&mut fields) != Ok(directory) {
            let what = "the segment belongs to another directory, or has another number";
            return Err(Corrupt::new(name, 0, what).into());
        }
        let length = fields.u32().map_err(malformed(name, 0))?;
        let content = read_exact(disk, name, 0, length as usize)?;
        let mut segment = Self { directory, number, is_keyed: version == 2, magic: 0, content };
        let magic =
            if segment.is_keyed { segment.hash(0, &[]) as u32 } else { crc32c(&[&directory.0]) };
        segment.magic = magic | 1;
        Ok(segment)
    }

    /// The batch at `offset`, if there is a valid one.
    pub(super) fn batch_at(&self, offset: u32) -> Option<Batch> {
        let start = offset as usize;
        let head = self.content.get(start..)?.first_chunk::<BATCH_HEAD_BYTES>()?;
        let (words, _) = head.as_chunks();
        let word = |position: usize| u32::from_le_bytes(words[position]);
        if word(0) != self.magic {
            return None;
        }
        let records_end = start + BATCH_HEAD_BYTES + word(3) as usize;
        let end = records_end.next_multiple_of(ALIGNMENT);
        let batch = self.content.get(start..end)?;
        let is_intact = if self.is_keyed {
            let checksum = u64::from(word(6)) << 32 | u64::from(word(1));
            checksum == self.hash(offset, &[&batch[8..24], &batch[28..]])
        } else {
            let number = self.number.to_le_bytes();
            word(1) == crc32c(&[&self.directory.0, &number, &offset.to_le_bytes(), &batch[8..]])
        };
        // The segment's length is a `u32`.
        let at = EntryAt { segment: self.number, offset: end as u32 };
        is_intact.then(|| Batch {
            previous_checksum: word(2),
            previous_end: word(7),
            commit: u64::from(word(5)) << 32 | u64::from(word(4)),
            records: self.content.slice(start + BATCH_HEAD_BYTES..records_end),
            next: Link { at, checksum: word(1), previous_end: at.offset },
        })
    }

    /// The offset of the first valid batch from `offset` on.
    pub(super) fn find_batch(&self, offset: u32) -> Option<u32> {
        let rest = self.content.get(offset as usize..)?;
        let (words, _) = rest.as_chunks::<ALIGNMENT>();
        for (word, offset) in words.iter().zip((offset..=u32::MAX).step_by(ALIGNMENT)) {
            if u64::from_le_bytes(*word) as u32 == self.magic && self.batch_at(offset).is_some() {
                return Some(offset);
            }
        }
        None
    }

    /// Whether a write has begun at `offset`, where there is no valid batch.
    pub(super) fn is_torn_at(&self, offset: u32) -> bool {
        let rest = self.content.get(offset as usize..).unwrap_or_default();
        if !self.is_keyed {
            return rest.iter().any(|byte| *byte != 0);
        }
        let end_mark = self.hash(offset, &[]) << 32 | u64::from(self.magic ^ 2);
        !rest.starts_with(&end_mark.to_le_bytes())
    }

    pub(super) fn corrupt(&self, offset: u32, what: impl Into<String>) -> DirectoryError {
        Corrupt::new(segment_name(self.number), offset.into(), what).into()
    }

    fn hash(&self, offset: u32, parts: &[&[u8]]) -> u64 {
        let mut hasher = SipHasher13::new_with_key(&self.directory.0);
        hasher.write(&self.number.to_le_bytes());
        hasher.write(&offset.to_le_bytes());
        for part in parts {
            hasher.write(part);
        }
        hasher.finish()
    }
}
