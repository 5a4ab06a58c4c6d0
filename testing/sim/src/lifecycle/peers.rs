//! An operator who wipes, copies, rolls back, removes, restores and forces members.
//!
//! Each incident begins with a complete cluster, in which every member has applied every start.
//! The operator acts, and says which history each directory has and which members must stop. Then
//! members meet in any order, with partitions, pauses and crashes. Finally the faults end, and the
//! operator replaces the members that are left out, as the error texts advise.

use quorate_member::{Input, StateMachine};
use quorate_store::{MemberChange, Operation, Role};

use super::clients::put;
use super::host::{Fate, NEVER, address, url};
use super::site::{LifecycleStats, Site, peers_of};
use crate::disk::Crash;
use crate::plan::Plan;
use crate::tally::Fault;
use crate::trace::Trace;

/// Takes the history of the cluster, and returns that of the cluster that the operator keeps.
type Incident = fn(&mut Site, u64) -> u64;

const INCIDENTS: [Incident; 12] = [
    Site::wipe_one,
    Site::wipe_majority,
    Site::start_old_copy,
    Site::lose_entries,
    Site::remove_one,
    Site::elect_new_member,
    Site::freeze_leader,
    Site::restore_once,
    Site::restore_twice,
    Site::force_beside_leader,
    Site::force_after_quorum_loss,
    Site::start_fresh_copy,
];

/// Runs a cluster of three or five members through a few incidents.
///
/// # Panics
/// If an invariant of `member::handshake` is broken; the message names it.
pub fn peer_admission(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan { chunk_keys: 16, ..Plan::draw(seed) };
    let size = [3, 3, 5][(seed % 3) as usize];
    let max_delay_ms = [2, 20, 20, 100][(seed / 3 % 4) as usize];
    let (mut site, mut history) = (Site::new(plan, size, max_delay_ms, trace), 0);
    site.run_with_faults();
    site.settle(history);
    for _ in 0..1 + site.rng.below(3) {
        let number = site.rng.below(INCIDENTS.len() as u64) as usize;
        site.note(format_args!("incident {number}"));
        history = INCIDENTS[number](&mut site, history);
        site.complete(history);
    }
    site.end()
}

impl Site {
    /// Waits until the members of a history are connected, and have durably applied all starts.
    pub(super) fn settle(&mut self, history: u64) {
        self.wait("HANDSHAKE-4: all members connect", |site| site.is_connected(history));
        // The second entry makes the commit index of the first durable.
        for _ in 0..2 {
            self.execute(history, &put(0, 8));
            let index = self.acknowledged[&history];
            self.wait("HANDSHAKE-4: all members catch up", |site| {
                let members = site.members(history).into_iter();
                let mut members = members.map(|host| site.hosts[host].member());
                members
                    .all(|member| member.state_machine.applied().0 >= index && member.log_is_idle())
            });
        }
        self.wait("HANDSHAKE-3: refused members stop", |site| {
            let mut hosts = site.hosts.iter();
            hosts.all(|host| host.fate != Fate::MustStop || !host.is_enabled())
        });
        self.wait("HANDSHAKE-4: a leader", |site| site.leader(history).is_some());
    }

    /// The hosts that should run as members of a history.
    pub(super) fn members(&self, history: u64) -> Vec<usize> {
        let is_member = |index: &usize| {
            let host = &self.hosts[*index];
            host.history == history && host.fate == Fate::Runs && host.is_enabled()
        };
        (0..self.hosts.len()).filter(is_member).collect()
    }

    pub(super) fn is_connected(&self, history: u64) -> bool {
        let members = self.members(history);
        members.iter().all(|index| {
            let host = &self.hosts[*index];
            host.is_ready() && {
                let linked = self.linked_hosts(*index).filter(|to| members.contains(to));
                let is_voter = host.state().membership().voters().any(|id| id == host.member().id);
                is_voter && linked.count() + 1 == members.len()
            }
        })
    }

