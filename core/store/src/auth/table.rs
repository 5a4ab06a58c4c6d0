//! Users or roles by name, with the digest and the sizes of their rows.

use alloc::sync::Arc;
use core::cmp::Ordering;

use xxhash_rust::xxh3::Xxh3Default;

use super::set::{Item, Set};
use crate::allocation::shared_bytes;

/// A user or a role.
pub trait Row: Clone + Eq {
    /// Emits its row in parts: docs/formats/state.md.
    fn encode_row(&self, name: &str, out: &mut impl FnMut(&[u8]));

    /// The memory that it refers to, with its part of the indexes, in bytes.
    fn memory_bytes(&self) -> u64;

    /// The auth revision at which its password was set; 0 for a role.
    fn since(&self) -> u64 {
        0
    }
}

/// Users or roles by name. Its clones share them.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Table<V: Row> {
    /// The sum of the digests of the rows. A sum does not depend on the order of changes, and a row
    /// can be subtracted again.
    pub(super) digest: u64,
    /// The length of the rows, which counts against the quota.
    pub(super) row_bytes: u64,
    pub(super) memory_bytes: u64,
    pub(super) entries: Set<Entry<V>>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Entry<V> {
    /// First, so that comparing two versions of an entry rarely looks at their values.
    digest: u64,
    pub(super) row_bytes: u64,
    pub(super) name: Arc<str>,
    pub(super) value: V,
}

impl<V: Row> Table<V> {
    /// The number of users or roles.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The user or role of this name.
    pub fn get(&self, name: &str) -> Option<&V> {
        self.entry(name).map(|entry| &entry.value)
    }

    /// Whether there is one of this name.
    pub fn contains_key(&self, name: &str) -> bool {
        self.entry(name).is_some()
    }

    /// All, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.entries.iter().map(|entry| (&*entry.name, &entry.value))
    }

    /// The names, in order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| name)
    }

    /// The length of the row of `name` in bytes; 0 if there is none.
    pub fn row_bytes_of(&self, name: &str) -> u64 {
        self.entry(name).map_or(0, |entry| entry.row_bytes)
    }

    /// The memory of an entry without that of its value, in bytes.
    pub(super) fn entry_bytes(name: &str) -> u64 {
        Set::<Entry<V>>::NODE_BYTES + shared_bytes(name.len())
    }

    /// The stored name, or a new one.
    pub(super) fn shared_name(&self, name: &str) -> Arc<str> {
        self.entry(name).map_or_else(|| name.into(), |entry| entry.name.clone())
    }

    /// Replaces or removes an entry, and returns its previous value.
    pub(super) fn set(&mut self, name: &Arc<str>, value: Option<V>) -> Option<V> {
        let old = match value {
            Some(value) => {
                let entry = Entry::new(name.clone(), value);
                self.digest = self.digest.wrapping_add(entry.digest);
                self.row_bytes += entry.row_bytes;
                self.memory_bytes += Self::entry_bytes(name) + entry.value.memory_bytes();
                self.entries.insert(entry)?
            }
            None => self.entries.remove(|entry| name.cmp(&entry.name))?,
        };
        self.digest = self.digest.wrapping_sub(old.digest);
        self.row_bytes -= old.row_bytes;
        self.memory_bytes -= Self::entry_bytes(name) + old.value.memory_bytes();
        let has_totals = self.digest != 0 || self.row_bytes != 0 || self.memory_bytes != 0;
        assert_eq!(has_totals, !self.is_empty(), "the totals are those of all rows");
        Some(old.value)
    }

    fn entry(&self, name: &str) -> Option<&Entry<V>> {
        self.entries.get(|entry| name.cmp(&entry.name))
    }
}

impl<V: Row> Entry<V> {
    /// The format defines the digest as a hash of the whole row, and members compare it after each
    /// log entry. So this is the one step of a change that takes time in proportion to the row.
    fn new(name: Arc<str>, value: V) -> Self {
        let mut hasher = Xxh3Default::new();
        let mut row_bytes = 0;
        value.encode_row(&name, &mut |part| {
            hasher.update(part);
            row_bytes += part.len() as u64;
        });
        Self { digest: hasher.digest(), row_bytes, name, value }
    }
}

impl<V: Row> Item for Entry<V> {
    /// The latest [`Row::since`].
    type Summary = u64;

    fn order(&self, other: &Self) -> Ordering {
        self.name.cmp(&other.name)
    }

    fn summarize(&self, left: Option<&u64>, right: Option<&u64>) -> u64 {
        left.into_iter().chain(right).copied().fold(self.value.since(), u64::max)
    }
}
