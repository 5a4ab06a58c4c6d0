//! How often a leader overwrites its record, and what founders see of a running cluster.

use bytes::Bytes;
use quorate_backup::{RecoveryTarget, prefix_of};
use quorate_member::join::RestorePoint;

use super::plan::HEARTBEAT_ROUNDS;
use super::run::MAX_CATCH_UP_ROUNDS;
use super::world::BackupWorld;

/// What founders with the build 377386695 compare between two surveys.
#[derive(Debug, PartialEq)]
struct EarlierSurvey {
    end: Option<RestorePoint>,
    records: Vec<Option<Bytes>>,
}

impl BackupWorld {
    /// Notes that the store receives a write from a member's writer (RECORD-1).
    pub(super) fn check_write_rate(&mut self, id: usize, name: &str) {
        let previous_ms = self.members[id].process.written_ms.insert(name.to_owned(), self.now);
        let is_early = previous_ms.is_some_and(|ms| self.now - ms < self.plan.round_ms);
        assert!(
            !is_early || self.plan.writer.is_directory,
            "RECORD-1: {name} is written at {previous_ms:?} and {}",
            self.now
        );
    }

    /// Without faults, an idle cluster looks alive to all builds (FOLDER-4), and does so without
    /// its record if it has end markers (RECORD-2).
    pub(super) fn check_heartbeats(&mut self) {
        let record_writes = self.bucket.borrow().record_writes;
        for _ in 0..3 {
            let survey = self.survey();
            let earlier_survey = self.earlier_survey();
            // A full copy may have shown its entry a round before the upload.
            self.run_rounds(HEARTBEAT_ROUNDS + 1);
            assert_ne!(survey, self.survey(), "FOLDER-4: an idle cluster looks dead");
            assert_ne!(earlier_survey, self.earlier_survey(), "FOLDER-4: in an earlier build");
        }
        self.check_record_was_rare(record_writes);
    }

    /// A cluster whose timeline is not the latest must change its record (FOLDER-4).
    pub(super) fn check_heartbeats_of_replaced(&mut self, cluster: usize) {
        let check_ms = self.plan.writer.check_interval.1.as_millis() as u64;
        self.run_rounds(2 + check_ms / self.plan.round_ms);
        let record = self.record_of(cluster);
        self.run_rounds(3 * HEARTBEAT_ROUNDS);
        assert_ne!(record, self.record_of(cluster), "FOLDER-4: a replaced cluster looks dead");
    }

    /// The store begins to refuse the record of a busy cluster (RECORD-3).
    pub(super) fn refuse_record(&mut self) {
        let cluster = self.owner().expect("it has caught up");
        let leader = self.histories[cluster].leader;
        self.catch_up();
        let record_writes = self.bucket.borrow().record_writes;
        for _ in 0..3 * HEARTBEAT_ROUNDS {
            self.write_marker(cluster);
            self.run_rounds(1);
        }
        self.check_record_was_rare(record_writes);

        self.bucket.borrow_mut().refuses_records = true;
        let has_noticed = (0..MAX_CATCH_UP_ROUNDS).any(|_| {
            self.run_rounds(1);
            self.members[leader].status(self.now).error.contains("too many versions")
        });
        assert!(has_noticed, "RECORD-3: the leader does not report its record");
        if self.has_end_markers() {
            self.check_missing_end(cluster);
        }
        self.bucket.borrow_mut().refuses_records = false;
        self.catch_up();
        self.stats.refused_records += 1;
    }

    /// The names of the end markers in the audited timeline, oldest first.
    pub(super) fn end_markers(&self) -> Vec<String> {
        let bucket = self.bucket.borrow();
        let prefix = bucket.prefix("ends");
        bucket.objects.keys().filter(|name| name.starts_with(&prefix)).cloned().collect()
    }

    /// A restore notices that the upload of one more write is missing (BACKUP-3).
    fn check_missing_end(&mut self, cluster: usize) {
        self.write_marker(cluster);
        let index = self.histories[cluster].last_index();
        self.run_rounds(HEARTBEAT_ROUNDS);
        self.bucket.borrow_mut().unlisted_from = Some(index);
        let catalog = self.repository().catalog().expect("no faults");
        let restored = self.restore(&catalog, RecoveryTarget::Latest);
        assert!(restored.is_err(), "BACKUP-3: {restored:?} lacks entry {index}");
        self.bucket.borrow_mut().unlisted_from = None;
    }

    /// For a period that is shorter than the record's interval, and follows a full copy.
    fn check_record_was_rare(&self, earlier_writes: u64) {
        let writes = self.bucket.borrow().record_writes - earlier_writes;
        // The leader may also notice a loss from the time with faults.
        assert!(writes <= 2 || !self.has_end_markers(), "RECORD-2: {writes} records");
    }

    fn has_end_markers(&self) -> bool {
        !self.plan.writer.is_directory && self.now >= self.plan.upgrade_ms
    }

    fn record_of(&self, cluster: usize) -> Option<Bytes> {
        let bucket = self.bucket.borrow();
        bucket.objects.get(&(prefix_of(bucket.folders[&cluster]) + "record"))?.content.clone()
    }

    fn earlier_survey(&self) -> EarlierSurvey {
        EarlierSurvey {
            end: self.survey().map(|backup| backup.end),
            records: self.bucket.borrow().folders.keys().map(|id| self.record_of(*id)).collect(),
        }
    }
}
