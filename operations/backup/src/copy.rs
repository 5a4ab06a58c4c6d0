//! Writes and reads full copies. Their frames are those in which a member sends its state to
//! another one.

use bytes::Bytes;
use quorate_log::{CopiedValue, EntryAt};
use quorate_member::StateMachine;
use quorate_member::transfer::Receiving;
use quorate_store::codec::{DecodeError, Read, Write as _};
use quorate_store::{ClusterTime, Loader};

use crate::{BackupError, FullCopy, Point, Repository};

/// The location of a value that was not written, and is never read.
const NOWHERE: EntryAt = EntryAt { segment: 1, offset: 0 };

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
        }
    }

    /// Adds the head, a frame or the end from [`quorate_member::transfer::Sending`].
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn add(&mut self, frame: &[u8]) -> Result<(), BackupError> {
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
        self.repository.try_copy(&copy, self.digest, pause)?;
        // Keep the parts: even a put that fails may have taken effect.
        self.copy.parts = 0;
        let manifest = self.digest.to_le_bytes().to_vec();
        self.repository.put(&copy.name(), manifest)?;
        Ok(copy)
    }

    fn flush(&mut self) -> Result<(), BackupError> {
        let part = std::mem::replace(&mut self.part, Vec::with_capacity(self.part_bytes));
        let name = self.copy.part_name(self.copy.parts);
        self.copy.parts += 1;
        self.copy.bytes += part.len() as u64;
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

    /// As [`Self::load_copy`], but discards each key and value after checking it, so that it needs
    /// no disk space, and little memory.
    pub(crate) fn try_copy(
        &self,
        copy: &FullCopy,
        digest: u64,
        pause: &dyn Fn(),
    ) -> Result<(), BackupError> {
        let mut discard = |values: &[CopiedValue]| {
            pause();
            Ok(vec![NOWHERE; values.len()])
        };
        self.read_copy(copy, digest, Loader::digest_only, &mut discard).map(drop)
    }

    /// Rebuilds the state of a copy, and compares its digest.
    pub(crate) fn load_copy(
        &self,
        copy: &FullCopy,
        store_values: StoreValues<'_>,
    ) -> Result<StateMachine, BackupError> {
        self.read_copy(copy, self.digest_of(copy)?, Loader::default, store_values)
    }

    fn read_copy(
        &self,
        copy: &FullCopy,
        digest: u64,
        loader: fn() -> Loader,
        store_values: StoreValues<'_>,
    ) -> Result<StateMachine, BackupError> {
        let name = copy.name();
        let invalid = |error: DecodeError| BackupError::corrupt(&name, error);
        let mut state: Option<Receiving> = None;
        for part in self.get_all(copy.part_names()) {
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
    if state_machine.state().digest() != digest {
        let reason = "the restored state differs from that of the cluster";
        return Err(BackupError::corrupt(name, reason));
    }
    Ok(())
}
