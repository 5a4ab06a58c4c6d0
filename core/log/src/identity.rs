//! The identity of a data directory: a random id, the member that it belongs to, and how often it
//! was opened.
//!
//! IDENTITY-1: the file exists only if the first segment was created durably before it. A journal
//!     without an identity, or an identity without a journal, is refused.
//! IDENTITY-2: the incarnation is increased durably before anything else is done with the
//!     directory. So a file of a later incarnation shows that the identity is an old copy (LOG-9).

use alloc::format;
use alloc::vec::Vec;

use quorate_planted::planted;

use crate::batch::END_MARK;
use crate::bytes::{Fields, crc32c};
use crate::checkpoint::{checkpoint_name, list_checkpoints, remove_unfinished};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, DiskErrorKind, file_exists, read_file, replace_file};
use crate::end_record::{END_RECORD_FILE, EndRecord};
use crate::error::{Corrupt, LogError};
use crate::format::{FORMAT_VERSION, check_version};
use crate::position::SEGMENT_HEAD;
use crate::read_checkpoint::CheckpointReader;
use crate::reserve::{Batches, prepare_segment, with_reserve};
use crate::segment::{Config, list_segments, read_header, segment_name};
use crate::window::Window;

pub(crate) const NAME: &str = "identity";
const MAGIC: [u8; 8] = *b"QRTIDNT\0";
const FILE_BYTES: usize = 56;
pub(crate) const CRC_AT: usize = 52;

/// The identity file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Identity {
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
    /// Reads the identity; `None` in a new directory.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if it is corrupt, older than another file, or missing although the
    /// journal was used.
    pub fn load<D: Disk>(disk: &D) -> Result<Option<Self>, LogError> {
        let Some(identity) = Self::read(disk)? else {
            // Treating a used directory as new would let the member vote twice in one term.
            check_unused(disk)?;
            return Ok(None);
        };
        identity.check_is_current(disk)?;
        Ok(Some(identity))
    }

    fn read<D: Disk>(disk: &D) -> Result<Option<Self>, LogError> {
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

    /// Fails if a later start has written one of the other files (IDENTITY-2). Those that cannot be
    /// read are left to the replay.
    fn check_is_current<D: Disk>(&self, disk: &D) -> Result<(), LogError> {
        if planted!(AcceptsMixedFiles) {
            return Ok(());
        }
        for index in list_checkpoints(disk)? {
            if let Ok(reader) = CheckpointReader::open(disk.clone(), self.directory, index) {
                self.check_file(&checkpoint_name(index), reader.head().incarnation)?;
            }
        }
        if let Some(name) = list_segments(disk)?.pop().map(segment_name)
            && let Ok(header) = read_header(disk, &name, self.directory)
        {
            self.check_file(&name, header.incarnation)?;
        }
        if let Some(record) = EndRecord::load(disk, self.directory)? {
            self.check_file(END_RECORD_FILE, record.incarnation)?;
        }
        Ok(())
    }

    fn check_file(&self, name: &str, incarnation: u64) -> Result<(), Corrupt> {
        if incarnation <= self.incarnation {
            return Ok(());
        }
        let what = format!(
            "it is from start {} of this member, but {name} is from start {incarnation}",
            self.incarnation
        );
        Err(Corrupt::new(NAME, 0, what).into_stale())
    }

    /// Initializes a new directory for a member: the first segment, then the identity, with
    /// incarnation 1.
    ///
    /// `random` must never be used for another directory.
    ///
    /// # Errors
    /// Those of the disk; then the directory belongs to no member, and `create` can be called
    /// again.
    pub fn create<D: Disk>(
        disk: &D,
        config: Config,
        random: [u8; 16],
        cluster: u64,
        member: u64,
    ) -> Result<Self, LogError> {
        let identity = Self { directory: DirectoryId(random), cluster, member, incarnation: 1 };
        // IDENTITY-1: after a crash between these steps, `load` accepts the empty segment.
        prepare_segment(disk, identity.directory, 1, config.min_segment_bytes, Batches::Small)?;
        replace_file(disk, NAME, &identity.encode())?;
        Ok(identity)
    }

    /// Undoes [`Self::create`], durably, if the directory has an identity. Its member must never
    /// have run, or [`Self::load`] will refuse the directory.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn remove<D: Disk>(disk: &D) -> Result<(), LogError> {
        if file_exists(disk, NAME)? {
            disk.remove(NAME)?;
            disk.sync_dir()?;
        }
        Ok(())
    }

    /// Increases the incarnation, durably; on a full disk with space from the reserve.
    ///
    /// # Errors
    /// Those of the disk; the incarnation on disk is then the old or the new one.
    /// [`LogError::Full`] if the reserve is used up.
    pub fn increase_incarnation<D: Disk>(&mut self, disk: &D) -> Result<(), LogError> {
        let corrupt = || LogError::Corrupt(Corrupt::new(NAME, 0, "invalid start count"));
        let increased = Self {
            incarnation: self.incarnation.checked_add(1).ok_or_else(corrupt)?,
            ..self.clone()
        };
        let bytes = increased.encode();
        // A member must start on a full disk, even if it was killed while a checkpoint used the
        // reserve.
        remove_unfinished(disk)?;
        // Unlike a checkpoint, this may use up the last spare segment.
        let replaced = with_reserve(disk, 0, || replace_file(disk, NAME, &bytes));
        replaced.map_err(LogError::of_reserve)?;
        *self = increased;
        Ok(())
    }

    /// Makes the directory part of another cluster, durably. Counts as a start.
    ///
    /// # Errors
    /// As [`Self::increase_incarnation`].
    pub fn set_cluster<D: Disk>(&mut self, disk: &D, cluster: u64) -> Result<(), LogError> {
        self.cluster = cluster;
        self.increase_incarnation(disk)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FILE_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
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
        check_version(NAME, fields.u32().unwrap_or_default())?;
        Self::decode_fields(&mut fields).ok_or_else(|| corrupt("the file is too short"))
    }

    fn decode_fields(fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self {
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

/// Refuses a directory that was used and has lost its identity. It may contain only an unused first
/// segment, from an interrupted creation.
fn check_unused<D: Disk>(disk: &D) -> Result<(), LogError> {
    let missing = |what: &str| Err(LogError::Corrupt(Corrupt::new(NAME, 0, what)));
    if !list_checkpoints(disk)?.is_empty() {
        return missing("the file is missing, but there is a checkpoint");
    }
    for segment in list_segments(disk)? {
        if segment > 1 || !is_unused(disk, &segment_name(segment))? {
            return missing("the file is missing, but there is a log");
        }
    }
    Ok(())
}

fn is_unused<D: Disk>(disk: &D, name: &str) -> Result<bool, LogError> {
    let mut window = Window::new(disk.clone(), name, disk.len(name)?);
    // Every batch is longer than the end mark that an unused segment has.
    let mut offset = u64::from(SEGMENT_HEAD) + END_MARK as u64;
    loop {
        let bytes = window.get(offset, 4096).map_err(|error| LogError::of_read(error, offset))?;
        if bytes.is_empty() {
            return Ok(true);
        }
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        offset += bytes.len() as u64;
    }
}
