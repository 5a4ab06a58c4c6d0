//! Loads a state from the rows of a walk.
//!
//! Rows come from the disk or from peers, so an invalid state is refused, never asserted.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use quorate_planted::planted;

use crate::chain::{Chain, Versioned};
use crate::codec::row::{
    ALARM, ANCESTRY, AUTH, CLOCK_TIMES, DIR, HEAD, KEY, LEASE, MEMBER, MIRROR, REMOVED, ROLE, SIZE,
    UNDO_MARK, USER,
};
use crate::codec::{DecodeError, Read, Wire as _};
use crate::digest;
use crate::history::History;
use crate::memory::{dir_entry_bytes, key_entry_bytes};
use crate::mirror::Mirror;
use crate::obsolete::LoadedObsolete;
use crate::quota::dir_bytes;
use crate::walk::unzigzag;
use crate::{
    Alarm, AlarmBy, Ancestry, ClusterTime, Deadline, DirVersion, Expiry, InlineValue, Key, KeyKind,
    KeyVersion, LeaseTime, MemberInfo, Membership, Position, ReplicatedState, Revision, Store,
    UnixMs, V2Event, Value, ValueAt, VersionFields,
};

/// The most versions of a key for which memory is allocated before they are read.
const MAX_RESERVED_VERSIONS: u64 = 1024;

/// Builds a state from the rows of a walk.
///
/// Accepts only a valid state: the head comes first, and keys, directories and their versions are
/// in order.
#[derive(Debug, Default)]
pub struct Loader {
    membership: Membership,
    ancestry: Ancestry,
    store: Store,
    has_head: bool,
    /// The last key and directory. More of their versions may follow.
    key: Option<(Key, Chain<KeyVersion>)>,
    dir: Option<(Key, Chain<DirVersion>)>,
    history: Changes,
    obsolete: LoadedObsolete,
    /// Rows of wall-clock times, by ascending revision, and their last revision.
    clock_times: Vec<Bytes>,
    timed: Revision,
    is_digest_only: bool,
    /// The ids of the leases, if only the digest is needed.
    discarded_leases: BTreeSet<i64>,
}

/// A change that does not have its wall-clock time yet.
#[derive(Debug)]
struct LoadedChange {
    revision: Revision,
    sub: u32,
    kind: KeyKind,
    key: Key,
}

/// Changes that are read in the order of their keys, and sorted by revision.
#[derive(Debug, Default)]
struct Changes {
    /// Changes in groups of `1 << shift` revisions from `oldest` on.
    groups: Vec<Vec<LoadedChange>>,
    oldest: Revision,
    shift: u32,
    /// Changes not yet in `groups`. Many are added at once, so that their cache misses overlap.
    newest: Vec<LoadedChange>,
}

impl Changes {
    const AT_ONCE: usize = 256;
    const MIN_GROUP_REVISIONS: u64 = 16;
    /// A restore skips billions of revisions, so groups cannot always be that short.
    const MAX_GROUPS: u64 = 1 << 12;

    fn of(store: &Store) -> Self {
        let oldest = store.oldest();
        let span = store.revision.get() - store.oldest().get();
        let revisions = (span / Self::MAX_GROUPS + 1).max(Self::MIN_GROUP_REVISIONS);
        let shift = revisions.next_power_of_two().ilog2();
        Self { oldest, shift, ..Self::default() }
    }

    fn push(&mut self, change: LoadedChange) {
        self.newest.push(change);
        if self.newest.len() == Self::AT_ONCE {
            self.sort_newest();
        }
    }

    fn sort_newest(&mut self) {
        for change in self.newest.drain(..) {
            // Grouping now means that only small groups need sorting at the end.
            let group = ((change.revision.get() - self.oldest.get()) >> self.shift) as usize;
            if group >= self.groups.len() {
                self.groups.resize_with(group + 1, Vec::new);
            }
            self.groups[group].push(change);
        }
    }

    /// Returns the changes by revision.
    fn in_order(mut self) -> impl Iterator<Item = LoadedChange> {
        self.sort_newest();
        self.groups.into_iter().flat_map(|mut group| {
            // One number is compared without branches, unlike a pair.
            group.sort_unstable_by_key(|change| {
                u128::from(change.revision.get()) << u32::BITS | u128::from(change.sub)
            });
            group
        })
    }
}

