//! A leader hands over to a member with a higher `--leader-priority`.
//!
//! Priorities never decide who may lead: a member with priority 0 can be the only one with the last
//! entries, and must then win. They only break ties in an election (SUCCESSION-2), and cause
//! transfers afterwards. `raw_raft::priority` limits how often.
//!
//! PRIORITY-3: such a transfer goes only to a higher priority, and only to a member that has been
//!     healthy and current for [`STABLE_ELECTIONS`]. A leader with priority 0 does not wait.
//!
//! Source: docs/decisions/022-failover.md.

use std::collections::{BTreeMap, VecDeque};

use super::{Consensus, Effect};
use crate::clocks::{Monotonic, Now};
use crate::raw_raft::TransferReason;

/// In election timeouts.
const STABLE_ELECTIONS: u64 = 10;

/// What a leader has seen of the members with a higher priority.
#[derive(Debug, Default)]
pub(super) struct Preferred {
    /// The commit index at each tick of the last half election timeout, oldest first.
    commits: VecDeque<u64>,
    /// Since when each of them has been healthy and current.
    since: BTreeMap<u64, Monotonic>,
}

impl Consensus {
    /// Withdraws this member's priority while it would be a bad leader.
    pub(super) fn update_priority(&mut self, now: Now) {
        let is_stopping = self.stop.is_some() || self.leadership.hand_over.is_some();
        let is_slow = self.is_stalled() || self.has_slow_disk(now);
        let is_fit = !is_stopping && !is_slow && self.repair.quarantine.is_none();
        self.raft.priorities.local = is_fit.then_some(self.priority);
    }

    /// Called once per tick.
    pub(super) fn follow_priorities(&mut self, now: Now, out: &mut Vec<Effect>) {
        let mut preferred = std::mem::take(&mut self.preferred);
        if !self.leads() || self.raft.is_transferring() {
            return;
        }
        preferred.commits.push_back(self.raft.committed());
        if preferred.commits.len() as u64 * self.tick_ms > self.max_silence_ms() {
            preferred.commits.pop_front();
        }
        let priorities = &self.raft.priorities;
        // A distant member never has the newest commit under load.
        let mut members = self.successors_with(now, preferred.commits[0]);
        members.retain(|id| priorities.of(*id) > Some(self.priority));
        preferred.since.retain(|id, _| members.contains(id));
        let wait_ms = if self.priority == 0 { 0 } else { STABLE_ELECTIONS * self.election_ms };
        members.retain(|id| {
            let since = preferred.since.entry(*id).or_insert(now.monotonic);
            now.monotonic.0 >= since.0 + wait_ms
                && priorities.may_transfer(now.monotonic, self.member, *id)
        });
        self.preferred = preferred;
        if let Some(&to) = members.first() {
            assert!(
                self.raft.priorities.of(to) > Some(self.priority),
                "PRIORITY-3: leadership moves only to a higher priority"
            );
            out.push(Effect::PriorityTransfer { to });
            self.raft.transfer(to, TransferReason::Priority);
        }
    }
}
