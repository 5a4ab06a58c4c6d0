//! Runs the writers on the members of a simulated cluster, with Raft, disks and all its faults.
//!
//! The cluster's steps advance the time. After each, the history and the members of the run are
//! updated from it, so that the driver and the audit are the same as without Raft.

use super::history::EPOCH_MS;
use super::member::{BackupMember, Confirmation, JobStage};
use super::plan::{BackupFault, BackupPlan, StoreFaults};
use super::run::MAX_CATCH_UP_ROUNDS;
use super::stats::BackupStats;
use super::world::BackupWorld;
use crate::cluster::{Barrier, Cluster, ClusterPlan};
use crate::node::SimNode;
use crate::rng::Rng;
use crate::runs::KINDS;
use crate::trace::Trace;

/// Time after which a read or a write fails, in milliseconds, as in the server.
const REQUEST_TIMEOUT_MS: u64 = 7_000;

/// Simulates a cluster with faults, and its backup to an object store with faults.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn backup_on_raft(seed: u64, trace: Trace) -> BackupStats {
    let kinds = [ClusterPlan::draw, ClusterPlan::ailing, ClusterPlan::membership_churn];
    let mut plan = kinds[(seed / KINDS % 3) as usize](seed);
    let faults_ms = plan.faults_ms;
    let mut world = BackupWorld::for_raft(seed, trace.clone());
    plan.has_limits = seed % KINDS >= KINDS / 2;
    plan.sizes.backlog_entries = Some(world.plan.backlog_entries);
    if seed / KINDS % 2 == 1 {
        // Checkpoints then keep more log for the backup (MEMBER-4).
        plan.sizes.min_segment_bytes = Some(plan.sizes.segment_bytes / 4);
    }
    world.raft = Some(Cluster::new(plan, trace));
    while world.now < faults_ms {
        let until = world.within_rounds(2);
        world.run_until(until);
        match world.rng.below(10) {
            0 if !world.histories[0].entries.is_empty() => world.audit(1),
            1 => world.inject_fault(),
            _ => {}
        }
    }
    world.bucket.borrow_mut().faults = StoreFaults::default();
    world.await_backup();
    world.audit(3);
    if world.rng.one_in(2) {
        world.hang_copy_on_raft();
    }
    world.finish_raft()
}

/// A new member receives its state and becomes the leader, while the backup lacks earlier entries.
/// The previous leader is lost.
///
/// # Panics
/// If the backup gets a gap (BACKUP-22).
pub fn backup_with_new_leader(seed: u64, trace: Trace) -> BackupStats {
    let mut plan = ClusterPlan::draw(seed).quiet();
    plan.faults_ms = 0;
    plan.sizes.backlog_entries = Some(usize::MAX);
    let mut world = BackupWorld::for_raft(seed, trace.clone());
    world.bucket.borrow_mut().faults = StoreFaults::default();
    // Expiry would hide a gap.
    world.plan.writer.retention = None;
    world.raft = Some(Cluster::new(plan, trace));
    // The writers do not run during these calls.
    world.act_on_cluster(Cluster::write_some_keys);
    world.await_backup();
    let uploaded_index = world.histories[0].last_index();
    world.act_on_cluster(Cluster::write_some_keys);
    world.act_on_cluster(Cluster::replace_leader_by_newcomer);
    let newcomer = world.view(world.members.len() - 1);
    assert!(newcomer.backlog.first_index() > uploaded_index, "it has received a state");

    world.await_backup();
    let periods = world.repository().catalog().expect("no faults").periods();
    assert_eq!(periods.len(), 1, "BACKUP-22: {periods:?}");
    world.audit(3);
    world.finish_raft()
}

/// The id of the member at a position of [`BackupWorld::members`].
pub(super) fn member_id(position: usize) -> u64 {
    position as u64 + 1
}

impl BackupWorld {
    /// A world without members. The cluster brings them, and their faults.
    fn for_raft(seed: u64, trace: Trace) -> Self {
        let mut rng = Rng::new(seed);
        let mut plan = BackupPlan::draw(&mut rng);
        // The cluster's faults last for less than a minute.
        while plan.round_ms > 1_000 {
            plan = BackupPlan::draw(&mut rng);
        }
        plan.has_rival = false;
        plan.is_lossless = false;
        plan.faults = vec![BackupFault::StoreOutage, BackupFault::HungJob];
        // Its state is much larger than without Raft, and a request takes one of its steps.
        plan.backlog_entries = plan.backlog_entries.saturating_mul(64);
        plan.frame_limits = (plan.frame_limits.0 * 8, plan.frame_limits.1 * 8);
        plan.writer.object_bytes *= 16;
        let mut world = Self::new(plan, rng, trace);
        world.members.clear();
        world.histories[0].entries.clear();
        world
    }

