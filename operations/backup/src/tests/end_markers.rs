//! How a backup in an object store shows where it ends, and what happens if the store objects.

use quorate_store::command::{END_MARKER_FORMAT, FIRST_FORMAT};

use super::host::Refusal;
use super::members::{Process, delete, leader};
use super::*;

/// A cluster with a backup up to revision 30, which its leader continues in an object store.
struct Cluster {
    source: Source,
    leader: Process,
}

impl Cluster {
    fn new(format: u8, refusal: Refusal) -> Self {
        let mut leader = leader().with_object_store();
        leader.format = format;
        leader.refusal = refusal;
        Self { source: Source::filled(), leader }
    }

    /// Runs a round after one more write, and returns its error.
    fn write(&mut self) -> String {
        self.source.write_up_to(self.source.now().revision + 1, 0);
        self.leader.round_after(4, &self.source, &mut Timeline::new(FIRST))
    }

    /// Writes for longer than the record's interval, and returns the last error.
    fn write_for_minutes(&mut self) -> String {
        for _ in 0..100 {
            self.write();
        }
        self.write()
    }

    fn names_in(&self, folder: &str) -> Vec<String> {
        self.source.repository.0.execute(Request::list(folder, 0)).unwrap().names()
    }

    fn record(&self) -> Bytes {
        self.source.repository.get(object::RECORD).unwrap()
    }

    /// Deletes the last chunk, and checks that neither a restore nor founders accept the rest.
    #[track_caller]
    fn assert_missing_end_is_noticed(&self) {
        delete(&self.source, &self.names_in(object::LOG).pop().unwrap());
        let revision = self.source.now().revision;
        let errors = [self.source.restore(Latest).err(), self.source.location.survey().err()];
        for error in errors {
            let Some(BackupError::EndsEarly { recorded, .. }) = error else { panic!("{error:?}") };
            assert_eq!(recorded.revision, revision);
        }
    }
}

/// The end markers alone show the end (BACKUP-3, RECORD-2).
#[test]
fn a_restore_notices_each_missing_upload_although_the_record_stays() {
    for writes in 1..=3 {
        let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Nothing);
        assert_eq!(cluster.write(), "");
        let record = cluster.record();
        for _ in 1..writes {
            assert_eq!(cluster.write(), "");
        }
        assert_eq!(cluster.record(), record);
        assert_eq!(cluster.source.revision_at(Latest), Some(30 + writes));
        cluster.assert_missing_end_is_noticed();
    }
}

/// FORMAT-1: an earlier build reads only the record.
#[test]
fn end_markers_wait_for_the_data_format() {
    let mut cluster = Cluster::new(FIRST_FORMAT, Refusal::Nothing);
    assert_eq!([cluster.write(), cluster.write()], ["", ""]);
    assert_eq!(cluster.names_in(object::ENDS), [""; 0]);
    let record = Record::decode(cluster.record()).unwrap();
    assert_eq!(record.last_upload.unwrap().point.revision, 32);

    cluster.leader.format = END_MARKER_FORMAT;
    assert_eq!([cluster.write(), cluster.write()], ["", ""]);
    assert_eq!(cluster.names_in(object::ENDS).len(), 2);
    cluster.assert_missing_end_is_noticed();
}

/// An unreadable marker may name a later upload (BACKUP-3).
#[test]
fn a_damaged_last_marker_hides_the_end_until_the_next_write() {
    let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Nothing);
    assert_eq!([cluster.write(), cluster.write()], ["", ""]);
    let name = cluster.names_in(object::ENDS).pop().unwrap();
    cluster.source.truncate(&name);
    let errors = [cluster.source.restore(Latest).err(), cluster.source.location.survey().err()];
    for error in errors {
        let Some(BackupError::UnknownEnd { damage, .. }) = error else { panic!("{error:?}") };
        assert!(damage.contains(&name), "{damage}");
    }
    assert_eq!(cluster.source.revision_at(Revision(32)), Some(32));
    assert_eq!(cluster.write(), "");
    assert_eq!(cluster.source.revision_at(Latest), Some(33));
}

