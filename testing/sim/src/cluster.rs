//! Deterministic simulation of a cluster on one thread: the production consensus layer, state
//! machine, store and log of each member on its own simulated disk, plus an unreliable network,
//! clients, clocks, power failures, and the checkers.
//!
//! Owns virtual time and the order of all events. Every failed check panics; the message names the
//! broken promise (`requests`, `ledger`).

mod alarms;
mod backup_outage;
mod backups;
mod clients;
mod connections;
mod defrag;
mod failover;
mod faults;
mod findings;
mod health;
mod keep_alives;
mod lease_calls;
mod leases;
mod limits;
mod lock;
mod places;
mod plan;
mod repair;
mod settle;
mod sites;
mod stalls;
mod transfers;
mod upgrades;
mod users;
mod watches;

use std::collections::BTreeMap;
use std::fmt::Arguments;

use quorate_member::{Committed, Halt, Input};
use quorate_store::command::{Operation, RequestId};
use quorate_store::{MemberChange, Outcome, Requester};

pub use alarms::{
    hung_checkpoint_on_small_disk, newcomer_with_small_disk, orphaned_alarm,
    returning_voter_with_full_disk,
};
pub use backup_outage::{OutageEnd, backup_outage};
pub(crate) use backups::{Barrier, Ticket};
pub use connections::{forgotten_connections, late_forward};
pub(crate) use defrag::defrag;
pub use failover::{
    flapping_links, hung_follower, lost_leader, read_in_minority, removal_at_hung_leader,
};
pub use faults::{concurrent_changes, last_of_two, third_of_three};
pub(crate) use health::lasting_faults;
pub use health::{harmless_probes, idle_probes};
pub use keep_alives::{KeepAliveStats, keep_alive_streams};
pub use lease_calls::LeaseCallStats;
pub use leases::lease_at_failover;
pub use limits::{full_disks, full_quota};
pub use lock::shared_lock;
pub use places::few_at_once;
pub use plan::ClusterPlan;
pub use repair::{
    corrupt_disks, corrupt_leader, diverged_leader, missed_put, quarantined_successor,
};
pub(crate) use sites::SITE_SCRIPTS;
pub use stalls::{
    hung_checkpoint, hung_checkpoint_with_little_memory, slow_disk, slow_disks,
    state_during_checkpoint, stopped_leader, unsynced_term,
};
pub(crate) use transfers::failure_during_transfer;
pub use transfers::{broken_transfers, hung_receiver, late_newcomer, lost_sender};
pub(crate) use upgrades::rolling_upgrade;

use crate::disk::Crash;
use crate::ledger::{Ledger, NewCommand, describe};
use crate::member::{Bootstrap, MemberEvent, SimMember, StopReason, first_member};
use crate::network::{Network, PendingDial};
use crate::node::{ReadKey, SimNode};
use crate::requests::Requests;
use crate::rng::Rng;
use crate::space::WaitingWrite;
use crate::tally::{Fault, Tally};
use crate::trace::Trace;
use watches::Watching;

/// Event counts of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterStats {
    /// Commands answered, successfully or not.
    pub acknowledged: u64,
    /// Commands reported as not executed.
    pub not_done: u64,
    /// Linearizable reads answered.
    pub reads: u64,
    /// Snapshots that a leader started to send.
    pub sent: u64,
    /// Snapshots received and installed.
    pub installed: u64,
    /// Members whose state differed from the majority's.
    pub diverged: u64,
    /// Members that were quarantined.
    pub quarantined: u64,
    /// Times that entries were read from the log for a lagging member.
    pub read_back: u64,
    /// Members added, promoted or removed.
    pub changes: u64,
    /// Events delivered to watchers.
    pub watched: u64,
    /// Times that a worker acquired the lock, or a machine a place in the semaphore.
    pub locked: u64,
    /// Times that a worker joined the lock's queue without searching it.
    pub joined: u64,
    /// Times that a worker found its predecessor in the history.
    pub found_predecessors: u64,
    /// Successful writes by lock holders.
    pub written_locked: u64,
    /// Writes refused because the lock was lost.
    pub refused_unlocked: u64,
    /// Reads while a command was paused between two slices.
    pub paused_reads: u64,
    /// Snapshots whose revision was compacted meanwhile.
    pub outdated_snapshots: u64,
    /// Compactions that a member proposed by itself.
    pub automatic_compactions: u64,
    /// Writes that were refused for space at a member whose disk was not full.
    pub over_quota: u64,
    /// Writes that were refused at a member whose disk was full.
    pub refused_for_disk: u64,
    /// Statistics of the run.
    pub tally: Tally,
}

