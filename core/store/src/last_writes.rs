//! Finds out whether one state can be a later state of another one, without their logs.

use alloc::vec::Vec;

use crate::digest::of_key;
use crate::{Key, KeyVersion, ReplicatedState, Revision, Store, StoreId};

/// The number of writes that are compared in the default store, and in each other one.
const DEFAULT_WRITES: usize = 1_024;
const TENANT_WRITES: usize = 16;

/// The newest writes of each store of a state, as far as its history has them.
#[derive(Clone, Debug, Default)]
pub struct LastWrites(Vec<Write>);

#[derive(Clone, Debug)]
struct Write {
    store: StoreId,
    key: Key,
    revision: Revision,
    digest: u64,
}

impl LastWrites {
    /// Takes them from a state. Skips copies in progress, whose revisions are their source's.
    pub fn of(state: &ReplicatedState) -> Self {
        let mut writes = Vec::new();
        for (id, store) in state.stores(StoreId::DEFAULT).filter(|(_, store)| is_own(store)) {
            let count = if id == StoreId::DEFAULT { DEFAULT_WRITES } else { TENANT_WRITES };
            let first = store.revision_at(store.history_len().saturating_sub(count));
            let changes = store.changes(first.unwrap_or(store.revision())).take(2 * count);
            let applied = changes.filter(|change| change.revision <= store.revision());
            writes.extend(applied.filter_map(|change| {
                let (key, revision) = (change.key.clone(), change.revision);
                let digest = of_key(&key, store.version_written_at(&key, revision)?);
                Some(Write { store: id, key, revision, digest })
            }));
        }
        Self(writes)
    }

    /// Whether `later` proves that one of these writes is not in its past. It proves nothing about
    /// a key that it has changed again since, and whose history it has compacted.
    pub fn are_missing_from(&self, later: &ReplicatedState) -> bool {
        self.0.iter().any(|write| {
            let store = later.get(write.store).filter(|store| is_own(store));
            store.is_some_and(|store| write.is_missing_from(store))
        })
    }
}

impl Write {
    fn is_missing_from(&self, store: &Store) -> bool {
        let differs = |version: &KeyVersion| of_key(&self.key, version) != self.digest;
        if self.revision > store.oldest() {
            store.version_written_at(&self.key, self.revision).is_none_or(differs)
        } else {
            let live = store.live_version(&self.key);
            live.is_some_and(|live| live.revision <= self.revision && differs(live))
        }
    }
}

fn is_own(store: &Store) -> bool {
    store.is_time_running() && store.mirror().is_none()
}
