//! The key space, and the functions that change it.
//!
//! All writes of both APIs use [`Store::put_key`], [`Store::delete_key`], [`Store::put_dir`] or
//! [`Store::delete_dir`], which keep versions, history, leases, deadlines and byte counts
//! consistent.

mod difference;
mod expiries;
mod leases;
mod locations;
mod mirror;
mod prefetch;
mod purge;
mod sizes;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;

use crate::auth::Auth;
use crate::authors::Authors;
use crate::chain::{Chain, Versioned};
use crate::command::{Blob, UndoMark};
use crate::digest::{self, mix};
use crate::history::History;
use crate::map::{KeyMap, Slot};
use crate::memory::{dir_entry_bytes, key_entry_bytes};
use crate::mirror::Mirror;
use crate::obsolete::Obsolete;
use crate::quota::dir_bytes;
use crate::undo_marks::UndoMarks;
use crate::value::UnsyncedValue;
use crate::{
    Alarm, AlarmBy, AlarmKind, Change, ClusterTime, Deadline, DirVersion, Expiry, InlineValue, Key,
    KeyKind, KeyVersion, Lease, LeaseTimes, LogPosition, Position, Revision, UnixMs, V2Event,
    Value, ValueAt, ValueError, Values, VersionFields,
};

/// One version of a key, as etcd's `KeyValue`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeyValue {
    /// The key.
    pub key: Key,
    /// The key's `create_revision`.
    pub create: Revision,
    /// The key's `mod_revision`.
    pub modified: Revision,
    /// Writes since the creation, from 1; 0 in a delete event.
    pub version: u64,
    /// The id of the attached lease; 0 for none.
    pub lease: i64,
    /// The value.
    pub value: Bytes,
}

/// The key space, with its history, leases, users and alarms.
#[derive(Debug)]
pub struct Store {
    pub(crate) keys: KeyMap<Chain<KeyVersion>>,
    pub(crate) dirs: KeyMap<Chain<DirVersion>>,
    pub(crate) history: History,
    pub(crate) authors: Authors,
    pub(crate) undo_marks: UndoMarks,
    pub(crate) revision: Revision,
    /// Revision of the last compaction; -1 if there was none.
    pub(crate) compacted: i64,
    /// [`Store::purge`] has finished up to here.
    pub(crate) purged: Revision,
    /// How many changes at the oldest revision it has processed, if that is after `purged`.
    purged_changes: usize,
    /// See [`Store::oldest_unpurged`].
    pub(crate) unpurged: Revision,
    pub(crate) leases: BTreeMap<i64, Lease>,
    /// The same without their keys, for walks.
    pub(crate) lease_times: LeaseTimes,
    /// Deadlines of live v2 nodes, earliest first.
    pub(crate) deadlines: BTreeSet<(ClusterTime, Key, KeyKind)>,
    /// Deadlines that are not in `deadlines`, because they are paused (MIRROR-3).
    pub(crate) paused_deadlines: BTreeSet<(ClusterTime, Key, KeyKind)>,
    pub(crate) alarms: BTreeMap<Alarm, AlarmBy>,
    pub(crate) auth: Auth,
    pub(crate) mirror: Option<Mirror>,
    pub(crate) live_bytes: u64,
    pub(crate) obsolete: Obsolete,
    /// Approximate memory of all stored versions of keys and directories, and of the live ones.
    pub(crate) memory: u64,
    pub(crate) live_memory: u64,
    /// Approximate memory of the sets of keys in the leases.
    lease_keys_memory: u64,
    /// Sum of the digests of all live keys, live directories and leases.
    pub(crate) digest: u64,
    /// Sum of the digests of all versions ever written, tombstones included. It reveals a missed
    /// write even after the key was overwritten.
    pub(crate) written: u64,
    /// Stored versions of keys, including compacted ones not yet purged.
    versions: u64,
    /// See [`crate::ReplicatedState::bytes_by_segment`].
    pub(crate) segment_bytes: BTreeMap<u32, u64>,
    /// The versions that have a [`Value::Unsynced`], unless they were purged since.
    pub(crate) unsynced: Vec<(Key, Revision)>,
    /// A command is partly applied (SLICE-1).
    pub(crate) is_paused: bool,
}