/// A client's request to renew a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RenewalRequest {
    pub(crate) lease: i64,
    pub(crate) sent_ms: u64,
}

/// The members of a cluster in their simulated environment.
pub struct Cluster {
    plan: ClusterPlan,
    rng: Rng,
    trace: Trace,
    now_ms: u64,
    nodes: BTreeMap<u64, SimNode>,
    network: Network,
    dials: Vec<PendingDial>,
    ledger: Ledger,
    requests: Requests,
    renewals: BTreeMap<ReadKey, RenewalRequest>,
    /// The entry that last granted each lease.
    granted: BTreeMap<i64, u64>,
    /// Writes that wait for their admission, each with its member and the number of that process.
    writes: Vec<((u64, u64), WaitingWrite)>,
    watching: Vec<Watching>,
    /// Reads answered in this turn.
    confirmed: Vec<ReadKey>,
    next_id: u64,
    /// The highest term in which a leader has been active.
    newest_lead: u64,
    /// When a leader last transferred the leadership because its disk had stalled.
    handed_over_ms: Option<u64>,
    stats: ClusterStats,
}

/// Runs a cluster, and returns its trace and event counts.
pub type Script = fn(ClusterPlan, Trace) -> (Trace, ClusterStats);

/// Runs a cluster with faults, repairs everything, and checks that the cluster recovers.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn cluster(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan, trace);
    cluster.run_until(cluster.plan.faults_ms);
    cluster.settle_and_end()
}

/// Restarts a follower from an old copy of its disk, without the entries that it has acknowledged
/// since. It must stop with an error, unless the leader no longer knows that they were
/// acknowledged.
///
/// # Panics
/// If a promise is broken.
pub fn rolled_back(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.run_until(6_000);
    let leader = cluster.leader().expect("nothing went wrong");
    let mut ids = cluster.nodes.keys().copied();
    let id = ids.find(|id| *id != leader).expect("one of three");
    let old = cluster.nodes[&id].disk.survivors(Crash::Clean);
    cluster.run_until(12_000);
    cluster.crash(id);
    let now_ms = cluster.now_ms;
    let node = cluster.node(id);
    (node.disk, node.starts_ms, node.is_old) = (old, now_ms, true);
    cluster.stats.tally.add(Fault::Disk, 1);
    cluster.run_until(18_000);
    if !cluster.nodes[&id].is_gone {
        cluster.settle();
    }
    cluster.end()
}

impl Cluster {
    /// Members with empty disks, none of them running.
    pub fn new(plan: ClusterPlan, trace: Trace) -> Self {
        let ids: Vec<u64> = (1..=plan.members).collect();
        let members: Vec<_> = ids.iter().map(|id| first_member(*id)).collect();
        let node = |id: u64| {
            let members = members.clone();
            let mut node = SimNode::new(Bootstrap { id, members }, plan.sizes.clone(), 0);
            node.disk_pace = plan.disk_pace;
            (id, node)
        };
        let network = Network::new(plan.longest_delay_ms);
        Self {
            rng: Rng::new(plan.seed),
            trace,
            now_ms: 0,
            nodes: ids.into_iter().map(node).collect(),
            network,
            dials: Vec::new(),
            ledger: Ledger::new(members.clone()),
            requests: Requests::default(),
            renewals: BTreeMap::new(),
            granted: BTreeMap::new(),
            writes: Vec::new(),
            watching: watches::watches(),
            confirmed: Vec::new(),
            next_id: plan.members + 1,
            newest_lead: 0,
            handed_over_ms: None,
            stats: ClusterStats::default(),
            plan,
        }
    }

    fn step(&mut self) {
        self.inject_faults();
        self.let_clients_act();
        self.advance();
    }

    fn settle_and_end(mut self) -> (Trace, ClusterStats) {
        self.settle();
        self.end()
    }

