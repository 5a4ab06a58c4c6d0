//! Forks: a clone of the owner that writes to the same location, and an owner that is rolled back.
//!
//! Checks BACKUP-11: each side ends with a backup of its own writes, and a restore asks which one
//! is meant. Checks FOLDER-6: neither side ever reads the other one's writes as its own past.

use std::time::Duration;

use quorate_backup::{
    Backlog, BackupError, Catalog, RecoveryTarget, Repository, position_of_revision, restore,
};
use quorate_member::DiskValues;
use quorate_store::AlarmBy;
use quorate_store::command::{Blob, Operation};

use super::audit::empty_journal;
use super::bucket::{MAX_LATE_ROUNDS, Sender};
use super::history::FIRST_INDEX;
use super::member::{BackupMember, ORIGINAL_KEY, Process};
use super::plan::StoreFaults;
use super::run::MAX_CATCH_UP_ROUNDS;
use super::world::BackupWorld;
use crate::compare::check_revision;
use crate::tally::Fault;
use crate::workload;

impl BackupWorld {
    pub(super) fn clone_cluster(&mut self) {
        let original = self.owner().expect("it has caught up");
        let clone = self.copy_cluster(self.histories[original].last_index());
        self.start_alone(original);
        self.start_alone(clone);
        self.bucket.borrow_mut().faults = self.plan.store_faults;
        for _ in 0..self.rng.below(20) {
            self.write_to_all();
            let id = self.rng.below(2) as usize;
            if self.rng.one_in(10) {
                self.restart(id);
                self.replay_whole_log(id);
            }
            self.audit_undo(id, 1);
        }
        self.settle_fork();
        self.stats.survived_clones += 1;
    }

    /// Restarts the owner as one member that has lost its last writes. It must never continue its
    /// folder, even when it has more entries than that, and no longer has those that differ.
    pub(super) fn roll_back_cluster(&mut self) {
        let original = self.owner().expect("it has caught up");
        self.write_marker(original);
        self.catch_up();
        self.run_rounds(MAX_LATE_ROUNDS);
        // It keeps the command that has named the timeline, and loses the marker.
        let entries = &self.histories[original].entries;
        let first = entries.iter().position(|entry| !entry.committed.data.is_empty());
        let last_revision = self.histories[original].model.revision;
        let last = entries.iter().position(|entry| entry.revision == last_revision);
        let first = first.expect("it has written") as u64;
        let Some(count) = (last.expect("it has a revision") as u64).checked_sub(first + 1) else {
            return;
        };
        let index = FIRST_INDEX + first + self.rng.below(count + 1);
        let cluster = self.copy_cluster(index);
        self.start_alone(cluster);
        self.write_marker(cluster);
        self.audit_undo(0, 2);
        if self.rng.one_in(2) {
            self.outgrow_backup(original);
        }
        self.settle_fork();
        assert_ne!(self.bucket.borrow().folders[&cluster], self.bucket.borrow().folders[&original]);
        self.stats.branched_rollbacks += 1;
    }

    /// While the store is down, the only member gets more entries than the backup, and frees them.
    fn outgrow_backup(&mut self, original: usize) {
        self.bucket.borrow_mut().down_until = u64::MAX;
        let cluster = self.members[0].cluster;
        while self.histories[cluster].last_index() <= self.histories[original].last_index() {
            self.write_to_all();
        }
        self.members[0].process = Process::new(&self.plan, self.now, ORIGINAL_KEY, self.rng.next());
        self.bucket.borrow_mut().down_until = 0;
        self.audit_undo(0, 4);
    }

    /// Stops all members, and returns a copy of the owner as it was after this entry.
    fn copy_cluster(&mut self, index: u64) -> usize {
        let original = self.owner().expect("it has caught up");
        let copy = self.histories.len();
        self.histories.push(self.histories[original].up_to(index));
        // A regular copy would soon hide a missing one.
        self.plan.writer.copy_interval = Duration::from_secs(1 << 20);
        self.plan.is_lossless = false;
        self.members.clear();
        // The list of the backup no longer promises anything.
        self.is_damaged = true;
        self.has_fork = true;
        self.promises.clear();
        self.bucket.borrow_mut().add_copy_of(original, copy);
        self.stats.tally.add(Fault::Clone, 1);
        self.note(format_args!("cluster {copy} is a copy of {original} at entry {index}"));
        copy
    }

    fn start_alone(&mut self, cluster: usize) {
        let id = self.members.len();
        let mut member = BackupMember::new(cluster, &self.plan, self.now, self.rng.next());
        member.leads_until = u64::MAX;
        self.histories[cluster].elect(id, self.now);
        member.catch_up(&self.histories[cluster], self.now);
        self.members.push(member);
        // As the command with which a member announces its start, this one is unique.
        self.write_marker(cluster);
        self.replay_whole_log(id);
    }

