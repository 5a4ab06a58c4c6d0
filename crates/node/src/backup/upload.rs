//! Finds the end of the log in a repository, and uploads the entries after it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_backup::{
    BackupError, Catalog, ConditionalWrites, Location, LogChunk, LogEntries, OBJECT_BYTES, Owner,
    Point, Repository,
};
use quorate_store::Value;
use tokio::runtime::Handle;

use super::{Backups, UploadError};
use crate::process::wall_clock;

/// The repository is checked again after this multiple of the time that the last check took, within these limits.
const CHECK_FACTOR: u32 = 200;
const CHECK_INTERVAL: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));
/// Number of entries that are read under one lock.
const READ_ENTRIES: usize = 32;

/// Uploads the log during one term of this member. After an error, a new one must resume.
pub(super) struct Uploader<'a> {
    backups: &'a Arc<Backups>,
    repository: Repository,
    conditional_writes: ConditionalWrites,
    runtime: &'a Handle,
    /// The end of the uploaded log.
    end: Point,
    /// The chunks of the last check, and those uploaded since.
    known: BTreeSet<LogChunk>,
    /// The newest full copy, if the log leads from it to `end`.
    copy: Option<Point>,
    pub(super) next_check: Instant,
}

impl<'a> Uploader<'a> {
    pub(super) fn resume(
        backups: &'a Arc<Backups>,
        location: &Location,
        runtime: &'a Handle,
    ) -> Result<Self, UploadError> {
        let repository = location.create()?;
        let conditional_writes = repository.probe()?;
        if conditional_writes == ConditionalWrites::Ignored && backups.store_warning.set(()).is_ok()
        {
            tracing::warn!(
                "the object store ignores conditional writes, so the backup does without them: \
                 set AWS_CONDITIONAL_PUT=disabled on all members"
            );
        }
        let mut uploader = Self {
            backups,
            repository,
            conditional_writes,
            runtime,
            end: Point::default(),
            known: BTreeSet::new(),
            copy: None,
            next_check: Instant::now(),
        };
        uploader.check().map(|()| uploader)
    }

    /// The full copy from which the uploaded log can be restored.
    pub(super) fn copy(&self) -> Option<Point> {
        let damaged_index = self.backups.progress().damaged_index;
        self.copy.filter(|copy| copy.index > damaged_index)
    }

    /// Finds out from the repository where to continue. Detects deleted objects, and other writers.
    pub(super) fn check(&mut self) -> Result<(), UploadError> {
        let began = Instant::now();
        let members = self.backups.state.machine().members().into_iter();
        let directories = members.map(|member| member.storage.directory);
        let owner = Owner::new(self.backups.process.cluster_id(), directories);
        self.repository.claim(
            &owner.ok_or(UploadError::NotLeader)?,
            self.conditional_writes,
        )?;
        let catalog = self.repository.newest()?;
        // Afterwards, this member has applied everything that other leaders had uploaded.
        self.runtime.block_on(self.backups.reader.read_index())?;
        let now = Point::of(&self.backups.state.machine(), wall_clock());
        let end = self.find_end(&catalog, now.index);
        if let Err(BackupError::OtherCluster) = end {
            self.backups.note_backup_damage();
            self.repository.note_conflict(catalog.last_index())?;
        }
        // A new log includes the current entry, so that the next leader has one to compare.
        self.end = end?.unwrap_or(Point {
            index: now.index - 1,
            ..now
        });
        let period = catalog.periods().pop();
        self.copy = period.and_then(|(copy, last)| (self.end.index <= last.index).then_some(copy));
        self.known = BTreeSet::from_iter(catalog.log);
        let (least, most) = CHECK_INTERVAL;
        self.next_check = Instant::now() + (began.elapsed() * CHECK_FACTOR).clamp(least, most);
        Ok(())
    }

    /// The end of the uploaded log, if this member can continue it.
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`] if it has entries that this cluster has not, as after `--force-new-cluster`, or when a
    /// clone of a member runs.
    fn find_end(&self, catalog: &Catalog, applied: u64) -> Result<Option<Point>, BackupError> {
        if catalog.last_index() > applied {
            return Err(BackupError::OtherCluster);
        }
        let Some((last, others)) = catalog.log.split_last() else {
            return Ok(None);
        };
        let is_new = |chunk: &&LogChunk| {
            self.known.first().is_some_and(|first| first <= chunk) && !self.known.contains(chunk)
        };
        for chunk in others.iter().filter(is_new) {
            self.has_last_entry(chunk)?;
        }
        if self.has_last_entry(last)? {
            return Ok(Some(last.end));
        }
        self.repository.check_conflict(catalog.last_index())?;
        let after_revision = last.end.revision;
        tracing::warn!(
            after_revision,
            "cannot continue the log of the backup: taking a full copy"
        );
        self.backups.note_backup_damage();
        Ok(None)
    }

    /// Whether the last entry of a chunk is known to be this member's. Fails if it has a different one.
    fn has_last_entry(&self, chunk: &LogChunk) -> Result<bool, BackupError> {
        let Some((term, at)) = self.backups.backlog().from(chunk.end.index).next() else {
            return Ok(false);
        };
        let entries = match self.repository.get_log(chunk) {
            Err(BackupError::Corrupt(..)) => return Ok(false),
            read => read?.entries,
        };
        match entries.last() {
            Some((theirs, data)) if *theirs == term && Value::verifies(&at, data) => Ok(true),
            _ => Err(BackupError::OtherCluster),
        }
    }

    /// Uploads all entries that are applied now.
    pub(super) fn upload(&mut self) -> Result<(), UploadError> {
        let machine = self.backups.state.machine();
        let (now, digest) = (Point::of(&machine, wall_clock()), machine.store().digest());
        drop(machine);
        let began = Instant::now();
        self.backups.state.admit()?;
        while self.end.index < now.index {
            let (entries, index) = self.read(now.index)?;
            let (end, digest) = match index == now.index {
                true => (now, Some(digest)),
                false => (Point { index, ..self.end }, None),
            };
            let first = self.end.index + 1;
            self.repository
                .put_log(&LogChunk { first, end }, entries, digest)?;
            self.known.insert(LogChunk { first, end });
            self.end = end;
        }
        let copy = self.copy();
        let mut progress = self.backups.progress();
        progress.complete_at = copy.map(|_| began);
        let (copy, end) = copy.map(|copy| (copy, now)).unwrap_or_default();
        let status = &mut progress.status;
        (status.revision, status.complete_at) = (end.revision, end.time.0);
        status.copied_at = copy.time.0;
        Ok(())
    }

    /// Encodes the entries for the next chunk, at most up to index `last`. Also returns the index of its last one.
    fn read(&self, last: u64) -> Result<(Vec<u8>, u64), UploadError> {
        let (mut content, mut index) = (Vec::new(), self.end.index);
        let backups = self.backups;
        loop {
            let places = Vec::from_iter(backups.backlog().from(index + 1).take(READ_ENTRIES));
            if places.is_empty() {
                return Err(UploadError::Behind);
            }
            let reader = self
                .backups
                .state
                .segments
                .reader(crate::Unlocked::unchecked());
            for (term, at) in places {
                index += 1;
                let data = reader.bytes(at).ok();
                let Some(data) = data.filter(|data| Value::verifies(&at, data)) else {
                    // Its segment was freed, or is corrupt.
                    drop(reader);
                    backups.backlog().discard_through(index);
                    return Err(UploadError::Behind);
                };
                LogEntries::encode(term, data, &mut content);
                if index == last || content.len() >= OBJECT_BYTES {
                    return Ok((content, index));
                }
            }
        }
    }
}
