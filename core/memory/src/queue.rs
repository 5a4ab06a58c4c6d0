//! The calls of one owner that wait for memory.

use alloc::collections::BTreeMap;

use crate::hold::{HoldId, PendingClaim};
use crate::size_tree::SizeTree;

/// The sizes of the claims, oldest hold first.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// Those that later ones may pass, because their turn has ended.
    passable: SizeTree<HoldId>,
    /// The others. Only the first of them can be granted.
    in_turn: BTreeMap<HoldId, u64>,
}

impl Queue {
    pub(crate) fn add(&mut self, id: HoldId, waiter: PendingClaim) {
        if waiter.turn_end_ms.is_some() {
            self.in_turn.insert(id, waiter.claim.bytes);
        } else {
            self.passable.insert(id, waiter.claim.bytes);
        }
    }

    pub(crate) fn remove(&mut self, id: HoldId) {
        if self.in_turn.remove(&id).is_none() {
            self.passable.remove(id);
        }
    }

    pub(crate) fn oldest(&self) -> Option<HoldId> {
        self.passable.first_fit(u64::MAX).or_else(|| self.in_turn.keys().next().copied())
    }

    /// The size of the claim that keeps later ones back.
    pub(crate) fn turn_bytes(&self) -> Option<u64> {
        self.in_turn.values().next().copied()
    }

    pub(crate) fn min_passable_bytes(&self) -> Option<u64> {
        self.passable.min_bytes()
    }

    /// The size of the largest claim that no other one keeps back.
    pub(crate) fn max_bytes(&self) -> Option<u64> {
        self.passable.max_bytes().max(self.turn_bytes())
    }

    /// The claim to grant if `room_bytes` are free.
    pub(crate) fn next(&self, room_bytes: u64) -> Option<HoldId> {
        if let Some(id) = self.passable.first_fit(room_bytes) {
            return Some(id);
        }
        let (id, bytes) = self.in_turn.first_key_value()?;
        (*bytes <= room_bytes).then_some(*id)
    }
}
