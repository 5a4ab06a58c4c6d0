//! Which folder the writers of a cluster use, while its members change and objects are deleted.

use std::time::Duration;

use quorate_store::{Origin, Replaced};

use super::*;

/// A member's process, which has the entry at index 2. Full copies never end.
struct Process {
    writer: BackupWriter,
    second: u64,
    role: MemberRole,
    /// It loses the leadership while it puts an object whose name ends with this.
    deposed_at: Option<&'static str>,
    is_read_only: bool,
}

fn leader() -> Process {
    let config = WriterConfig { is_directory: true, ..WriterConfig::default() };
    let writer = BackupWriter::new(config);
    Process { writer, second: 0, role: MemberRole::Leader, deposed_at: None, is_read_only: false }
}

fn cluster(cluster_id: u64, directories: &[u128]) -> Owner {
    Owner { cluster_id, directories: directories.to_vec(), origin: None }
}

fn one_write() -> Source {
    let mut source = Source::new();
    source.write_up_to(2, 0);
    source
}

impl Process {
    /// Runs a round, in which a check is due, and returns its error. `may_name`: all members can
    /// read the command that names the history.
    fn round(&mut self, source: &Source, owner: &mut Owner, may_name: bool) -> String {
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
                Effect::Store(request) => {
                    if let Request::Put(name, _) = &request
                        && self.deposed_at.is_some_and(|suffix| name.ends_with(suffix))
                    {
                        self.role = MemberRole::Follower;
                    }
                    source.store.execute(request)
                }
                Effect::NameHistory(HistoryId(history)) if may_name => {
                    owner.origin = Some(Origin { history, ..Origin::default() });
                    Ok(Response::Done)
                }
                Effect::NameHistory(_) => Err(BackupError::NotLeader),
                Effect::ReadIndex | Effect::CheckKey => Ok(Response::Done),
                Effect::TakeFullCopy(..) | Effect::Expire(..) | Effect::Wait(_) | Effect::Exit => {
                    return self.writer.progress().error.clone();
                }
            });
        }
    }
}

fn folders(source: &Source) -> Vec<HistoryId> {
    source.repository.histories().unwrap().iter().map(|history| history.id).collect()
}

fn delete(source: &Source, suffix: &str) {
    source.store.0.borrow_mut().retain(|name, _| !name.ends_with(suffix));
}

#[track_caller]
fn assert_refused(source: &Source, mut owner: Owner) {
    let error = leader().round(source, &mut owner, true);
    assert!(error.contains("another cluster"), "{error}");
    assert_eq!(owner.origin.filter(|origin| origin.replaced.is_empty()), None);
}

/// Neither the cluster id nor a directory is enough for a stranger (FOLDER-1, FOLDER-3).
#[test]
fn a_cluster_keeps_its_folder_without_its_first_members_and_its_record() {
    let source = one_write();
    let mut owner = cluster(7, &[1, 2]);
    assert_eq!(leader().round(&source, &mut owner, true), "");
    let expected = folders(&source);
    delete(&source, "record");
    assert_refused(&source, cluster(7, &[3]));
    assert_refused(&source, cluster(8, &[1]));
    owner.directories = vec![4, 5];
    assert_eq!(leader().round(&source, &mut owner, true), "");
    assert_eq!(folders(&source), expected);
    let histories = source.repository.histories().unwrap();
    assert_eq!(histories.iter().next().unwrap().origin(), owner.origin.as_ref());
}

#[test]
fn a_backup_begins_while_a_member_is_down_and_is_named_once_that_is_removed() {
    let source = one_write();
    let mut owner = cluster(7, &[1, 2, 3]);
    assert_eq!(leader().round(&source, &mut owner, false), "");
    let mut next_leader = leader();
    assert_eq!(next_leader.round(&source, &mut owner, false), "");
    owner.directories = vec![2, 3];
    assert_eq!(next_leader.round(&source, &mut owner, true), "");
    assert_eq!(folders(&source), [HistoryId(owner.origin.unwrap().history)]);
}

