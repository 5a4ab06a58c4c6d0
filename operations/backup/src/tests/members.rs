//! Which folder the writers of a cluster use, while its members change and objects are deleted.

use std::time::Duration;

use quorate_store::codec::OLDER_FORMAT_ADVICE;
use quorate_store::{Origin, Replaced};

use super::*;

/// A member's process, which has the entry at index 2. Full copies never end.
pub(super) struct Process {
    pub(super) writer: BackupWriter,
    second: u64,
    pub(super) role: MemberRole,
    /// The cluster commits no command.
    has_lost_quorum: bool,
    is_read_only: bool,
}

pub(super) fn leader() -> Process {
    let config = WriterConfig { is_directory: true, ..WriterConfig::default() };
    let writer = BackupWriter::new(config);
    Process {
        writer,
        second: 0,
        role: MemberRole::Leader,
        has_lost_quorum: false,
        is_read_only: false,
    }
}

pub(super) fn cluster(cluster_id: u64, directories: &[u128]) -> Owner {
    Owner { cluster_id, directories: directories.to_vec(), origin: None }
}

pub(super) fn one_write() -> Source {
    let mut source = Source::new();
    source.write_up_to(2, 0);
    source
}

impl Process {
    /// Runs a round, in which a check is due, and returns its error.
    pub(super) fn round(&mut self, source: &Source, owner: &mut Owner) -> String {
        let backlog = Backlog::new(1);
        let location = Some(EntryAt { segment: 2, offset: 0 });
        backlog.add(&[Committed { index: 2, term: 1, data: source.log.0[2].clone(), location }]);
        self.second += 10;
        let mut input = Input::Tick;
        loop {
            let member = MemberView {
                now: Duration::from_secs(self.second),
                role: self.role,
                has_leader: true,
                applied: source.now(),
                digest: source.state_machine.state().digest(),
                cluster_time: source.state_machine.time(),
                owner: owner.clone(),
                backlog: &backlog,
                log: &source.log,
            };
            input = Input::Response(match self.writer.step(input, &member) {
                Effect::Store(Request::Put(..)) if self.is_read_only => {
                    Err(BackupError::Store("read-only".into()))
                }
                Effect::Store(request) => source.store.execute(request),
                Effect::NameHistory(_) if self.has_lost_quorum => {
                    Err(BackupError::member("no quorum"))
                }
                Effect::NameHistory(HistoryId(history)) => {
                    owner.origin.get_or_insert(Origin { history, ..Origin::default() });
                    Ok(Response::Done)
                }
                Effect::ReadIndex | Effect::CheckKey => Ok(Response::Done),
                Effect::TakeFullCopy(..) | Effect::Expire(..) | Effect::Wait(_) | Effect::Exit => {
                    return self.writer.progress().error.clone();
                }
            });
        }
    }
}

fn folders(source: &Source) -> Vec<HistoryId> {
    source.location.histories().unwrap().iter().map(|history| history.id).collect()
}

fn delete(source: &Source, suffix: &str) {
    source.store.0.borrow_mut().retain(|name, _| !name.ends_with(suffix));
}

#[track_caller]
fn assert_refused(source: &Source, mut owner: Owner) {
    let error = leader().round(source, &mut owner);
    assert!(error.contains("another cluster"), "{error}");
    assert_eq!(owner.origin, None);
}

/// Neither the cluster id nor a directory is enough for a stranger (FOLDER-1, FOLDER-3).
#[test]
fn a_cluster_keeps_its_folder_without_its_first_members_and_its_record() {
    let source = one_write();
    let mut owner = cluster(7, &[1, 2]);
    assert_eq!(leader().round(&source, &mut owner), "");
    let expected = folders(&source);
    delete(&source, "record");
    assert_refused(&source, cluster(7, &[3]));
    assert_refused(&source, cluster(8, &[1]));
    owner.directories = vec![4, 5];
    assert_eq!(leader().round(&source, &mut owner), "");
    assert_eq!(folders(&source), expected);
    let histories = source.location.histories().unwrap();
    assert_eq!(histories.iter().next().unwrap().origin(), owner.origin.as_ref());
}

/// The next leader may choose another name (FOLDER-3).
#[test]
fn a_leader_uploads_nothing_until_the_history_is_named() {
    let source = one_write();
    let mut owner = cluster(7, &[1, 2, 3]);
    let mut process = Process { has_lost_quorum: true, ..leader() };
    assert_eq!(process.round(&source, &mut owner), "no quorum");
    assert!(source.store.0.borrow().is_empty());
    owner.directories = vec![2, 3];
    assert_eq!(leader().round(&source, &mut owner), "");
    assert_eq!(process.round(&source, &mut owner), "");
    assert_eq!(folders(&source), [HistoryId(owner.origin.unwrap().history)]);
}

/// A rescue with `--ignore-backup`, from a member that had not applied the name yet (FOLDER-1).
#[test]
fn a_successor_names_a_history_by_the_directories_of_its_cluster() {
    let source = one_write();
    assert_eq!(leader().round(&source, &mut cluster(7, &[1, 2])), "");
    for (directories, is_successor) in [([2, 1], true), ([3, 4], false)] {
        let ids = cluster(7, &directories).ids().into_iter();
        let replaced = ids.map(|id| Replaced { history: id.0, last_index: 2 }).collect();
        let origin = Origin { history: HistoryId::derive([1]).0, first_revision: 99, replaced };
        let successor = Owner { origin: Some(origin), ..cluster(8, &[5]) };
        assert_eq!(source.location.of_cluster(&successor).is_ok(), is_successor);
    }
}

/// A stranger may take a location that was emptied, but does not lock its owner out (FOLDER-3).
#[test]
fn a_leader_continues_after_all_its_objects_were_deleted() {
    let source = one_write();
    let mut owner = cluster(7, &[1]);
    let mut process = leader();
    assert_eq!(process.round(&source, &mut owner), "");
    delete(&source, "");
    assert_eq!(leader().round(&source, &mut cluster(7, &[2])), "");
    assert_eq!(process.round(&source, &mut owner), "");
    assert_eq!(folders(&source).len(), 2);
}

/// The build that wrote the backup must still be able to restore it (BACKUP-15).
#[test]
fn no_member_writes_to_a_location_with_an_older_backup() {
    let source = one_write();
    let mut owner = cluster(7, &[1, 2, 3]);
    assert_eq!(leader().round(&source, &mut owner), "");
    let record = owner.ids()[0].prefix() + "record";
    source.store.0.borrow_mut().insert(record, Err(|name| BackupError::Older(name.into())));
    let objects = source.store.0.borrow().clone();
    for mut owner in [owner, cluster(8, &[4])] {
        for role in [MemberRole::Leader, MemberRole::Follower] {
            let error = Process { role, ..leader() }.round(&source, &mut owner);
            assert!(error.ends_with(OLDER_FORMAT_ADVICE), "{role:?}: {error}");
            assert!(*source.store.0.borrow() == objects);
        }
    }
}

#[test]
fn a_follower_reports_a_directory_in_which_it_does_not_see_the_leader() {
    let shared = one_write();
    let separate = one_write();
    let mut owner = cluster(7, &[1, 2, 3]);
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

/// Otherwise only the followers would report a problem, because they see no heartbeats.
#[test]
fn an_idle_leader_reports_a_directory_that_it_cannot_write() {
    let source = one_write();
    let mut owner = cluster(7, &[1, 2, 3]);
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
    let mut owner = cluster(7, &[1, 2, 3]);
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
