//! Segment files: their names, header and creation.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use quorate_planted::planted;

use crate::batch::{BATCH_HEAD, batch_bytes};
use crate::bytes::{Fields, crc32c};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError};
use crate::error::{Corrupt, FORMAT_VERSION, LogError};
use crate::position::SEGMENT_HEAD;
use crate::record::{ENTRY_HEAD, SEALED_BYTES};

const MAGIC: [u8; 8] = *b"QRTSEGM\0";
/// The header's checksum is its last field and covers everything before it.
const CRC_AT: usize = 60;
const SUFFIX: &str = ".segment";
/// A new segment is written and synced in pieces of this length, so that the journal's own syncs do
/// not wait until 64 MiB are flushed.
const PIECE: u32 = 1 << 20;
/// Zeros per write. Linux may cache each write as one large page (a folio), and then walks all its
/// blocks for every append.
const ZEROS: u32 = 32 << 10;

/// Layout of a journal. Its segments begin short, and grow with the data: see [`crate::Reserve`].
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The length of the first segment files, in bytes. At least 1,024.
    pub min_segment_bytes: u32,
    /// The length to which they grow, in bytes. At least `min_segment_bytes`.
    pub segment_bytes: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self { min_segment_bytes: 4 << 20, segment_bytes: 64 << 20 }
    }
}

impl Config {
    /// Segments that all have this length, in bytes.
    pub const fn fixed(segment_bytes: u32) -> Self {
        Self { min_segment_bytes: segment_bytes, segment_bytes }
    }

    /// The longest `data` of an entry, in bytes. A segment is made as long as an entry needs.
    pub fn longest_entry(&self) -> usize {
        longest_batch(self.segment_bytes).saturating_sub(ENTRY_HEAD)
    }

    /// The length that the segments on `disk` have reached, within these limits, in bytes.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn current_bytes<D: Disk>(&self, disk: &D) -> Result<u32, DiskError> {
        let mut bytes = u64::from(self.min_segment_bytes);
        // The very last one may be a short one, after a rewind.
        for number in list_segments(disk)?.into_iter().rev().take(2) {
            bytes = bytes.max(disk.len(&segment_name(number))?);
        }
        Ok(bytes.min(self.segment_bytes.into()) as u32)
    }

    /// The next length after `bytes`.
    pub(crate) fn longer(&self, bytes: u32) -> u32 {
        bytes.saturating_mul(4).min(self.segment_bytes)
    }
}

/// Space reserved in every segment for the batch that seals it, in bytes.
pub(crate) fn seal_bytes() -> u32 {
    u32::try_from(batch_bytes(SEALED_BYTES)).expect("a few bytes")
}

/// Maximum length of the records in a batch of an empty segment, in bytes.
pub(crate) fn longest_batch(segment_bytes: u32) -> usize {
    // The 8 bytes are for the padding of the batch.
    (segment_bytes as usize)
        .saturating_sub(SEGMENT_HEAD as usize + BATCH_HEAD + 8)
        .saturating_sub(seal_bytes() as usize)
}

/// The file name of a segment.
pub fn segment_name(number: u32) -> String {
    format!("{number:010}{SUFFIX}")
}

/// The number of the segment with that file name; `None` if the name is not a segment's.
pub fn segment_number(name: &str) -> Option<u32> {
    let number = name.strip_suffix(SUFFIX)?.parse().ok()?;
    // `parse` also accepts a sign and other widths. Only the name that we would write counts.
    (number > 0 && segment_name(number) == name).then_some(number)
}

