//! Checks that the leader makes before it proposes a membership change.
//!
//! They ensure that the cluster keeps its quorum. The store checks whether the change is valid (the
//! id exists, no URL is used twice) when it is applied.
//!
//! Source: etcd's strict-reconfig-check, docs/spec/v3-api.md §2.11.

use quorate_planted::planted;
use quorate_store::{MemberChange, MemberInfo, Role};

use crate::effect::NotDone;
use crate::progress::{PeerProgress, quorum};

/// The current state of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct ClusterView<'a> {
    pub(crate) local_id: u64,
    pub(crate) members: &'a [MemberInfo],
    /// Other members that were heard from recently.
    pub(crate) active: &'a [u64],
    /// Other members that were not heard from for so long that a server may replace them.
    pub(crate) silent: &'a [u64],
    pub(crate) progress: &'a [PeerProgress],
    /// A removal counts on a voter only if it has synced this entry.
    pub(crate) probe_index: u64,
    /// The last entry that the leader itself has synced.
    pub(crate) synced_index: u64,
    pub(crate) last_index: u64,
    pub(crate) is_strict: bool,
}

impl ClusterView<'_> {
    pub(crate) fn check(&self, id: u64, change: &MemberChange) -> Result<(), NotDone> {
        match change {
            MemberChange::Add { role, .. } => self.check_add(*role),
            MemberChange::Remove if self.is_strict => self.check_remove(id),
            MemberChange::Join { name, .. } => self.check_join(name),
            MemberChange::Promote => self.check_promote(id),
            MemberChange::Remove
            | MemberChange::Update { .. }
            | MemberChange::Publish { .. }
            | MemberChange::Announce { .. }
            | MemberChange::BecomeReplica
            | MemberChange::Resize { .. }
            | MemberChange::Branch { .. }
            | MemberChange::Alone => Ok(()),
        }
    }

    /// Checks a server that joins by itself (JOIN-3). No operator watches these changes, so
    /// `is_strict` does not matter.
    fn check_join(&self, name: &str) -> Result<(), NotDone> {
        let is_alive = |member: &&MemberInfo| !self.silent.contains(&member.id);
        let mut namesakes = self.members.iter().filter(|member| member.name == name);
        let mut is_name_in_use = namesakes.clone().any(|member| is_alive(&member));
        if planted!(DisplacesLiveMember) {
            is_name_in_use = false;
        }
        if is_name_in_use {
            return Err(NotDone::NameInUse);
        }
        // A server that has died while it joined must not block all others.
        let mut alive = self.members.iter().filter(is_alive);
        if alive.any(|member| member.role == Role::Joining) {
            return Err(NotDone::AnotherIsJoining);
        }
        // The store replaces the first one.
        namesakes.next().map_or(Ok(()), |replaced| self.check_remove(replaced.id))
    }

    fn check_add(&self, role: Role) -> Result<(), NotDone> {
        if !self.is_strict {
            return Ok(());
        }
        // The new member will raise the quorum, so the members that have started must be a quorum
        // of the larger cluster.
        if role.is_voting() {
            let started = self.voting().filter(|member| member.has_started()).count();
            let members = self.voting().count();
            // A cluster of one could never grow otherwise.
            let is_first_growth = started == 1 && members == 1;
            if started < quorum(members + 1) && !is_first_growth {
                return Err(NotDone::NotEnoughStarted);
            }
        }
        // The change itself needs a quorum of the present voters.
        let voters = self.voters().count();
        let active = self.voters().filter(|member| self.is_active(member.id)).count();
        if active < quorum(voters) {
            return Err(NotDone::Unhealthy);
        }
        Ok(())
    }

    pub(crate) fn check_remove(&self, id: u64) -> Result<(), NotDone> {
        // The store refuses an unknown id, with the right error.
        let Some(leaving) = self.members.iter().find(|member| member.id == id) else {
            return Ok(());
        };
        if !leaving.role.is_voting() {
            return Ok(());
        }
        // The remaining members must be a quorum: first by those that have ever started, then by
        // those that are reachable now.
        let remaining = || self.voting().filter(|member| member.id != id);
        let count = remaining().count();
        let started = remaining().filter(|member| member.has_started()).count();
        if count == 0 || started < quorum(count) {
            return Err(NotDone::NotEnoughStarted);
        }
        if leaving.role == Role::Joining {
            // It does not vote yet, so the quorum does not need it.
            return Ok(());
        }
        let remaining_voters = || self.voters().filter(|member| member.id != id);
        let working = remaining_voters().filter(|member| self.is_working(member.id)).count();
        if working < quorum(remaining_voters().count()) {
            return Err(NotDone::Unhealthy);
        }
        Ok(())
    }

    /// A learner must have nine tenths of the log, as in etcd.
    fn check_promote(&self, id: u64) -> Result<(), NotDone> {
        let member = self.members.iter().find(|member| member.id == id);
        // The store refuses these, with the right error.
        if member.is_none_or(|member| matches!(member.role, Role::Voter | Role::Replica)) {
            return Ok(());
        }
        let progress = self.progress.iter().find(|peer| peer.member == id);
        let matched = progress.map_or(0, |peer| peer.matched);
        if !self.is_active(id) || matched < self.last_index / 10 * 9 {
            return Err(NotDone::LearnerNotReady);
        }
        Ok(())
    }

    fn voters(&self) -> impl Iterator<Item = &MemberInfo> {
        self.members.iter().filter(|member| member.role == Role::Voter)
    }

    /// Members that vote, or will once they have caught up.
    fn voting(&self) -> impl Iterator<Item = &MemberInfo> {
        self.members.iter().filter(|member| member.role.is_voting())
    }

    /// A member whose disk hangs is active, but acknowledges nothing.
    fn is_working(&self, id: u64) -> bool {
        let progress = self.progress.iter().find(|peer| peer.member == id);
        let synced_index = if id == self.local_id {
            self.synced_index
        } else {
            progress.map_or(0, |peer| peer.matched)
        };
        self.is_active(id) && synced_index >= self.probe_index
    }

    fn is_active(&self, id: u64) -> bool {
        id == self.local_id || self.active.contains(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_removal_leaves_less_than_a_quorum() {
        let member = |id| MemberInfo { id, name: "started".to_owned(), ..MemberInfo::default() };
        let three = [1, 2, 3].map(member);
        let four = [1, 2, 3, 4].map(member);
        let remove = |members: &[MemberInfo], active: &[u64], id| {
            let view = ClusterView {
                local_id: 1,
                members,
                active,
                silent: &[],
                progress: &[],
                probe_index: 0,
                synced_index: 0,
                last_index: 9,
                is_strict: true,
            };
            view.check(id, &MemberChange::Remove)
        };
        assert_eq!(remove(&three, &[2], 3), Ok(()));
        assert_eq!(remove(&three, &[2], 2), Err(NotDone::Unhealthy));
        // Member 3 may reconnect and acknowledge its own removal: then member 1 is left without a
        // quorum.
        assert_eq!(remove(&three, &[], 3), Err(NotDone::Unhealthy));
        assert_eq!(remove(&four, &[2], 4), Ok(()));
    }
}
