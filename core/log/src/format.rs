//! Checks the format version of a data directory.
//!
//! Every version keeps the magic, the version and the checksum of a header at the same offsets, so
//! that a file of another version is never taken for a corrupt one, and repaired.

use crate::bytes::{Fields, crc32c};
use crate::disk::{Disk, DiskError, DiskErrorKind};
use crate::error::{LogError, check_version};
use crate::position::SEGMENT_HEAD;
use crate::{checkpoint, identity_file, segment};

/// Offset of the version in every header.
const VERSION_AT: usize = 8;

/// Refuses a directory that has a file of another version. It only reads, so call it before
/// anything that repairs or moves files.
///
/// # Errors
/// [`LogError::Older`], [`LogError::Newer`], and those of the disk. Corruption is left for the
/// caller to find.
pub fn check_format<D: Disk>(disk: &D) -> Result<(), LogError> {
    let mut names = disk.list()?;
    // The identity sorts last, and is the file that an error should name.
    names.sort_unstable_by(|a, b| b.cmp(a));
    for name in names {
        if let Some(version) = read_version(disk, &name)? {
            check_version(&name, version)?;
        }
    }
    Ok(())
}

/// Returns `None` unless the file has an intact header.
fn read_version<D: Disk>(disk: &D, name: &str) -> Result<Option<u32>, DiskError> {
    let crc_at = if name == identity_file::NAME {
        identity_file::CRC_AT
    } else if segment::segment_number(name).is_some() {
        segment::CRC_AT
    } else if crate::names::checkpoint_index(name).is_some() {
        checkpoint::CRC_AT
    } else {
        return Ok(None);
    };
    let mut header = [0; SEGMENT_HEAD as usize];
    match disk.read_at(name, 0, &mut header) {
        Ok(_) => {}
        // A running member may have freed the file since it was listed.
        Err(DiskError { kind: DiskErrorKind::NotFound | DiskErrorKind::Unreadable, .. }) => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    }
    if Fields(&header[crc_at..]).u32() != Some(crc32c(&header[..crc_at])) {
        return Ok(None);
    }
    Ok(Fields(&header[VERSION_AT..]).u32())
}
