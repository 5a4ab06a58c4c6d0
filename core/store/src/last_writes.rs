//! Finds out whether one state can be a later state of another one, without their logs.

use alloc::vec::Vec;

use crate::digest::of_key;
use crate::{Key, KeyVersion, Revision, Store};

/// The number of writes that are compared.
const WRITES: usize = 1_024;

/// The newest writes of a store, as far as its history has them.
#[derive(Clone, Debug, Default)]
pub struct LastWrites(Vec<Write>);

#[derive(Clone, Debug)]
struct Write {
    key: Key,
    revision: Revision,
    digest: u64,
}

impl LastWrites {
    /// Takes them from a store. A mirror has none: its revisions are its source's.
    pub fn of(store: &Store) -> Self {
        if store.mirror().is_some() {
            return Self::default();
        }
        let first = store.revision_at(store.history_len().saturating_sub(WRITES));
        let changes = store.changes(first.unwrap_or(store.revision())).take(2 * WRITES);
        let applied = changes.filter(|change| change.revision <= store.revision());
        let writes = applied.filter_map(|change| {
            let digest = of_key(change.key, store.version_written_at(change.key, change.revision)?);
            Some(Write { key: change.key.clone(), revision: change.revision, digest })
        });
        Self(writes.collect())
    }

    /// Whether `later` proves that one of these writes is not in its past. It proves nothing about
    /// a key that it has changed again since, and whose history it has compacted.
    pub fn are_missing_from(&self, later: &Store) -> bool {
        later.mirror().is_none() && self.0.iter().any(|write| write.is_missing_from(later))
    }
}

impl Write {
    fn is_missing_from(&self, store: &Store) -> bool {
        let differs = |version: &KeyVersion| of_key(&self.key, version) != self.digest;
        if self.revision > store.oldest() {
            store.version_written_at(&self.key, self.revision).is_none_or(differs)
        } else {
            let live = store.live_version(&self.key);
            live.is_some_and(|live| live.revision() <= self.revision && differs(live))
        }
    }
}
