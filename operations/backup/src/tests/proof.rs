//! TIME-1 and TIME-2, for a backup.

use quorate_store::auth;
use quorate_store::mirror::Change;

use super::*;
use crate::record::{Record, Trailing};

/// The restored revision, or the refusal.
fn outcome(source: &Source, time: u64) -> Result<u64, UnknownTime> {
    let target = Time(UnixMs(time));
    match restore(&source.repository, &source.catalog(), target, &mut journal()) {
        Ok(restored) => Ok(restored.head.revision.get()),
        Err(BackupError::UnknownTime(unknown)) => Err(unknown),
        Err(error) => panic!("{target}: {error}"),
    }
}

fn confirm(source: &Source, point: Point) {
    let record = Record { confirmed: Trailing(Some(point)), ..Record::default() };
    source.repository.put(object::RECORD, record.to_bytes()).unwrap();
}

#[test]
fn a_time_outside_of_the_backup_is_refused() {
    let source = Source::filled();
    assert_eq!(outcome(&source, 49), Err(UnknownTime::BeforeHistory));
    assert_eq!(outcome(&source, 300), Ok(30));
    assert_eq!(outcome(&source, 301), Err(UnknownTime::AfterEnd(source.now())));
}

#[test]
fn the_record_proves_a_time_at_which_the_cluster_was_idle() {
    let mut source = Source::filled();
    let idle = Point { time: UnixMs(900), ..source.now() };
    confirm(&source, idle);
    assert_eq!(outcome(&source, 900), Ok(30));
    assert_eq!(outcome(&source, 901), Err(UnknownTime::AfterEnd(idle)));

    // It says nothing about an earlier state, whose successors are missing.
    source.write_up_to(31, 0);
    confirm(&source, Point { time: UnixMs(2_000), ..source.now() });
    assert!(matches!(outcome(&source, 900), Err(UnknownTime::AfterEnd(_))));
}

#[test]
fn a_record_of_an_older_build_confirms_nothing() {
    let mut content = Record::default().to_bytes();
    assert_eq!(content.pop(), Some(0), "the last field is the optional one");
    assert_eq!(Record::decode(content.into()), Some(Record::default()));
}

#[test]
fn a_reader_waits_until_the_record_has_reached_its_time() {
    let source = Source::filled();
    let mut catalog = source.catalog();
    let mut times = (400..=800).step_by(100);
    let mut pause = || {
        let next = times.next().map(|time| Point { time: UnixMs(time), ..source.now() });
        next.inspect(|point| confirm(&source, *point)).is_some()
    };
    source.repository.await_time(&mut catalog, UnixMs(550), &mut pause).unwrap();
    assert_eq!(catalog.proven_end().time, UnixMs(600));
    source.repository.await_time(&mut catalog, UnixMs(5_000), &mut pause).unwrap();
    assert!(catalog.proven_end().time < UnixMs(5_000));
}

/// TIME-2: a role was added in the gap, which no revision shows.
#[test]
fn a_time_in_a_gap_has_at_most_its_keys() {
    let mut source = Source::filled();
    let last = source.now();
    source.write_up_to(32, 0);
    source.apply(&Operation::Auth(auth::Change::AddRole { name: "late".into() }), 328);
    source.uploaded = source.now().index;
    source.write_up_to(34, 0);
    source.upload();
    assert_eq!(outcome(&source, 300), Ok(30));
    assert_eq!(outcome(&source, 325), Err(UnknownTime::Gap(last)));

    source.copy(0).finish(&|| {}).unwrap();
    let keys = quorate_store::Revision::new(32);
    assert_eq!(outcome(&source, 325), Err(UnknownTime::OnlyKeys(keys)));
    assert_eq!(source.keys_at(Time(UnixMs(325))).unwrap(), 32);
}

#[test]
fn a_time_before_or_during_a_migration_is_refused() {
    let mut source = Source::new();
    let first = quorate_store::Revision::FIRST;
    source.apply(&Operation::Tick, 10);
    source.copy(0).finish(&|| {}).unwrap();
    let begin = Change::Begin { source: 1, complete_at: first, attempt: 1 };
    source.apply(&Operation::Mirror(begin), 20);
    source.apply(&Operation::Tick, 30);
    source.upload();
    for time in [15, 25] {
        assert_eq!(outcome(&source, time), Err(UnknownTime::Migration(first)));
    }
}
