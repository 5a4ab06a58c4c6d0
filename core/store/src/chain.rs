//! The versions of one key or directory.
//!
//! CHAIN-1: revisions increase strictly along a chain: a key or directory has at most one version
//! per revision.

use alloc::boxed::Box;
use core::hint::black_box;

use thin_vec::ThinVec;

use crate::allocation::allocation_bytes;
use crate::map::Lifetime;
use crate::{ClusterTime, Revision, UnixMs};

/// The action of a v2 event.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[repr(u8)]
pub enum Action {
    /// v2 `set`.
    Set,
    /// v2 create, POST, or a v3 put of a new key.
    Create,
    /// v2 update, or a v3 put of an existing key.
    Update,
    /// v2 compare-and-swap.
    CompareAndSwap,
    /// A delete of either API.
    Delete,
    /// v2 compare-and-delete.
    CompareAndDelete,
    /// The end of a TTL or a lease.
    Expire,
}

impl Action {
    /// Decodes an action.
    #[inline]
    pub const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            0 => Self::Set,
            1 => Self::Create,
            2 => Self::Update,
            3 => Self::CompareAndSwap,
            4 => Self::Delete,
            5 => Self::CompareAndDelete,
            6 => Self::Expire,
            _ => return None,
        })
    }
}

/// How v2 reports a version (one-store.md M4).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct V2Event {
    /// The event's action.
    pub action: Action,
    /// There is no v2 event for this version: the event of another change at the same revision
    /// covers it.
    pub covered: bool,
    /// A v2 refresh: v3 watchers receive a put, v2 watchers nothing.
    pub refresh: bool,
    /// A v2 request wrote it, or an undo of one.
    pub by_v2: bool,
}

impl V2Event {
    /// A change with its own v2 event.
    pub const fn visible(action: Action) -> Self {
        Self { action, covered: false, refresh: false, by_v2: false }
    }

    /// A change without a v2 event.
    pub const fn covered(action: Action) -> Self {
        Self { action, covered: true, refresh: false, by_v2: false }
    }

    /// The event of a v3 write, after which its key has the version `count`.
    pub const fn of_count(count: u64) -> Self {
        Self::visible(match count {
            0 => Action::Delete,
            1 => Action::Create,
            _ => Action::Update,
        })
    }

    /// Sets `by_v2` for a version from a format that did not store it. Only v2 gives a key a
    /// deadline. A `Set` needs no mark.
    #[must_use]
    pub fn converted(self, expiry: &Expiry) -> Self {
        Self { by_v2: self.action != Action::Set && expiry.deadline().is_some(), ..self }
    }

    /// Three bits for the action, then one each for `covered`, `refresh` and `by_v2`.
    #[inline]
    pub(crate) fn to_bits(self) -> u8 {
        self.action as u8
            | u8::from(self.covered) << 3
            | u8::from(self.refresh) << 4
            | u8::from(self.by_v2) << 5
    }

    /// Reverses [`Self::to_bits`].
    #[inline]
    pub(crate) fn from_bits(bits: u8) -> Option<Self> {
        let action = Action::from_number(bits & 7)?;
        let covered = bits & 1 << 3 != 0;
        let refresh = bits & 1 << 4 != 0;
        let by_v2 = bits & 1 << 5 != 0;
        (bits >> 6 == 0).then_some(Self { action, covered, refresh, by_v2 })
    }
}

/// The end of a v2 TTL.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Deadline {
    /// Cluster time at which the node expires.
    pub at: ClusterTime,
    /// The `expiration` in responses: the proposing member's wall clock plus the ttl.
    pub expiration: UnixMs,
}

/// The lease or deadline of a key, if any. Boxed, because few versions have one.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Expiry(Option<Box<ExpiresBy>>);

/// A key has a lease or a deadline, never both (one-store.md M8).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ExpiresBy {
    /// A v3 lease.
    Lease(i64),
    /// A v2 TTL.
    Deadline(Deadline),
}

