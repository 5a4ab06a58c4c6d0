//! Damages the files of a member. Knows only the batch boundaries of docs/formats/log.md.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Result;

/// Length of the segment header.
const SEGMENT_HEAD: u64 = 64;
/// Length of the batch header. A whole batch is padded to a multiple of [`BATCH_ALIGN`].
pub const BATCH_HEAD: u64 = 32;
const BATCH_ALIGN: u64 = 8;
/// Offset of the length of the records in the batch header.
const LENGTH_AT: u64 = 12;

/// Position of a batch.
pub struct Batch {
    /// Its offset in the segment.
    pub offset: u64,
    /// The length of its records in bytes.
    pub records: u64,
}

impl Batch {
    /// Returns its length with header and padding.
    pub fn bytes(&self) -> u64 {
        (BATCH_HEAD + self.records).next_multiple_of(BATCH_ALIGN)
    }
}

/// The batches of a segment. All start with a magic number.
pub fn batches(segment: &Path) -> Result<Vec<Batch>> {
    let file = File::open(segment)?;
    let word = |at: u64| -> Result<[u8; 4]> {
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    };
    let mark = word(SEGMENT_HEAD)?;
    let (mut batches, mut offset) = (Vec::new(), SEGMENT_HEAD);
    while word(offset)? == mark {
        let records = u32::from_le_bytes(word(offset + LENGTH_AT)?).into();
        let batch = Batch { offset, records };
        offset += batch.bytes();
        batches.push(batch);
    }
    Ok(batches)
}

/// Inverts one bit of the byte at an offset.
pub fn flip(segment: &File, at: u64, bit: u8) -> Result<()> {
    let mut byte = [0];
    segment.read_exact_at(&mut byte, at)?;
    segment.write_all_at(&[byte[0] ^ (1 << bit)], at)?;
    Ok(())
}

/// Copies the files of a data directory, without writing the zeros of preallocated segments.
pub fn copy_data(from: &Path, to: &Path) -> Result<()> {
    static ZEROS: [u8; 1 << 16] = [0; _];
    for path in quorate_programs::workspace::walk(from)? {
        let (bytes, path) = (fs::read(&path)?, to.join(path.strip_prefix(from)?));
        fs::create_dir_all(path.parent().unwrap_or(to))?;
        let copy = File::create(path)?;
        copy.set_len(bytes.len() as u64)?;
        for (index, block) in bytes.chunks(ZEROS.len()).enumerate() {
            if block != &ZEROS[..block.len()] {
                copy.write_all_at(block, (index * ZEROS.len()) as u64)?;
            }
        }
    }
    Ok(())
}
