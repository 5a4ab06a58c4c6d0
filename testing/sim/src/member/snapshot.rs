//! A snapshot, as `node::reader::hold` takes it. Its revision may be compacted meanwhile, and its
//! values may move.

use quorate_member::{Hold, HoldPurpose};
use quorate_store::{Key, Revision, Store, Values};

use super::SimMember;
use crate::compare::everything;

/// A snapshot in progress, with the keys and values that it must find.
pub(super) struct Snapshot {
    revision: Revision,
    expected: Vec<(Key, Revision, Vec<u8>)>,
    /// A value was corrupted meanwhile. Nobody repairs it once it is compacted.
    pub(super) may_be_corrupt: bool,
    _hold: Hold,
}

impl SimMember {
    /// Begins a snapshot, instead of any earlier one.
    pub(crate) fn begin_snapshot(&mut self) {
        let store = self.state_machine.store();
        self.snapshot = Some(Snapshot {
            revision: store.revision(),
            expected: contents(store, store.revision(), &self.values),
            may_be_corrupt: false,
            _hold: self.state_machine.hold(HoldPurpose::Snapshot),
        });
    }

    /// Ends the snapshot, if there is one. Returns whether it was compared, and its revision was
    /// compacted.
    ///
    /// # Panics
    /// If `is_checked`, and the store no longer has what it had at the beginning.
    pub(crate) fn end_snapshot(&mut self, is_checked: bool) -> bool {
        let Some(snapshot) = self.snapshot.take() else {
            return false;
        };
        if !is_checked || snapshot.may_be_corrupt {
            return false;
        }
        let store = self.state_machine.store();
        let found = contents(store, snapshot.revision, &self.values);
        assert_eq!(found, snapshot.expected, "the snapshot at revision {}", snapshot.revision);
        store.oldest() > snapshot.revision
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
            (row.key.clone(), row.version.revision(), value)
        })
        .collect()
}
