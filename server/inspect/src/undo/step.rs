//! The writes of one call, and the transactions that they become.

use bytes::Bytes;
use quorate_history::Difference;
use quorate_store::command::{Compare, Op, Operand, Txn, UndoMark};
use quorate_store::tree::View;
use quorate_store::{Store, wire};

/// The writes of consecutive keys.
#[derive(Default)]
pub(super) struct Step {
    pub(super) writes: Vec<KeyWrite>,
}

/// The write of one key.
pub(super) struct KeyWrite {
    /// Requires the version that was shown (UNDO-1).
    pub(super) condition: Compare,
    pub(super) operation: Op,
    /// The key was changed again before the preview.
    pub(super) is_conflict: bool,
    is_for_v2: bool,
    /// It needs a directory with a TTL (UNDO-2).
    needs_expiring_directory: bool,
}

wire! { struct Step { writes } }
wire! {
    struct KeyWrite { condition, operation, is_conflict, is_for_v2, needs_expiring_directory }
}

impl KeyWrite {
    pub(super) fn new(difference: &Difference) -> Self {
        Self {
            condition: difference.condition(),
            operation: difference.operation(),
            is_conflict: difference.details.changed_again > 0,
            is_for_v2: difference.is_from_v2,
            needs_expiring_directory: difference.needs_expiring_directory,
        }
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.condition.range.start
    }

    /// Whether the key no longer has the version that was shown.
    pub(super) fn has_changed(&self, store: &Store) -> bool {
        let now = store.live_version(self.key());
        self.condition.operand != Operand::Mod(now.map_or(0, |now| now.revision().to_wire()))
    }
}

impl Step {
    /// Whether one of its keys would no longer expire with its directory.
    pub(super) fn has_lost_directory(&self, store: &Store) -> bool {
        let view = View::new(store, store.revision());
        let mut writes = self.writes.iter().filter(|write| write.needs_expiring_directory);
        !writes.all(|write| view.expires_with_directory(write.key()))
    }

    /// The writes of each transaction: one for each key of v2 (UNDO-9), and one for all others.
    pub(super) fn groups(&self) -> Vec<Vec<&KeyWrite>> {
        let (v2_writes, others): (Vec<_>, Vec<_>) =
            self.writes.iter().partition(|write| write.is_for_v2);
        let mut groups: Vec<_> = v2_writes.into_iter().map(|write| vec![write]).collect();
        if !others.is_empty() {
            groups.push(others);
        }
        groups
    }
}

/// The transaction of a group. If a key has changed, it writes nothing, or with `keeps_newer` only
/// the other keys: each write is then a nested transaction with its own condition.
pub(super) fn transaction(writes: &[&KeyWrite], mark: UndoMark, keeps_newer: bool) -> Txn {
    let is_for_v2 = writes.iter().all(|write| write.is_for_v2);
    let mut txn = Txn { undo: Some(UndoMark { is_for_v2, ..mark }), ..Txn::default() };
    for write in writes {
        let condition = write.condition.clone();
        let operation = write.operation.clone();
        if keeps_newer {
            let nested =
                Txn { compare: vec![condition], success: vec![operation], ..Txn::default() };
            txn.success.push(Op::Txn(Box::new(nested)));
        } else {
            txn.compare.push(condition);
            txn.success.push(operation);
        }
    }
    txn
}
