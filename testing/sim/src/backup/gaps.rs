//! What the leader reports about gaps, and a directory whose volume is not mounted.

use quorate_backup::{Event, Gap, Point};

use super::plan::BackupFault;
use super::run::MAX_CATCH_UP_ROUNDS;
use super::world::BackupWorld;

impl BackupWorld {
    /// BACKUP-20: the leader reports the gaps that a reader finds, until they are acknowledged.
    pub(super) fn acknowledge_gaps(&mut self) {
        let cluster = self.owner().expect("it has caught up");
        let gap = self.confirmed_gap(cluster);
        let catalog = self.repository().catalog().expect("no faults");
        let wall = self.members[self.histories[cluster].leader].wall(self.now);
        let age_ms = |first: &Point| wall.0.saturating_sub(first.time.0);
        let mut periods = catalog.periods();
        // A copy may be listed before the entries that lead to it.
        let log_end = catalog.log.last().map_or(0, |chunk| chunk.end.index);
        periods.retain(|(first, _)| first.index <= log_end);
        if let [_, .., (first, _)] = &periods[..] {
            let retention = self.plan.writer.retention;
            let is_expired = retention.is_some_and(|time| age_ms(first) >= time.as_millis() as u64);
            assert!(gap.is_some() || is_expired, "BACKUP-20: no report of {periods:?}");
        }
        let Some(gap) = gap else { return };
        assert!(
            gap.id.noticed_ms > 0 || periods.len() > 1 || self.plan.writer.retention.is_some(),
            "BACKUP-20: {gap:?} is not in {periods:?}"
        );
        self.repository().acknowledge(gap.id).expect("no faults");
        let leader = self.histories[cluster].leader;
        self.members[leader].process.notify(Event::GapsChanged, self.now);
        let later_gap = self.confirmed_gap(cluster);
        // If a wrong clock has dated a copy, its expiry may look like another loss.
        let has_wrong_clock = self.plan.faults.contains(&BackupFault::ClockJump);
        assert!(
            later_gap.as_ref().is_none_or(|later| has_wrong_clock && later.id != gap.id),
            "BACKUP-20: {later_gap:?} is reported, although {gap:?} was acknowledged"
        );
        self.stats.acknowledged_gaps += 1;
    }

    /// The leader's gap, once it has searched its backup.
    fn confirmed_gap(&mut self, cluster: usize) -> Option<Gap> {
        for _ in 0..MAX_CATCH_UP_ROUNDS {
            self.run_rounds(3);
            let status = self.members[self.histories[cluster].leader].status(self.now);
            if status.unconfirmed_for.is_none() {
                return status.gap;
            }
        }
        panic!("BACKUP-9: the leader does not confirm its backup");
    }

    /// BACKUP-19: members restart and take turns as the leader while the volume is not mounted.
    pub(super) fn unmount(&mut self) {
        let cluster = self.owner().expect("it has caught up");
        self.plan.is_lossless = false;
        self.bucket.borrow_mut().is_unmounted = true;
        for _ in 0..4 {
            self.write_marker(cluster);
            self.run_rounds(4);
            let status = self.members[self.histories[cluster].leader].status(self.now);
            assert!(status.error.contains("mount its volume"), "BACKUP-19: {status:?}");
            if self.rng.one_in(2) {
                self.restart(self.histories[cluster].leader);
            } else {
                self.change_leader(cluster);
            }
        }
        self.bucket.borrow_mut().is_unmounted = false;
        self.catch_up();
        self.stats.unmounts += 1;
    }
}
