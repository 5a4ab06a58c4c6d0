//! Rebuilds the state of a past moment: loads the full copy before it, and replays the log up to it
//! (BACKUP-3).
//!
//! If the log has a gap, the keys of that moment are taken from the history in the next full copy,
//! unless it was compacted.
//!
//! Tenants share the log, so they are restored to the same entry as the default store. In a gap,
//! each store is rolled back through its own history, and the restore fails if one cannot be.
//!
//! A restore of one store leaves out the others; see [`Selection`]. The digest of a log chunk
//! covers all stores, so it is compared only until a command is skipped.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{CopiedValue, Disk, EntryAt, Journal, LogError};
use quorate_member::{Committed, DiskValues, Halt, Purged, Recipients, StateMachine};
use quorate_store::{
    BytesError, Command, Head, LeaseTime, ReplicatedState, Revision, Selection, Store, StoreId,
    TenantHeads, UnixMs, ValueAt, Values,
};

use crate::BackupError::{Corrupt, NotCovered};
use crate::copy::check_digest;
use crate::log::LogEntries;
use crate::partial;
use crate::search::{self, Boundary};
use crate::timeline::{Reading, Repetition, TOLERANCE_MS, majority_cut};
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
    /// Has all versions up to the revision of `head`, and possibly later ones. After
    /// [`crate::restore_store`], the other stores may be stubs without keys.
    pub state_machine: StateMachine,
    /// The store of `head`: the default one, unless [`crate::restore_store`] has selected a tenant.
    pub store: StoreId,
    /// The restored revision, with leases and users.
    pub head: Head,
    /// The same for all tenants. Only [`restore`] sets them to the right moment.
    pub tenants: TenantHeads,
    /// Warnings for the operator.
    pub notes: Vec<String>,
    /// The end of the backup, if the restore has reached it. Any later writes are missing.
    pub end: Option<Point>,
}

/// The stores that must be restored.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Scope<'a> {
    Cluster,
    Default,
    Tenant(&'a str),
}

impl<'a> Scope<'a> {
    /// The tenant with this name, or the default store.
    pub(crate) fn of(tenant: Option<&'a str>) -> Self {
        tenant.map_or(Self::Default, Self::Tenant)
    }

    fn selection(self) -> Option<Selection> {
        match self {
            Self::Cluster => None,
            Self::Default => Some(Selection::new(None)),
            Self::Tenant(name) => Some(Selection::new(Some(name))),
        }
    }
}

/// Restores a moment of all stores, and writes their values to `journal`. A revision is one of the
/// default store. Tries other full copies if an object is corrupt.
///
/// # Errors
/// The [`BackupError`] of the first attempt.
pub fn restore<D: Disk>(
    repository: &Repository,
    catalog: &Catalog,
    target: RecoveryTarget,
    journal: &mut Journal<D>,
) -> Result<Restored, BackupError> {
    restore_scope((repository, catalog), Scope::Cluster, target, journal)
}

pub(crate) fn restore_scope<D: Disk>(
    (repository, catalog): (&Repository, &Catalog),
    scope: Scope<'_>,
    target: RecoveryTarget,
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
        boundary,
        repetition: match target {
            RecoveryTarget::Time(time) => Some(Repetition::new(time)),
            RecoveryTarget::Latest | RecoveryTarget::Revision(_) => None,
        },
        ..Recovery::until((repository, catalog), scope, u64::MAX, journal)
    };
    let mut errors = Vec::new();
    let loaded = before.iter().rev().map(|copy| recovery.load(copy));
    let loaded = first_intact(loaded, &mut errors);
    let mut restored = loaded.map(|state_machine| recovery.roll_forward(state_machine?));
    let is_gap = |result: &mut Result<_, _>| matches!(result, Err(Corrupt(..) | NotCovered(_)));
    errors.extend(restored.take_if(is_gap).and_then(Result::err));
    let rolled_back = after.iter().map(|copy| recovery.roll_back(copy));
    let restored = restored.or_else(|| first_intact(rolled_back, &mut errors));
    match restored.unwrap_or(Err(BackupError::NoCopy)) {
        Ok(mut restored) => {
            let (notes, revision) = (&mut restored.notes, restored.head.revision);
            for error in errors.iter().filter(|error| matches!(error, Corrupt(..))) {
                notes.push(format!("used another full copy because {error}"));
            }
            let repeated = recovery.repetition.and_then(|repetition| repetition.jump());
            let jump = recovery.boundary.jump.or(repeated);
            notes.extend(jump.map(|jump| clock_warning(jump, revision)));
            Ok(restored)
        }
        Err(last) => Err(errors.into_iter().next().unwrap_or(last)),
    }
}

