//! Rebuilds the state of a past moment: loads the full copy before it, and replays the log up to it
//! (BACKUP-3).
//!
//! If the log has a gap, the keys of that moment are taken from the history in the next full copy,
//! unless it was compacted. For a time, [`crate::proof`] decides whether the result counts.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{CopiedValue, Disk, EntryAt, Journal, LogError};
use quorate_member::{Committed, DiskValues, Halt, Purged, Recipients, StateMachine};
use quorate_planted::planted;
use quorate_store::{
    BytesError, Command, Comparison, Head, LeaseTime, Revision, Store, UnixMs, ValueAt, Values,
};

use crate::BackupError::{Corrupt, NotCovered, Older, Unconvertible};
use crate::clocks::{Reading, Repetition, TOLERANCE_MS};
use crate::copy::check_digest;
use crate::log::LogEntries;
use crate::object::if_readable;
use crate::proof::{self, Evidence, Extent, ReplayEnd, UnknownTime};
use crate::search::{self, Boundary};
use crate::{BackupError, Catalog, FullCopy, LogChunk, Point, RecoveryTarget, Repository};

/// TTL of a lease that is known only from the keys that were attached to it, in seconds.
const UNKNOWN_TTL_S: i64 = 60;
/// Number of compacted changes that are purged in one step.
const PURGE_CHANGES: usize = if cfg!(test) { 2 } else { 100_000 };
/// Number of entries that are applied at once. Their results are in memory together.
const APPLY_ENTRIES: usize = 32;
/// The boundary of a target that is not a time.
const NO_BOUNDARY: Boundary = Boundary { reached: u64::MAX, next: u64::MAX, jump: None };

/// A restored state, whose long values are in the journal.
#[derive(Debug)]
pub struct Restored {
    /// Has all versions up to the revision of `head`, and possibly later ones.
    pub state_machine: StateMachine,
    /// The restored revision, with leases and users.
    pub head: Head,
    /// Warnings for the operator.
    pub notes: Vec<String>,
    /// The end of the backup, if the restore has reached it. Any later writes are missing.
    pub end: Option<Point>,
}

/// Restores a moment, and writes its values to `journal`. Tries other full copies if an object is
/// corrupt.
///
/// # Errors
/// [`BackupError::UnknownTime`]; [`BackupError::Older`] or [`BackupError::Unconvertible`] of any
/// attempt, or else the error of the first one.
pub fn restore<D: Disk>(
    repository: &Repository,
    catalog: &Catalog,
    target: RecoveryTarget,
    journal: &mut Journal<D>,
) -> Result<Restored, BackupError> {
    restore_extent(repository, catalog, target, Extent::WholeState, journal)
}

/// As [`restore()`], for a caller that reads only keys. Users and leases may be later ones.
///
/// # Errors
/// As [`restore()`].
pub fn restore_keys<D: Disk>(
    repository: &Repository,
    catalog: &Catalog,
    target: RecoveryTarget,
    journal: &mut Journal<D>,
) -> Result<Restored, BackupError> {
    restore_extent(repository, catalog, target, Extent::Keys, journal)
}

fn restore_extent<D: Disk>(
    repository: &Repository,
    catalog: &Catalog,
    target: RecoveryTarget,
    extent: Extent,
    journal: &mut Journal<D>,
) -> Result<Restored, BackupError> {
    let boundary = match target {
        RecoveryTarget::Time(time) => search::locate(repository, catalog, time)?,
        RecoveryTarget::Latest | RecoveryTarget::Revision(_) => NO_BOUNDARY,
    };
    let is_before = |FullCopy { point, .. }: &FullCopy| match target {
        RecoveryTarget::Latest => true,
        RecoveryTarget::Revision(revision) => point.revision < revision,
        // Only for a copy in a gap of the log does its own time count.
        RecoveryTarget::Time(time) => {
            point.index <= boundary.reached || (point.index < boundary.next && point.time <= time)
        }
    };
    let last_before = catalog.copies.iter().rposition(is_before);
    let count = last_before.map_or(0, |last| last + 1);
    let (before, after) = catalog.copies.split_at(count);
    let mut recovery = Recovery {
        target,
        extent,
        boundary,
        repetition: match target {
            RecoveryTarget::Time(time) => Some(Repetition::new(time)),
            RecoveryTarget::Latest | RecoveryTarget::Revision(_) => None,
        },
        ..Recovery::latest(repository, catalog, journal)
    };
    let mut errors = Vec::new();
    // First, replay the log from the newest intact copy before the target.
    let loaded = before.iter().rev().map(|copy| recovery.load(copy));
    let loaded = first_intact(loaded, &mut errors);
    let mut restored = loaded.map(|state_machine| recovery.roll_forward(state_machine?));
    // If that log is corrupt or has a gap, use the history in a later copy instead.
    let failed = restored.take_if(|result| result.as_ref().is_err_and(is_missing));
    errors.extend(failed.and_then(Result::err));
    let rolled_back = after.iter().map(|copy| recovery.roll_back(copy));
    let restored = restored.or_else(|| first_intact(rolled_back, &mut errors));
    match restored.unwrap_or(Err(BackupError::NoCopy)) {
        Ok(mut restored) => {
            let notes = &mut restored.notes;
            for error in errors.iter().filter(|error| matches!(error, Corrupt(..))) {
                notes.push(format!("used another full copy because {error}"));
            }
            Ok(restored)
        }
        // A corrupt object must not hide that no other one can be read either.
        Err(error @ (Older(_) | Unconvertible(_))) => Err(error),
        // It names the revision to restore instead.
        Err(error @ BackupError::UnknownTime(_)) if !is_missing(&error) => Err(error),
        Err(last) => Err(errors.into_iter().next().unwrap_or(last)),
    }
}

