//! Which folder the writers of a cluster use, while its members change and objects are deleted.

use std::time::Duration;

use quorate_member::BackupPeers;
use quorate_store::Replaced;
use quorate_store::command::FIRST_FORMAT;

use super::host::{Refusal, TestHost};
use super::*;
use crate::writer::BackupWriter;

/// A member's process. Full copies never end.
pub(super) struct Process {
    pub(super) writer: BackupWriter<TestHost>,
    second: u64,
    pub(super) role: MemberRole,
    /// The cluster commits no command.
    has_lost_quorum: bool,
    is_read_only: bool,
    pub(super) refusal: Refusal,
    pub(super) format: u8,
    pub(super) location_use: LocationUse,
    pub(super) backed_up: u64,
    pub(super) peers: BackupPeers,
    /// Its log lacks the entries before this one.
    pub(super) first_index: usize,
}

pub(super) fn leader() -> Process {
    let config = WriterConfig { is_directory: true, ..WriterConfig::default() };
    let writer = BackupWriter::for_test(config);
    Process {
        writer,
        second: 0,
        role: MemberRole::Leader,
        has_lost_quorum: false,
        is_read_only: false,
        refusal: Refusal::Nothing,
        format: FIRST_FORMAT,
        location_use: LocationUse::None,
        backed_up: 0,
        peers: BackupPeers::default(),
        first_index: 2,
    }
}

/// The first timeline of a cluster.
pub(super) fn cluster(number: u64) -> Timeline {
    Timeline::new(TimelineId::derive([number]))
}

pub(super) fn one_write() -> Source {
    let mut source = Source::new();
    source.write_up_to(2, 0);
    source
}

impl Source {
    pub(super) fn ancestry(&self, timeline: &Timeline) -> Ancestry {
        Ancestry { timeline: Some(timeline.clone()), ..self.state_machine.ancestry().clone() }
    }
}

impl Process {
    /// Runs a round, in which a check is due, and returns its error.
    pub(super) fn round(&mut self, source: &Source, owner: &mut Timeline) -> String {
        self.round_after(10, source, owner)
    }

    /// Runs a round this number of seconds after the last one, and returns its error.
    pub(super) fn round_after(
        &mut self,
        seconds: u64,
        source: &Source,
        owner: &mut Timeline,
    ) -> String {
        self.second += seconds;
        let mut host = TestHost::new(source, owner, self.first_index);
        host.member.now = Duration::from_secs(self.second);
        host.member.role = self.role;
        host.member.location_use = self.location_use;
        host.member.backed_up = self.backed_up;
        host.member.peers = self.peers;
        host.has_lost_quorum = self.has_lost_quorum;
        host.is_read_only = self.is_read_only;
        host.refusal = self.refusal;
        host.member.format = self.format;
        self.writer.run_on(host);
        let member = &self.writer.session.member;
        self.second = member.now.as_secs();
        self.location_use = member.location_use;
        *owner = member.ancestry.timeline.clone().unwrap();
        self.writer.progress().error.clone()
    }

    pub(super) fn with_object_store(self) -> Self {
        Self { writer: BackupWriter::for_test(WriterConfig::default()), ..self }
    }

    pub(super) fn with_retention(self, retention: Duration) -> Self {
        let config = WriterConfig { retention: Some(retention), ..WriterConfig::default() };
        Self { writer: BackupWriter::for_test(config), ..self }
    }

    /// The next process of the same member.
    pub(super) fn restarted(&self) -> Self {
        Self { location_use: self.location_use, ..leader() }
    }

    pub(super) fn gap(&self) -> Option<Gap> {
        self.writer.progress().gap.clone()
    }
}

fn folders(source: &Source) -> Vec<TimelineId> {
    source.location.timelines().unwrap().iter().map(Folder::id).collect()
}

pub(super) fn delete(source: &Source, suffix: &str) {
    source.store.0.borrow_mut().retain(|name, _| !name.ends_with(suffix));
}

#[track_caller]
fn assert_refused(source: &Source, mut owner: Timeline) {
    let error = leader().round(source, &mut owner);
    assert!(error.contains("another cluster"), "{error}");
}

/// FOLDER-1, FOLDER-3
#[test]
fn a_cluster_keeps_its_folder_without_its_record() {
    let source = one_write();
    let mut owner = cluster(1);
    assert_eq!(leader().round(&source, &mut owner), "");
    delete(&source, "record");
    assert_refused(&source, cluster(2));
    assert_eq!(leader().round(&source, &mut owner), "");
    assert_eq!(source.location.timelines().unwrap().get(owner.id).unwrap().timeline, owner);
    assert_eq!(folders(&source), [owner.id]);
}