/// The fields of the store that a write changes, and that have no versions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Totals {
    pub(crate) revision: Revision,
    digest: u64,
    written: u64,
}

impl Default for Store {
    fn default() -> Self {
        Self {
            keys: KeyMap::default(),
            dirs: KeyMap::default(),
            history: History::default(),
            authors: Authors::default(),
            undo_marks: UndoMarks::default(),
            revision: Revision::FIRST,
            compacted: -1,
            purged: Revision::ZERO,
            purged_changes: 0,
            unpurged: Revision::ZERO,
            leases: BTreeMap::new(),
            lease_times: LeaseTimes::default(),
            deadlines: BTreeSet::new(),
            paused_deadlines: BTreeSet::new(),
            alarms: BTreeMap::new(),
            auth: Auth::default(),
            mirror: None,
            live_bytes: 0,
            obsolete: Obsolete::default(),
            memory: 0,
            live_memory: 0,
            lease_keys_memory: 0,
            digest: 0,
            written: 0,
            versions: 0,
            segment_bytes: BTreeMap::new(),
            unsynced: Vec::new(),
            is_paused: false,
        }
    }
}

/// The `createdIndex` and `modifiedIndex` of a v2 directory.
#[derive(Clone, Copy)]
pub(crate) struct DirIndexes {
    pub(crate) created: Revision,
    pub(crate) modified: Revision,
}

impl DirIndexes {
    /// For a directory that has not changed since its creation.
    pub(crate) fn created_at(revision: Revision) -> Self {
        Self { created: revision, modified: revision }
    }
}

/// The writes of one command. They share a revision and are ordered by `sub`.
#[derive(Debug)]
pub(crate) struct WriteBatch {
    pub(crate) revision: Revision,
    pub(crate) wall: UnixMs,
    pub(crate) time: ClusterTime,
    pub(crate) position: LogPosition,
    /// See [`V2Event::by_v2`].
    pub(crate) by_v2: bool,
    /// The command has the [`crate::command::CONVERTED_FORMAT`].
    pub(crate) is_converted: bool,
    pub(crate) undo: Option<UndoMark>,
    next_sub: u32,
    took_revision: bool,
}

impl WriteBatch {
    /// The write `sub` of a revision.
    pub(crate) fn of(revision: Revision, sub: u32, wall: UnixMs, position: LogPosition) -> Self {
        Self {
            revision,
            wall,
            time: ClusterTime::default(),
            position,
            by_v2: false,
            is_converted: false,
            undo: None,
            next_sub: sub,
            took_revision: false,
        }
    }

    /// Notes in the event of a new version which API has written it.
    fn mark(&self, event: V2Event, expiry: &Expiry) -> V2Event {
        if self.is_converted {
            return event.converted(expiry);
        }
        V2Event { by_v2: self.by_v2, ..event }
    }

    /// Whether the command has changed something, and so has a revision of its own.
    pub(crate) fn has_written(&self) -> bool {
        self.next_sub > 0 || self.took_revision
    }

    /// Uses `count` revisions (at least 1) for a change of users and roles, which has no versions.
    pub(crate) fn take_revisions(&mut self, count: u64) {
        assert!(count > 0, "a change has a revision");
        assert_eq!(self.next_sub, 0, "users and roles have no versions");
        // The batch already has the first of these revisions.
        self.revision = Revision::new(self.revision.get() + count - 1);
        self.took_revision = true;
    }

    /// A short value is stored inline, a longer one as its position in the log.
    pub(crate) fn value(&self, blob: &Blob) -> Value {
        if let Some(inline) = InlineValue::new(&blob.bytes) {
            return Value::Inline(inline);
        }
        assert!(blob.at > 0, "COMMAND-2: the value is not in the log");
        let within =
            ValueAt { segment: 0, offset: blob.at, len: blob.bytes.len() as u32, crc: blob.crc };
        match self.position.unsynced_entry() {
            // The value is not copied: it stays where the log entry has it.
            None => Value::Logged(self.position.of_value(within)),
            Some(entry) => Value::Unsynced(Box::new(UnsyncedValue {
                entry,
                within,
                bytes: blob.bytes.clone(),
            })),
        }
    }
}

