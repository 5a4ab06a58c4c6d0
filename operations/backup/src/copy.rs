//! Writes and reads full copies. Their frames are those in which a member sends its state to
//! another one.

use bytes::Bytes;
use quorate_log::{CopiedValue, EntryAt};
use quorate_member::StateMachine;
use quorate_member::transfer::{Receiving, split_frame};
use quorate_store::codec::{DecodeError, Read, Write as _};
use quorate_store::{ClusterTime, Loader, Revision};

use crate::limits::{MAX_ENTRY_BYTES, SizeLimit};
use crate::{BackupError, FullCopy, Point, Repository};

/// The location of a value that was not written, and is never read.
const NOWHERE: EntryAt = EntryAt { segment: 1, offset: 0 };

/// Number of parts that are requested together. The name of a copy may claim any number of parts.
const BATCH_PARTS: usize = 1_024;

/// Writes values somewhere, and returns their locations.
type StoreValues<'a> = &'a mut dyn FnMut(&[CopiedValue]) -> Result<Vec<EntryAt>, BackupError>;

/// A full copy that is being written. If it is dropped before [`Self::finish`], its objects are
/// deleted.
pub struct CopyUpload {
    repository: Repository,
    copy: FullCopy,
    digest: u64,
    part: Vec<u8>,
    part_bytes: usize,
    /// The size of the largest part so far.
    max_part_bytes: u64,
}

impl CopyUpload {
    /// Begins a copy of the state at `point`, whose store has this digest.
    pub fn new(repository: Repository, point: Point, digest: u64, part_bytes: usize) -> Self {
        Self {
            repository,
            copy: FullCopy { point, ..FullCopy::default() },
            digest,
            part: Vec::new(),
            part_bytes,
            max_part_bytes: 0,
        }
    }

    /// Adds the head, a frame or the end from [`quorate_member::transfer::Sending`].
    ///
    /// # Errors
    /// [`BackupError::Store`]; [`BackupError::Corrupt`] if a single row is too long for a part.
    pub fn add(&mut self, frame: &[u8]) -> Result<(), BackupError> {
        if frame.len() as u64 <= MAX_ENTRY_BYTES {
            return self.append(frame);
        }
        // Nothing bounds a frame with many long keys, or the one with all users.
        let frames = split_frame(&Bytes::copy_from_slice(frame), self.part_bytes);
        frames.map_err(BackupError::member)?.iter().try_for_each(|frame| self.append(frame))
    }

    fn append(&mut self, frame: &[u8]) -> Result<(), BackupError> {
        if self.part.len() + frame.len() > self.part_bytes && !self.part.is_empty() {
            self.flush()?;
        }
        self.part.bytes(frame);
        Ok(())
    }

    /// Restores the copy from the repository as a trial, and then lists it (BACKUP-2). Calls
    /// `pause` after each frame.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Corrupt`].
    pub fn finish(mut self, pause: &dyn Fn()) -> Result<FullCopy, BackupError> {
        self.flush()?;
        self.part = Vec::new();
        let copy = self.copy;
        let parts = copy.part_names();
        let parts = parts.map(|name| self.repository.get_at_most(&name, self.max_part_bytes));
        try_copy(&copy, parts, self.digest, pause)?;
        // Keep the parts: even a put that fails may have taken effect.
        self.copy.parts = 0;
        let manifest = self.digest.to_le_bytes().to_vec();
        self.repository.put(&copy.name(), manifest)?;
        Ok(copy)
    }

    fn flush(&mut self) -> Result<(), BackupError> {
        let part = std::mem::replace(&mut self.part, Vec::with_capacity(self.part_bytes));
        let name = self.copy.part_name(self.copy.parts);
        let bytes = part.len() as u64;
        // A role may have any number of permissions, all in one row.
        SizeLimit::of(&name).check_content(&name, bytes)?;
        self.copy.parts += 1;
        self.copy.bytes += bytes;
        self.max_part_bytes = self.max_part_bytes.max(bytes);
        self.repository.put(&name, part)
    }
}

impl Drop for CopyUpload {
    fn drop(&mut self) {
        // If this fails, a later expiry deletes them.
        let _ = self.repository.delete(self.copy.part_names());
    }
}

impl Repository {
    /// The digest of the copied store.
    pub(crate) fn digest_of(&self, copy: &FullCopy) -> Result<u64, BackupError> {
        let digest = Read::new(self.get(&copy.name())?).u64();
        digest.map_err(|error| BackupError::corrupt(&copy.name(), error))
    }