/// FOLDER-1
#[test]
fn a_location_admits_a_successor_and_a_cluster_that_the_operator_has_allowed() {
    let source = one_write();
    assert_eq!(leader().round(&source, &mut cluster(1)), "");
    let replaced = vec![Replaced { id: cluster(1).id, client_writes: 1 }];
    assert_eq!(leader().round(&source, &mut Timeline { replaced, ..cluster(2) }), "");
    assert_refused(&source, Timeline { ancestors: cluster(1).ancestors_up_to(2), ..cluster(3) });
    let writer =
        BackupWriter::for_test(WriterConfig { may_share_location: true, ..Default::default() });
    assert_eq!(Process { writer, ..leader() }.round(&source, &mut cluster(4)), "");
    assert_eq!(folders(&source).len(), 3);
}

#[test]
fn a_cluster_that_was_never_used_blocks_nothing() {
    let mut source = Source::new();
    source.apply(&Operation::Tick, 10);
    assert_eq!(leader().round(&source, &mut cluster(1)), "");
    assert_eq!(source.location.survey().unwrap(), None);
    let mut process = leader();
    assert_eq!(process.round(&source, &mut cluster(2)), "");
    assert_eq!(process.writer.progress().other_timeline, None);
}

/// BACKUP-11
#[test]
fn only_a_leader_that_can_commit_branches_and_it_does_so_after_the_last_common_upload() {
    let mut source = one_write();
    let mut process = leader();
    for revision in 3..=9 {
        source.write_up_to(revision, 0);
        assert_eq!(leader().round(&source, &mut cluster(1)), "");
    }
    let mut rolled_back = Source { store: source.store.clone(), ..one_write() };
    rolled_back.write_up_to(5, 0);
    rolled_back.clock = 1;
    rolled_back.write_up_to(12, 0);
    let mut owner = cluster(1);
    let objects = source.store.0.borrow().clone();
    let error = Process { has_lost_quorum: true, ..leader() }.round(&rolled_back, &mut owner);
    assert_eq!(error, "no quorum");
    assert!(*source.store.0.borrow() == objects);
    assert_eq!(process.round(&rolled_back, &mut owner), "");
    assert_eq!(owner.ancestors, cluster(1).ancestors_up_to(5));
    let finding = process.writer.progress().other_timeline.clone().unwrap();
    assert!(finding.contains("has diverged"), "{finding}");
    assert!(finding.ends_with("own restore points up to revision 5"), "{finding}");
}

/// The new timeline has no folder yet, but its cluster has used the location (BACKUP-17).
#[test]
fn an_object_of_a_newer_version_does_not_stop_a_branch() {
    let mut source = one_write();
    source.write_up_to(9, 0);
    assert_eq!(leader().round(&source, &mut cluster(1)), "");
    let record = prefix_of(cluster(2).id) + "record";
    source.store.0.borrow_mut().insert(record, Err(|name| BackupError::Newer(name.into())));
    let rolled_back = Source { store: source.store.clone(), ..one_write() };
    let mut owner = cluster(1);
    assert_eq!(leader().with_object_store().round(&rolled_back, &mut owner), "");
    assert_ne!(owner.id, cluster(1).id);
}

/// BACKUP-11
#[test]
fn a_name_beyond_the_log_causes_no_branch() {
    let source = one_write();
    let mut owner = cluster(1);
    assert_eq!(leader().round(&source, &mut owner), "");
    for index in 100..200 {
        let name =
            LogChunk { writer: 0, first: index, end: Point { index, ..source.now() } }.name();
        source.location.timeline(owner.id).put(&name, Vec::new()).unwrap();
    }
    assert_eq!(leader().round(&source, &mut owner), "");
    assert_eq!(owner, cluster(1));
}

/// BACKUP-18
#[test]
fn a_leader_reports_full_copies_that_vanish_before_their_time() {
    let mut source = Source::filled();
    let mut owner = Timeline::new(FIRST);
    let mut process = leader();
    assert_eq!(process.round(&source, &mut owner), "");
    assert_eq!(process.gap(), None);
    delete(&source, &source.catalog().copies[0].name());
    source.write_up_to(31, 0);
    // The next leader learns of the loss from the record.
    for mut process in [process, leader()] {
        assert_eq!(process.round(&source, &mut owner), "");
        let finding = process.gap().unwrap().description;
        assert!(finding.contains("restorable since revision 15 "), "{finding}");
    }
}