/// Rebuilds the states from the full copy at `position` in the catalog up to the next one, or to
/// the end of the backup. Begins with an earlier copy if that one is corrupt.
///
/// Calls `visit` after the copy and after each log chunk. Compactions are purged only after a call,
/// so each call sees the whole history since the previous one, down to [`Store::oldest_unpurged`].
///
/// # Errors
/// [`BackupError::Corrupt`] and [`BackupError::NotCovered`] if the log ends early: the next copy
/// may still have that history. Those of the repository and of `journal`.
pub fn replay<D: Disk, B>(
    repository: &Repository,
    catalog: &Catalog,
    position: usize,
    journal: &mut Journal<D>,
    visit: &mut dyn FnMut(&Store, &dyn Values) -> ControlFlow<B>,
) -> Result<ControlFlow<B>, BackupError> {
    let mut recovery = Recovery::latest(repository, catalog, journal);
    let copies = catalog.copies.iter().take(position + 1);
    let mut errors = Vec::new();
    let loaded = first_intact(copies.rev().map(|copy| recovery.load(copy)), &mut errors);
    let first_error = || Err(errors.into_iter().next().unwrap_or(BackupError::NoCopy));
    let mut state_machine = loaded.unwrap_or_else(first_error)?;
    recovery.journal.sync()?;
    let next = catalog.copies.get(position + 1);
    let end = next.map_or(catalog.last_index(), |next| next.point.index);
    let mut chunks = catalog.log_after(state_machine.applied().0);
    chunks.retain(|chunk| chunk.first <= end);
    let mut chunks = chunks.iter().zip(repository.get_all(chunks.iter().map(LogChunk::name)));
    loop {
        let flow = visit(state_machine.store(), &recovery.values);
        if flow.is_break() || state_machine.applied().0 >= end {
            return Ok(flow);
        }
        while state_machine.purge(PURGE_CHANGES) == Purged::Part {}
        let revision = state_machine.store().revision().get();
        let missing = RecoveryTarget::Revision(revision.saturating_add(1));
        let (chunk, content) = chunks.next().ok_or(NotCovered(missing))?;
        let entries = LogEntries::decode(chunk, content?)?;
        recovery.replay(&mut state_machine, chunk, entries)?;
    }
}

/// Refuses a backup that ends before the last upload in its record (BACKUP-3).
pub(crate) fn check_end(listed: Point, recorded: Option<Point>) -> Result<(), BackupError> {
    if planted!(TrustsListing) {
        return Ok(());
    }
    match recorded {
        Some(recorded) if listed.index < recorded.index => {
            Err(BackupError::EndsEarly { listed, recorded })
        }
        Some(_) | None => Ok(()),
    }
}

/// The first result that is not about a corrupt object. Adds those before it to `errors`.
fn first_intact<T>(
    mut results: impl Iterator<Item = Result<T, BackupError>>,
    errors: &mut Vec<BackupError>,
) -> Option<Result<T, BackupError>> {
    results.find_map(|result| match result {
        Err(error @ Corrupt(..)) => {
            errors.push(error);
            None
        }
        result => Some(result),
    })
}

/// Whether the objects for the target are missing or corrupt, so that a later copy may help.
fn is_missing(error: &BackupError) -> bool {
    matches!(
        error,
        Corrupt(..)
            | NotCovered(_)
            | BackupError::UnknownTime(UnknownTime::Gap(_) | UnknownTime::BeforeHistory)
    )
}

