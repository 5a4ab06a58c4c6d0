//! Records what the members call restorable, and restores it with the production code.
//!
//! A status, or a period in the list of the backup, is a *promise*. Each of its revisions and times
//! must restore to the model's state (BACKUP-8), until it leaves the retention period (BACKUP-5).

use quorate_backup::{
    BackupError, Catalog, MemberRole, RecoveryTarget, Repository, UnknownTime, restore,
};
use quorate_log::{Config, Identity, Journal, MemoryDisk};
use quorate_member::DiskValues;
use quorate_store::UnixMs;

use super::bucket::Sender;
use super::history::{EPOCH_MS, History};
use super::member::ORIGINAL_KEY;
use super::plan::BackupFault;
use super::world::BackupWorld;
use crate::cluster::Cluster;
use crate::compare::check_revision;

impl BackupWorld {
    /// Records the promise in the status of a member.
    pub(super) fn record_status(&mut self, id: usize) {
        let (now, member) = (self.now, &self.members[id]);
        let (status, history) = (member.status(now), &self.histories[member.cluster]);
        let owner = self.owner();
        if status.end.revision == 0 || self.has_fork {
            return;
        }
        assert_eq!(owner, Some(member.cluster), "BACKUP-4: status {status:?}");
        let end = history.entry(status.end.index);
        assert_eq!(status.end.revision, end.revision, "BACKUP-8: {status:?}");
        // The status dates the upload by the member's present clock, whatever that showed then.
        let age_ms = member.wall(now).0.checked_sub(status.end.time.0);
        let time_ms = age_ms.and_then(|age_ms| now.checked_sub(age_ms));
        let time_ms = time_ms.filter(|time_ms| *time_ms >= end.time_ms);
        let time_ms = time_ms.unwrap_or_else(|| panic!("BACKUP-6: the time in {status:?}"));
        self.is_location_used |= status.end.revision > 1 && !self.is_damage_recent;
        // A former leader never learns of damage.
        if !self.is_damage_recent && (!self.is_damaged || history.leader == id) {
            self.promise(status.copy.index, status.end.index, time_ms);
        }
    }

    fn promise(&mut self, first_index: u64, last_index: u64, mut time_ms: u64) {
        // A member that lags cannot know that more entries were committed by then.
        if last_index < self.history().last_index() {
            let next_ms = self.history().entry(last_index + 1).time_ms;
            time_ms = time_ms.min(next_ms.saturating_sub(1));
        }
        let end = self.promises.entry(first_index).or_default();
        *end = (last_index, time_ms).max(*end);
    }

    /// Checks the error that a member reports after a round, and reacts as an operator would.
    pub(super) fn check_round(&mut self, id: usize) {
        let member = &self.members[id];
        let error = member.status(self.now).error;
        // A follower that has started with a wrong key may not have read the backup yet.
        let is_leader = member.role(self.now) == MemberRole::Leader;
        let expected_key = if is_leader { ORIGINAL_KEY } else { member.sender().key };
        assert!(
            !error.is_empty() || member.key_on_disk == expected_key,
            "BACKUP-7: the status is fine, but the key in the file restores nothing"
        );
        let has_wrong_clock =
            self.plan.faults.contains(&BackupFault::ClockJump) || self.raft.is_some();
        let gap = member.status(self.now).gap;
        assert!(
            gap.is_none() || !self.plan.is_lossless || self.is_damaged || has_wrong_clock,
            "BACKUP-10: {gap:?}"
        );
        let lost_points = gap.filter(|gap| gap.id.noticed_ms > 0);
        assert!(
            lost_points.is_none() || self.is_damaged || has_wrong_clock || self.has_new_retention,
            "BACKUP-18: nothing was lost, but {lost_points:?}"
        );
        self.stats.lost_entries += u64::from(error.contains("removed from the log"));
        self.stats.refused_strangers += u64::from(error.contains("backups of another cluster"));
        self.stats.key_reports += u64::from(error.contains("has changed"));
        self.note(format_args!("member {id}: round has ended: {error:?}"));
    }

    pub(super) fn check_copy_is_due(&self, id: usize) {
        let interval_ms = self.plan.writer.copy_interval.as_millis() as u64;
        let previous_ms = self.members[id].process.last_copy_ms;
        assert!(
            !self.plan.is_lossless
                || self.is_damaged
                || previous_ms.is_none_or(|ms| self.now - ms >= interval_ms),
            "BACKUP-10: a full copy starts at {}, after one at {previous_ms:?}",
            self.now
        );
    }