impl Loader {
    /// Checks the rows like any loader, but discards keys, directories, leases and history, and so
    /// needs little memory. The resulting state is good only for [`ReplicatedState::digest`].
    pub fn digest_only() -> Self {
        Self { is_digest_only: true, ..Self::default() }
    }

    /// See [`Store::oldest`]; `None` before the first row.
    pub fn oldest_revision(&self) -> Option<Revision> {
        self.has_head.then(|| self.store.oldest())
    }

    /// The ancestry of the state; the default until its row has arrived.
    pub fn ancestry(&self) -> &Ancestry {
        &self.ancestry
    }

    /// Reads the next row.
    ///
    /// # Errors
    /// [`DecodeError`] for invalid bytes.
    pub fn row(&mut self, row: Bytes) -> Result<(), DecodeError> {
        let mut read = Read::new(row);
        let kind = read.u8()?;
        // Exactly one head, and first: the other rows are checked against its revision.
        if (kind == HEAD) == self.has_head {
            return Err(DecodeError::Bad("place of the head"));
        }
        match kind {
            HEAD => self.head(&mut read)?,
            LEASE => self.lease(&mut read)?,
            MEMBER => {
                let member = MemberInfo::decode(&mut read)?;
                self.membership.members.insert(member.id, member);
            }
            REMOVED => _ = Arc::make_mut(&mut self.membership.removed).insert(read.u64()?),
            SIZE => self.membership.size = Some(crate::ClusterSize::decode(&mut read)?),
            ANCESTRY => self.ancestry = Ancestry::decode(&mut read)?,
            ALARM => {
                let alarm = Alarm::decode(&mut read)?;
                self.store.alarms.insert(alarm, AlarmBy::decode(&mut read)?);
            }
            MIRROR => self.store.mirror = Some(Mirror::decode(&mut read)?),
            AUTH | ROLE | USER => self.store.auth.take_row(kind, &mut read)?,
            UNDO_MARK => self.store.undo_marks.take_row(&mut read, self.store.revision)?,
            CLOCK_TIMES => return self.clock_times(read),
            KEY => {
                // A key may have several rows. It is added to the store when the next key begins.
                let store = &self.store;
                let last = &mut self.key;
                let history = (!self.is_digest_only).then_some(&mut self.history);
                let done = versions(store, last, history, &mut read, KeyKind::Key, decode_key)?;
                self.take_key(done)?;
            }
            DIR => {
                let store = &self.store;
                let last = &mut self.dir;
                let history = (!self.is_digest_only).then_some(&mut self.history);
                let done = versions(store, last, history, &mut read, KeyKind::Dir, decode_dir)?;
                self.take_dir(done);
            }
            _ => return Err(DecodeError::Bad("row")),
        }
        read.finish()
    }

    /// Returns the state after the last row.
    ///
    /// # Errors
    /// [`DecodeError`] if the head or a lease is missing.
    pub fn finish(mut self) -> Result<ReplicatedState, DecodeError> {
        if !self.has_head {
            return Err(DecodeError::Bad("checkpoint without a head"));
        }
        // No further row will complete the last key and the last directory.
        let key = self.key.take();
        let dir = self.dir.take();
        self.take_key(key)?;
        self.take_dir(dir);
        self.store.obsolete = self.obsolete.finish();
        // The history is not stored: it is rebuilt from the versions. Changes and wall-clock times
        // are both ordered by revision, so one pass joins them.
        let mut clock_times = self.clock_times.into_iter().flat_map(ClockTimes::of).peekable();
        let mut history = History::default();
        for LoadedChange { revision, sub, kind, key } in self.history.in_order() {
            while clock_times.next_if(|(at, _)| *at < revision).is_some() {}
            let wall = clock_times.peek().filter(|(at, _)| *at == revision);
            // A revision without a stored time, such as one of an imported state, gets zero.
            let wall = wall.map_or(UnixMs(0), |(_, wall)| *wall);
            history.push(Position { revision, sub }, kind, key, wall);
        }
        self.store.history = history;
        // All deadlines were loaded as running. The mirror's row says which are paused (MIRROR-3).
        self.store.pause_copied_ttls();
        let last = self.store.history.last().map(|last| last.revision);
        assert!(last <= Some(self.store.revision), "versions were checked");
        if planted!(RevisionOfKeys) {
            let keys = &self.store.keys;
            let changes = self.store.history.range(0);
            let alive = changes
                .filter(|change| keys.get(change.key).is_some_and(|chain| chain.live().is_some()));
            let newest = alive.map(|change| change.revision).max();
            self.store.revision = newest.unwrap_or(Revision::FIRST);
        }
        Ok(ReplicatedState {
            membership: self.membership,
            ancestry: self.ancestry,
            store: self.store,
        })
    }