/// Another cluster may take a location that was emptied, but does not lock its owner out
/// (FOLDER-3).
#[test]
fn a_leader_continues_after_all_its_objects_were_deleted_in_an_object_store() {
    let source = one_write();
    let mut owner = cluster(1);
    let mut process = leader().with_object_store();
    assert_eq!(process.round(&source, &mut owner), "");
    delete(&source, "");
    assert_eq!(leader().round(&source, &mut cluster(2)), "");
    assert!(process.round(&source, &mut owner).contains("does not list the uploads"));
    assert_eq!(process.round(&source, &mut owner), "");
    assert_eq!(folders(&source).len(), 2);
}

/// BACKUP-15
#[test]
fn a_leader_begins_its_timeline_beside_an_older_backup() {
    let source = one_write();
    let mut earlier = cluster(1);
    assert_eq!(leader().round(&source, &mut earlier), "");
    let record = prefix_of(earlier.id) + "record";
    source.store.0.borrow_mut().insert(record, Err(|name| BackupError::Older(name.into())));
    let older_objects = source.store.0.borrow().clone();
    let mut process = leader();
    assert_eq!(process.round(&source, &mut cluster(2)), "");
    assert_eq!(process.writer.progress().invalid_object, None);
    let objects = source.store.0.borrow();
    assert!(objects.len() > older_objects.len());
    assert!(older_objects.iter().all(|(name, object)| objects.get(name) == Some(object)));
}

#[test]
fn a_follower_reports_a_directory_in_which_it_does_not_see_the_leader() {
    let shared = one_write();
    let separate = one_write();
    let mut owner = cluster(1);
    let mut process = leader();
    let mut followers =
        [leader(), leader()].map(|one| Process { role: MemberRole::Follower, ..one });
    let mut errors = Vec::new();
    for _ in 0..6 {
        process.round(&shared, &mut owner);
        assert_eq!(followers[0].round(&shared, &mut owner), "");
        errors.push(followers[1].round(&separate, &mut owner));
    }
    assert_eq!(errors[0], "");
    assert!(errors[5].contains("does not see the leader's uploads"), "{errors:?}");
    assert!(separate.store.0.borrow().is_empty(), "BACKUP-14");
}

/// FOLDER-4: founders would take a running cluster for a lost one.
#[test]
fn a_backup_whose_record_cannot_be_overwritten_is_not_restored_unattended() {
    let mut source = Source::filled();
    assert_eq!(leader().round(&source, &mut Timeline::new(FIRST)), "");
    for (clock, is_refused) in [(60_000, false), (3_600_000, true)] {
        source.clock = clock;
        source.write_up_to(source.now().revision + 1, 0);
        source.upload();
        let survey = source.location.survey();
        assert_eq!(
            matches!(survey, Err(BackupError::StaleRecord(FIRST))),
            is_refused,
            "{survey:?}"
        );
    }
}

/// Otherwise only the followers would report a problem, because they see no heartbeats.
#[test]
fn an_idle_leader_reports_a_directory_that_it_cannot_write() {
    let source = one_write();
    let mut owner = cluster(1);
    let mut process = leader();
    for is_read_only in [false, false, true, false] {
        process.is_read_only = is_read_only;
        let error = process.round(&source, &mut owner);
        assert_eq!(error == "read-only", is_read_only, "{error}");
    }
}

/// The probe is written only after a heartbeat, and its first failure is retried (BACKUP-14).
#[test]
fn a_follower_reports_a_location_that_it_cannot_write_and_leaves_nothing_in_one_that_it_can() {
    let source = one_write();
    let mut owner = cluster(1);
    let mut process = leader();
    let mut follower = Process { role: MemberRole::Follower, is_read_only: true, ..leader() };
    let mut round = |follower: &mut Process| {
        process.round(&source, &mut owner);
        let objects = source.store.0.borrow().clone();
        let error = follower.round(&source, &mut owner);
        assert!(*source.store.0.borrow() == objects);
        error
    };
    let errors: Vec<_> = (0..4).map(|_| round(&mut follower)).collect();
    assert_eq!(errors, ["", "", "read-only", "read-only"]);
    follower.is_read_only = false;
    assert_eq!(round(&mut follower), "");
}