/// The new version of a key.
#[derive(Debug)]
pub(crate) struct NewVersion {
    pub(crate) value: Value,
    pub(crate) expiry: Expiry,
    pub(crate) v2_event: V2Event,
    /// Reset `create` and `count` even if the key exists, as v2's set does (one-store.md M5).
    pub(crate) resets_creation: bool,
}

impl Store {
    /// Whether leases and v2 TTLs expire. They do not in a mirror, whose source reports what has
    /// expired.
    pub fn is_time_running(&self) -> bool {
        self.mirror().is_none()
    }

    /// The latest revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision of the last compaction; -1 if there was none, as in HashKV.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// The oldest revision that can be read.
    pub fn oldest(&self) -> Revision {
        Revision::oldest_after(self.compacted)
    }

    /// The oldest revision of which no version was purged. A read that began before a compaction
    /// can continue at this revision or a later one. Differs between members.
    pub fn oldest_unpurged(&self) -> Revision {
        self.unpurged
    }

    /// Digest of the live keys, directories, leases and users, the revision, and all past writes.
    ///
    /// Equal on all members that applied the same commands, regardless of compaction. Not
    /// cryptographic.
    pub fn digest(&self) -> u64 {
        self.digest_with(self.auth.digest())
    }

    /// The digest that a converted state had in its earlier format, which ignored guest access.
    pub fn unconverted_digest(&self) -> u64 {
        self.digest_with(self.auth.digest_with_guests(false))
    }

    fn digest_with(&self, auth_digest: u64) -> u64 {
        let state = self.digest.wrapping_add(auth_digest);
        // The revision is included, because some commands change nothing else.
        state ^ mix(self.written ^ mix(self.revision.get()))
    }

    /// Whether it has never had a key, and has no user or role.
    pub fn is_unused(&self) -> bool {
        self.revision == Revision::FIRST && self.auth.is_empty()
    }

    /// The raised alarms, and who raised them.
    pub fn alarms(&self) -> &BTreeMap<Alarm, AlarmBy> {
        &self.alarms
    }

    /// Whether any member has an alarm of this kind.
    pub fn is_raised(&self, kind: AlarmKind) -> bool {
        self.alarms.keys().any(|alarm| alarm.kind == kind)
    }

    /// Users and roles.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// The leases, by id.
    pub fn leases(&self) -> &BTreeMap<i64, Lease> {
        &self.leases
    }

    /// The earliest v2 deadline, if [`Self::is_time_running`].
    pub fn next_deadline(&self) -> Option<ClusterTime> {
        if !self.is_time_running() {
            return None;
        }
        self.deadlines.first().map(|(at, ..)| *at)
    }

    /// Number of keys, including deleted ones still in history.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// The wall clock of the newest change that is not compacted.
    pub fn newest_wall(&self) -> Option<UnixMs> {
        let newest = self.history.last()?.revision.min(self.horizon());
        let newest = self.history.index_of(Position::start_of(newest.next())).checked_sub(1)?;
        let change = self.history.range(newest).next()?;
        (change.revision >= self.oldest()).then_some(change.wall)
    }

