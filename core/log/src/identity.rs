//! Creates the identity of a data directory, checks it against the other files, and counts starts.
//!
//! IDENTITY-1: the file exists only if the first segment was created durably before it. A journal
//!     without an identity, or an identity without a journal, is refused.
//! IDENTITY-2: the incarnation is increased durably before anything else is done with the
//!     directory. So a file of a later incarnation shows that the identity is an old copy (LOG-9).

use alloc::format;

use quorate_planted::planted;

use crate::batch::END_MARK;
use crate::checkpoint::{list_checkpoints, remove_unfinished};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, DiskErrorKind, file_exists, replace_file};
use crate::end_record::EndRecord;
use crate::error::{Corrupt, FORMAT_VERSION, LogError, identity_version};
use crate::identity_file::{Identity, NAME};
use crate::names::{END_RECORD_FILE, checkpoint_name};
use crate::position::SEGMENT_HEAD;
use crate::read_checkpoint::CheckpointReader;
use crate::reserve::{Batches, prepare_segment, with_reserve};
use crate::segment::{Config, list_segments, read_header, segment_name};
use crate::window::Window;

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

    /// Fails if a later start has written one of the other files (IDENTITY-2). Those that are
    /// corrupt are left to the replay.
    fn check_is_current<D: Disk>(&self, disk: &D) -> Result<(), LogError> {
        if planted!(AcceptsMixedFiles) {
            return Ok(());
        }
        for index in list_checkpoints(disk)? {
            if let Some(reader) =
                if_intact(CheckpointReader::open(disk.clone(), self.directory, index))?
            {
                self.check_file(&checkpoint_name(index), reader.head().incarnation)?;
            }
        }
        if let Some(name) = list_segments(disk)?.pop().map(segment_name)
            && let Some(header) = if_intact(read_header(disk, &name, self.directory))?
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
        let identity = Self {
            version: FORMAT_VERSION,
            directory: DirectoryId(random),
            cluster,
            member,
            incarnation: 1,
        };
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
        // A member must start on a full disk, even if it was killed while a checkpoint used the
        // reserve.
        remove_unfinished(disk)?;
        increased.save(disk)?;
        *self = increased;
        Ok(())
    }

    /// Raises the version to the [`identity_version`] of a data format, durably.
    ///
    /// # Errors
    /// As [`Self::increase_incarnation`], and if the identity is missing or corrupt.
    pub fn upgrade_version<D: Disk>(disk: &D, data_format: u8) -> Result<(), LogError> {
        let identity = Self::read(disk)?.ok_or(Corrupt::new(NAME, 0, "the file is missing"))?;
        let version = identity_version(data_format);
        if identity.version >= version {
            return Ok(());
        }
        Self { version, ..identity }.save(disk)
    }

    fn save<D: Disk>(&self, disk: &D) -> Result<(), LogError> {
        let bytes = self.encode();
        // Unlike a checkpoint, this may use up the last spare segment.
        with_reserve(disk, 0, || replace_file(disk, NAME, &bytes)).map_err(LogError::of_reserve)
    }

    /// Makes the directory part of another cluster, durably. Counts as a start.
    ///
    /// # Errors
    /// As [`Self::increase_incarnation`].
    pub fn set_cluster<D: Disk>(&mut self, disk: &D, cluster: u64) -> Result<(), LogError> {
        self.cluster = cluster;
        self.increase_incarnation(disk)
    }
}

/// `None` if the file is corrupt, or a running member has removed it. Any other failure may be over
/// when the replay reads the file, so it must not skip a check.
fn if_intact<T>(result: Result<T, LogError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(LogError::Disk(error)) if error.kind == DiskErrorKind::Other => Err(error),
        other => Ok(other.ok()),
    }
}

/// Refuses a directory that was used and has lost its identity. It may contain only an unused first
/// segment, from an interrupted creation.
fn check_unused<D: Disk>(disk: &D) -> Result<(), LogError> {
    let missing = |what: &str| Err(LogError::Corrupt(Corrupt::new(NAME, 0, what)));
    if !list_checkpoints(disk)?.is_empty() {
        return missing("the file is missing, but there is a checkpoint");
    }
    if file_exists(disk, END_RECORD_FILE)? {
        return missing("the file is missing, but there is a record of a log");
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
