//! Segment files: their names, header and creation.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use crate::batch::{BATCH_HEAD, BatchChecksum, END_MARK, batch_bytes};
use crate::bytes::{Fields, crc32c};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError};
use crate::error::{Corrupt, FORMAT_VERSION, LogError, check_version};
use crate::identity_file::read_incarnation;
use crate::position::SEGMENT_HEAD;
use crate::record::{ENTRY_HEAD, SEALED_BYTES};

const MAGIC: [u8; 8] = *b"QRTSEGM\0";
/// The unit in which a disk is written and cached, and in which its data becomes unreadable.
pub(crate) const BLOCK_BYTES: u32 = 4096;
/// The header's checksum is its last field and covers everything before it.
pub(crate) const CRC_AT: usize = 60;
const SUFFIX: &str = ".segment";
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
///
/// # Errors
/// Those of the disk.
pub fn list_segments<D: Disk>(disk: &D) -> Result<Vec<u32>, DiskError> {
    let names = disk.list()?;
    let mut numbers: Vec<_> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Appends the end mark to `bytes`, which will be written at `offset`, and zeros up to the end of
/// its block: the kernel would first read a block that is written only in part.
pub(crate) fn end_write(
    bytes: &mut Vec<u8>,
    offset: u32,
    checksum: &BatchChecksum,
    segment_bytes: u32,
) {
    // With whole blocks, the very short segments of tests would have no old contents.
    let block_bytes = BLOCK_BYTES.min(segment_bytes.next_power_of_two() / 32);
    let end = offset + u32::try_from(bytes.len()).expect("they lie within the segment");
    bytes.extend_from_slice(&checksum.end_mark(end));
    // Only after a seal may there be no room, and nothing is read after that.
    let padded_end = (end + END_MARK as u32).next_multiple_of(block_bytes).min(segment_bytes);
    bytes.resize((padded_end - offset) as usize, 0);
}

/// Overwrites a part of a file with zeros, and syncs it after every `piece_bytes` and at the end.
///
/// # Errors
/// Those of the disk.
pub(crate) fn fill_with_zeros<D: Disk>(
    disk: &D,
    name: &str,
    range: Range<u32>,
    piece_bytes: u32,
) -> Result<(), DiskError> {
    let zeros = vec![0; range.len().min(ZEROS as usize)];
    let mut offset = range.start;
    while offset < range.end {
        let count = ZEROS.min(range.end - offset);
        disk.write_at(name, u64::from(offset), &zeros[..count as usize])?;
        offset += count;
        if (offset - range.start).is_multiple_of(piece_bytes) || offset == range.end {
            disk.sync(name)?;
        }
    }
    Ok(())
}

/// Makes the file `name` the empty segment `number`, durably. It must have no batch of that segment
/// (LOG-7).
///
/// # Errors
/// Those of the disk.
pub(crate) fn begin_segment<D: Disk>(
    disk: &D,
    name: &str,
    directory: DirectoryId,
    number: u32,
    segment_bytes: u32,
) -> Result<(), DiskError> {
    assert!(number > 0, "a segment 0 would not be listed");
    assert!(longest_batch(segment_bytes) > 0, "a segment has space for a batch");
    let mut bytes = Header::new(disk, number, segment_bytes)?.encode(directory);
    let checksum = BatchChecksum::new(directory, number);
    end_write(&mut bytes, 0, &checksum, segment_bytes);
    disk.write_at(name, 0, &bytes)?;
    disk.sync(name)
}

/// The intact header of a segment of this directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) number: u32,
    /// The length of the file, in bytes.
    pub(crate) bytes: u32,
    /// The start of the member that created it (LOG-9).
    pub(crate) incarnation: u64,
}

impl Header {
    /// The header of a segment that is created now.
    pub(crate) fn new<D: Disk>(disk: &D, number: u32, bytes: u32) -> Result<Self, DiskError> {
        Ok(Self { number, bytes, incarnation: read_incarnation(disk)? })
    }

    pub(crate) fn encode(&self, directory: DirectoryId) -> Vec<u8> {
        let mut bytes = vec![0; SEGMENT_HEAD as usize];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..32].copy_from_slice(&directory.0);
        bytes[32..36].copy_from_slice(&self.bytes.to_le_bytes());
        bytes[36..44].copy_from_slice(&self.incarnation.to_le_bytes());
        let crc = crc32c(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Checks that the journal can end at `offset` of this segment.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if no seal fits there, so that the journal could never leave this
    /// segment (JOURNAL-3).
    pub(crate) fn check_journal_end(&self, offset: u32) -> Result<(), LogError> {
        if offset > self.bytes.saturating_sub(seal_bytes()) {
            let what = "the segment has no space for its seal";
            return Err(Corrupt::new(segment_name(self.number), offset.into(), what).into());
        }
        Ok(())
    }
}

/// Reads the header of a segment, or of a spare that was one.
///
/// # Errors
/// [`LogError::Corrupt`] if it is damaged, or another directory's; those of
/// [`check_version`].
pub(crate) fn read_header<D: Disk>(
    disk: &D,
    name: &str,
    directory: DirectoryId,
) -> Result<Header, LogError> {
    let mut header = [0; SEGMENT_HEAD as usize];
    let read = disk.read_at(name, 0, &mut header);
    let read = read.map_err(|error| LogError::of_read(error, 0))?;
    let bad = |offset: u64, what: &str| LogError::Corrupt(Corrupt::new(name, offset, what));
    if read < header.len() {
        return Err(bad(read as u64, "the file is shorter than a segment header"));
    }
    let mut fields = Fields(&header);
    if fields.array() != Some(MAGIC) {
        return Err(bad(0, "not a segment header"));
    }
    if crc32c(&header[..CRC_AT]).to_le_bytes() != header[CRC_AT..] {
        return Err(bad(0, "header checksum mismatch"));
    }
    check_version(name, fields.u32().unwrap_or_default())?;
    let number = fields.u32().unwrap_or_default();
    if fields.array() != Some(directory.0) {
        return Err(bad(16, "the segment belongs to another data directory"));
    }
    let bytes = fields.u32().unwrap_or_default();
    let incarnation = fields.u64().unwrap_or_default();
    Ok(Header { number, bytes, incarnation })
}

/// As [`read_header`], but `None` if the header is not one that this program can use.
pub(crate) fn intact_header<D: Disk>(
    disk: &D,
    name: &str,
    directory: DirectoryId,
) -> Result<Option<Header>, DiskError> {
    match read_header(disk, name, directory) {
        Err(LogError::Disk(error)) => Err(error),
        other => Ok(other.ok()),
    }
}

/// Checks a segment's header and length.
///
/// # Errors
/// [`LogError::Corrupt`] if its length is wrong, or it is not this directory's segment `number`.
pub(crate) fn check_segment<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    number: u32,
) -> Result<Header, LogError> {
    let name = segment_name(number);
    let length = disk.len(&name)?;
    let header = read_header(disk, &name, directory)?;
    if header.number != number {
        return Err(Corrupt::new(name, 12, "the header has the wrong segment number").into());
    }
    // Without this check, a truncated file could look like a journal that ends earlier.
    let expected = u64::from(header.bytes);
    if length != expected {
        let what = format!("the file is {length} bytes, but its header says {expected}");
        return Err(Corrupt::new(name, length.min(expected), what).into());
    }
    Ok(header)
}