impl Expiry {
    /// No lease or deadline.
    pub const NONE: Self = Self(None);

    /// The lease or deadline.
    #[inline]
    pub fn ends(&self) -> Option<&ExpiresBy> {
        self.0.as_deref()
    }

    /// The lease's id; 0 for none.
    #[inline]
    pub fn lease(&self) -> i64 {
        match self.ends() {
            Some(ExpiresBy::Lease(id)) => *id,
            Some(ExpiresBy::Deadline(_)) | None => 0,
        }
    }

    /// The deadline, if any.
    pub fn deadline(&self) -> Option<&Deadline> {
        match self.ends() {
            Some(ExpiresBy::Deadline(deadline)) => Some(deadline),
            Some(ExpiresBy::Lease(_)) | None => None,
        }
    }

    /// From a lease's id, 0 for none.
    pub fn from_lease(id: i64) -> Self {
        Self((id != 0).then(|| Box::new(ExpiresBy::Lease(id))))
    }

    /// From a deadline or none.
    pub fn from_deadline(deadline: Option<Deadline>) -> Self {
        Self(deadline.map(|deadline| Box::new(ExpiresBy::Deadline(deadline))))
    }
}

/// A version of a directory entry, which only v2 sees (one-store.md M1).
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DirVersion {
    /// The revision that wrote it.
    pub revision: Revision,
    /// Its position among the writes of its revision.
    pub sub: u32,
    /// How v2 reports it.
    pub v2_event: V2Event,
    /// The directory was deleted.
    pub tombstone: bool,
    /// v2 `createdIndex`.
    pub created: Revision,
    /// v2 `modifiedIndex`, which updating a directory keeps.
    pub modified: Revision,
    /// Its deadline, if any.
    pub deadline: Option<Box<Deadline>>,
}

/// The fields that [`Chain`] needs.
pub(crate) trait Versioned {
    /// The revision that wrote it.
    fn revision(&self) -> Revision;
    /// Its position among the writes of its revision.
    fn sub(&self) -> u32;
    /// Whether it marks a deletion.
    fn is_tombstone(&self) -> bool;
    /// The length of its value, in bytes.
    fn value_len(&self) -> usize;
}

impl Versioned for DirVersion {
    fn revision(&self) -> Revision {
        self.revision
    }
    fn sub(&self) -> u32 {
        self.sub
    }
    fn is_tombstone(&self) -> bool {
        self.tombstone
    }
    fn value_len(&self) -> usize {
        0
    }
}

/// All stored versions of one key or directory.
#[derive(Clone, Debug)]
pub(crate) struct Chain<V> {
    newest: V,
    /// Older versions, oldest first. A key with only one version needs no more than a pointer here.
    /// Purged versions leave `None` at the front for a while, so that purging them one by one does
    /// not move all others each time.
    older: ThinVec<Option<V>>,
}

/// The result of [`Chain::compact`].
pub(crate) struct Compacted {
    /// No version is left.
    pub(crate) is_empty: bool,
    /// By how much [`Chain::older_bytes`] has shrunk.
    pub(crate) freed_bytes: u64,
}

impl<V: Versioned> Lifetime for Chain<V> {
    fn is_live(&self) -> bool {
        !self.newest.is_tombstone()
    }

    fn was_live(&self, revision: Revision) -> bool {
        self.live_at(revision).is_some()
    }

    fn last_transition(&self) -> Revision {
        let older = self.older.iter().rev().map_while(Option::as_ref);
        let alike =
            older.take_while(|version| version.is_tombstone() == self.newest.is_tombstone());
        alike.last().unwrap_or(&self.newest).revision()
    }

    fn value_len(&self) -> usize {
        self.newest.value_len()
    }
}

impl<V: Versioned> Chain<V> {
    pub(crate) fn new(version: V) -> Self {
        Self { newest: version, older: ThinVec::new() }
    }

