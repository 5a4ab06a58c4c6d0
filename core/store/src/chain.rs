//! The versions of one key or directory.
//!
//! CHAIN-1: revisions increase strictly along a chain: a key or directory has at most one version
//! per revision.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::map::Lifetime;
use crate::{
    BytesError, ClusterTime, CorruptValue, Key, Revision, UnixMs, Value, ValueError, Values,
};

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
}

impl V2Event {
    /// A change with its own v2 event.
    pub const fn visible(action: Action) -> Self {
        Self { action, covered: false, refresh: false }
    }

    /// A change without a v2 event.
    pub const fn covered(action: Action) -> Self {
        Self { action, covered: true, refresh: false }
    }

    /// The event of a v3 write, after which its key has the version `count`.
    pub const fn of_count(count: u64) -> Self {
        Self::visible(match count {
            0 => Action::Delete,
            1 => Action::Create,
            _ => Action::Update,
        })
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

/// A version of a key. v2 shows the key as a file if its name is a valid path.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeyVersion {
    /// The revision that wrote it (v3 `mod_revision`, v2 `modifiedIndex`).
    pub revision: Revision,
    /// The revision that created the key, also in its tombstone.
    pub create: Revision,
    /// Writes since the creation, from 1; 0 for a tombstone.
    pub count: u64,
    /// Its position among the writes of its revision.
    pub sub: u32,
    /// How v2 reports it.
    pub v2_event: V2Event,
    /// The value; empty in a tombstone.
    pub value: Value,
    /// Its lease or deadline.
    pub expiry: Expiry,
}

impl KeyVersion {
    /// Calls [`Values::prefetch`] if the value is in the log.
    pub fn prefetch(&self, values: &dyn Values) {
        if let Value::Logged(at) = &self.value {
            values.prefetch(at);
        }
    }

    /// Reads the value and checks its CRC. `key` is used for the error.
    ///
    /// # Errors
    /// [`ValueError`].
    #[inline]
    pub fn read<'a>(
        &'a self,
        key: &[u8],
        values: &'a dyn Values,
    ) -> Result<Cow<'a, [u8]>, ValueError> {
        let at = match &self.value {
            // An inline value needs no disk, and has no checksum of its own.
            Value::Inline(bytes) => return Ok(Cow::Borrowed(bytes)),
            Value::Unsynced(value) => return Ok(Cow::Borrowed(&value.bytes)),
            Value::Logged(at) => *at,
        };
        match values.read(&at) {
            // The checksum is verified at every read: the disk may have changed the bytes since the
            // last.
            Ok(bytes) if Value::verifies(&at, &bytes) => Ok(bytes),
            Err(BytesError::NotResident) => Err(ValueError::NotResident(at)),
            Ok(_) | Err(BytesError::Missing) => {
                let key = Key::from(key);
                let revision = self.revision;
                let corrupt = CorruptValue { key, revision, at };
                // Report it, so that the owner can fetch an intact copy from another member
                // (promise P6).
                values.corrupt(&corrupt);
                Err(ValueError::Corrupt(Box::new(corrupt)))
            }
        }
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
}

impl Versioned for KeyVersion {
    fn revision(&self) -> Revision {
        self.revision
    }
    fn sub(&self) -> u32 {
        self.sub
    }
    fn is_tombstone(&self) -> bool {
        self.count == 0
    }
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
}

/// All stored versions of one key or directory.
#[derive(Clone, Debug)]
pub(crate) struct Chain<V> {
    newest: V,
    /// Older versions, oldest first. Boxed, so that a key with only one version needs no more than
    /// a pointer here.
    #[allow(clippy::box_collection)]
    older: Option<Box<VecDeque<V>>>,
}

impl<V: Versioned> Lifetime for Chain<V> {
    fn is_live(&self) -> bool {
        !self.newest.is_tombstone()
    }

    fn was_live(&self, revision: Revision) -> bool {
        self.live_at(revision).is_some()
    }

    fn last_transition(&self) -> Revision {
        let older = self.older.as_deref().into_iter().flatten().rev();
        let alike =
            older.take_while(|version| version.is_tombstone() == self.newest.is_tombstone());
        alike.last().unwrap_or(&self.newest).revision()
    }
}

impl<V: Versioned> Chain<V> {
    pub(crate) fn new(version: V) -> Self {
        Self { newest: version, older: None }
    }

    pub(crate) fn push(&mut self, version: V) {
        assert!(self.newest.revision() < version.revision(), "CHAIN-1: versions of a key rise");
        let previous = core::mem::replace(&mut self.newest, version);
        let older = self.older.get_or_insert_default();
        if older.len() == older.capacity() {
            // The default capacity, four, is more than most keys need.
            older.reserve_exact((older.len() / 2).max(1));
        }
        older.push_back(previous);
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
        let older = self.older.as_deref()?;
        // The last version at or before `revision`. If there is none, the key did not exist yet.
        let count = older.partition_point(|version| version.revision() <= revision);
        older.get(count.checked_sub(1)?)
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
        let older = self.older.as_deref_mut()?;
        // CHAIN-1: the versions are sorted by revision.
        let at = older.binary_search_by_key(&revision, V::revision).ok()?;
        older.get_mut(at)
    }

    /// All versions, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &V> {
        self.older.as_deref().into_iter().flatten().chain(core::iter::once(&self.newest))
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
        let older = self.older.as_deref().map(|older| {
            let start = older.partition_point(|version| version.revision() <= after);
            older.range(start..)
        });
        let newest = core::iter::once(&self.newest).filter(move |newest| newest.revision() > after);
        let rest = older.into_iter().flatten().chain(newest);
        rest.take_while(move |version| version.revision() <= last)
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
    /// Returns whether nothing is left. Keeps a tombstone exactly at `compacted`, because a watch
    /// may still start there.
    pub(crate) fn compact(&mut self, compacted: Revision, mut dropped: impl FnMut(&V)) -> bool {
        if let Some(older) = self.older.as_deref_mut() {
            let visible = older.partition_point(|version| version.revision() <= compacted);
            let mut removed_count = visible;
            // The last version at or before `compacted` stays. It may be the newest one.
            if self.newest.revision() > compacted && visible > 0 {
                let last = &older[visible - 1];
                // An old tombstone is not needed: reads find nothing with or without it.
                let is_old_tombstone = last.is_tombstone() && last.revision() < compacted;
                if !is_old_tombstone {
                    removed_count -= 1;
                }
            }
            assert!(removed_count <= visible, "newer versions than `compacted` stay");
            older.drain(..removed_count).for_each(|version| dropped(&version));
            if older.is_empty() {
                self.older = None;
            } else if older.capacity() > 4 * older.len() {
                // Release the memory of a key that once had many versions.
                older.shrink_to_fit();
            }
        }
        // The newest version cannot be taken out of the chain, so the caller removes the whole key.
        let is_empty = self.older.is_none()
            && self.newest.is_tombstone()
            && self.newest.revision() < compacted;
        if is_empty {
            dropped(&self.newest);
        }
        is_empty
    }
}
