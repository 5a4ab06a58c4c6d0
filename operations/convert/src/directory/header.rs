//! The headers of old files: a magic, a version, other fields, and a checksum of all that.

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use quorate_log::{Corrupt, DirectoryId, Disk, DiskError, DiskErrorKind, FORMAT_VERSION, Identity};
use quorate_store::codec::{DecodeError, Read};

use super::DirectoryError;

/// The name of the identity in every version.
pub const IDENTITY_FILE: &str = "identity";
/// A version that every build refuses: old ones as too new, and others as too old.
const LOCKOUT_VERSION: u32 = 3;

const IDENTITY: Layout = Layout { magic: b"QRTIDNT\0", bytes: 56, max_version: 1 };
const CRC_BYTES: usize = 4;

/// One kind of header.
pub(super) struct Layout {
    pub(super) magic: &'static [u8; 8],
    /// Its length, with the checksum.
    pub(super) bytes: usize,
    pub(super) max_version: u32,
}

impl Layout {
    /// Checks the header of a file. Returns its version, and the fields after that.
    pub(super) fn read(&self, disk: &impl Disk, name: &str) -> Result<(u32, Read), DirectoryError> {
        let mut header = read_exact(disk, name, 0, self.bytes)?;
        let crc = header.split_off(self.bytes - CRC_BYTES);
        if !header.starts_with(self.magic) || crc[..] != crc32c(&[&header]).to_le_bytes() {
            return Err(Corrupt::new(name, 0, "invalid header").into());
        }
        let mut fields = Read::new(header.slice(self.magic.len()..));
        let version = fields.u32().map_err(malformed(name, 0))?;
        if !(1..=self.max_version).contains(&version) {
            return Err(DirectoryError::Version { file: name.to_owned(), found: version });
        }
        Ok((version, fields))
    }
}

/// Reads an old identity as one of today's version.
pub(super) fn read_identity(disk: &impl Disk) -> Result<Identity, DirectoryError> {
    let (_, mut fields) = IDENTITY.read(disk, IDENTITY_FILE)?;
    Ok(decode_identity(&mut fields).map_err(malformed(IDENTITY_FILE, 0))?)
}

fn decode_identity(fields: &mut Read) -> Result<Identity, DecodeError> {
    let identity = Identity {
        version: FORMAT_VERSION,
        directory: directory_id(fields)?,
        cluster: fields.u64()?,
        member: fields.u64()?,
        incarnation: fields.u64()?,
    };
    if identity.incarnation == 0 {
        return Err(DecodeError::Bad("number of starts"));
    }
    Ok(identity)
}

/// The content of an identity that keeps all builds out of a directory, while that has only some of
/// its old or new files.
pub fn lockout_identity() -> Vec<u8> {
    let mut content = IDENTITY.magic.to_vec();
    content.extend(LOCKOUT_VERSION.to_le_bytes());
    content.resize(IDENTITY.bytes - CRC_BYTES, 0);
    content.extend(crc32c(&[&content]).to_le_bytes());
    content
}

pub(super) fn directory_id(fields: &mut Read) -> Result<DirectoryId, DecodeError> {
    let low = u128::from(fields.u64()?);
    let high = u128::from(fields.u64()?);
    Ok(DirectoryId((high << 64 | low).to_le_bytes()))
}

/// The CRC32C of `parts`, one after the other.
pub(super) fn crc32c(parts: &[&[u8]]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    for part in parts {
        digest.update(part);
    }
    digest.finalize() as u32
}

/// Reads `count` bytes. A file that is missing, too short or has a bad block is damaged.
pub(super) fn read_exact(
    disk: &impl Disk,
    name: &str,
    offset: u64,
    count: usize,
) -> Result<Bytes, DirectoryError> {
    let failed = |error: DiskError| match error.kind {
        DiskErrorKind::NotFound => Corrupt::new(name, 0, "the file is missing").into(),
        DiskErrorKind::Unreadable => Corrupt::new(name, offset, error.reason).into(),
        DiskErrorKind::Full | DiskErrorKind::Other => DirectoryError::Disk(error),
    };
    // `count` may be corrupt, so it must not decide how much is allocated.
    let available = disk.len(name).map_err(failed)?.saturating_sub(offset);
    let mut bytes = vec![0; available.min(count as u64) as usize];
    if disk.read_at(name, offset, &mut bytes).map_err(failed)? < count {
        return Err(Corrupt::new(name, offset, "the file is too short").into());
    }
    Ok(bytes.into())
}

/// The error for fields that cannot be decoded, although their checksum is right.
pub(super) fn malformed(name: &str, offset: u64) -> impl FnOnce(DecodeError) -> Corrupt {
    move |error| Corrupt::new(name, offset, error.to_string())
}
