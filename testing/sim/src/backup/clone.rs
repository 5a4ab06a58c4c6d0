//! A clone of the owner, such as a copied virtual machine, that writes to the same location.
//!
//! Checks BACKUP-11: one of the two is refused, and the backup of the other one becomes restorable
//! again without waiting for the interval of full copies.

use std::time::Duration;

use quorate_backup::{Backlog, FullCopy};
use quorate_store::command::Operation;

use super::bucket::MAX_LATE_ROUNDS;
use super::member::BackupMember;
use super::plan::StoreFaults;
use super::run::MAX_CATCH_UP_ROUNDS;
use super::world::BackupWorld;
use crate::tally::Fault;
use crate::workload;

impl BackupWorld {
    pub(super) fn clone_cluster(&mut self) {
        self.fork();
        self.bucket.borrow_mut().faults = self.plan.store_faults;
        for _ in 0..self.rng.below(20) {
            self.write_to_both();
            if self.rng.one_in(10) {
                let id = self.rng.below(2) as usize;
                self.restart(id);
                self.replay_whole_log(id);
            }
        }
        self.bucket.borrow_mut().faults = StoreFaults::default();
        let survivor = self.await_survivor();
        self.note(format_args!("member {survivor} has survived"));
        // The same time in both histories, so that they agree on the retention period.
        for member in &self.members {
            let wall = member.wall(self.now);
            self.histories[member.cluster].commit(&Operation::Tick, self.now, wall);
        }
        let cluster = self.members[survivor].cluster;
        self.bucket.borrow_mut().audited = cluster;
        // The moments before the fork are still promised.
        self.audit(2);
        if self.can_recognize_clone(cluster) {
            self.stats.survived_clones += 1;
            self.has_two_writers = false;
            self.catch_up();
            self.audit(2);
        }
    }

    /// Continues with one member of the owner, and its clone.
    fn fork(&mut self) {
        let original = self.owner().expect("it has caught up");
        let clusters = [original, self.histories.len()];
        self.histories.push(self.histories[original].clone());
        // A regular copy would soon hide a missing one.
        self.plan.writer.copy_interval = Duration::from_secs(1 << 20);
        self.members.clear();
        for (id, cluster) in clusters.into_iter().enumerate() {
            let mut member = BackupMember::new(cluster, &self.plan, self.now);
            member.leads_until = u64::MAX;
            self.histories[cluster].elect(id, self.now);
            member.catch_up(&self.histories[cluster], self.now);
            self.members.push(member);
            self.replay_whole_log(id);
        }
        // The list of the backup no longer promises anything.
        (self.is_damaged, self.has_two_writers) = (true, true);
        let mut bucket = self.bucket.borrow_mut();
        let history = bucket.history();
        bucket.has_clone = true;
        bucket.folders.insert(clusters[1], history);
        drop(bucket);
        self.stats.tally.add(Fault::Clone, 1);
        self.note(format_args!("member 1 is a clone of member 0"));
    }

    /// A member cannot recognize the entries of a clone once it has lost its own.
    fn replay_whole_log(&mut self, id: usize) {
        let member = &mut self.members[id];
        member.process.backlog = Backlog::new(usize::MAX);
        member.replay_log(&self.histories[member.cluster], 0);
    }

    /// Runs for about a round, with some writes.
    fn write_to_both(&mut self) {
        for _ in 0..4 {
            let member = &mut self.members[self.rng.below(2) as usize];
            let history = &mut self.histories[member.cluster];
            let operation = workload::request(&mut self.rng, &history.model, &self.plan.workload);
            history.commit(&operation, self.now, member.wall(self.now));
            member.catch_up(history, self.now);
            let pause_ms = 1 + self.rng.below(self.plan.round_ms / 2);
            self.run_until(self.now + pause_ms);
        }
    }

    /// Returns the member that writes, once the other one has been refused for a while.
    fn await_survivor(&mut self) -> usize {
        let check_ms = self.plan.writer.check_interval.1.as_millis() as u64;
        let stable_ms = 2 * check_ms + MAX_LATE_ROUNDS * self.plan.round_ms;
        let mut since = (self.now, [false; 2]);
        for _ in 0..MAX_CATCH_UP_ROUNDS {
            self.write_to_both();
            let status = |id: usize| self.members[id].status(self.now);
            let are_refused = [0, 1].map(|id| status(id).error.contains("has newer writes"));
            if are_refused != since.1 {
                since = (self.now, are_refused);
            } else if are_refused[0] != are_refused[1] && self.now >= since.0 + stable_ms {
                return usize::from(are_refused[0]);
            }
        }
        panic!("BACKUP-11: of a cluster and its clone, {:?} are refused", since.1);
    }

    /// False if the refused cluster has finished a copy that is ahead of the survivor's, or if a
    /// chunk was replaced. The names of the objects may not show that (decision 014).
    fn can_recognize_clone(&self, cluster: usize) -> bool {
        let catalog = self.repository().catalog().expect("no faults");
        let bucket = self.bucket.borrow();
        let newest = |folder: &str| {
            let folder = &bucket.prefix(folder);
            let objects = bucket.objects.iter().rev();
            let mut objects = objects.filter(|(name, _)| name.starts_with(folder));
            let found = objects.find(|(_, object)| object.sender.cluster != cluster);
            found.map(|(name, _)| name[folder.len()..][..20].parse::<u64>().expect("an index"))
        };
        // A chunk of the refused cluster at or after its copy exposes that, too.
        let FullCopy { point, .. } = catalog.copies.last().expect("there is a copy");
        let is_exposed = newest("log") >= Some(point.index);
        !bucket.has_replaced_chunk && (newest("full") < Some(point.index) || is_exposed)
    }
}