    /// Adds a key whose versions are complete, without compacted ones that were not purged when the
    /// walk began.
    fn take_key(&mut self, done: Option<(Key, Chain<KeyVersion>)>) -> Result<(), DecodeError> {
        let Some((key, mut chain)) = done else {
            return Ok(());
        };
        let store = &mut self.store;
        // The loaded store is as if it had been purged. A key with only an old tombstone is
        // dropped.
        if chain.compact(store.oldest(), |_| {}).is_empty {
            return Ok(());
        }
        // The digest, byte counts, the keys of leases and deadlines are not stored either.
        if let Some(live) = chain.live() {
            let lease = live.expiry().lease();
            // STORE-4: leases come before keys, and `add_expiry` would panic without this one.
            if lease != 0
                && !store.leases.contains_key(&lease)
                && !self.discarded_leases.contains(&lease)
            {
                return Err(DecodeError::Bad("lease of a key"));
            }
            store.digest = store.digest.wrapping_add(digest::of_key(&key, live));
        }
        if self.is_digest_only {
            return Ok(());
        }
        store.memory += key_entry_bytes(&key) + chain.older_bytes();
        for version in chain.iter() {
            store.count(&key, version);
        }
        let oldest = store.oldest();
        for (version, revision) in chain.obsolete() {
            self.obsolete.add(revision, version.quota_bytes(&key), oldest, store.revision);
        }
        if let Some(live) = chain.live() {
            store.live_memory += key_entry_bytes(&key) + live.boxed_bytes();
            if live.expiry().ends().is_some() {
                store.add_expiry(key.clone(), live.expiry());
            }
        }
        let written = chain.newest().revision();
        // Keys arrive in order, so they are appended without a search.
        store.keys.push(key, chain, written);
        Ok(())
    }

    fn take_dir(&mut self, done: Option<(Key, Chain<DirVersion>)>) {
        let Some((path, mut chain)) = done else {
            return;
        };
        let store = &mut self.store;
        if chain.compact(store.oldest(), |_| {}).is_empty {
            return;
        }
        let digest = chain.live().map_or(0, |live| digest::of_dir(&path, live));
        store.digest = store.digest.wrapping_add(digest);
        if self.is_digest_only {
            return;
        }
        let versions = chain.iter().count() as u64;
        store.live_bytes += versions * dir_bytes(&path);
        store.memory += dir_entry_bytes(&path) + chain.older_bytes();
        store.memory += chain.iter().map(DirVersion::boxed_bytes).sum::<u64>();
        let oldest = store.oldest();
        for (_, revision) in chain.obsolete() {
            self.obsolete.add(revision, dir_bytes(&path), oldest, store.revision);
        }
        if let Some(live) = chain.live() {
            store.live_memory += dir_entry_bytes(&path) + live.boxed_bytes();
            if let Some(due) = &live.deadline {
                store.deadlines.insert((due.at, path.clone(), KeyKind::Dir));
            }
        }
        let written = chain.newest().revision();
        store.dirs.push(path, chain, written);
    }

    fn head(&mut self, read: &mut Read) -> Result<(), DecodeError> {
        let revision = read.revision()?;
        let compacted = read.i64()?;
        if !(Revision::FIRST..=Revision::MAX_LOADED).contains(&revision) {
            return Err(DecodeError::Bad("revision"));
        }
        if !(-1..=revision.to_wire()).contains(&compacted) {
            return Err(DecodeError::Bad("compacted revision"));
        }
        self.store.revision = revision;
        self.store.compacted = compacted;
        // The loader drops compacted versions, so nothing older can be read.
        self.store.unpurged = self.store.oldest();
        self.store.written = read.u64()?;
        self.history = Changes::of(&self.store);
        self.has_head = true;
        Ok(())
    }