    /// The backup as an operator with the original key reads it.
    pub(super) fn repository(&self) -> Repository {
        let (cluster, key) = (self.owner().unwrap_or(0), ORIGINAL_KEY);
        let timeline = self.bucket.borrow().timeline();
        Repository(self.client(Sender { cluster, key }, false)).timeline(timeline)
    }

    fn history(&self) -> &History {
        &self.histories[self.owner().unwrap_or(0)]
    }

    /// The start of the retention period.
    fn oldest_ms(&self) -> u64 {
        let retention = self.plan.writer.retention;
        let retention_ms = retention.map_or(u64::MAX, |retention| retention.as_millis() as u64);
        self.now.saturating_sub(retention_ms)
    }

    /// Lists the backup, and records its periods as promises.
    fn list(&mut self) -> Catalog {
        let catalog = self.repository().catalog().expect("no faults");
        if self.is_damaged {
            return catalog;
        }
        for (first, last) in catalog.periods() {
            let time_ms = self.history().entry(last.index).time_ms;
            self.promise(first.index, last.index, time_ms);
        }
        let bucket = self.bucket.borrow();
        for copy in &catalog.copies {
            let (index, time) = (copy.point.index, copy.point.time.0);
            let prefix = bucket.prefix("parts");
            let name = |number| format!("{prefix}{index:020}-{time}-{number}");
            assert!(
                self.history().entry(index).time_ms <= self.oldest_ms()
                    || (0..copy.parts).all(|number| bucket.objects.contains_key(&name(number))),
                "BACKUP-5: {copy:?} is listed without its parts"
            );
        }
        catalog
    }

    /// The promised revisions within the retention period, in order.
    fn promised_revisions(&self) -> Vec<u64> {
        let history = self.history();
        let revision = |index| history.entry(index).revision;
        let oldest = revision(history.index_at(self.oldest_ms()));
        let periods = self.promises.iter();
        let periods =
            periods.map(|(first, (last, _))| revision(*first).max(oldest)..=revision(*last));
        let mut revisions: Vec<_> = periods.flatten().collect();
        revisions.sort_unstable();
        revisions.dedup();
        revisions
    }

    /// Restores the oldest promised revision, which expiry would break first.
    pub(super) fn audit_oldest(&mut self) {
        if self.has_fork {
            return;
        }
        let catalog = self.list();
        if let Some(revision) = self.promised_revisions().first() {
            self.restore_revision(&catalog, *revision);
        }
    }

    /// Restores the newest promised revision, and up to `count` other revisions and times each.
    pub(super) fn audit(&mut self, count: usize) {
        let catalog = self.list();
        let mut revisions = self.promised_revisions();
        let mut chosen: Vec<_> = revisions.pop().into_iter().collect();
        for _ in 0..count.min(revisions.len()) {
            chosen.push(revisions.swap_remove(self.rng.below(revisions.len() as u64) as usize));
        }
        for revision in chosen {
            self.restore_revision(&catalog, revision);
        }
        if self.raft.is_some() {
            // Its entries have no exact times.
            return;
        }
        let oldest_ms = self.oldest_ms();
        let periods = self.promises.iter().map(|(first, (last, to_ms))| {
            let from_ms = self.history().entry(*first).time_ms.max(oldest_ms);
            // A write may follow a status within its millisecond.
            let history = self.history();
            let next = (*last < history.last_index()).then(|| history.entry(last + 1));
            let to_ms = next.map_or(*to_ms, |next| next.time_ms.saturating_sub(1).min(*to_ms));
            (*first, *last, from_ms, to_ms)
        });
        let periods: Vec<_> = periods.filter(|(.., from_ms, to_ms)| from_ms <= to_ms).collect();
        for _ in 0..count.min(8 * periods.len()) {
            let (first, last, from_ms, to_ms) = *self.rng.pick(&periods);
            let within_ms = from_ms + self.rng.below(to_ms - from_ms + 1);
            let time_ms = *self.rng.pick(&[from_ms, within_ms, within_ms, to_ms]);
            self.restore_time(&catalog, time_ms, (first, last));
        }
    }