    /// Stops all other hosts, removes their members, and adds new ones until the size is as before.
    fn complete(&mut self, history: u64) {
        self.settle(history);
        let members = self.members(history);
        let others = (0..self.hosts.len()).filter(|index| !members.contains(index));
        others.for_each(|index| self.kill(index, NEVER));
        for member in self.hosts[members[0]].member().state_machine.members() {
            if !members.contains(&address(&member.peer_urls[0])) {
                self.change(history, member.id, MemberChange::Remove);
            }
        }
        for index in (0..self.size).filter(|index| !members.contains(index)) {
            self.add(history, index);
        }
    }

    /// A repeated change is refused, so the result does not matter.
    pub(super) fn change(&mut self, history: u64, id: u64, change: MemberChange) {
        self.stats.tally.add(Fault::Membership, 1);
        self.execute(history, &Operation::Member { id, change });
    }

    fn add(&mut self, history: u64, index: usize) {
        let id = self.next_number();
        let change =
            MemberChange::Add { peer_urls: vec![url(index)], role: Role::Joining, max_learners: 1 };
        self.change(history, id, change);
        self.install_joining(index, id, history, history);
        self.settle(history);
    }

    /// Gives a host an empty directory, and the flags to join the cluster of `history` as `id`.
    pub(super) fn install_joining(
        &mut self,
        index: usize,
        id: u64,
        history: u64,
        local_history: u64,
    ) {
        let mut hosts = self.members(history).into_iter().map(|index| &self.hosts[index]);
        let peer = hosts.find(|host| host.process.is_some()).expect("a member runs");
        let (cluster, members) = (peer.identity().cluster, peer.member().state_machine.members());
        let disk = self.create_directory(cluster, id);
        self.install(index, disk, local_history);
        self.hosts[index].initial_peers = peers_of(id, &members);
    }

    /// The hosts of the initial members, in random order.
    fn shuffled(&mut self) -> Vec<usize> {
        let mut hosts: Vec<_> = (0..self.size).collect();
        hosts.sort_by_cached_key(|_| self.rng.next());
        hosts
    }

    fn pick_follower(&mut self, history: u64) -> usize {
        let leader = self.leader(history);
        let follower = self.shuffled().into_iter().find(|index| Some(*index) != leader);
        follower.expect("there are several members")
    }

    /// Wipes a directory. The member keeps the flags of an initial member, or of one that joins.
    fn wipe(&mut self, index: usize, history: u64, wiped_history: u64) {
        let identity = self.hosts[index].identity();
        self.stats.tally.add(Fault::Disk, 1);
        let is_recognized = if self.rng.one_in(2) {
            self.install_joining(index, identity.member, history, wiped_history);
            true
        } else {
            self.install_initial(index, wiped_history);
            // With the initial flags, it calls the initial members of the initial cluster.
            let is_initial = |host: &usize| self.hosts[*host].identity().member == *host as u64 + 1;
            identity.cluster == self.initial_cluster_id()
                && self.members(history).iter().any(is_initial)
        };
        self.hosts[index].fate = if is_recognized { Fate::MustStop } else { Fate::MayStop };
    }

    fn wipe_one(&mut self, history: u64) -> u64 {
        let (index, wiped_history) = (self.shuffled()[0], self.next_number());
        self.wipe(index, history, wiped_history);
        self.run_with_faults();
        history
    }

    /// The wiped members may form a second cluster with the same id. The others must keep running.
    fn wipe_majority(&mut self, history: u64) -> u64 {
        let (hosts, wiped_history) = (self.shuffled(), self.next_number());
        let (wiped, survivors) = hosts.split_at(self.size / 2 + 1);
        for index in wiped {
            self.wipe(*index, history, wiped_history);
            self.hosts[*index].fate = Fate::MayStop;
        }
        self.run_with_faults();
        self.run_for(2_000);
        wiped.iter().chain(&survivors[..1]).for_each(|index| self.kill(*index, NEVER));
        // Another survivor may have taken it for the leader.
        self.run_for(4_000);
        self.force_until_complete(survivors[0], false)
    }