    /// Ends the run and returns its trace and event counts.
    fn end(self) -> (Trace, ClusterStats) {
        let mut stats = self.stats;
        stats.acknowledged = self.requests.acknowledged;
        stats.not_done = self.requests.not_done;
        stats.reads = self.requests.reads_completed;
        stats.tally.ms = self.now_ms;
        stats.tally.operations += stats.acknowledged + stats.not_done + stats.reads + stats.watched;
        (self.trace, stats)
    }

    /// Whether faults of this kind are enabled. Counts the fault if so.
    fn injects(&mut self, fault: Fault) -> bool {
        let may = !self.plan.without.contains(&fault);
        self.stats.tally.add(fault, may.into());
        may
    }

    /// Adds a line to the trace.
    fn note(&mut self, what: Arguments<'_>) {
        let now_ms = self.now_ms;
        self.trace.note(format_args!("{now_ms}: {what}"));
    }

    /// # Panics
    /// If no member ever had this id.
    fn node(&mut self, id: u64) -> &mut SimNode {
        self.nodes.get_mut(&id).expect("a member")
    }

    /// # Panics
    /// If the member is down.
    pub(crate) fn running(&mut self, id: u64) -> &mut SimMember {
        self.node(id).running_mut()
    }

    /// The member, if it is running.
    fn member(&self, id: u64) -> Option<&SimMember> {
        self.nodes.get(&id)?.member.as_ref()
    }

    /// Whether the process with this number still runs.
    fn is_running(&self, (id, life): (u64, u64)) -> bool {
        self.member(id).is_some() && self.nodes[&id].life == life
    }

    fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Advances time: starts members, delivers frames, runs threads.
    fn advance(&mut self) {
        self.now_ms += self.rng.below(12);
        // A script that waits in vain must fail, not hang. The longest runs take a few minutes.
        assert!(self.now_ms < 3_600_000, "the script does not end");
        for id in self.ids() {
            let node = &self.nodes[&id];
            if node.member.is_none() && !node.is_gone && node.starts_ms <= self.now_ms {
                self.start(id);
            }
        }
        self.run_network();
        self.repair_values();
        for id in self.ids() {
            if self.nodes[&id].is_awake(self.now_ms) {
                self.run_threads(id);
            }
        }
    }

    fn start(&mut self, id: u64) {
        let now_ms = self.now_ms;
        let slow = self.plan.odd_clocks && self.rng.one_in(3);
        let speed = if slow { 990 + self.rng.below(10) } else { 1000 };
        let node = self.nodes.get_mut(&id).expect("a member");
        node.counter = 0;
        match node.start(now_ms, speed, &mut self.rng) {
            Ok(found) => {
                self.ledger.reopened(id, &found.entries, found.applied);
                // The checkpoint may contain a diverged state: `check_divergence` finds out.
                let member = node.member.as_mut().expect("it has started");
                member.has_diverged = true;
                self.stats.quarantined += u64::from(member.is_quarantined());
                // They were committed, but waited behind a paused command on all members.
                let unseen = self.ledger.last_index() + 1..=found.applied;
                for entry in found.entries.iter().filter(|entry| unseen.contains(&entry.index)) {
                    self.check_applied(id, entry, None);
                }
                self.check_divergence(id);
                self.link(id);
                self.note(format_args!(
                    "{id} started, log behind {}, applied {}, torn {}",
                    found.start, found.applied, found.torn
                ));
                if self.nodes[&id].disk.is_without_power() {
                    self.crash(id);
                }
            }
            Err(reason) => self.stopped(id, &reason),
        }
    }

    /// Checks an entry that a member has applied, and records it if that member is the first.
    fn check_applied(&mut self, id: u64, entry: &Committed, outcome: Option<&Outcome>) {
        if entry.index > self.ledger.last_index() && !self.trace.is_silent() {
            self.note(format_args!("{id} applies {}", describe(entry)));
        }
        if let Some(new) = self.ledger.applied(id, entry, outcome, self.now_ms, &mut self.requests)
        {
            self.committed(&new);
        }
    }

    /// The `raft` library has lost this invariant in the past: see docs/decisions/002-raft.md. It
    /// cannot hold for a peer that runs on an old copy of its disk.
    fn check_progress(&self, id: u64) {
        let Some(member) = &self.nodes[&id].member else {
            return;
        };
        for peer in member.consensus().progress() {
            let is_old = self.nodes.get(&peer.member).is_some_and(|node| node.is_old);
            assert!(peer.next > peer.matched || is_old, "the leader has fallen back: {peer:?}");
        }
    }