    fn restore_revision(&mut self, catalog: &Catalog, revision: u64) {
        self.stats.revision_restores += 1;
        let restored = self.restore(catalog, RecoveryTarget::Revision(revision));
        assert!(
            restored.as_ref().is_ok_and(|found| *found == revision),
            "BACKUP-8, BACKUP-5: revision {revision} gives {restored:?}; periods: {:?}",
            catalog.periods()
        );
    }

    /// `first` and `last` are the log indexes of the promise.
    fn restore_time(&mut self, catalog: &Catalog, time_ms: u64, (first, last): (u64, u64)) {
        let restored = self.restore(catalog, RecoveryTarget::Time(UnixMs(EPOCH_MS + time_ms)));
        let history = self.history();
        let index = history.index_at(time_ms);
        let command =
            |index| Some(history.entry(index)).filter(|entry| !entry.committed.data.is_empty());
        let previous = (first..=index).rev().find_map(command);
        let next = (index + 1..=last).find_map(command);
        let has_wrong_clock = history.entries.iter().any(|entry| entry.has_wrong_clock);
        let is_dated = previous.zip(next);
        let is_dated =
            is_dated.is_some_and(|(one, other)| !one.has_wrong_clock && !other.has_wrong_clock);
        let log_end = catalog.log_after(first).last().map_or(first, |chunk| chunk.end.index);
        let is_correct = match &restored {
            Ok(revision) if *revision == history.entry(index).revision => true,
            // Without a correct clock on both sides, the time of a write cannot be known.
            _ if has_wrong_clock && !is_dated => return,
            // BACKUP-6: otherwise, a wrong clock may cause a refusal, but no silent error.
            Ok(_) => false,
            Err(BackupError::UnknownTime(_)) if has_wrong_clock => true,
            // An object may not show for how long the cluster was idle before a gap or the end.
            Err(BackupError::UnknownTime(UnknownTime::Gap(_) | UnknownTime::BeforeHistory)) => {
                next.is_none() && log_end < catalog.last_index()
            }
            Err(BackupError::UnknownTime(UnknownTime::AfterEnd(_))) => next.is_none(),
            // TIME-1: any other refusal names the right revision.
            Err(BackupError::UnknownTime(unknown)) => unknown
                .closest_revision()
                .is_some_and(|revision| revision.get() == history.entry(index).revision),
            // A wrong clock can also lead to an older copy, which the operator has damaged.
            Err(BackupError::Corrupt(..)) => has_wrong_clock && self.is_damaged,
            Err(_) => false,
        };
        assert!(
            is_correct,
            "BACKUP-8, BACKUP-6: time {time_ms} (entry {index}, revision {}) gives {restored:?}; \
             periods: {:?}",
            history.entry(index).revision,
            catalog.periods()
        );
        self.stats.time_restores += 1;
        let is_jump =
            matches!(restored, Err(BackupError::UnknownTime(UnknownTime::ClockJump { .. })));
        self.stats.clock_warnings += u64::from(is_jump);
    }

    /// Restores a moment, and compares its keys with the model's at the restored revision. Returns
    /// that revision.
    pub(super) fn restore(
        &mut self,
        catalog: &Catalog,
        target: RecoveryTarget,
    ) -> Result<u64, BackupError> {
        self.note(format_args!("restores {target:?}"));
        self.stats.tally.operations += 1;
        let mut journal = empty_journal();
        let restored = restore(&self.repository(), catalog, target, &mut journal)?;
        journal.sync()?;
        let (revision, values) = (restored.head.revision.get(), DiskValues(journal.disk().clone()));
        let (store, ledger) =
            (restored.state_machine.store(), self.raft.as_ref().map(Cluster::ledger));
        let model = ledger.map_or(&self.history().model, |ledger| &ledger.model);
        check_revision(model, store, &values, revision);
        if let Some(ledger) = ledger {
            // This covers users and leases, too.
            let (index, _) = restored.state_machine.applied();
            let expected = ledger.digest_at(index);
            assert_eq!(
                Some(restored.state_machine.state().digest()),
                expected,
                "BACKUP-8: entry {index}"
            );
        }
        Ok(revision)
    }
}

pub(super) fn empty_journal() -> Journal<MemoryDisk> {
    let segment_bytes = 32 << 10;
    let (disk, config) = (MemoryDisk::default(), Config::fixed(segment_bytes));
    let identity = Identity::create(&disk, config, [1; 16], 1, 1).expect("memory does not fail");
    let opened = Journal::open(disk, identity.directory, config, None);
    opened.expect("memory does not fail").0
}