    fn replay_whole_log(&mut self, id: usize) {
        let member = &mut self.members[id];
        member.process.backlog = Backlog::new(usize::MAX).into();
        member.replay_log(&self.histories[member.cluster], 0);
    }

    /// Commits a client's write that no other cluster has.
    pub(super) fn write_marker(&mut self, cluster: usize) {
        let value = Blob::new(self.rng.next().to_string().into());
        let operation = Operation::Put(workload::put("marker".to_owned(), value));
        let history = &mut self.histories[cluster];
        let wall = self.members[history.leader].wall(self.now);
        if !history.model.alarms.is_empty() {
            // It may be refused, but the first command of a term must be unique, as a real one is.
            history.commit(&operation, self.now, wall);
        }
        while let Some(alarm) = history.model.alarms.keys().next().copied() {
            let disarm = Operation::Alarm { alarm, raise: false, by: AlarmBy::Client };
            history.commit(&disarm, self.now, wall);
        }
        let revision = history.model.revision;
        history.commit(&operation, self.now, wall);
        assert!(history.model.revision > revision, "the marker is refused");
        self.members[history.leader].catch_up(history, self.now);
    }

    /// Runs for about a round, with some writes.
    fn write_to_all(&mut self) {
        for _ in 0..4 {
            let id = self.rng.below(self.members.len() as u64) as usize;
            let member = &mut self.members[id];
            let history = &mut self.histories[member.cluster];
            let operation = workload::request(&mut self.rng, &history.model, &self.plan.workload);
            history.commit(&operation, self.now, member.wall(self.now));
            member.catch_up(history, self.now);
            let pause_ms = 1 + self.rng.below(self.plan.round_ms / 2);
            self.run_until(self.now + pause_ms);
        }
    }

    /// Ends the faults, and checks the backup of each side that runs.
    fn settle_fork(&mut self) {
        self.bucket.borrow_mut().faults = StoreFaults::default();
        let check_ms = self.plan.writer.check_interval.1.as_millis() as u64;
        let stable_rounds = 2 * check_ms / self.plan.round_ms + MAX_LATE_ROUNDS;
        let mut rounds = 0;
        for round in 0.. {
            self.run_rounds(1);
            let is_settled = |member: &BackupMember| {
                let status = member.status(self.now);
                status.error.is_empty()
                    && status.other_timeline.is_some()
                    && status.end.index == self.histories[member.cluster].last_index()
            };
            rounds = if self.members.iter().all(is_settled) { rounds + 1 } else { 0 };
            if rounds > stable_rounds {
                break;
            }
            let statuses = self.members.iter().map(|member| member.status(self.now));
            assert!(round < MAX_CATCH_UP_ROUNDS, "BACKUP-11: {:?}", statuses.collect::<Vec<_>>());
        }
        for id in 0..self.members.len() {
            self.bucket.borrow_mut().audited = self.members[id].cluster;
            self.restore_latest();
            self.audit_undo(id, 8);
        }
        let survey = self.location(false).survey();
        assert!(matches!(survey, Err(BackupError::NoLatestTimeline(_))), "FOLDER-2: {survey:?}");
    }

    /// Reads revisions of a member's past as an undo does. Each is right, or refused.
    pub(super) fn audit_undo(&mut self, id: usize, count: usize) {
        let last_revision = self.members[id].state_machine.store().revision().get();
        for _ in 0..count {
            // Most forks are recent.
            let distance = *self.rng.pick(&[8, 30, last_revision]);
            let revision = last_revision - self.rng.below(distance.min(last_revision));
            let result = self.read_past(id, revision);
            self.note(format_args!("member {id} reads revision {revision}: {result:?}"));
            self.stats.undo_reads += u64::from(result.is_ok());
            self.stats.refused_undo_reads +=
                u64::from(matches!(result, Err(BackupError::Unproven(_))));
        }
    }

    fn read_past(&self, id: usize, revision: u64) -> Result<(), BackupError> {
        let member = &self.members[id];
        let history = &self.histories[member.cluster];
        let ancestry = history.ancestry(&member.state_machine);
        let sender = Sender { cluster: member.cluster, key: ORIGINAL_KEY };
        let location = Repository(self.client(sender, false));
        let ancestors = location.ancestors(&ancestry)?;
        let repository =
            location.timeline(ancestors[position_of_revision(&ancestors, revision)].id);
        let catalog = Catalog { reader: Some(ancestry), ..repository.catalog()? };
        let mut journal = empty_journal();
        let target = RecoveryTarget::Revision(revision);
        let restored = restore(&repository, &catalog, target, &mut journal)?;
        journal.sync()?;
        let values = DiskValues(journal.disk().clone());
        check_revision(&history.model, restored.state_machine.store(), &values, revision);
        Ok(())
    }
}
