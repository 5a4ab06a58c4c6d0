//! The identity file: a random id, the member that the directory belongs to, and how often it was
//! opened.

use alloc::format;
use alloc::vec::Vec;

use crate::bytes::{Fields, crc32c};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, DiskErrorKind, read_file};
use crate::error::{Corrupt, LogError, check_version};

pub(crate) const NAME: &str = "identity";
const MAGIC: [u8; 8] = *b"QRTIDNT\0";
const FILE_BYTES: usize = 56;
pub(crate) const CRC_AT: usize = 52;

/// The identity file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Identity {
    /// See [`crate::identity_version`].
    pub version: u32,
    /// The directory's random id.
    pub directory: DirectoryId,
    /// The cluster's id.
    pub cluster: u64,
    /// The member's id.
    pub member: u64,
    /// Number of times the directory was opened, including this time. From 1.
    pub incarnation: u64,
}

impl Identity {
    /// Reads only this file; `None` if it is missing.
    pub(crate) fn read<D: Disk>(disk: &D) -> Result<Option<Self>, LogError> {
        match disk.len(NAME) {
            Ok(length) if length == FILE_BYTES as u64 => {}
            Ok(length) => {
                let what = format!("the file is {length} bytes instead of {FILE_BYTES}");
                return Err(Corrupt::new(NAME, length.min(FILE_BYTES as u64), what).into());
            }
            Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        let bytes = read_file(disk, NAME).map_err(|error| LogError::of_read(error, 0))?;
        Self::decode(&bytes).map(Some)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FILE_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&self.version.to_le_bytes());
        bytes.extend_from_slice(&self.directory.0);
        for number in [self.cluster, self.member, self.incarnation] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        let crc = crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        assert!(bytes.len() == FILE_BYTES, "`load` refuses other lengths");
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, LogError> {
        let corrupt = |what: &str| LogError::Corrupt(Corrupt::new(NAME, 0, what));
        let mut fields = Fields(bytes);
        if fields.array() != Some(MAGIC) || bytes.len() != FILE_BYTES {
            return Err(corrupt("not an identity file"));
        }
        if crc32c(&bytes[..CRC_AT]).to_le_bytes() != bytes[CRC_AT..] {
            return Err(corrupt("checksum mismatch"));
        }
        // The version is read after the checksum, so that a flipped bit is reported as corruption
        // and not as a newer format.
        let version = fields.u32().unwrap_or_default();
        check_version(NAME, version)?;
        Self::decode_fields(version, &mut fields).ok_or_else(|| corrupt("the file is too short"))
    }

    fn decode_fields(version: u32, fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self {
            version,
            directory: DirectoryId(fields.array()?),
            cluster: fields.u64()?,
            member: fields.u64()?,
            incarnation: fields.u64()?,
        })
    }
}

/// The incarnation for a file that is written now; 0 if there is no valid identity.
pub(crate) fn read_incarnation<D: Disk>(disk: &D) -> Result<u64, DiskError> {
    match Identity::read(disk) {
        Ok(Some(identity)) => Ok(identity.incarnation),
        Err(LogError::Disk(error)) => Err(error),
        Ok(None) | Err(_) => Ok(0),
    }
}