    /// Checks a row of wall-clock times. The row stays encoded, because the decoded times would
    /// take as much memory as the history.
    fn clock_times(&mut self, read: Read) -> Result<(), DecodeError> {
        let row = read.rest();
        let mut times = ClockTimes::of(row.clone());
        // Decode it once now, so that `finish` cannot fail on it.
        while let Some((at, _)) = times.step()? {
            if at <= self.timed || at > self.store.revision {
                return Err(DecodeError::Bad("order of clock times"));
            }
            self.timed = at;
        }
        if !self.is_digest_only {
            self.clock_times.push(row);
        }
        Ok(())
    }

    fn lease(&mut self, read: &mut Read) -> Result<(), DecodeError> {
        let id = read.i64()?;
        let ttl_s = read.i64()?;
        let ends = last_number(read)?.map(ClusterTime);
        let lease = LeaseTime { id, ttl_s, ends };
        let is_new = if self.is_digest_only {
            self.store.digest = self.store.digest.wrapping_add(lease.digest());
            self.discarded_leases.insert(id)
        } else {
            self.store.add_lease(lease)
        };
        if !is_new {
            return Err(DecodeError::Bad("lease given twice"));
        }
        Ok(())
    }
}

/// Decodes a row of wall-clock times.
struct ClockTimes {
    rest: Read,
    before: (Revision, UnixMs),
}

impl ClockTimes {
    fn of(row: Bytes) -> Self {
        Self { rest: Read::new(row), before: (Revision::ZERO, UnixMs(0)) }
    }

    fn step(&mut self) -> Result<Option<(Revision, UnixMs)>, DecodeError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let at = self.rest.revision_after(self.before.0)?;
        let wall = unzigzag(self.before.1.0, self.rest.varint()?);
        self.before = (at, UnixMs(wall));
        Ok(Some(self.before))
    }
}

impl Iterator for ClockTimes {
    type Item = (Revision, UnixMs);

    fn next(&mut self) -> Option<Self::Item> {
        self.step().expect("the row was checked when it came")
    }
}

/// Reads a row of versions, which belong to the last key or to a new, greater one. Returns the last
/// key when a new one begins, because its versions are then complete. Without `history`, it keeps
/// only the newest version.
fn versions<V: Versioned>(
    head: &Store,
    last: &mut Option<(Key, Chain<V>)>,
    mut history: Option<&mut Changes>,
    read: &mut Read,
    kind: KeyKind,
    decode: fn(&mut Read, Revision) -> Result<V, DecodeError>,
) -> Result<Option<(Key, Chain<V>)>, DecodeError> {
    // Compare before allocating: a further row of the same key shares the stored key.
    let (before, key) = read.varint_bytes(|bytes| match last {
        Some((last, _)) if last[..] > *bytes => Err(DecodeError::Bad("order of keys")),
        Some((last, _)) if last[..] == *bytes => Ok((None, last.clone())),
        Some(_) | None => Ok((last.take(), Key::from(bytes))),
    })??;
    let count = read.varint()?;
    if count == 0 {
        return Err(DecodeError::Bad("key without versions"));
    }
    // The revisions in a row are differences, starting from zero in each row.
    let mut revision = Revision::ZERO;
    for left in (0..count).rev() {
        let version = decode(read, revision)?;
        let sub = version.sub();
        revision = version.revision();
        if revision > head.revision {
            return Err(DecodeError::Bad("revision of a version"));
        }
        // Only versions since the compaction get a change (CHANGE-2). An older one can be read, but
        // not watched.
        if let Some(history) = &mut history
            && revision >= head.oldest()
        {
            history.push(LoadedChange { revision, sub, kind, key: key.clone() });
        }
        match last {
            // CHAIN-1: `push` would panic on a version that is not newer.
            Some((_, chain)) if chain.newest().revision() >= revision => {
                return Err(DecodeError::Bad("order of versions"));
            }
            Some((_, chain)) if history.is_some() => _ = chain.push(version),
            Some(_) | None => {
                let mut chain = Chain::new(version);
                if history.is_some() {
                    // The count is not checked yet.
                    chain.reserve(left.min(MAX_RESERVED_VERSIONS) as usize);
                }
                *last = Some((key.clone(), chain));
            }
        }
    }
    Ok(before)
}

