//! One of the two states that an undo compares. It is read in short steps, because the member's
//! store is locked during each.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_api::grpc::status;
use quorate_backup_io::ScratchDisk;
use quorate_history::{ArchivedState, Source};
use quorate_net::memory::CallMemory;
use quorate_node::{Pace, Pinned};
use quorate_proto::recipes::below;
use quorate_store::tree::View;
use quorate_store::{
    Key, KeyKind, KeyRange, KeyVersion, Position, ReadError, Refusal, Requester, Revision, Store,
};
use tokio::runtime::Handle;
use tonic::Status;

/// The number of keys that are looked up in one step.
const STEP_KEYS: usize = 4_096;

/// The keys at one revision.
pub(super) struct Snapshot<'a> {
    pub(super) revision: Revision,
    pub(super) store: SnapshotStore<'a>,
    /// Whether the client still waits.
    pub(super) is_needed: &'a dyn Fn() -> bool,
}

pub(super) enum SnapshotStore<'a> {
    Member(Pinned, Handle),
    Backup(&'a ArchivedState<ScratchDisk>),
}

impl Snapshot<'_> {
    /// Runs one step. It is repeated if a value must be loaded first.
    pub(super) fn read<T>(
        &self,
        mut step: impl FnMut(Source<'_>) -> Result<T, ReadError>,
    ) -> Result<T, Status> {
        if !(self.is_needed)() {
            return Err(Status::cancelled("the client has left"));
        }
        let result = match &self.store {
            SnapshotStore::Member(pinned, runtime) => {
                // The call has reserved the memory of this thread.
                let memory = CallMemory::for_member();
                let read = pinned.read(&memory, |store, values| step(Source::of(store, values)));
                runtime.block_on(read)
            }
            SnapshotStore::Backup(state) => step(state.source()),
        };
        result.map_err(|error| match error {
            ReadError::Refused(Refusal::Compacted { .. }) => compacted_meanwhile(),
            error => status::read(error),
        })
    }

    /// The keys or directories that some of the revisions after this snapshot's have changed.
    pub(super) fn changed_in(
        &self,
        kind: KeyKind,
        revisions: RangeInclusive<Revision>,
        range: Option<&KeyRange>,
        mut is_included: impl FnMut(&Store, Revision) -> bool,
    ) -> Result<Vec<Key>, Status> {
        let mut keys = Vec::new();
        let mut next = Position::start_of(*revisions.start());
        let mut step = |source: Source<'_>| {
            let mut pace = Pace::default();
            let changes = source.store.changes_from(next);
            for change in changes.take_while(|change| revisions.contains(&change.revision)) {
                if !pace.admit(change.key) {
                    return Ok(true);
                }
                next = Position { revision: change.revision, sub: change.sub + 1 };
                let is_selected = range.is_none_or(|range| range.contains(change.key))
                    && is_included(source.store, change.revision);
                if change.kind == kind && is_selected {
                    keys.push(change.key.clone());
                }
            }
            Ok(false)
        };
        while self.read(&mut step)? {}
        Ok(keys)
    }

    /// The keys that a user may read.
    pub(super) fn readable(&self, requester: &Requester, keys: &[Key]) -> Result<Vec<Key>, Status> {
        let mut readable = Vec::new();
        for step in keys.chunks(STEP_KEYS) {
            readable.extend(self.read(|Source { store, .. }| {
                let rights = store.auth().rights(requester).map_err(Refusal::from)?;
                Ok(step.iter().filter(|key| rights.may_read_key(key)).cloned().collect::<Vec<_>>())
            })?);
        }
        Ok(readable)
    }

    /// Whether one of the keys is missing. Only then can a compaction hide its last change.
    pub(super) fn lacks_any(&self, keys: &[Key]) -> Result<bool, Status> {
        for step in keys.chunks(STEP_KEYS) {
            let is_missing = self.read(|Source { store, .. }| {
                Ok(step.iter().any(|key| store.version_at(key, self.revision).is_none()))
            })?;
            if is_missing {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The directories in a range that may differ between this snapshot and a later one.
    pub(super) fn directories_changed_until(
        &self,
        now: &Snapshot<'_>,
        range: Option<&KeyRange>,
    ) -> Result<Vec<Key>, Status> {
        let revisions = self.revision.next()..=now.revision;
        if let SnapshotStore::Member(..) = self.store {
            return self.changed_in(KeyKind::Dir, revisions, range, |_, _| true);
        }
        // The changes in between are compacted.
        let mut paths = Vec::new();
        for snapshot in [self, now] {
            paths.extend(snapshot.read(|source| {
                let entries = View::new(source.store, snapshot.revision).entries_below(b"");
                let selected =
                    entries.filter(|(path, _)| range.is_none_or(|range| range.contains(path)));
                Ok(selected.map(|(path, _)| path.clone()).collect::<Vec<_>>())
            })?);
        }
        Ok(paths)
    }

    pub(super) fn has_directory(&self, path: &[u8]) -> Result<bool, Status> {
        self.read(|source| Ok(View::new(source.store, self.revision).dir(path).is_some()))
    }

    pub(super) fn is_empty_below(&self, path: &[u8]) -> Result<bool, Status> {
        let range = below(&Bytes::from([path, b"/"].concat()));
        self.read(|Source { store, .. }| {
            let mut keys = store.visit(&range, self.revision);
            let mut entries = View::new(store, self.revision).entries_below(path);
            Ok(entries.next().is_none() && keys.all(|(_, version)| version.is_none()))
        })
    }

    /// The keys in a range, except those that have the same version in `other`.
    pub(super) fn keys_not_in(
        &self,
        other: Option<&Snapshot<'_>>,
        range: &KeyRange,
    ) -> Result<Vec<Key>, Status> {
        let mut keys = Vec::new();
        let mut rest = range.clone();
        loop {
            let mut step: Vec<_> = self.read(|source| {
                let mut pace = Pace::default();
                let visited = source.store.visit(&rest, self.revision);
                let visited = visited.take_while(|(key, _)| pace.admit(key));
                Ok(visited.map(|(key, version)| (key.clone(), written(version))).collect())
            })?;
            let Some((last, _)) = step.last() else { return Ok(keys) };
            rest = rest.after(last);
            step.retain(|(_, revision)| revision.is_some());
            if let Some(other) = other {
                other.read(|Source { store, .. }| {
                    step.retain(|(key, revision)| {
                        written(store.version_at(key, other.revision)) != *revision
                    });
                    Ok(())
                })?;
            }
            keys.extend(step.into_iter().map(|(key, _)| key));
        }
    }
}

fn written(version: Option<&KeyVersion>) -> Option<Revision> {
    version.map(KeyVersion::revision)
}

pub(super) fn compacted_meanwhile() -> Status {
    Status::out_of_range("the history was compacted in the meantime: preview it again")
}
