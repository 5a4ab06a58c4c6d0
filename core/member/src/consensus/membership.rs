//! What a leader knows about the other members' health, and how it shrinks the cluster to its size.
//!
//! JOIN-4: a shrink removes one member at a time, and only if the others have a live quorum.

use quorate_planted::{planted, test_assert};
use quorate_store::command::Operation;
use quorate_store::{MemberChange, MemberInfo, Role};

use super::Consensus;
use super::leadership::Decision;
use crate::clocks::{Monotonic, Now};
use crate::conf::ClusterView;
use crate::ordinal::split_ordinal;
use crate::raw_raft::TransferReason;

/// Election timeouts for which a member must be silent before a server of its name replaces it.
const SILENT_ELECTIONS: u64 = 3;
/// The same before a replica is removed. It joins again by itself if it returns.
const GONE_ELECTIONS: u64 = 300;

impl Consensus {
    /// Decides about a membership change that would become entry `index`. `is_internal` means
    /// that the leader has proposed it: no operator watches that, so the check is always strict.
    pub(super) fn decide_change(
        &mut self,
        now: Now,
        id: u64,
        change: &MemberChange,
        index: u64,
        is_internal: bool,
    ) -> Decision {
        test_assert!(
            change.is_self_report() || !self.leadership.is_change_in_flight(self.applied),
            "RAFT-4, JOIN-4: a change is checked only after the previous one is applied"
        );
        let (result, mut needs_probe) = self.with_view(now, |view| {
            let mut view = *view;
            if is_internal {
                view.is_strict = true;
            }
            if planted!(ShrinksBelowQuorum) && is_internal {
                view.is_strict = false;
            }
            // A change needs a probe if it would be refused while no disk works.
            let all_hung = ClusterView { probe_index: u64::MAX, ..view };
            (view.check(id, change), all_hung.check(id, change).is_err())
        });
        if planted!(RemovesBesideHungDisk) {
            needs_probe = false;
        }
        self.leadership.decide_change(now, result, needs_probe, index, self.election_ms)
    }

    /// Runs a check of a membership change. Valid only on the leader.
    pub(super) fn with_view<T>(&self, now: Now, check: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        test_assert!(
            self.raft.is_leader(),
            "JOIN-4: only the leader knows whether a quorum is live"
        );
        let others = self.members.iter().map(|member| member.id);
        let others = others.filter(|id| *id != self.member);
        let is_active = |id: &u64| self.heard_from(now, *id) && !self.down.contains(id);
        check(&ClusterView {
            local_id: self.member,
            members: &self.members,
            active: &others.clone().filter(is_active).collect::<Vec<_>>(),
            silent: &others.filter(|id| self.is_silent(*id, SILENT_ELECTIONS)).collect::<Vec<_>>(),
            progress: &self.raft.progress(),
            probe_index: self.leadership.probe.index,
            synced_index: self.raft.last_synced(),
            last_index: self.raft.last_index(),
            is_strict: self.is_strict,
        })
    }

    /// Replaces the members, and forgets the connections of those that were removed.
    pub(super) fn set_members(&mut self, members: &[MemberInfo]) {
        for old in std::mem::replace(&mut self.members, members.to_vec()) {
            if members.iter().all(|member| member.id != old.id) {
                self.formats.peers.remove(&old.id);
                self.last_contact.remove(&old.id);
                self.down.remove(&old.id);
            }
        }
    }

    /// Measured up to the last tick: this process may have been suspended since.
    fn is_silent(&self, member: u64, elections: u64) -> bool {
        self.leadership.watched_since.get(&member).is_some_and(|watched| {
            let since =
                self.last_contact.get(&member).map_or(watched, |contact| contact.max(watched));
            self.last_tick >= since.0 + elections * self.election_ms
        })
    }

    /// Whether a membership change that is proposed now would be the next one.
    fn may_change_members(&self) -> bool {
        !self.leadership.is_change_in_flight(self.applied)
            && !self.leadership.is_change_queued()
            && !self.raft.is_transferring()
    }

    /// Removes a replica that has been silent for long, if the members have `--join`.
    pub(super) fn remove_gone_replica(&mut self, now: Now) {
        let mut replicas = self.members.iter().filter(|member| member.role == Role::Replica);
        if let Some(gone) = replicas.find(|replica| self.is_silent(replica.id, GONE_ELECTIONS))
            && self.size.is_some()
            && self.may_change_members()
        {
            let id = gone.id;
            let change = MemberChange::Remove;
            self.leadership.propose_internal(now, &Operation::Member { id, change });
        }
    }

    /// Removes the member with the highest name while the cluster is above its size. That is the
    /// one that a `StatefulSet` deletes first.
    pub(super) fn shrink(&mut self, now: Now) {
        let voting = self.members.iter().filter(|member| member.role.is_voting());
        if self.size.is_none_or(|size| voting.clone().count() <= size as usize) {
            return;
        }
        // The removal must be the next change, or it might be applied to a smaller cluster.
        if !self.may_change_members() {
            return;
        }
        let mut voting: Vec<_> = voting.collect();
        voting.sort_by_key(|member| rank(member));
        let id = voting.last().expect("more members than the size").id;
        let mut keeps_quorum = self.with_view(now, |view| view.check_remove(id)).is_ok();
        if planted!(ShrinksBelowQuorum) {
            keeps_quorum = true;
        }
        if !keeps_quorum {
            return;
        }
        if id != self.member {
            let change = MemberChange::Remove;
            return self.leadership.propose_internal(now, &Operation::Member { id, change });
        }
        if now.monotonic < self.leadership.next_shrink {
            return;
        }
        // The successor removes this member, so clients do not wait for an election.
        let mut successors = self.successors(now);
        for peer in self.raft.progress() {
            if peer.matched < self.leadership.committed_before {
                successors.retain(|id| *id != peer.member);
            }
        }
        if let Some(lowest) = voting.iter().find(|member| successors.contains(&member.id)) {
            self.raft.transfer(lowest.id, TransferReason::Departure);
            // If its disk hangs, writes must resume before the next attempt. This entry then shows
            // that it lags.
            self.leadership.next_shrink = Monotonic(now.monotonic.0 + 2 * self.election_ms);
            self.leadership.propose_internal(now, &Operation::Tick);
        }
    }
}

/// Orders `q-9` before `q-10`, and members that have never started last.
fn rank(member: &MemberInfo) -> (bool, (&str, Option<u64>)) {
    (!member.has_started(), split_ordinal(&member.name))
}