    /// Adds the newest version. Returns by how much [`Self::older_bytes`] has grown.
    pub(crate) fn push(&mut self, version: V) -> u64 {
        assert!(self.newest.revision() < version.revision(), "CHAIN-1: versions of a key rise");
        let previous = core::mem::replace(&mut self.newest, version);
        let growth_bytes = self.push_bytes();
        self.older.reserve_exact(self.new_slots());
        self.older.push(Some(previous));
        growth_bytes
    }

    /// By how much the next [`Self::push`] grows [`Self::older_bytes`].
    #[inline]
    pub(crate) fn push_bytes(&self) -> u64 {
        match self.new_slots() {
            0 => 0,
            count => Self::list_bytes(self.older.len() + count) - self.older_bytes(),
        }
    }

    /// The slots that the next [`Self::push`] adds to the list.
    #[inline]
    fn new_slots(&self) -> usize {
        let len = self.older.len();
        // Doubling would leave up to half of the memory of all versions unused.
        if len == self.older.capacity() { (len / 4).max(1) } else { 0 }
    }

    /// The memory of the list of older versions, with its unused capacity, in bytes.
    #[inline]
    pub(crate) fn older_bytes(&self) -> u64 {
        Self::list_bytes(self.older.capacity())
    }

    #[inline]
    fn list_bytes(capacity: usize) -> u64 {
        const HEADER_BYTES: usize = 2 * size_of::<usize>();
        if capacity == 0 {
            return 0;
        }
        allocation_bytes(HEADER_BYTES + capacity * size_of::<Option<V>>())
    }

    /// Loads both ends of the older versions into the CPU's cache.
    #[inline]
    pub(crate) fn touch(&self) {
        black_box(self.older.last().map(Option::is_some));
    }