    fn finish_raft(mut self) -> BackupStats {
        // Only jobs that hang keep their holds.
        for member in &mut self.members {
            member.process.jobs.retain(|(at, ..)| *at == u64::MAX);
        }
        let mut stats = self.final_stats();
        stats.tally.ms = 0;
        stats.tally += self.raft.expect("the run has Raft").finish().tally;
        stats
    }

    fn act_on_cluster(&mut self, action: fn(&mut Cluster)) {
        action(self.raft.as_mut().expect("the run has Raft"));
        self.step_cluster();
    }

    /// Takes one step of the cluster, and follows it.
    pub(super) fn step_cluster(&mut self) {
        let mut cluster = self.raft.take().expect("the run has Raft");
        cluster.step_by_plan();
        self.now = cluster.now_ms();
        self.histories[0].follow(cluster.ledger());
        for (id, node) in cluster.nodes() {
            while member_id(self.members.len()) <= id {
                let mut member = BackupMember::new(0, &self.plan, self.now, self.rng.next());
                member.is_asleep = true;
                self.members.push(member);
            }
            self.follow_member(id as usize - 1, node);
        }
        self.raft = Some(cluster);
    }

    fn follow_member(&mut self, id: usize, node: &SimNode) {
        let life = if node.member.is_some() { node.life } else { 0 };
        if std::mem::replace(&mut self.members[id].life, life) != life {
            self.end_process(id);
        }
        let leads = node.member.as_ref().is_some_and(|real| {
            let listed = real.state_machine.membership().members().get(&real.id);
            listed.is_some_and(|listed| listed.storage.directory != 0)
                && real.status().leader == Some(real.id)
        });
        let is_quarantined = (node.member.as_ref()).is_some_and(|real| real.is_quarantined());
        let (now, member) = (self.now, &mut self.members[id]);
        let until = |holds: bool| if holds { u64::MAX } else { 0 };
        (member.leads_until, member.quarantined_until) = (until(leads), until(is_quarantined));
        let clock_error = node.now(now).wall.0 as i64 - (EPOCH_MS + now) as i64;
        member.clock_error = (clock_error, u64::MAX);
        member.is_asleep = !node.is_awake(now);
        if leads {
            self.histories[0].leader = id;
        }
    }

    /// Sends the request, unless that was done. Returns whether it has succeeded; `None` while it
    /// waits.
    pub(super) fn confirm_by_raft(
        &mut self,
        id: usize,
        barrier: &Barrier,
        wait: &mut Confirmation,
    ) -> Option<bool> {
        let cluster = self.raft.as_mut().expect("the run has Raft");
        wait.ticket = (wait.ticket).or_else(|| cluster.send_barrier(member_id(id), barrier));
        let result = (wait.ticket).map_or(Some(false), |ticket| cluster.has_passed(ticket));
        result.or((self.now >= wait.began_ms + REQUEST_TIMEOUT_MS).then_some(false))
    }

    /// Whether a value in the member's log may be unreadable.
    pub(super) fn has_disk_fault(&self, id: usize) -> bool {
        let mut nodes = self.raft.iter().flat_map(Cluster::nodes);
        nodes.any(|(other, node)| other == member_id(id) && node.disk.is_without_power())
    }

    /// Waits until the backup has the leader's last entry, and then restores it (BACKUP-9).
    fn await_backup(&mut self) {
        for round in 0..=MAX_CATCH_UP_ROUNDS {
            self.run_until(self.now + self.plan.round_ms);
            let history = &self.histories[0];
            let status = self.members[history.leader].status(self.now);
            if status.error.is_empty() && status.end.index == history.last_index() {
                self.restore_latest();
                return;
            }
            assert!(round < MAX_CATCH_UP_ROUNDS, "BACKUP-9: {status:?}");
        }
    }

    /// Stops the next full copy while it has its hold, and waits until a later one is listed.
    /// The hung copy must not keep the cluster from its rest (BACKUP-12).
    fn hang_copy_on_raft(&mut self) {
        let end = self.now + MAX_CATCH_UP_ROUNDS * self.plan.round_ms;
        let leader = loop {
            self.run_until(self.now + 1);
            let leader = self.histories[0].leader;
            if let Some((at, _, JobStage::Copy(_))) = self.members[leader].process.jobs.last_mut() {
                *at = u64::MAX;
                break leader;
            }
            assert!(self.now < end, "BACKUP-9: no full copy begins");
        };
        let hung_ms = self.now;
        let has_later_copy = |member: &BackupMember| member.process.last_copy_ms > Some(hung_ms);
        while !self.members.iter().any(has_later_copy) {
            self.run_until(self.now + self.plan.round_ms);
            let status = self.members[leader].status(self.now);
            assert!(self.now < end, "BACKUP-12: {status:?}");
        }
        self.stats.replaced_copies += 1;
    }
}