    /// Downloads the parts of a copy.
    pub(crate) fn parts_of(
        &self,
        copy: &FullCopy,
    ) -> impl Iterator<Item = Result<Bytes, BackupError>> {
        (0..copy.parts).step_by(BATCH_PARTS).flat_map(move |first| {
            let numbers = (first..copy.parts).take(BATCH_PARTS);
            self.get_all(numbers.map(move |number| copy.part_name(number)))
        })
    }

    /// The oldest revision in the history of a copy. The frame after its head has that.
    pub(crate) fn oldest_revision(&self, copy: &FullCopy) -> Result<Revision, BackupError> {
        let mut part = Read::new(self.get(&copy.part_name(0))?);
        let head = part.bytes().map_err(|error| BackupError::corrupt(&copy.name(), error))?;
        if part.is_empty() {
            part = Read::new(self.get(&copy.part_name(1))?);
        }
        let oldest = part.bytes().and_then(|frame| oldest_revision_in(head, frame));
        oldest.map_err(|error| BackupError::corrupt(&copy.name(), error))
    }

    /// Rebuilds the state of a copy, and compares its digest.
    pub(crate) fn load_copy(
        &self,
        copy: &FullCopy,
        store_values: StoreValues<'_>,
    ) -> Result<StateMachine, BackupError> {
        read_copy(copy, self.parts_of(copy), self.digest_of(copy)?, Loader::default, store_values)
    }
}

/// As [`Repository::load_copy`], but discards each key and value after checking it, so that it
/// needs no disk space, and little memory. The state that it returns has no keys.
pub(crate) fn try_copy(
    copy: &FullCopy,
    parts: impl Iterator<Item = Result<Bytes, BackupError>>,
    digest: u64,
    pause: &dyn Fn(),
) -> Result<StateMachine, BackupError> {
    let mut discard = |values: &[CopiedValue]| {
        pause();
        Ok(vec![NOWHERE; values.len()])
    };
    read_copy(copy, parts, digest, Loader::digest_only, &mut discard)
}

fn read_copy(
    copy: &FullCopy,
    parts: impl Iterator<Item = Result<Bytes, BackupError>>,
    digest: u64,
    loader: fn() -> Loader,
    store_values: StoreValues<'_>,
) -> Result<StateMachine, BackupError> {
    let name = copy.name();
    let invalid = |error: DecodeError| BackupError::corrupt(&name, error);
    let mut state: Option<Receiving> = None;
    for part in parts {
        let mut part = Read::new(part?);
        while !part.is_empty() {
            // Copied, because the state keeps some rows, and with them their buffer.
            let frame = Bytes::copy_from_slice(&part.bytes().map_err(invalid)?);
            let Some(state) = &mut state else {
                let receiving = Receiving::begin(frame).map_err(invalid)?;
                state = Some(receiving.with_loader(loader()));
                continue;
            };
            let (values, _) = Receiving::values(&frame).map_err(invalid)?;
            let positions = store_values(&values)?;
            state.take(frame, &positions).map_err(invalid)?;
        }
    }
    let state = state.ok_or(DecodeError::Truncated).map_err(invalid)?;
    let loaded = state.finish();
    let state_machine = loaded.map_err(|error| BackupError::corrupt(&name, error))?;
    check_digest(&state_machine, digest, &name)?;
    Ok(state_machine)
}

fn oldest_revision_in(head: Bytes, first_frame: Bytes) -> Result<Revision, DecodeError> {
    let mut state = Receiving::begin(head)?.with_loader(Loader::digest_only());
    let (values, _) = Receiving::values(&first_frame)?;
    state.take(first_frame, &vec![NOWHERE; values.len()])?;
    state.oldest_revision().ok_or(DecodeError::Truncated)
}

/// The cluster time of the last entry in a copy, from its first part.
pub(crate) fn cluster_time_of(name: &str, part: Bytes) -> Result<ClusterTime, BackupError> {
    let head = Read::new(part).bytes();
    let time = head.and_then(|head| Receiving::begin(head)?.time());
    time.map_err(|error| BackupError::corrupt(name, error))
}

/// Compares a restored state with the digest that the cluster has recorded in the object `name`.
pub(crate) fn check_digest(
    state_machine: &StateMachine,
    digest: u64,
    name: &str,
) -> Result<(), BackupError> {
    let store = state_machine.store();
    // A cluster has a timeline before it uploads anything, unless its state was converted.
    let is_converted = state_machine.ancestry().timeline.is_none();
    let actual = if is_converted { store.unconverted_digest() } else { store.digest() };
    if actual != digest {
        let reason = "the restored state differs from that of the cluster";
        return Err(BackupError::corrupt(name, reason));
    }
    Ok(())
}