/// Decodes a row of [`crate::key_row`]; `None` for another kind of row.
///
/// # Errors
/// [`DecodeError`].
pub fn key_versions(row: &Bytes) -> Result<Option<(Key, Vec<KeyVersion>)>, DecodeError> {
    let mut read = Read::new(row.clone());
    if read.u8()? != KEY {
        return Ok(None);
    }
    let key = read.varint_bytes(|bytes| Key::from(bytes))?;
    let count = read.varint()?;
    let mut versions: Vec<KeyVersion> = Vec::new();
    for _ in 0..count {
        let before = versions.last().map_or(Revision::ZERO, |last| last.revision());
        versions.push(decode_key(&mut read, before)?);
    }
    read.finish()?;
    Ok(Some((key, versions)))
}

#[inline]
fn decode_key(read: &mut Read, before: Revision) -> Result<KeyVersion, DecodeError> {
    let (revision, sub, v2_event) = decode_stamp(read, before)?;
    let flags = read.u8()?;
    // The creation is stored as its distance from this version, which is usually small.
    let age = read.varint()?;
    let create = revision.get().checked_sub(age);
    let create = Revision::new(create.ok_or(DecodeError::Bad("revision"))?);
    let count = read.varint()?;
    // A key has at most one version per revision, and later writes assert that.
    if count > revision.get() {
        return Err(DecodeError::Bad("version"));
    }
    // Bit 0 of the flags: the value is in the log. The higher bits: the kind of expiry.
    let value = if flags & 1 == 0 {
        Value::Inline(read.varint_bytes(InlineValue::new)?.ok_or(DecodeError::Bad("value"))?)
    } else {
        Value::Logged(ValueAt {
            segment: read.varint32()?,
            offset: read.varint32()?,
            len: read.varint32()?,
            crc: read.u32()?,
        })
    };
    // Segments are counted by their live bytes, so a value in the log must have some.
    if matches!(value, Value::Logged(at) if at.len == 0) {
        return Err(DecodeError::Bad("value"));
    }
    let expiry = match flags >> 1 {
        0 => Expiry::NONE,
        1 => Expiry::from_lease(read.i64()?),
        2 => Expiry::from_deadline(Some(decode_deadline(read)?)),
        _ => return Err(DecodeError::Bad("expiry")),
    };
    Ok(VersionFields { revision, create, count, sub, v2_event, value, expiry }.into())
}

fn decode_dir(read: &mut Read, before: Revision) -> Result<DirVersion, DecodeError> {
    let (revision, sub, v2_event) = decode_stamp(read, before)?;
    let flags = read.u8()?;
    if flags > 3 {
        return Err(DecodeError::Bad("directory"));
    }
    Ok(DirVersion {
        revision,
        sub,
        v2_event,
        tombstone: flags & 1 == 1,
        created: read.revision_after(Revision::ZERO)?,
        modified: read.revision_after(Revision::ZERO)?,
        deadline: match flags >> 1 {
            0 => None,
            _ => Some(Box::new(decode_deadline(read)?)),
        },
    })
}

type Stamp = (Revision, u32, V2Event);

#[inline]
fn decode_stamp(read: &mut Read, before: Revision) -> Result<Stamp, DecodeError> {
    let revision = read.revision_after(before)?;
    let sub = read.varint32()?;
    // A watcher's position after this version is `sub + 1`.
    if sub == u32::MAX {
        return Err(DecodeError::Bad("position of a version"));
    }
    let v2_event = V2Event::from_bits(read.u8()?).ok_or(DecodeError::Bad("v2 event"))?;
    Ok((revision, sub, v2_event))
}

fn decode_deadline(read: &mut Read) -> Result<Deadline, DecodeError> {
    Ok(Deadline { at: ClusterTime(read.varint()?), expiration: UnixMs(read.varint()?) })
}

/// The number at the end of a row, which may be missing.
fn last_number(read: &mut Read) -> Result<Option<u64>, DecodeError> {
    if read.is_empty() {
        return Ok(None);
    }
    read.u64().map(Some)
}