/// The values of a replay. Those of the current chunk are still in memory.
struct ReplayedValues<D> {
    journal: DiskValues<D>,
    /// The entries of that chunk, by their location in the journal.
    chunk: Vec<(EntryAt, Bytes)>,
}

impl<D: Disk> Values for ReplayedValues<D> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let start = EntryAt { segment: at.segment, offset: at.offset };
        let earlier = &self.chunk[..self.chunk.partition_point(|(entry, _)| *entry <= start)];
        let entry = earlier.last().filter(|(entry, _)| entry.segment == at.segment);
        let bytes = entry.and_then(|(entry, data)| {
            data.get((at.offset - entry.offset) as usize..)?.get(..at.len as usize)
        });
        bytes.map_or_else(|| self.journal.read(at), |bytes| Ok(Cow::Borrowed(bytes)))
    }
}

struct Recovery<'a, D> {
    repository: &'a Repository,
    catalog: &'a Catalog,
    target: RecoveryTarget,
    extent: Extent,
    boundary: Boundary,
    /// For a time: the search may have missed the chunks in which a clock first showed it.
    repetition: Option<Repetition>,
    journal: &'a mut Journal<D>,
    values: ReplayedValues<D>,
    /// See [`Catalog::overlapping_chunks`].
    overlapping: Vec<LogChunk>,
}

impl<'a, D: Disk> Recovery<'a, D> {
    /// A recovery of the newest state.
    fn latest(
        repository: &'a Repository,
        catalog: &'a Catalog,
        journal: &'a mut Journal<D>,
    ) -> Self {
        Self {
            repository,
            catalog,
            target: RecoveryTarget::Latest,
            extent: Extent::WholeState,
            boundary: NO_BOUNDARY,
            repetition: None,
            overlapping: catalog.overlapping_chunks(),
            values: ReplayedValues {
                journal: DiskValues(journal.disk().clone()),
                chunk: Vec::new(),
            },
            journal,
        }
    }

    fn load(&mut self, copy: &FullCopy) -> Result<StateMachine, BackupError> {
        let repository = self.repository;
        let state_machine = repository.load_copy(copy, &mut |values| Ok(self.append(values)?))?;
        self.check_reader(&state_machine, &copy.name())?;
        Ok(state_machine)
    }

    /// Refuses a state that the object `name` has led to, if it is from the reader's cluster, but
    /// has diverged from the reader's past (FOLDER-6).
    fn check_reader(&self, state_machine: &StateMachine, name: &str) -> Result<(), BackupError> {
        let Some(reader) = &self.catalog.reader else { return Ok(()) };
        let state = state_machine.ancestry();
        if planted!(ReadsWritesOfCopy) {
            return Ok(());
        }
        let comparison = state.compare(reader);
        // The reader's leader may have written since, but a later term may be that of a copy.
        let is_later = state.epochs.last().term > reader.epochs.last().term;
        // An ancestor's log is separate.
        if matches!(comparison, Comparison::DivergesAt(_)) || comparison.is_same_log() && is_later {
            return Err(BackupError::corrupt(name, "a copy of this cluster has written it"));
        }
        Ok(())
    }

    fn append(&mut self, values: &[CopiedValue]) -> Result<Vec<EntryAt>, LogError> {
        let limit = self.journal.config().longest_entry() as u64;
        let length = |value: &CopiedValue| (value.key.len() + value.data.len()) as u64;
        if let Some(bytes) = values.iter().map(length).find(|bytes| *bytes > limit) {
            return Err(LogError::TooLarge { bytes, limit });
        }
        let mut positions = Vec::with_capacity(values.len());
        self.journal.append_copies(values, &mut positions)?;
        Ok(positions)
    }