    /// Changes at or after `from`, in order.
    pub fn changes(&self, from: Revision) -> impl Iterator<Item = Change<'_>> {
        self.changes_from(Position::start_of(from))
    }

    /// Changes at or after a position, in order.
    pub fn changes_from(&self, at: Position) -> impl Iterator<Item = Change<'_>> {
        let changes = self.history.range(self.history.index_of(at));
        let horizon = self.horizon();
        changes.take_while(move |change| change.revision <= horizon)
    }

    /// The revision of the change at index `index`, counted from the oldest.
    pub fn revision_at(&self, index: usize) -> Option<Revision> {
        self.history.range(index).next().map(|change| change.revision.min(self.horizon()))
    }

    /// The user who requested a revision; `None` if there was no login, or if that is not known.
    pub fn author(&self, revision: Revision) -> Option<&str> {
        self.authors.get(revision)
    }

    /// The undo that has written a revision; `None` if none has, or if that is not known.
    pub fn undo_mark(&self, revision: Revision) -> Option<UndoMark> {
        self.undo_marks.get(revision)
    }

    /// Whether [`Self::undo_mark`] would also know a mark that has no operation ID.
    pub fn has_applied(&self, revision: Revision) -> bool {
        self.undo_marks.has_applied(revision)
    }

    /// The revision of the last change up to `revision`.
    pub fn last_change_up_to(&self, revision: Revision) -> Option<Revision> {
        let end = Position::start_of(revision.min(self.revision).next());
        self.revision_at(self.history.index_of(end).checked_sub(1)?)
    }

    /// Number of changes in history.
    pub fn history_len(&self) -> usize {
        self.history.len()
    }

    /// The version of `key` written exactly at `revision`; may be a tombstone.
    pub fn version_written_at(&self, key: &[u8], revision: Revision) -> Option<&KeyVersion> {
        self.keys.get(key)?.written_at(revision)
    }

    /// The version of a directory that `revision` has written.
    pub(crate) fn dir_written_at(&self, path: &[u8], revision: Revision) -> Option<&DirVersion> {
        self.dirs.get(path)?.written_at(revision)
    }

    /// The version of `key` at `revision`, if the key existed then.
    pub fn version_at(&self, key: &[u8], revision: Revision) -> Option<&KeyVersion> {
        self.keys.get(key)?.live_at(revision)
    }

    /// The current version of `key`, if the key exists.
    pub fn live_version(&self, key: &[u8]) -> Option<&KeyVersion> {
        self.keys.get(key)?.live_at(self.horizon())
    }

    /// The versions whose values the event of a change has: the new one and, if `with_previous`,
    /// the one before it.
    pub fn event_versions(
        &self,
        change: Change<'_>,
        with_previous: bool,
    ) -> impl Iterator<Item = &KeyVersion> + use<'_> {
        let (version, previous) = self.version_and_previous(change, with_previous);
        version.into_iter().chain(previous)
    }

    /// The same as a pair, from one search. The first is `None` only if the change is purged.
    pub fn version_and_previous(
        &self,
        change: Change<'_>,
        with_previous: bool,
    ) -> (Option<&KeyVersion>, Option<&KeyVersion>) {
        let Some(chain) = self.keys.get(change.key) else {
            return (None, None);
        };
        let previous = if with_previous { chain.live_at(change.revision.previous()) } else { None };
        (chain.written_at(change.revision), previous)
    }

    /// A version with its value.
    ///
    /// # Errors
    /// As [`KeyVersion::read`].
    pub fn key_value(
        key: &Key,
        version: &KeyVersion,
        values: &dyn Values,
    ) -> Result<KeyValue, ValueError> {
        let value = Bytes::from(version.read(key, values)?.into_owned());
        Ok(Self::with_value(key, version, value))
    }

    /// A version with `value` left empty.
    pub fn without_value(key: &Key, version: &KeyVersion) -> KeyValue {
        Self::with_value(key, version, Bytes::new())
    }

    #[inline]
    fn with_value(key: &Key, version: &KeyVersion, value: Bytes) -> KeyValue {
        KeyValue {
            key: key.clone(),
            create: version.create(),
            modified: version.revision(),
            version: version.count(),
            lease: version.expiry().lease(),
            value,
        }
    }

    /// The last revision whose versions may be read (SLICE-1). A command sees its own writes.
    pub(crate) fn horizon(&self) -> Revision {
        if self.is_paused { self.revision } else { Revision::new(i64::MAX as u64) }
    }

    pub(crate) fn totals(&self) -> Totals {
        Totals { revision: self.revision, digest: self.digest, written: self.written }
    }

    pub(crate) fn replace_totals(&mut self, new: Totals) -> Totals {
        let old = self.totals();
        self.revision = new.revision;
        self.digest = new.digest;
        self.written = new.written;
        old
    }

    pub(crate) fn begin(
        &self,
        wall: UnixMs,
        time: ClusterTime,
        position: LogPosition,
    ) -> WriteBatch {
        // Only a candidate: `finish` makes it the store's revision if the command writes (STORE-2).
        WriteBatch { time, ..WriteBatch::of(self.revision.next(), 0, wall, position) }
    }

    /// Makes the command's revision the latest if the command used one.
    pub(crate) fn finish(&mut self, batch: &WriteBatch) {
        if batch.has_written() {
            assert!(batch.revision >= self.revision, "STORE-2: revisions increase");
            self.revision = batch.revision;
            let last = self.history.last().map(|last| last.revision);
            assert!(last <= Some(self.revision), "STORE-2: {last:?} is newer");
            if let Some(mark) = batch.undo {
                self.undo_marks.add(batch.revision, mark);
            }
        }
    }

    pub(crate) fn put_key(&mut self, batch: &mut WriteBatch, key: &Key, new: NewVersion) {
        self.put_key_at(self.keys.find(key), batch, key, new);
    }

    /// The same for a caller that has just searched for the key.
    pub(crate) fn put_key_at(
        &mut self,
        slot: Result<Slot, Slot>,
        batch: &mut WriteBatch,
        key: &Key,
        new: NewVersion,
    ) {
        assert!(!key.is_empty(), "requests without a key are refused");
        // Start as a new key. If the key exists, the closure continues its creation and count.
        let version = VersionFields {
            revision: batch.revision,
            create: batch.revision,
            count: 1,
            sub: self.record(batch, KeyKind::Key, key),
            v2_event: batch.mark(new.v2_event, &new.expiry),
            value: new.value,
            expiry: new.expiry,
        };
        self.write_key_at(slot, key, version, |version, previous| {
            if !new.resets_creation {
                version.create = previous.create();
                version.count = previous.count() + 1;
            }
        });
    }

    /// Deletes a key, which must exist.
    pub(crate) fn delete_key(&mut self, batch: &mut WriteBatch, key: &Key, v2_event: V2Event) {
        let version = VersionFields {
            revision: batch.revision,
            create: batch.revision,
            count: 0,
            sub: self.record(batch, KeyKind::Key, key),
            v2_event: batch.mark(v2_event, &Expiry::NONE),
            value: Value::empty(),
            expiry: Expiry::NONE,
        };
        // A tombstone keeps the creation, because v2's delete event reports it.
        let was_alive = self.write_key(key, version, |version, previous| {
            version.create = previous.create();
        });
        assert!(was_alive, "only what is alive is deleted");
    }

    /// Adds a version; `inherit` copies fields from the live previous one. Returns whether the key
    /// existed. Searches for the key only once, because a delete may cover a million keys.
    pub(crate) fn write_key(
        &mut self,
        key: &Key,
        fields: VersionFields,
        inherit: impl FnOnce(&mut VersionFields, &KeyVersion),
    ) -> bool {
        self.write_key_at(self.keys.find(key), key, fields, inherit)
    }

    fn write_key_at(
        &mut self,
        slot: Result<Slot, Slot>,
        key: &Key,
        mut fields: VersionFields,
        inherit: impl FnOnce(&mut VersionFields, &KeyVersion),
    ) -> bool {
        let revision = fields.revision;
        let previous = slot.ok().and_then(|slot| self.keys.at(slot).live()).map(|previous| {
            inherit(&mut fields, previous);
            self.obsolete.add(revision, previous.quota_bytes(key));
            self.live_memory -= key_entry_bytes(key) + previous.boxed_bytes();
            (previous.expiry().clone(), digest::of_key(key, previous))
        });
        // A checkpoint with a higher count would be refused.
        assert!(fields.count <= revision.get(), "one write per revision");
        let position = Position { revision, sub: fields.sub };
        assert!(self.history.last() == Some(position), "CHANGE-2: each version has its change");
        let expiry = fields.expiry.clone();
        let version = KeyVersion::from(fields);
        // Every version counts against the quota until it is purged, tombstones included.
        self.count(key, &version);
        let digest = digest::of_key(key, &version);
        // `written` sums all versions ever written, and `digest` only the live ones.
        self.written = self.written.wrapping_add(digest);
        if version.is_tombstone() {
            self.obsolete.add(revision, version.quota_bytes(key));
        } else {
            self.live_memory += key_entry_bytes(key) + version.boxed_bytes();
            self.digest = self.digest.wrapping_add(digest);
        }
        match slot {
            Ok(slot) => {
                self.keys.update(slot, revision, |chain| self.memory += chain.push(version));
                // The memory of a key counts only once, so its changes must not hold copies.
                self.history.share_last_key(self.keys.key_at(slot));
            }
            Err(slot) => {
                self.memory += key_entry_bytes(key);
                self.keys.insert(slot, key.clone(), Chain::new(version), revision);
            }
        }
        // Detach before attaching: the old and the new version may have the same lease or deadline.
        if let Some((expiry, digest)) = &previous {
            self.digest = self.digest.wrapping_sub(*digest);
            self.remove_expiry(key, expiry);
        }
        if expiry.ends().is_some() {
            let stored_key = slot.map_or(key, |slot| self.keys.key_at(slot));
            self.add_expiry(stored_key.clone(), &expiry);
        }
        previous.is_some()
    }

    pub(crate) fn put_dir(
        &mut self,
        batch: &mut WriteBatch,
        path: &Key,
        v2_event: V2Event,
        indexes: DirIndexes,
        deadline: Option<Deadline>,
    ) {
        assert!(!path.is_empty(), "the root has no entry");
        let version = DirVersion {
            revision: batch.revision,
            sub: self.record(batch, KeyKind::Dir, path),
            v2_event,
            tombstone: false,
            created: indexes.created,
            modified: indexes.modified,
            deadline: deadline.map(Box::new),
        };
        self.write_dir(path, version);
    }

    /// Writes a tombstone, even if the directory had no entry.
    pub(crate) fn delete_dir(
        &mut self,
        batch: &mut WriteBatch,
        path: &Key,
        v2_event: V2Event,
        indexes: DirIndexes,
    ) {
        let version = DirVersion {
            revision: batch.revision,
            sub: self.record(batch, KeyKind::Dir, path),
            v2_event,
            tombstone: true,
            created: indexes.created,
            modified: indexes.modified,
            deadline: None,
        };
        self.write_dir(path, version);
    }

    fn write_dir(&mut self, path: &Key, version: DirVersion) {
        let revision = version.revision;
        let slot = self.dirs.find(path);
        // The memory of a path counts only once, so its changes and deadline must not hold copies.
        let path = &slot.map_or(path, |slot| self.dirs.key_at(slot)).clone();
        self.history.share_last_key(path);
        // The previous version leaves the digest and the queue of deadlines.
        if let Some(previous) = slot.ok().and_then(|slot| self.dirs.at(slot).live()) {
            self.digest = self.digest.wrapping_sub(digest::of_dir(path, previous));
            self.live_memory -= dir_entry_bytes(path) + previous.boxed_bytes();
            self.obsolete.add(revision, dir_bytes(path));
            if let Some(due) = &previous.deadline {
                self.unqueue(&(due.at, path.clone(), KeyKind::Dir));
            }
        }
        if let Some(due) = &version.deadline {
            let is_new = self.deadlines.insert((due.at, path.clone(), KeyKind::Dir));
            assert!(is_new, "a directory has one deadline");
        }
        // Directories count against the quota like keys.
        self.live_bytes += dir_bytes(path);
        self.memory += version.boxed_bytes();
        let digest = digest::of_dir(path, &version);
        self.written = self.written.wrapping_add(digest);
        if version.tombstone {
            self.obsolete.add(revision, dir_bytes(path));
        } else {
            self.live_memory += dir_entry_bytes(path) + version.boxed_bytes();
            self.digest = self.digest.wrapping_add(digest);
        }
        match slot {
            Ok(slot) => {
                self.dirs.update(slot, revision, |chain| self.memory += chain.push(version))
            }
            Err(slot) => {
                self.memory += dir_entry_bytes(path);
                self.dirs.insert(slot, path.clone(), Chain::new(version), revision);
            }
        }
    }

    pub(crate) fn record(&mut self, batch: &mut WriteBatch, kind: KeyKind, key: &Key) -> u32 {
        let revision = batch.revision;
        let wall = batch.wall;
        let sub = batch.next_sub;
        batch.next_sub += 1;
        self.history.push(Position { revision, sub }, kind, key.clone(), wall);
        sub
    }
}
