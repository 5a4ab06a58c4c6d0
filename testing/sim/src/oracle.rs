//! The test oracle: every committed entry, and the requests and responses of clients. Members are
//! checked against it.
//!
//! It survives a member's death, and is copied for each possible outcome of a disk crash.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_log::EntryAt;
use quorate_member::Committed;
use quorate_store::{KeyRange, Outcome};

use crate::compare::everything;
use crate::ledger::{Ledger, NewCommand};
use crate::member::{ALONE, RecoveredState, SimMember, first_member};
use crate::requests::Requests;
use crate::watchers::{self, Watcher};
use crate::workload::PAIR;

#[derive(Clone, Debug)]
pub(crate) struct Oracle {
    pub(crate) ledger: Ledger,
    /// The position of every committed entry in the member's log.
    positions: BTreeMap<u64, EntryAt>,
    pub(crate) requests: Requests,
    pub(crate) watchers: Vec<Watcher>,
}

impl Default for Oracle {
    fn default() -> Self {
        let ledger = Ledger::new(vec![first_member(ALONE)]);
        let one = KeyRange::point(Bytes::from_static(PAIR[0].as_bytes()));
        let keys = [everything(), one].map(|range| Watcher::of_keys(range, 1));
        let trees = ["/t", "/t/d", "/t/d/in"].map(|path| Watcher::of_tree(path, 1));
        let watchers = keys.into_iter().chain(trees).collect();
        Self { ledger, positions: BTreeMap::new(), requests: Requests::default(), watchers }
    }
}

impl Oracle {
    /// Checks an applied entry. Returns its command if it is new.
    pub(crate) fn committed(
        &mut self,
        entry: &Committed,
        outcome: Option<&Outcome>,
        now_ms: u64,
    ) -> Option<NewCommand> {
        let (index, place) = (entry.index, entry.location.expect("it commits alone"));
        let known = *self.positions.entry(index).or_insert(place);
        assert_eq!(place, known, "P1: entry {index} has moved");
        self.ledger.applied(ALONE, entry, outcome, now_ms, &mut self.requests)
    }

    /// Checks what a member recovered from its disk, and records entries that were committed
    /// unseen.
    pub(crate) fn reopened(&mut self, found: &RecoveredState, now_ms: u64) {
        let last = found.entries.last().map_or(found.start, |entry| entry.index);
        let applied = self.ledger.last_index();
        assert!(
            last >= applied,
            "P1: entries up to {applied} were applied, the log ends at {last}"
        );
        let upto = found.applied.max(applied);
        for entry in found.entries.iter().filter(|entry| entry.index <= upto) {
            self.committed(entry, None, now_ms);
        }
    }

    /// Restarts the lease timers for a single member that has just started: with the remaining time
    /// if the log has it, otherwise with the full TTL.
    pub(crate) fn leads_from(&mut self, now_ms: u64, cluster_ms: u64) {
        for lease in self.ledger.model.leases.values_mut() {
            lease.ends = 0;
            match lease.logged {
                Some(ends) => lease.ends = now_ms + ends.saturating_sub(cluster_ms),
                None => lease.renewed(now_ms),
            }
        }
    }

    pub(crate) fn is_caught_up(&self, member: &SimMember) -> bool {
        member.state_machine.applied().0 >= self.ledger.last_index()
    }

    pub(crate) fn renewed(&mut self, id: i64, now_ms: u64) {
        let lease = self.ledger.model.leases.get_mut(&id);
        lease.expect("only what exists is renewed").renewed(now_ms);
    }

    /// Delivers the events of up to `max` changes to each watcher.
    pub(crate) fn poll_watchers(&mut self, member: &SimMember, max: usize) -> usize {
        let (store, values, model) =
            (member.state_machine.store(), &member.values, &self.ledger.model);
        self.watchers.iter_mut().map(|watcher| watcher.poll(store, values, model, max)).sum()
    }

    /// Compares the complete retained history with the model, and the state with the ledger's.
    pub(crate) fn check_all(&mut self, member: &SimMember) {
        let (model, values) = (&self.ledger.model, &member.values);
        let store = member.state_machine.store();
        watchers::replay(store, values, model, model.oldest().max(1));
        self.ledger.check_full_state(member);
        let state = member.state_machine.state();
        let values = member.logged().into_iter();
        let needed: BTreeSet<u32> = values.map(|value| value.at.segment).collect();
        let last = self.positions.values().next_back();
        for segment in 0..=last.map_or(0, |place| place.segment) {
            let is_needed = needed.contains(&segment);
            assert_eq!(
                state.bytes_by_segment().contains_key(&segment),
                is_needed,
                "segment {segment}"
            );
        }
    }
}