    /// Makes room for this many more versions.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.older.reserve_exact(count);
    }

    /// The index in `older` of the first version after `revision`.
    fn index_after(&self, revision: Revision) -> usize {
        // CHAIN-1: the versions are sorted by revision.
        self.older
            .partition_point(|slot| slot.as_ref().is_none_or(|old| old.revision() <= revision))
    }

    /// The newest version; may be a tombstone.
    pub(crate) fn newest(&self) -> &V {
        &self.newest
    }

    /// The newest version unless it is a tombstone.
    pub(crate) fn live(&self) -> Option<&V> {
        Some(&self.newest).filter(|version| !version.is_tombstone())
    }

    /// The version at `revision`; may be a tombstone.
    pub(crate) fn at(&self, revision: Revision) -> Option<&V> {
        // Most reads are of the latest revision, and never touch the older versions.
        if self.newest.revision() <= revision {
            return Some(&self.newest);
        }
        // The last version at or before `revision`. If there is none, the key did not exist yet.
        self.older[self.index_after(revision).checked_sub(1)?].as_ref()
    }

    /// The version at `revision` unless it is a tombstone.
    pub(crate) fn live_at(&self, revision: Revision) -> Option<&V> {
        self.at(revision).filter(|version| !version.is_tombstone())
    }

    /// The version written exactly at `revision`.
    pub(crate) fn written_at(&self, revision: Revision) -> Option<&V> {
        self.at(revision).filter(|version| version.revision() == revision)
    }

    pub(crate) fn written_at_mut(&mut self, revision: Revision) -> Option<&mut V> {
        if self.newest.revision() == revision {
            return Some(&mut self.newest);
        }
        let index = self.index_after(revision).checked_sub(1)?;
        self.older[index].as_mut().filter(|version| version.revision() == revision)
    }

    /// All versions, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &V> {
        self.older.iter().flatten().chain(core::iter::once(&self.newest))
    }

    /// The tombstones and the replaced versions, each with the revision that made it obsolete.
    pub(crate) fn obsolete(&self) -> impl Iterator<Item = (&V, Revision)> {
        let successors = self.iter().skip(1).map(Some).chain([None]);
        self.iter().zip(successors).filter_map(|(version, successor)| {
            let end = if version.is_tombstone() { version } else { successor? };
            Some((version, end.revision()))
        })
    }

    /// The versions after `after` and up to `last`, oldest first.
    pub(crate) fn between(&self, after: Revision, last: Revision) -> impl Iterator<Item = &V> {
        // A walk without history need not load the older versions.
        let has_older = after < self.newest.revision().previous();
        let older = if has_older { &self.older[self.index_after(after)..] } else { &[] };
        let older = older.iter().flatten();
        let newest = core::iter::once(&self.newest).filter(move |newest| newest.revision() > after);
        older.chain(newest).take_while(move |version| version.revision() <= last)
    }

    /// Returns the revision after which [`Self::compact`] keeps all versions.
    pub(crate) fn removed_up_to(&self, compacted: Revision) -> Revision {
        match self.at(compacted) {
            None => Revision::ZERO,
            // A tombstone before the compaction is removed, too: the key just does not exist.
            Some(last) if last.is_tombstone() && last.revision() < compacted => last.revision(),
            // This version stays, because reads at `compacted` see it.
            Some(last) => Revision::new(last.revision().get().saturating_sub(1)),
        }
    }

    /// Removes the versions that no read at `compacted` or later can see, and passes each to
    /// `dropped`.
    ///
    /// Keeps a tombstone exactly at `compacted`, because a watch may still start there.
    pub(crate) fn compact(
        &mut self,
        compacted: Revision,
        mut dropped: impl FnMut(&V),
    ) -> Compacted {
        let removed = self.index_after(self.removed_up_to(compacted));
        let purged = self.older[..removed].partition_point(Option::is_none);
        let versions = self.older[purged..removed].iter_mut().filter_map(Option::take);
        versions.for_each(|version| dropped(&version));
        let rest_len = self.older.len() - removed;
        let mut freed_bytes = 0;
        if removed > 0 && 2 * rest_len < self.older.capacity() {
            freed_bytes = self.older_bytes() - Self::list_bytes(rest_len);
            // A new allocation, because allocators often free nothing when one shrinks.
            let mut rest = ThinVec::with_capacity(rest_len);
            rest.extend(self.older.drain(removed..));
            self.older = rest;
        } else if removed > 0 && removed >= self.older.len() / 4 {
            // A key that is written steadily soon needs the room again.
            self.older.drain(..removed);
        }
        // The newest version cannot be taken out of the chain, so the caller removes the whole key.
        let is_empty = self.older.is_empty()
            && self.newest.is_tombstone()
            && self.newest.revision() < compacted;
        if is_empty {
            dropped(&self.newest);
        }
        Compacted { is_empty, freed_bytes }
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::*;

    impl Versioned for u64 {
        fn value_len(&self) -> usize {
            0
        }
        fn revision(&self) -> Revision {
            Revision::new(*self)
        }
        fn sub(&self) -> u32 {
            0
        }
        fn is_tombstone(&self) -> bool {
            false
        }
    }

    #[test]
    fn a_long_chain_that_is_purged_one_by_one_frees_its_memory_and_keeps_its_versions() {
        const VERSIONS: u64 = 100_000;
        let mut chain = Chain::new(1);
        let mut bytes: u64 = (2..=VERSIONS).map(|version| chain.push(version)).sum();
        assert_eq!(bytes, chain.older_bytes());
        assert!(chain.older.capacity() <= chain.older.len() * 5 / 4);
        for oldest in 2..=VERSIONS {
            let mut dropped = Vec::new();
            let compacted = chain.compact(Revision::new(oldest), |version| dropped.push(*version));
            bytes -= compacted.freed_bytes;
            assert_eq!((compacted.is_empty, bytes), (false, chain.older_bytes()));
            assert_eq!(dropped, [oldest - 1]);
            assert_eq!(chain.at(Revision::new(oldest - 1)), None);
            assert_eq!(chain.at(Revision::new(oldest)), Some(&oldest));
            assert_eq!(chain.between(Revision::ZERO, Revision::new(oldest)).count(), 1);
            assert!(chain.older.capacity() as u64 <= 2 * (VERSIONS - oldest));
        }
    }
}