    /// Replays the log after an earlier state.
    fn roll_forward(&mut self, mut state_machine: StateMachine) -> Result<Restored, BackupError> {
        if let RecoveryTarget::Time(time) = self.target
            && state_machine.applied().0 > self.boundary.reached
        {
            // BACKUP-6: the copy was chosen by its own time, so its history must agree.
            let newest = state_machine.store().newest_wall();
            if newest.is_some_and(|wall| wall.0 > time.0.saturating_add(TOLERANCE_MS)) {
                return self.take_from_history(state_machine);
            }
        }
        let chunks = self.catalog.log_after(state_machine.applied().0);
        let contents = self.repository.get_all(chunks.iter().map(LogChunk::name));
        for (chunk, content) in chunks.iter().zip(contents) {
            let entries = LogEntries::decode(chunk, content?)?;
            if let Some(revision) = self.replay(&mut state_machine, chunk, entries)? {
                if let RecoveryTarget::Time(time) = self.target {
                    return self.prove_replay(state_machine, time, ReplayEnd::LaterEntry);
                }
                return Ok(Restored::at(state_machine, revision));
            }
            while state_machine.purge(PURGE_CHANGES) == Purged::Part {}
        }
        let is_at_end = state_machine.applied().0 == self.catalog.last_index();
        match self.target {
            RecoveryTarget::Latest if is_at_end => {
                Ok(Restored { end: self.checked_end()?, ..Restored::latest(state_machine) })
            }
            RecoveryTarget::Latest | RecoveryTarget::Revision(_) => Err(NotCovered(self.target)),
            RecoveryTarget::Time(time) => {
                let last = self.catalog.last_seen(Point::of(&state_machine, UnixMs(0)));
                if !is_at_end {
                    return self.prove_replay(state_machine, time, ReplayEnd::Gap(last));
                }
                if last.time < time {
                    // Missing objects explain more than the time does.
                    self.checked_end()?;
                }
                self.prove_replay(state_machine, time, ReplayEnd::EndOfBackup(last))
            }
        }
    }

    /// The end of the objects, unless the record shows a later one, or cannot be read (BACKUP-3).
    fn checked_end(&self) -> Result<Option<Point>, BackupError> {
        let end = self.catalog.periods().pop().map(|(_, end)| end);
        check_end(end.unwrap_or_default(), self.catalog.recorded_end)?;
        if let Some(damage) = self.catalog.record_damage.clone() {
            return Err(BackupError::UnknownEnd { listed: end.unwrap_or_default(), damage });
        }
        Ok(end)
    }

    /// Returns a replayed state if it is that of `time`.
    fn prove_replay(
        &self,
        state_machine: StateMachine,
        time: UnixMs,
        end: ReplayEnd,
    ) -> Result<Restored, BackupError> {
        let evidence = Evidence::Replay { end, jump: self.jump() };
        let revision = proof::revision_at(state_machine.store(), time, evidence)?;
        Ok(Restored::at(state_machine, revision))
    }

    /// The jump of a clock that the log has shown around the target.
    fn jump(&self) -> Option<Duration> {
        self.boundary.jump.or(self.repetition.as_ref().and_then(Repetition::jump))
    }

    /// Applies the new entries of a chunk. Returns the revision of the target once it is reached.
    fn replay(
        &mut self,
        state_machine: &mut StateMachine,
        chunk: &LogChunk,
        LogEntries { entries, trailer }: LogEntries,
    ) -> Result<Option<Revision>, BackupError> {
        let name = chunk.name();
        let applied = state_machine.applied().0;
        let disputed = self.first_disputed(chunk, &entries)?;
        let committed = |(index, (term, data))| Committed { index, term, data, location: None };
        let mut entries: Vec<_> = (chunk.first..).zip(entries).map(committed).collect();
        entries.retain(|entry| entry.index > applied);
        let count = entries.partition_point(|entry| entry.index < self.boundary.next);
        let reaches_target = count < entries.len();
        entries.truncate(count);
        let is_disputed = entries.last().is_some_and(|entry| entry.index >= disputed);
        entries.retain(|entry| entry.index < disputed);
        // Only the state shows which entry writes a revision.
        let is_revision = matches!(self.target, RecoveryTarget::Revision(_));
        let batch_len = if is_revision { 1 } else { APPLY_ENTRIES };
        self.store(&mut entries)?;
        for batch in entries.chunks(batch_len) {
            self.note_times(batch);
            let nobody = Recipients::Nobody;
            match state_machine.apply_slice(batch.to_vec(), &self.values, usize::MAX, nobody) {
                Ok(_) => {}
                Err(Halt::Contradiction { .. }) => {
                    return Err(BackupError::corrupt(&name, "its cluster time goes backward"));
                }
                Err(error) => return Err(BackupError::corrupt(&name, error)),
            }
            self.check_reader(state_machine, &name)?;
            if let RecoveryTarget::Revision(revision) = self.target
                && revision <= state_machine.store().revision().get()
            {
                return self.find_in_history(state_machine.store()).map(Some);
            }
        }
        if is_disputed {
            return Err(BackupError::corrupt(
                &name,
                "another chunk has other entries in its place",
            ));
        }
        if reaches_target {
            return Ok(Some(state_machine.store().revision()));
        }
        if let Some(trailer) = trailer {
            check_digest(state_machine, trailer.digest, &name)?;
        }
        Ok(None)
    }