/// The next leader may have missed the folder, and chosen another one (FOLDER-3).
#[test]
fn a_deposed_leader_uploads_nothing_to_a_folder_that_it_has_just_begun() {
    let source = one_write();
    let mut process = Process { deposed_at: Some("owner"), ..leader() };
    let error = process.round(&source, &mut cluster(7, &[2, 3]), false);
    assert_eq!(error, BackupError::NotLeader.to_string());
    assert_eq!(source.store.0.borrow().len(), 1);
    let expected = folders(&source);
    assert_eq!(leader().round(&source, &mut cluster(7, &[1, 2, 3]), false), "");
    assert_eq!(folders(&source), expected);
}

/// A stranger may take a location that was emptied, but does not lock its owner out (FOLDER-3).
#[test]
fn a_leader_continues_after_all_its_objects_were_deleted() {
    let source = one_write();
    let mut owner = cluster(7, &[1]);
    let mut process = leader();
    assert_eq!(process.round(&source, &mut owner, true), "");
    delete(&source, "");
    assert_eq!(leader().round(&source, &mut cluster(7, &[2]), true), "");
    assert_eq!(process.round(&source, &mut owner, true), "");
    assert_eq!(folders(&source).len(), 2);
}

/// A location as version 0.1.0 leaves it.
fn numbered_history(owner: &Owner) -> Source {
    let mut source = one_write();
    source.upload();
    source.repository.put("owner", owner.encode()).unwrap();
    source
}

/// The owner of a numbered history follows its members (BACKUP-4).
#[test]
fn a_cluster_of_an_earlier_version_continues_at_the_root() {
    let source = numbered_history(&cluster(7, &[1, 2, 3]));
    let mut process = leader();
    for directories in [[1, 2, 4], [1, 5, 4], [6, 5, 4]] {
        assert_eq!(process.round(&source, &mut cluster(7, &directories), true), "");
    }
    assert_eq!(leader().round(&source, &mut cluster(7, &[5]), true), "");
    assert_eq!(folders(&source), [HistoryId::ROOT]);
    assert_refused(&source, cluster(7, &[1, 2, 3]));
    assert_refused(&source, cluster(8, &[5]));
    // This one has replaced the number 1 of some other location.
    let replaced = vec![Replaced { history: 1, last_index: 9 }];
    let origin = Origin { history: HistoryId::derive([1]).0, first_revision: 1, replaced };
    assert_refused(&source, Owner { origin: Some(origin), ..cluster(9, &[9]) });
}

/// Only the log can then tell the cluster from a stranger (FOLDER-3).
#[test]
fn a_deleted_owner_is_written_again_by_the_cluster_that_has_the_last_chunk() {
    let mut owner = cluster(7, &[1]);
    let source = numbered_history(&owner);
    delete(&source, "owner");
    let mut stranger = Source::new();
    stranger.clock = 1;
    stranger.write_up_to(2, 0);
    stranger.store = source.store.clone();
    assert_refused(&stranger, cluster(7, &[2]));
    assert_eq!(leader().round(&source, &mut owner, true), "");
    assert_eq!(source.repository.get("owner").unwrap(), owner.encode());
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
        process.round(&shared, &mut owner, true);
        assert_eq!(followers[0].round(&shared, &mut owner, true), "");
        errors.push(followers[1].round(&separate, &mut owner, true));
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
        let error = process.round(&source, &mut owner, true);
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
        process.round(&source, &mut owner, true);
        let objects = source.store.0.borrow().clone();
        let error = follower.round(&source, &mut owner, true);
        assert!(*source.store.0.borrow() == objects);
        error
    };
    let errors: Vec<_> = (0..4).map(|_| round(&mut follower)).collect();
    assert_eq!(errors, ["", "", "read-only", "read-only"]);
    follower.is_read_only = false;
    assert_eq!(round(&mut follower), "");
}