    fn input(&mut self, id: u64, input: Input) {
        let node = self.nodes.get_mut(&id);
        if let Some(member) = node.and_then(|node| node.member.as_mut()) {
            member.input(input);
        }
    }

    fn run_threads(&mut self, id: u64) {
        let mut happened = Vec::new();
        let node = self.nodes.get_mut(&id).expect("a member");
        let beaten = node.run_threads(self.now_ms, &mut self.rng, &mut happened);
        let lost_power = node.disk.is_without_power();
        if let Some(member) = &node.member {
            let role = (member.status().leader == Some(id), member.status().term);
            if std::mem::replace(&mut node.role, role) != role {
                let what = if role.0 { "leads" } else { "follows" };
                self.note(format_args!("{id} {what} in {}", role.1));
            }
        }
        for happened in happened {
            self.see(id, happened);
        }
        self.check_divergence(id);
        self.check_progress(id);
        // Leases are renewed only now, after the model has seen all events of this turn.
        for key in std::mem::take(&mut self.confirmed) {
            self.renew(key);
        }
        self.check_leases(id);
        match beaten {
            Err(reason) => self.stopped(id, &reason),
            Ok(()) if lost_power => self.crash(id),
            Ok(()) => {}
        }
    }

    /// Handles a member that stopped by itself. Only a disk fault, a rolled-back disk, a diverged
    /// state or its removal may cause this.
    fn stopped(&mut self, id: u64, reason: &StopReason) {
        let node = self.node(id);
        if node.is_old && matches!(reason, StopReason::Halt(Halt::LostEntries { .. })) {
            node.is_gone = true;
            return self.crash(id);
        }
        // A member that falls behind before it learns of its divergence cannot tell that from a
        // rolled-back majority (FORK-1). It waits for the operator.
        let has_diverged = node.member.as_ref().is_some_and(|member| member.has_diverged);
        if has_diverged && matches!(reason, StopReason::Halt(Halt::Contradiction { .. })) {
            node.is_gone = true;
            return self.crash(id);
        }
        // The supervisor restarts it: voters that do not know of its removal yet may need its vote.
        if node.removed_index.is_some() && matches!(reason, StopReason::Halt(Halt::Removed)) {
            return self.crash(id);
        }
        let disk = &node.disk;
        let excused = disk.is_without_power() || disk.has_refused() || node.may_lack_space;
        assert!(excused, "member {id} stopped by itself: {reason}");
        self.crash(id);
    }

    fn see(&mut self, id: u64, happened: MemberEvent) {
        let start = (id, self.running(id).incarnation());
        match happened {
            MemberEvent::Applied { entries, has_diverged } => {
                for (entry, outcome) in entries {
                    // The results of a diverged member are not compared.
                    let found = outcome.as_ref().map(|(_, outcome)| outcome);
                    self.check_applied(id, &entry, found.filter(|_| !has_diverged));
                    if let Some((request, _)) = outcome
                        && (request.member, request.incarnation) == start
                    {
                        self.requests.applied(request, entry.index);
                    }
                }
            }
            MemberEvent::ReadsBack => self.stats.read_back += 1,
            MemberEvent::Read(number, index) => {
                let key = (start.0, start.1, number);
                self.requests.read(key, index);
                self.confirmed.push(key);
            }
            MemberEvent::CheckpointTaken(index) => {
                self.note(format_args!("{id} checkpoint {index}"));
                let node = self.node(id);
                if !node.is_diverging() {
                    node.diverged_checkpoints = node.diverged_checkpoints.saturating_sub(1);
                }
                node.repair_checkpoints = node.repair_checkpoints.saturating_sub(1);
            }
            MemberEvent::Reclaimed => {}
            MemberEvent::Dials(dial) => self.dial(id, dial),
            MemberEvent::Logs(event) => self.note(format_args!("{id}: {event:?}")),
            MemberEvent::SendsState(to) => {
                self.stats.sent += 1;
                self.note(format_args!("{id} sends {to} its state"));
            }
            MemberEvent::Diverged { members, index } => {
                let differed = |node: &SimNode| node.may_diverge() || index <= node.diverged_until;
                let diverged = |id: &u64| self.nodes.get(id).is_some_and(differed);
                let is_true = !members.is_empty() && members.iter().all(diverged);
                assert!(is_true, "{members:?} are reported as diverged at {index}");
                self.stats.diverged += 1;
            }
            MemberEvent::Quarantined => {
                self.stats.quarantined += 1;
                self.requests.give_up(start);
            }
            MemberEvent::DiskStalled(to) => self.see_stall(id, to),
            MemberEvent::NotDone(counter) => {
                self.note(format_args!("{id} not done {counter}"));
                self.requests.not_done(start, counter);
            }
            MemberEvent::Installed(index) => {
                self.note(format_args!("{id} installed {index}"));
                self.stats.installed += 1;
                self.requests.give_up(start);
            }
            MemberEvent::Proposes(operation) => {
                let compacts = matches!(operation, Operation::Compact { .. });
                self.stats.automatic_compactions += u64::from(compacts);
                self.propose(id, &operation);
            }
        }
    }