    /// The first index at which another chunk has another entry than `chunk`; `u64::MAX` if there
    /// is none. A cluster and its copy have then both written, and nothing shows which one is
    /// meant.
    fn first_disputed(
        &self,
        chunk: &LogChunk,
        entries: &[(u64, Bytes)],
    ) -> Result<u64, BackupError> {
        let mut disputed = u64::MAX;
        for other in &self.overlapping {
            if other == chunk || other.end.index < chunk.first || chunk.end.index < other.first {
                continue;
            }
            let Some(theirs) = if_readable(self.repository.entries_of(other))? else { continue };
            for index in chunk.first.max(other.first)..=chunk.end.index.min(other.end.index) {
                let ours = &entries[(index - chunk.first) as usize];
                if *ours != theirs[(index - other.first) as usize] {
                    disputed = disputed.min(index);
                }
            }
        }
        Ok(disputed)
    }

    /// Records the clocks of the next entries, if the target is a time.
    fn note_times(&mut self, entries: &[Committed]) {
        let Some(repetition) = &mut self.repetition else { return };
        for Committed { index, data, .. } in entries {
            // An empty entry has no command, and `apply` reports an invalid one.
            if let Ok(Command { wall, time, .. }) = Command::decode(data) {
                repetition.add(Reading { index: *index, wall, time });
            }
        }
    }

    /// Writes the entries of a chunk to the journal, because the state will refer to the values in
    /// them. Sets their locations.
    fn store(&mut self, entries: &mut [Committed]) -> Result<(), LogError> {
        self.values.chunk.clear();
        if entries.is_empty() {
            return Ok(());
        }
        let records = entries.iter().map(|entry| CopiedValue {
            key: Bytes::new(),
            revision: 0,
            data: entry.data.clone(),
        });
        let positions = self.append(&records.collect::<Vec<_>>())?;
        self.journal.sync()?;
        for (entry, location) in entries.iter_mut().zip(positions) {
            entry.location = Some(location);
            self.values.chunk.push((location, entry.data.clone()));
        }
        Ok(())
    }

    /// Takes the keys from the history in a later copy.
    fn roll_back(&mut self, copy: &FullCopy) -> Result<Restored, BackupError> {
        let state_machine = self.load(copy)?;
        self.take_from_history(state_machine)
    }

    fn take_from_history(&mut self, state_machine: StateMachine) -> Result<Restored, BackupError> {
        let copied = state_machine.store().revision();
        let revision = self.find_in_history(state_machine.store())?;
        let mut restored = Restored::at(state_machine, revision);
        restored.notes.push(format!(
            "the keys come from the history in the full copy of revision {copied}; users and \
             leases are as of that copy"
        ));
        Ok(restored)
    }

    /// The revision of the target in a store that has reached it.
    fn find_in_history(&self, store: &Store) -> Result<Revision, BackupError> {
        let revision = match self.target {
            RecoveryTarget::Latest => store.revision(),
            RecoveryTarget::Revision(revision) => Revision::new(revision),
            RecoveryTarget::Time(time) => {
                let evidence = Evidence::LaterCopy { extent: self.extent, jump: self.jump() };
                proof::revision_at(store, time, evidence)?
            }
        };
        if !(store.oldest().max(Revision::FIRST)..=store.revision()).contains(&revision) {
            return Err(NotCovered(self.target));
        }
        Ok(revision)
    }
}

impl Restored {
    /// The newest moment of a state.
    pub fn latest(state_machine: StateMachine) -> Self {
        let revision = state_machine.store().revision();
        Self::at(state_machine, revision)
    }

    /// A note for the operator, if the restore has reached the end of the backup.
    pub fn describe_end(&self) -> Option<String> {
        self.end.map(|end| format!("the backup ends with {end}: any later writes are missing"))
    }

    /// `revision` must not be compacted.
    fn at(state_machine: StateMachine, revision: Revision) -> Self {
        let store = state_machine.store();
        let mut head = state_machine.state().head();
        head.revision = revision;
        // Each later revision was at most one client's write.
        let later_revisions = store.revision().get() - revision.get();
        head.ancestry.client_writes = head.ancestry.client_writes.saturating_sub(later_revisions);
        // If a lease has ended since that revision, its keys were deleted or moved to another one.
        let changed = store.changes(revision.next());
        let versions = changed.filter_map(|change| store.version_at(change.key, revision));
        let mut ended: BTreeSet<_> = versions.map(|version| version.expiry().lease()).collect();
        ended.retain(|id| *id != 0 && !store.leases().contains_key(id));
        for id in ended {
            head.leases.insert(LeaseTime { id, ttl_s: UNKNOWN_TTL_S, ends: None });
        }
        Self { state_machine, head, notes: Vec::new(), end: None }
    }
}
