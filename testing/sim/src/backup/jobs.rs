//! Incidents of the background jobs: a full copy that hangs for good, and a store that is full.

use std::time::Duration;

use super::bucket::MAX_LATE_ROUNDS;
use super::member::JobStage;
use super::plan::STALL_ROUNDS;
use super::run::MAX_CATCH_UP_ROUNDS;
use super::world::BackupWorld;

impl BackupWorld {
    /// BACKUP-12.
    pub(super) fn hang_copy(&mut self) {
        let leader = self.histories[self.owner().expect("it has caught up")].leader;
        self.await_quiet_store();
        // Stop the next copy after some of its frames. A short one may end before.
        let mut frames = self.rng.below(8);
        loop {
            let process = &mut self.members[leader].process;
            let next = match process.jobs.last_mut() {
                Some((at, _, JobStage::Copy(_))) if frames == 0 => {
                    *at = u64::MAX;
                    break;
                }
                Some((at, _, stage)) => {
                    frames -= u64::from(matches!(stage, JobStage::Copy(_)));
                    *at
                }
                None => process.wakes_at,
            };
            self.run_until(next);
        }
        let mut parts = self.unlisted_parts();
        self.run_rounds(STALL_ROUNDS + 4);
        let status = self.members[leader].status(self.now);
        assert!(status.error.contains("no progress"), "BACKUP-12: {status:?}");
        self.catch_up();
        self.run_rounds(3);
        parts.retain(|name| self.bucket.borrow().objects.contains_key(name));
        assert!(parts.is_empty(), "BACKUP-12: {parts:?} are not deleted");
        self.audit(1);
        self.stats.replaced_copies += 1;
    }

    /// BACKUP-13. The store fills up with copies that are all within the retention period. The
    /// operator shortens that period, but the cluster is idle, and must wait for its end.
    pub(super) fn fill_store(&mut self) {
        let (owner, interval) = (self.owner(), self.plan.writer.copy_interval);
        let rounds = interval.as_millis() as u64 / self.plan.round_ms + 3;
        self.plan.is_lossless = false;
        self.restart_with_retention(None);
        self.run_rounds(6 * rounds);
        let used_bytes = self.bucket.borrow().used_bytes();
        self.bucket.borrow_mut().capacity_bytes = Some(used_bytes);
        self.write();
        self.run_rounds(3);
        self.restart_with_retention(Some(Duration::from_millis(7 * rounds * self.plan.round_ms)));
        let leader = self.histories[owner.expect("it has caught up")].leader;
        self.run_rounds(3);
        for round in 0.. {
            let status = self.members[leader].status(self.now);
            if status.error.is_empty() {
                break;
            }
            assert!(round < MAX_CATCH_UP_ROUNDS, "BACKUP-13: {status:?}");
            self.run_rounds(1);
        }
        // The store is too small for this period in the long run.
        self.bucket.borrow_mut().capacity_bytes = None;
        self.catch_up();
        self.audit(1);
        self.stats.full_stores += 1;
    }

    /// Waits for the jobs and writes that earlier faults have delayed.
    fn await_quiet_store(&mut self) {
        self.run_rounds(8 * STALL_ROUNDS + MAX_LATE_ROUNDS);
    }

    /// The audit keeps the shortest period so far, because earlier expiries have used it.
    fn restart_with_retention(&mut self, retention: Option<Duration>) {
        self.has_new_retention = true;
        let before = std::mem::replace(&mut self.plan.writer.retention, retention);
        for id in 0..self.members.len() {
            self.restart(id);
        }
        self.plan.writer.retention = before.into_iter().chain(retention).min();
    }

    /// The parts that are newer than the newest listed copy.
    fn unlisted_parts(&self) -> Vec<String> {
        let catalog = self.repository().catalog().expect("no faults");
        let next = catalog.copies.last().map_or(0, |copy| copy.point.index + 1);
        let bucket = self.bucket.borrow();
        let prefix = bucket.prefix("parts");
        let objects = bucket.objects.range(format!("{prefix}{next:020}")..format!("{prefix}a"));
        objects.map(|(name, _)| name.clone()).collect()
    }
}