    /// Updates the simulated environment after a new command was committed.
    fn committed(&mut self, new: &NewCommand) {
        if let Operation::LeaseGrant { id, .. } = &new.operation
            && new.is_ok
        {
            self.granted.insert(*id, new.index);
        }
        let Operation::Member { id, change } = &new.operation else {
            return;
        };
        if !new.is_ok {
            return;
        }
        match change {
            MemberChange::Add { .. } => {
                self.stats.changes += 1;
                let members = Vec::new();
                let starts_ms = self.now_ms + self.rng.below(500);
                let sizes = self.plan.sizes.clone();
                let node = SimNode::new(Bootstrap { id: *id, members }, sizes, starts_ms);
                self.nodes.insert(*id, node);
                self.ids().into_iter().for_each(|id| self.link(id));
            }
            MemberChange::Remove => {
                self.stats.changes += 1;
                if let Some(node) = self.nodes.get_mut(id) {
                    node.removed_index = Some(new.index);
                }
            }
            MemberChange::Promote | MemberChange::Alone => self.stats.changes += 1,
            MemberChange::Publish { .. } => {
                if let Some(node) = self.nodes.get_mut(id) {
                    node.publishes_ms = None;
                }
            }
            MemberChange::Update { .. }
            | MemberChange::Announce { .. }
            | MemberChange::Join { .. }
            | MemberChange::BecomeReplica
            | MemberChange::Resize { .. }
            | MemberChange::Branch { .. } => {}
        }
    }

    /// Kills a process, as `kill -9` or a power failure does.
    fn crash(&mut self, id: u64) {
        let crash = Crash::draw(&mut self.rng, self.plan.sizes.sector_bytes);
        let starts_ms = self.now_ms + self.rng.below(4000);
        let node = self.nodes.get_mut(&id).expect("a member");
        if let Some(member) = &node.member {
            let start = (id, member.incarnation());
            self.requests.give_up(start);
            for number in self.requests.give_up_reads(start) {
                self.renewals.remove(&(start.0, start.1, number));
            }
        }
        node.end(crash, starts_ms);
        // After an earlier corruption, an older checkpoint might need a corrupt part of the log.
        let corrupts = self.rng.one_in(3) && !node.was_corrupt;
        if corrupts && self.injects(Fault::Corruption) {
            let disk = &self.nodes[&id].disk;
            disk.corrupt_newest_checkpoint(&mut self.rng);
        }
        self.note(format_args!("{id} is gone by {crash:?}"));
    }

    fn propose(&mut self, id: u64, operation: &Operation) -> Option<RequestId> {
        let requester = self.requester_of(operation);
        self.propose_as(&requester, id, operation)
    }

    fn propose_as(
        &mut self,
        requester: &Requester,
        id: u64,
        operation: &Operation,
    ) -> Option<RequestId> {
        let node = self.nodes.get_mut(&id).filter(|node| node.is_serving())?;
        Some(self.requests.send(node, requester, operation, self.now_ms))
    }

    /// The result that a client has received.
    fn outcome_of(&self, request: &RequestId) -> Option<Outcome> {
        let index = self.requests.acknowledged_index(request)?;
        self.ledger.outcome(index).cloned()
    }

    /// Members that are running and not paused.
    fn awake(&self) -> Vec<u64> {
        let awake = self.nodes.iter().filter(|(_, n)| n.is_awake(self.now_ms));
        awake.map(|(id, _)| *id).collect()
    }
}