/// The numbers of all segment files, in order.
pub(crate) fn list_segments<D: Disk>(disk: &D) -> Result<Vec<u32>, DiskError> {
    let names = disk.list()?;
    let mut numbers: Vec<_> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Makes the file `name` the empty segment `number`: zeros and a header, durable. Without
/// `writes_zeros`, the file must be newly allocated.
///
/// # Errors
/// Those of the disk.
pub(crate) fn fill_segment<D: Disk>(
    disk: &D,
    name: &str,
    directory: DirectoryId,
    number: u32,
    segment_bytes: u32,
    mut writes_zeros: bool,
) -> Result<(), DiskError> {
    assert!(number > 0, "a segment 0 would not be listed");
    assert!(longest_batch(segment_bytes) > 0, "a segment has space for a batch");
    if planted!(AcceptsOldBatches) {
        writes_zeros = false;
    }
    // Replay relies on zeros after the last batch, and a recycled file still has old batches.
    // Writing all blocks now also means that later syncs need not update the file's metadata.
    let mut zeros = vec![0; ZEROS.min(segment_bytes) as usize];
    let mut offset = 0;
    while writes_zeros && offset < segment_bytes {
        let count = zeros.len().min((segment_bytes - offset) as usize);
        disk.write_at(name, u64::from(offset), &zeros[..count])?;
        offset += u32::try_from(count).expect("no longer than the segment");
        // Flush in pieces, so that a sync of the journal never waits behind a whole segment.
        if offset.is_multiple_of(PIECE) {
            disk.sync(name)?;
        }
    }
    // The header comes last, when the old batches are gone.
    zeros.truncate(SEGMENT_HEAD as usize);
    encode_header(&mut zeros, directory, number, segment_bytes);
    disk.write_at(name, 0, &zeros)?;
    disk.sync(name)
}

pub(crate) fn encode_header(
    into: &mut [u8],
    directory: DirectoryId,
    number: u32,
    segment_bytes: u32,
) {
    into[..8].copy_from_slice(&MAGIC);
    into[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    into[12..16].copy_from_slice(&number.to_le_bytes());
    into[16..32].copy_from_slice(&directory.0);
    into[32..36].copy_from_slice(&segment_bytes.to_le_bytes());
    let crc = crc32c(&into[..CRC_AT]);
    into[CRC_AT..SEGMENT_HEAD as usize].copy_from_slice(&crc.to_le_bytes());
}

/// Checks a segment's header and length, and returns its length in bytes.
///
/// # Errors
/// [`LogError::Corrupt`] if its length is wrong, or it is not this directory's segment `number`.
pub(crate) fn check_segment<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    number: u32,
) -> Result<u32, LogError> {
    let name = segment_name(number);
    let length = disk.len(&name)?;
    let mut header = [0; SEGMENT_HEAD as usize];
    let read = disk.read_at(&name, 0, &mut header);
    let read = read.map_err(|error| LogError::of_read(error, 0))?;
    let bad = |offset: u64, what: &str| LogError::Corrupt(Corrupt::new(&name[..], offset, what));
    if read < header.len() {
        return Err(bad(length, "the file is shorter than a segment header"));
    }
    let mut fields = Fields(&header);
    if fields.array() != Some(MAGIC) {
        return Err(bad(0, "not a segment header"));
    }
    // Magic, version and checksum have the same offsets in every later version.
    if crc32c(&header[..CRC_AT]).to_le_bytes() != header[CRC_AT..] {
        return Err(bad(0, "header checksum mismatch"));
    }
    match fields.u32().unwrap_or_default() {
        FORMAT_VERSION => {}
        0 => return Err(bad(8, "the header has no format version")),
        found => return Err(LogError::newer(&name, found)),
    }
    if fields.u32() != Some(number) {
        return Err(bad(12, "the header has the wrong segment number"));
    }
    if fields.array() != Some(directory.0) {
        return Err(bad(16, "the segment belongs to another data directory"));
    }
    // Without this check, a truncated file could look like a journal that ends earlier.
    let expected = fields.u32().unwrap_or_default();
    if length != u64::from(expected) {
        let what = format!("the file is {length} bytes, but its header says {expected}");
        return Err(bad(length.min(u64::from(expected)), &what));
    }
    Ok(expected)
}