/// Rebuilds the states from the full copy at `position` in the catalog up to the next one, or to
/// the end of the backup. Begins with an earlier copy if that one is corrupt. Only the stores of
/// the tenant with this name, or else the default store, are certain to have their keys.
///
/// Calls `visit` after the copy and after each log chunk. Compactions are purged only after a call,
/// so each call sees the whole history since the previous one, down to [`Store::oldest_unpurged`].
///
/// # Errors
/// [`BackupError::Corrupt`] and [`BackupError::NotCovered`] if the log ends early: the next copy
/// may still have that history. Those of the repository and of `journal`.
pub fn replay<D: Disk, B>(
    backup: (&Repository, &Catalog),
    tenant: Option<&str>,
    position: usize,
    journal: &mut Journal<D>,
    visit: &mut dyn FnMut(&ReplicatedState, &dyn Values) -> ControlFlow<B>,
) -> Result<ControlFlow<B>, BackupError> {
    let (scope, until) = (Scope::of(tenant), (position, u64::MAX));
    Ok(replay_until(backup, scope, until, journal, &mut |_| {}, visit)?.1)
}

/// As [`replay`], at most up to the entry `last`. For a tenant, calls `visit_entry` after the copy
/// and after each entry.
pub(crate) fn replay_until<D: Disk, B>(
    (repository, catalog): (&Repository, &Catalog),
    scope: Scope<'_>,
    (position, last): (usize, u64),
    journal: &mut Journal<D>,
    visit_entry: &mut dyn FnMut(&StateMachine),
    visit: &mut dyn FnMut(&ReplicatedState, &dyn Values) -> ControlFlow<B>,
) -> Result<(StateMachine, ControlFlow<B>), BackupError> {
    let mut recovery = Recovery::until((repository, catalog), scope, last, journal);
    let (copies, mut errors) = (catalog.copies.iter().take(position + 1), Vec::new());
    let loaded = first_intact(copies.rev().map(|copy| recovery.load(copy)), &mut errors);
    let first_error = || Err(errors.into_iter().next().unwrap_or(BackupError::NoCopy));
    let mut state_machine = loaded.unwrap_or_else(first_error)?;
    recovery.journal.sync()?;
    visit_entry(&state_machine);
    let next = catalog.copies.get(position + 1);
    let end = next.map_or(catalog.last_index(), |next| next.point.index);
    // The last chunk of a period may reach into the next one.
    let end = if last == u64::MAX { end } else { last };
    let mut chunks = catalog.log_after(state_machine.applied().0);
    chunks.retain(|chunk| chunk.first <= end);
    let mut chunks = chunks.iter().zip(repository.get_all(chunks.iter().map(LogChunk::name)));
    // The default store may be a stub, whose revision stands still.
    let mut logged_revision = 0;
    loop {
        let flow = visit(state_machine.state(), &recovery.values);
        if flow.is_break() || state_machine.applied().0 >= end {
            return Ok((state_machine, flow));
        }
        while state_machine.purge(PURGE_CHANGES) == Purged::Part {}
        let revision = state_machine.default_store().revision().get();
        let missing = RecoveryTarget::Revision(revision.max(logged_revision).saturating_add(1));
        let (chunk, content) = chunks.next().ok_or(NotCovered(missing))?;
        logged_revision = chunk.end.revision;
        let entries = LogEntries::decode(chunk, content?)?;
        recovery.replay(&mut state_machine, chunk, entries, visit_entry)?;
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

fn clock_warning(jump: Duration, revision: Revision) -> String {
    let (hours, minutes) = (jump.as_secs() / 3600, jump.as_secs() / 60 % 60);
    let seconds = jump.as_secs() % 60;
    format!(
        "around that time, a member's clock jumped by {hours}h {minutes}m {seconds}s, or the \
         cluster was down for that long. Revision {revision} is the closest match: check the \
         restored keys, and if they are wrong, pass a revision to --at"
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
    scope: Scope<'a>,
    target: RecoveryTarget,
    boundary: Boundary,
    /// For a time: the search may have missed the chunks in which a clock first showed it.
    repetition: Option<Repetition>,
    journal: &'a mut Journal<D>,
    values: ReplayedValues<D>,
    /// `None` for all stores.
    selection: Option<Selection>,
    /// The last one that was loaded.
    copy: FullCopy,
}

impl<'a, D: Disk> Recovery<'a, D> {
    /// A recovery that stops after the entry `last`.
    fn until(
        (repository, catalog): (&'a Repository, &'a Catalog),
        scope: Scope<'a>,
        last: u64,
        journal: &'a mut Journal<D>,
    ) -> Self {
        Self {
            repository,
            catalog,
            scope,
            target: RecoveryTarget::Latest,
            boundary: Boundary { next: last.saturating_add(1), ..NO_BOUNDARY },
            repetition: None,
            values: ReplayedValues {
                journal: DiskValues(journal.disk().clone()),
                chunk: Vec::new(),
            },
            journal,
            selection: scope.selection(),
            copy: FullCopy::default(),
        }
    }

    fn load(&mut self, copy: &FullCopy) -> Result<StateMachine, BackupError> {
        self.copy = *copy;
        let (repository, selection) = (self.repository, self.selection.clone());
        let store_values = &mut |values: &[CopiedValue]| Ok(self.append(values)?);
        repository.load_copy(copy, selection.as_ref(), store_values)
    }

    /// Rebuilds the state at the same entry, after the selection has grown.
    fn reload(&mut self, state_machine: &mut StateMachine) -> Result<(), BackupError> {
        let (repository, catalog) = (self.repository, self.catalog);
        let (last, _) = std::mem::take(state_machine).applied();
        let mut recovery = Recovery {
            selection: self.selection.clone(),
            ..Recovery::until((repository, catalog), self.scope, last, self.journal)
        };
        *state_machine = recovery.load(&self.copy)?;
        let mut chunks = catalog.log_after(state_machine.applied().0);
        chunks.retain(|chunk| chunk.first <= last);
        let contents = repository.get_all(chunks.iter().map(LogChunk::name));
        for (chunk, content) in chunks.iter().zip(contents) {
            // Not after the last chunk, whose history a visitor may still need.
            while state_machine.purge(PURGE_CHANGES) == Purged::Part {}
            let entries = LogEntries::decode(chunk, content?)?;
            recovery.replay(state_machine, chunk, entries, &mut |_| {})?;
        }
        assert_eq!(state_machine.applied().0, last, "the chunks are the same");
        self.selection = recovery.selection;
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
            let stores = state_machine.state().stores(StoreId::DEFAULT);
            let newest = stores.filter_map(|(_, store)| Some(store.newest_wall()?.0));
            if newest.max() > Some(time.0.saturating_add(TOLERANCE_MS)) {
                return self.take_from_history(state_machine);
            }
        }
        let chunks = self.catalog.log_after(state_machine.applied().0);
        let contents = self.repository.get_all(chunks.iter().map(LogChunk::name));
        for (chunk, content) in chunks.iter().zip(contents) {
            let entries = LogEntries::decode(chunk, content?)?;
            if let Some(revision) = self.replay(&mut state_machine, chunk, entries, &mut |_| {})? {
                return Ok(Restored::at(state_machine, revision));
            }
            while state_machine.purge(PURGE_CHANGES) == Purged::Part {}
        }
        let is_at_end = state_machine.applied().0 == self.catalog.last_index();
        if !is_at_end || matches!(self.target, RecoveryTarget::Revision(_)) {
            return Err(NotCovered(self.target));
        }
        let end = self.catalog.periods().pop().map(|(_, end)| end);
        Ok(Restored { end, ..Restored::latest(state_machine) })
    }

    /// Applies the new entries of a chunk. Returns the revision of the target once it is reached.
    fn replay(
        &mut self,
        state_machine: &mut StateMachine,
        chunk: &LogChunk,
        LogEntries { entries, digest }: LogEntries,
        visit: &mut dyn FnMut(&StateMachine),
    ) -> Result<Option<Revision>, BackupError> {
        let (name, applied) = (chunk.name(), state_machine.applied().0);
        let committed = |(index, (term, data))| Committed { index, term, data, location: None };
        let mut entries: Vec<_> = (chunk.first..).zip(entries).map(committed).collect();
        entries.retain(|entry| entry.index > applied);
        let count = entries.partition_point(|entry| entry.index < self.boundary.next);
        let (mut pending, beyond_target) = entries.split_at(count);
        // Only these stop at an entry that the chunk's name does not show.
        let visits_each = matches!(self.target, RecoveryTarget::Revision(_))
            || matches!(self.scope, Scope::Tenant(_));
        self.values.chunk.clear();
        while !pending.is_empty() {
            let selected = self.select(state_machine, pending)?;
            pending = &pending[selected.len()..];
            for batch in self.store(selected)?.chunks(if visits_each { 1 } else { APPLY_ENTRIES }) {
                self.note_times(batch);
                let (values, nobody) = (&self.values, Recipients::Nobody);
                match state_machine.apply_slice(batch.to_vec(), values, usize::MAX, nobody) {
                    Ok(_) => {}
                    Err(Halt::Contradiction { .. }) => {
                        return Err(BackupError::corrupt(&name, "its cluster time goes backward"));
                    }
                    Err(error) => return Err(BackupError::corrupt(&name, error)),
                }
                visit(state_machine);
                if let RecoveryTarget::Revision(revision) = self.target
                    && revision <= state_machine.default_store().revision().get()
                {
                    let store = state_machine.default_store();
                    return self.find_in_history(store).map(Some);
                }
            }
        }
        if !beyond_target.is_empty() {
            return Ok(Some(state_machine.default_store().revision()));
        }
        if let Some(digest) = digest
            && (self.selection.as_ref()).is_none_or(Selection::has_exact_digest)
        {
            check_digest(state_machine, digest, &name)?;
        }
        Ok(None)
    }

    /// Returns at least the first of `entries`, without the commands of skipped stores.
    fn select(
        &mut self,
        state_machine: &mut StateMachine,
        entries: &[Committed],
    ) -> Result<Vec<Committed>, BackupError> {
        while let Some(selection) = &mut self.selection {
            match partial::next_entries(selection, state_machine.state(), entries) {
                Some(selected) => return Ok(selected),
                None => self.reload(state_machine)?,
            }
        }
        Ok(entries.to_vec())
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

    /// Writes the entries that have no location to the journal, because the state will refer to the
    /// values in them.
    fn store(&mut self, mut entries: Vec<Committed>) -> Result<Vec<Committed>, LogError> {
        let unwritten = entries.iter_mut().filter(|entry| entry.location.is_none());
        let unwritten: Vec<_> = unwritten.collect();
        let records = unwritten.iter().map(|entry| CopiedValue {
            store: 0,
            key: Bytes::new(),
            revision: 0,
            data: entry.data.clone(),
        });
        let positions = self.append(&records.collect::<Vec<_>>())?;
        self.journal.sync()?;
        for (entry, location) in unwritten.into_iter().zip(positions) {
            entry.location = Some(location);
            self.values.chunk.push((location, entry.data.clone()));
        }
        Ok(entries)
    }

    /// Takes the keys from the history in a later copy.
    fn roll_back(&mut self, copy: &FullCopy) -> Result<Restored, BackupError> {
        let state_machine = self.load(copy)?;
        self.take_from_history(state_machine)
    }

    fn take_from_history(&mut self, state_machine: StateMachine) -> Result<Restored, BackupError> {
        let (state, mut tenants) = (state_machine.state(), state_machine.state().tenant_heads());
        let copied = state.default_store().revision();
        let revision = match self.scope {
            Scope::Tenant(_) => copied,
            Scope::Cluster if state.tenant_count() > 0 && copied == Revision::FIRST => copied,
            Scope::Cluster | Scope::Default => self.find_in_history(state.default_store())?,
        };
        let time = match self.target {
            RecoveryTarget::Time(time) => Some(time),
            RecoveryTarget::Latest | RecoveryTarget::Revision(_) => {
                let write = state.default_store().changes(revision).next();
                write.filter(|write| write.revision == revision).map(|write| write.wall)
            }
        };
        let is_revision_of_copy =
            self.scope == Scope::Cluster && self.target == RecoveryTarget::Revision(copied.get());
        let mut unchanged = 0;
        for (id, tenant, head) in &mut tenants.heads {
            let store = state.get(*id).expect("it has this head");
            // A copy that is in progress keeps its state: its source has the keys.
            if store.mirror().is_none()
                && [Scope::Cluster, Scope::Tenant(&tenant.name)].contains(&self.scope)
            {
                let found = time.and_then(|time| self.tenant_revision_at(store, time));
                match found {
                    Some(found) => *head = head_at(state, store, found),
                    // BACKUP-8: the copy itself is a moment of that revision.
                    None if is_revision_of_copy => unchanged += 1,
                    None => return Err(BackupError::NoHistory(tenant.name.clone())),
                }
            }
        }
        let mut restored = Restored::at(state_machine, revision);
        if !tenants.heads.is_empty() {
            let note = "tenants and their settings come from a later full copy, so tenants deleted \
                in between are missing";
            restored.notes.push(note.to_owned());
        }
        if unchanged > 0 {
            restored.notes.push(format!(
                "the keys of {unchanged} tenants come from the full copy because their history \
                 does not cover the time when revision {revision} was written"
            ));
        }
        restored.tenants = tenants;
        restored.notes.push(format!(
            "the keys come from the history in the full copy of revision {copied}; users and \
             leases are as of that copy"
        ));
        Ok(restored)
    }

    /// The revision of the target in a store that has reached it.
    fn find_in_history(&mut self, store: &Store) -> Result<Revision, BackupError> {
        let revision = match self.target {
            RecoveryTarget::Latest => Some(store.revision()),
            RecoveryTarget::Revision(revision) => Some(Revision::new(revision)),
            RecoveryTarget::Time(time) => self.revision_at(store, time),
        };
        let retained = store.oldest().max(Revision::FIRST)..=store.revision();
        let revision = revision.filter(|revision| retained.contains(revision));
        revision.ok_or(NotCovered(self.target))
    }

    /// As [`Self::revision_at`]. In a restore of all stores, one may be empty at that time.
    fn tenant_revision_at(&mut self, store: &Store, time: UnixMs) -> Option<Revision> {
        let first = store.changes(store.oldest()).next();
        let was_empty = self.scope == Scope::Cluster
            && store.oldest() <= Revision::FIRST
            && first.is_none_or(|change| change.wall > time);
        let revision = self.revision_at(store, time).filter(|_| time.0 > 0);
        revision.or(was_empty.then_some(Revision::FIRST))
    }

    /// The last revision up to a time, by the history of a store.
    fn revision_at(&mut self, store: &Store, time: UnixMs) -> Option<Revision> {
        let changes = store.changes(store.oldest());
        let mut writes: Vec<_> = changes.map(|change| (change.revision, change.wall)).collect();
        writes.dedup_by_key(|(revision, _)| *revision);
        let cut = majority_cut(&writes.iter().map(|(_, wall)| *wall).collect::<Vec<_>>(), time);
        self.boundary.jump = self.boundary.jump.max(cut.jump);
        let (revision, wall) = writes[..cut.position].last()?;
        // Imported changes have no time.
        (wall.0 > 0).then_some(*revision)
    }
}

impl Restored {
    /// The newest moment of a state.
    pub fn latest(state_machine: StateMachine) -> Self {
        let revision = state_machine.default_store().revision();
        Self::at(state_machine, revision)
    }

    /// The store of [`Self::head`].
    pub fn store(&self) -> &Store {
        self.state_machine.state().get(self.store).expect("it was restored")
    }

    /// `revision` is one of the default store. Tenants keep their latest one.
    fn at(state_machine: StateMachine, revision: Revision) -> Self {
        let state = state_machine.state();
        Self {
            store: StoreId::DEFAULT,
            head: head_at(state, state.default_store(), revision),
            tenants: state.tenant_heads(),
            state_machine,
            notes: Vec::new(),
            end: None,
        }
    }
}

/// The head of a store, for a revision that is not compacted.
pub(crate) fn head_at(state: &ReplicatedState, store: &Store, revision: Revision) -> Head {
    let mut head = state.head_of(store);
    head.revision = revision;
    // If a lease has ended since that revision, its keys were deleted or moved to another one.
    let changed = store.changes(revision.next());
    let versions = changed.filter_map(|change| store.version_at(&change.key, revision));
    let mut ended: BTreeSet<_> = versions.map(|version| version.expiry.lease()).collect();
    ended.retain(|id| *id != 0 && !store.leases().contains_key(id));
    let (ttl_s, ends) = (UNKNOWN_TTL_S, None);
    head.leases.extend(ended.into_iter().map(|id| LeaseTime { id, ttl_s, ends }));
    head.leases.sort_by_key(|lease| lease.id);
    head
}
