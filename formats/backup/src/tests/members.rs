//! A cluster whose members change.

use std::time::Duration;

use super::*;

/// Runs a round of a leader that has one entry, and returns its error. Full copies never end.
fn round(source: &Source, writer: &mut BackupWriter, second: u64, directories: &[u128]) -> String {
    let backlog = Backlog::new(1);
    backlog.add(&[Committed {
        index: 2,
        term: 1,
        data: source.log.0[2].clone(),
        location: Some(EntryAt { segment: 2, offset: 0 }),
    }]);
    let member = MemberView {
        now: Duration::from_secs(second),
        role: MemberRole::Leader,
        applied: source.now(),
        digest: source.state_machine.state().digest(),
        cluster_time: source.state_machine.time(),
        cluster_id: 1,
        directories: directories.to_vec(),
        backlog: &backlog,
        log: &source.log,
    };
    let mut input = Input::Tick;
    loop {
        input = match writer.step(input, &member) {
            Effect::Store(request) => Input::Response(source.store.execute(request)),
            Effect::ReadIndex | Effect::CheckKey => Input::Response(Ok(Response::Done)),
            Effect::TakeFullCopy(..) | Effect::Expire(..) | Effect::Wait(_) | Effect::Exit => {
                return writer.progress().error.clone();
            }
        };
    }
}

/// BACKUP-4
#[test]
fn a_cluster_that_replaces_all_members_between_two_checks_keeps_its_backup() {
    let mut source = Source::new();
    let new_writer = || BackupWriter::new(WriterConfig::default());
    source.write_up_to(2, 0);
    let mut first_leader = new_writer();
    for (second, directories) in (0..).zip([[1, 2, 3], [1, 2, 4], [1, 5, 4]]) {
        assert_eq!(round(&source, &mut first_leader, second, &directories), "");
    }
    assert_eq!(round(&source, &mut new_writer(), 0, &[5, 4]), "");
    let error = round(&source, &mut new_writer(), 0, &[1, 2, 3]);
    assert!(error.contains("another cluster"), "{error}");
}
