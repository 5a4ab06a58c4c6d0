//! The snapshot of one store, as `node::reader::hold` takes it. The store may be compacted, deleted
//! or replaced meanwhile, and its values may move.

use quorate_member::{Hold, HoldPurpose};
use quorate_store::{Key, Revision, Store, StoreId, Values};

use super::SimMember;
use crate::compare::everything;

/// A snapshot in progress, with the keys and values that it must find.
pub(super) struct Snapshot {
    store: StoreId,
    revision: Revision,
    expected: Vec<(Key, Revision, Vec<u8>)>,
    /// A value was corrupted meanwhile. Nobody repairs it if its store is deleted.
    pub(super) may_be_corrupt: bool,
    _hold: Hold,
}

impl SimMember {
    /// Begins a snapshot, unless one is in progress or the store does not exist.
    pub(crate) fn begin_snapshot(&mut self, id: StoreId) {
        let store = self.state_machine.state().get(id);
        let Some(store) = store.filter(|_| self.snapshot.is_none()) else {
            return;
        };
        self.snapshot = Some(Snapshot {
            store: id,
            revision: store.revision(),
            expected: contents(store, store.revision(), &self.values),
            may_be_corrupt: false,
            _hold: self.state_machine.hold(HoldPurpose::Snapshot(id)),
        });
    }

    /// Ends the snapshot, if there is one. Returns whether it was compared, and its revision was
    /// compacted or its store deleted.
    ///
    /// # Panics
    /// If `is_checked`, and the store no longer has what it had at the beginning.
    pub(crate) fn end_snapshot(&mut self, is_checked: bool) -> bool {
        let Some(snapshot) = self.snapshot.take() else {
            return false;
        };
        let is_checked = is_checked && !snapshot.may_be_corrupt;
        let (id, revision) = (snapshot.store, snapshot.revision);
        let state = self.state_machine.state();
        let store = state.get_walked(id).expect("a walked store is not freed");
        if is_checked {
            let found = contents(store, revision, &self.values);
            assert_eq!(found, snapshot.expected, "the snapshot of {id:?}");
        }
        let is_outdated = state.get(id).is_none_or(|store| store.oldest() > revision);
        is_checked && is_outdated
    }
}

fn contents(
    store: &Store,
    revision: Revision,
    values: &dyn Values,
) -> Vec<(Key, Revision, Vec<u8>)> {
    store
        .scan(&everything(), revision)
        .map(|row| {
            let value = row.version.read(row.key, values);
            let value = value.expect("its segment is kept").into_owned();
            (row.key.clone(), row.version.revision, value)
        })
        .collect()
}