    /// Starts a copy that is two starts old: instead of the member, or on another host beside it.
    fn start_old_copy(&mut self, history: u64) -> u64 {
        let index = self.shuffled()[0];
        let copy = self.hosts[index].node.disk.survivors(Crash::Clean);
        for _ in 0..2 {
            self.kill(index, self.now_ms);
            self.step();
        }
        self.settle(history);
        let (target, copy_history) = (*self.rng.pick(&[index, self.size]), self.next_number());
        self.install(target, copy, copy_history);
        self.hosts[target].fate = Fate::MustStop;
        self.stats.tally.add(Fault::Disk, 1);
        self.run_with_faults();
        // A supervisor restarts it whenever it stops. No leader notices its missing entries.
        self.settle(history);
        let leader = self.leader(history).expect("it has settled");
        self.cut(leader, target);
        for _ in 0..4 {
            self.hosts[target].node.starts_ms = self.now_ms;
            self.run_for(1_000);
        }
        self.cuts.clear();
        history
    }

    /// Starts a copy of a running member a few times, on another host. The member keeps running.
    fn start_fresh_copy(&mut self, history: u64) -> u64 {
        let (index, spare) = (self.shuffled()[0], self.size);
        let copy = self.hosts[index].node.disk.survivors(Crash::Clean);
        if self.rng.one_in(2) {
            // Both then have the same incarnation.
            self.kill(index, self.now_ms);
            self.step();
            self.settle(history);
        }
        let copy_history = self.next_number();
        self.install(spare, copy, copy_history);
        self.hosts[spare].fate = Fate::MayStop;
        self.stats.tally.add(Fault::Disk, 1);
        for _ in 0..3 {
            self.run_for(1_500);
            self.kill(spare, self.now_ms);
        }
        self.kill(spare, NEVER);
        history
    }

    /// Rolls a follower back within one start. Only the leader knows what it has acknowledged.
    fn lose_entries(&mut self, history: u64) -> u64 {
        let index = self.pick_follower(history);
        let copy = self.hosts[index].node.disk.survivors(Crash::Clean);
        self.settle(history);
        self.run_for(500);
        self.install(index, copy, history);
        self.hosts[index].fate = Fate::MustStop;
        self.stats.tally.add(Fault::Disk, 1);
        self.wait("HANDSHAKE-3: a truncated log", |site| !site.hosts[index].is_enabled());
        history
    }

    /// Removes a member that runs, is down, or is cut off.
    fn remove_one(&mut self, history: u64) -> u64 {
        let index = self.shuffled()[0];
        match self.rng.below(3) {
            0 => self.kill(index, self.now_ms + 4_000),
            1 => (0..self.size).for_each(|other| self.cut(index, other)),
            _ => {}
        }
        self.remove(history, index);
        self.run_with_faults();
        history
    }

    fn remove(&mut self, history: u64, index: usize) {
        self.hosts[index].fate = Fate::MustStop;
        self.change(history, self.hosts[index].identity().member, MemberChange::Remove);
    }

    /// A member returns to a leader that was added while it was down.
    fn elect_new_member(&mut self, history: u64) -> u64 {
        let (absent, spare) = (self.pick_follower(history), self.size);
        self.kill(absent, NEVER);
        self.add(history, spare);
        let member = self.hosts[spare].member().id;
        let leader = self.leader(history).expect("it has settled");
        self.hosts[leader].member_mut().input(Input::Transfer { member });
        self.stats.tally.add(Fault::Transfer, 1);
        self.run_for(500);
        self.hosts[absent].node.starts_ms = self.now_ms;
        if self.rng.one_in(2) {
            self.run_with_faults();
        }
        self.settle(history);
        self.remove(history, spare);
        history
    }

    /// A paused leader resumes, and meets a follower whose log the next leader has truncated.
    fn freeze_leader(&mut self, history: u64) -> u64 {
        let leader = self.leader(history).expect("it has settled");
        let follower = self.pick_follower(history);
        for other in (0..self.size).filter(|other| ![leader, follower].contains(other)) {
            self.cut(leader, other);
            self.cut(follower, other);
        }
        // Of five members, these two cannot commit the entries.
        for key in 0..4 {
            self.submit(leader, put(key, 8));
        }
        self.run_for(500);
        self.hosts[leader].node.paused_ms = NEVER;
        self.stats.tally.add(Fault::Pause, 1);
        self.cut(leader, follower);
        self.run_for(3_000);
        self.cuts.retain(|pair| pair.0 == leader || pair.1 == leader);
        self.run_for(2_000);
        self.cuts.remove(&(leader.min(follower), leader.max(follower)));
        self.run_for(600);
        self.hosts[leader].node.paused_ms = 0;
        self.run_for(500);
        self.cuts.clear();
        history
    }