/// Its leader reports no error (RECORD-3), and founders see it run (FOLDER-4).
#[test]
fn a_store_that_forbids_overwrites_has_a_complete_backup() {
    let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Overwrites);
    assert_eq!(cluster.write_for_minutes(), "");
    cluster.source.clock = 3_600_000;
    let before = cluster.source.location.survey().unwrap();
    assert_eq!(cluster.write(), "");
    assert_ne!(cluster.source.location.survey().unwrap(), before);
    cluster.assert_missing_end_is_noticed();
}

/// The uploads continue meanwhile (RECORD-3).
#[test]
fn a_leader_reports_a_record_or_marker_that_the_store_begins_to_refuse() {
    for (format, refusal, object) in [
        (FIRST_FORMAT, Refusal::Overwrites, "`record`"),
        (END_MARKER_FORMAT, Refusal::Overwrites, "`record`"),
        (END_MARKER_FORMAT, Refusal::Names("/ends/"), "`ends`"),
    ] {
        let mut cluster = Cluster::new(format, Refusal::Nothing);
        assert_eq!(cluster.write_for_minutes(), "");
        cluster.leader.refusal = refusal;
        assert_eq!(cluster.write(), "", "a single failure may pass");
        let error = cluster.write_for_minutes();
        assert!(error.contains(object) && error.contains("forbidden"), "{error}");
        assert_eq!(cluster.source.revision_at(Latest), Some(cluster.source.now().revision));
        cluster.leader.refusal = Refusal::Nothing;
        assert_eq!(cluster.write(), "");
    }
}

/// A missing record is never the policy of a store (RECORD-3).
#[test]
fn a_leader_reports_a_record_that_it_cannot_create() {
    let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Names("/record"));
    let error = cluster.write_for_minutes();
    assert!(error.contains("`record`"), "{error}");
}

/// FOLDER-4: the test's host commits no empty command.
#[test]
fn the_record_is_the_heartbeat_of_a_leader_that_uploads_nothing() {
    let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Nothing);
    assert_eq!(cluster.write(), "");
    let record = cluster.record();
    assert_eq!(cluster.leader.round_after(10, &cluster.source, &mut Timeline::new(FIRST)), "");
    assert_ne!(cluster.record(), record);
}

/// Otherwise a reader with incomplete listings would stop at the missing name (BACKUP-3).
#[test]
fn the_record_restarts_the_chain_after_a_failed_marker() {
    let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Nothing);
    assert_eq!(cluster.write(), "");
    cluster.leader.refusal = Refusal::Names("/ends/");
    assert_eq!(cluster.write(), "");
    cluster.leader.refusal = Refusal::Nothing;
    assert_eq!(cluster.write(), "");
    let record = Record::decode(cluster.record()).unwrap();
    assert_eq!(record.last_upload.unwrap().point.revision, 33);
}

#[test]
fn a_leader_reports_a_marker_that_would_fail_a_restore() {
    let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Nothing);
    assert_eq!(cluster.write(), "");
    let name = object::name(object::ENDS, &[999_999, 1]);
    cluster.source.repository.put(&name, Vec::new()).unwrap();
    assert_eq!(cluster.write_for_minutes(), "");
    let finding = cluster.leader.writer.progress().invalid_object.clone().unwrap();
    assert!(finding.contains(&name), "{finding}");
}

#[test]
fn a_late_first_record_is_not_taken_for_an_overwrite() {
    let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Names("/record"));
    cluster.write();
    cluster.leader.refusal = Refusal::Overwrites;
    assert_eq!(cluster.write_for_minutes(), "");
}

#[test]
fn a_founder_does_not_overwrite_the_record_of_its_timeline() {
    let mut cluster = Cluster::new(END_MARKER_FORMAT, Refusal::Nothing);
    assert_eq!(cluster.write(), "");
    let record = cluster.record();
    cluster.source.location.announce(7, Timeline::new(FIRST)).unwrap();
    assert_eq!(cluster.record(), record);
}
