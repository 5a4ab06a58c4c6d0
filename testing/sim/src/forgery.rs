//! Values that look like batches, as the best-informed client could have left them in a segment
//! that is recycled (LOG-7).
//!
//! Source: docs/formats/log.md.

use std::hash::Hasher as _;

use quorate_log::{DirectoryId, Disk as _, segment_number};
use siphasher::sip::SipHasher13;

use crate::disk::SimDisk;

/// Length of a batch without records, in bytes.
pub const BATCH_BYTES: usize = 32;
/// Batches are forged for this many of the next segments.
const SEGMENTS: u32 = 4;
/// For one in this many segments, the batch is valid: the client knows the directory's id, or the
/// file is a copy that was taken while it changed.
const VALID_ONE_IN: u32 = 11;

/// An empty batch, which is valid if `key` is the directory's id.
pub fn batch(key: DirectoryId, segment: u32, offset: u32) -> [u8; BATCH_BYTES] {
    let hash = |offset: u32, bytes: &[u8]| {
        let mut hasher = SipHasher13::new_with_key(&key.0);
        hasher.write(&[&segment.to_le_bytes()[..], &offset.to_le_bytes(), bytes].concat());
        hasher.finish()
    };
    let mut batch = [0; BATCH_BYTES];
    batch[28..].copy_from_slice(&offset.to_le_bytes());
    let checksum = hash(offset, &[&batch[8..24], &batch[28..]].concat()).to_le_bytes();
    batch[..4].copy_from_slice(&(hash(0, &[]) as u32 | 1).to_le_bytes());
    batch[4..8].copy_from_slice(&checksum[..4]);
    batch[24..28].copy_from_slice(&checksum[4..]);
    batch
}

/// Puts batches for the next segments at the end of each spare that was a segment.
pub fn fill_spares(disk: &SimDisk, directory: DirectoryId) {
    let names = disk.list().unwrap_or_default();
    let last = names.iter().filter_map(|name| segment_number(name)).max().unwrap_or(0);
    for name in names.iter().filter(|name| name.ends_with(".spare")) {
        let mut magic = [0; 7];
        if disk.read_at(name, 0, &mut magic).is_err() || magic != *b"QRTSEGM" {
            continue;
        }
        let mut offset = disk.len(name).expect("it was just read") as u32;
        for segment in last + 1..=last + SEGMENTS {
            offset -= BATCH_BYTES as u32;
            let is_known = segment.is_multiple_of(VALID_ONE_IN);
            let guess = if is_known { directory } else { DirectoryId([0; 16]) };
            disk.overwrite_durably(name, offset, &batch(guess, segment, offset));
        }
    }
}
