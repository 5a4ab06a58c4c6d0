//! Loads the index of several keys into the CPU's cache before they are used. No result depends on
//! it.

use alloc::vec::Vec;

use super::Store;
use crate::map::touch_key;
use crate::{Change, Position};

/// A smaller index stays in the cache anyway.
const MIN_KEYS: usize = 8 << 10;

impl Store {
    /// How many keys to prefetch at once. A CPU can wait for about as many loads.
    pub const PREFETCH_KEYS: usize = 32;

    /// Speeds up reads and writes of the first [`Self::PREFETCH_KEYS`] of these keys.
    pub fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        if self.keys.len() < MIN_KEYS {
            return;
        }
        for chain in self.keys.prefetch(keys.take(Self::PREFETCH_KEYS)) {
            chain.touch();
        }
    }

    /// The same for the keys of the changes from this position on.
    pub fn prefetch_changes(&self, from: Position) {
        self.prefetch_history(self.history.index_of(from));
    }

    /// `index` counts from the oldest change.
    pub(super) fn prefetch_history(&self, index: usize) {
        if self.keys.len() < MIN_KEYS {
            return;
        }
        let changes: Vec<Change<'_>> =
            self.history.range(index).take(Self::PREFETCH_KEYS).collect();
        changes.iter().for_each(|change| touch_key(change.key));
        self.prefetch_keys(changes.iter().map(|change| &change.key[..]));
    }
}