    /// Restores a majority from `snapshot`. The others keep their old data, except that one may be
    /// restored from `other`. Returns the history of the majority.
    fn restore_majority(&mut self, snapshot: &StateMachine, other: Option<&StateMachine>) -> u64 {
        let (hosts, history) = (self.shuffled(), self.next_number());
        let (restored, stale) = hosts.split_at(self.size / 2 + 1);
        restored.iter().for_each(|index| self.restore(*index, snapshot, history));
        for index in stale {
            if self.rng.one_in(2) {
                let starts_ms = self.now_ms + self.rng.below(4_000);
                self.kill(*index, starts_ms);
            }
        }
        if let Some(other) = other {
            let other_timeline = self.next_number();
            self.restore(stale[0], other, other_timeline);
        }
        self.run_with_faults();
        self.settle(history);
        // The stale members get time to call the working quorum.
        self.run_for(1_000);
        history
    }

    fn restore_once(&mut self, history: u64) -> u64 {
        if self.plan.seed % 5 == 1 {
            let snapshot = self.snapshot_with_lease(history);
            let other = self.snapshot_with_lease(history);
            return self.restore_majority(&snapshot, Some(&other));
        }
        let snapshot = self.snapshot(history);
        let other = self.rng.one_in(2).then(|| self.snapshot(history));
        self.restore_majority(&snapshot, other.as_ref())
    }

    /// Both restored clusters have the same id, and the first one has removed members.
    fn restore_twice(&mut self, history: u64) -> u64 {
        let snapshot = self.snapshot(history);
        let first = self.restore_majority(&snapshot, None);
        self.complete(first);
        self.restore_majority(&snapshot, None)
    }

    /// Forces a member while the others work. That is refused, unless the operator insists.
    fn force_beside_leader(&mut self, history: u64) -> u64 {
        let index = self.pick_follower(history);
        if self.rng.one_in(2) {
            return self.force_until_complete(index, true);
        }
        let cluster = self.hosts[index].identity().cluster;
        self.kill(index, NEVER);
        (self.hosts[index].force, self.hosts[index].fate) = (Some(false), Fate::MayStop);
        self.start(index);
        let host = &mut self.hosts[index];
        let is_refused = host.process.is_none() && host.identity().cluster == cluster;
        assert!(is_refused, "RESCUE-3: host {index} has left a working cluster");
        (host.force, host.node.starts_ms, host.fate) = (None, self.now_ms, Fate::Runs);
        self.count("refuses to force");
        history
    }

    /// Forces the only member that is left. Then the others return, and have a quorum without it.
    fn force_after_quorum_loss(&mut self, _history: u64) -> u64 {
        let hosts = self.shuffled();
        for index in &hosts[1..] {
            let starts_ms = self.now_ms + 100 + self.rng.below(4_000);
            self.kill(*index, starts_ms);
        }
        self.force_until_complete(hosts[0], false)
    }

    /// Forces a member, adds new ones, and restarts it with the flag still set.
    fn force_until_complete(&mut self, index: usize, despite_leader: bool) -> u64 {
        let history = self.next_number();
        self.kill(index, NEVER);
        self.hosts[index].force = Some(despite_leader);
        self.start(index);
        (self.hosts[index].history, self.hosts[index].node.starts_ms) = (history, self.now_ms);
        self.run_with_faults();
        self.run_for(1_000);
        self.complete(history);
        let cluster = self.hosts[index].identity().cluster;
        self.kill(index, self.now_ms);
        self.step();
        let has_stayed = self.hosts[index].identity().cluster == cluster;
        assert!(has_stayed, "FORCE-1: the flag has acted again");
        self.hosts[index].force = None;
        self.kill(index, self.now_ms);
        self.count("forces");
        history
    }
}
