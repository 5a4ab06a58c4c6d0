//! The writer stays within the size limits, and a member reads little from a hostile location
//! (BACKUP-16, BACKUP-17).

use std::sync::Arc;
use std::time::Duration;

use quorate_store::codec::Write as _;
use quorate_store::{Ancestor, Replaced};

use super::host::TestHost;
use super::members::{cluster, leader, one_write};
use super::*;
use crate::limits::{MAX_CHUNK_ENTRIES, MAX_ENTRY_BYTES, MAX_TIMELINES, ROUTINE_BYTES};
use crate::writer::BackupWriter;

const OTHER: TimelineId = TimelineId(0xf000_0000_0000_0001);

fn plant(source: &Source, name: String, object: Result<Bytes, ReadError>) {
    source.store.0.borrow_mut().insert(name, object);
}

fn chunk(first: u64, index: u64) -> LogChunk {
    LogChunk { writer: 0, first, end: Point { index, revision: index, time: UnixMs(0) } }
}

/// Lets a leader begin its timeline, and calls `damage` with that. Checks that neither this leader,
/// nor a restarted one, nor a follower fails, and returns what the restarted one reports.
fn finding_after(damage: impl FnOnce(&Source, TimelineId)) -> String {
    let source = one_write();
    let mut owner = cluster(1);
    let mut process = leader();
    assert_eq!(process.round(&source, &mut owner), "");
    assert_eq!(process.writer.progress().invalid_object, None);
    damage(&source, owner.id);
    let mut follower = leader();
    follower.role = MemberRole::Follower;
    let mut restarted = leader();
    for process in [&mut follower, &mut restarted, &mut process] {
        assert_eq!(process.round(&source, &mut owner), "");
    }
    source.location.ancestors(&source.ancestry(&owner)).unwrap();
    restarted.writer.progress().invalid_object.clone().expect("a finding")
}

#[test]
fn backup_17_an_invalid_record_of_another_timeline_is_only_reported() {
    let objects: [Result<Bytes, ReadError>; 3] = [
        Ok("short".into()),
        Err(|name| BackupError::corrupt(name, "it is too large")),
        Err(|name| BackupError::Newer(name.into())),
    ];
    for object in objects {
        let finding = finding_after(|source, _| plant(source, prefix_of(OTHER) + "record", object));
        assert!(finding.contains("f000000000000001/record"), "{finding}");
    }
}

#[test]
fn members_do_not_routinely_read_a_long_chunk() {
    let content = Bytes::from(vec![0; ROUTINE_BYTES as usize + 1_000]);
    for is_own in [false, true] {
        let finding = finding_after(|source, own| {
            let timeline = if is_own { own } else { OTHER };
            let end = Point { time: UnixMs(99), ..source.now() };
            let name = prefix_of(timeline) + &LogChunk { writer: 0, first: 2, end }.name();
            plant(source, name, Ok(content.clone()));
        });
        assert!(finding.contains("/log/") && finding.contains("exceeds the limit"), "{finding}");
    }
}

#[test]
fn too_many_timelines_are_reported_by_a_member_and_refused_by_a_restore() {
    let finding = finding_after(|source, _| {
        for number in 1..MAX_TIMELINES as u64 {
            plant(source, prefix_of(TimelineId(OTHER.0 + number)) + "probe", Ok(Bytes::new()));
        }
        assert_eq!(source.location.timelines().unwrap().iter().count(), MAX_TIMELINES);
        plant(source, prefix_of(OTHER) + "probe", Ok(Bytes::new()));
        assert!(matches!(source.location.timelines(), Err(BackupError::TooManyFolders(_))));
    });
    assert!(finding.contains("more than 1024 timelines"), "{finding}");
}

#[test]
fn a_scan_keeps_only_a_summary_of_a_log_with_several_pages() {
    let source = Source::new();
    let gap = PAGE_NAMES as u64 + 10;
    let copy = FullCopy { point: chunk(1, 1).end, ..FullCopy::default() };
    let log: Vec<_> = (2..gap).chain(gap + 1..gap + 5).map(|at| chunk(at, at)).collect();
    for name in log.iter().map(LogChunk::name).chain([copy.name()]) {
        plant(&source, prefix_of(OTHER) + &name, Ok(Bytes::new()));
    }
    let timelines = source.location.timelines().unwrap();
    let timeline = timelines.get(OTHER).unwrap();
    assert_eq!(timeline.end().unwrap().index, gap - 1);
    assert_eq!(timeline.last_index(), gap + 4);
    assert_eq!(timeline.tail.log.len(), 2);
}

#[test]
fn a_record_fits_however_many_timelines_it_replaces() {
    let source = Source::new();
    let replaced = vec![Replaced { id: OTHER, client_writes: u64::MAX }; 2 * MAX_TIMELINES];
    let ancestor = Ancestor { id: OTHER, first_revision: u64::MAX, last_revision: u64::MAX };
    let parent = Timeline { ancestors: vec![ancestor; 1_000], ..Timeline::new(OTHER) };
    let ancestors = parent.ancestors_up_to(u64::MAX);
    source
        .location
        .announce(u64::MAX, Timeline { ancestors, replaced, ..Timeline::new(FIRST) })
        .unwrap();
    let timelines = source.location.timelines().unwrap();
    assert_eq!(timelines.get(FIRST).unwrap().timeline.replaced.len(), MAX_TIMELINES);
}

#[test]
fn a_full_chunk_has_room_for_the_longest_entry() {
    let longest_entry = Config::default().longest_entry();
    assert!(longest_entry as u64 <= MAX_ENTRY_BYTES);
    let mut content = vec![0; WriterConfig::default().object_bytes - 1];
    LogEntries::encode(u64::MAX, &vec![0; longest_entry], &mut content);
    LogEntries::put(&chunk(1, 2), content, Some(Trailer::default()));
}

#[test]
#[should_panic(expected = "BACKUP-16")]
fn backup_16_a_writer_that_exceeds_a_limit_panics() {
    Request::put("probe", vec![0]);
}

#[test]
fn a_chunk_with_too_many_entries_is_not_decoded() {
    for (count, is_valid) in [(MAX_CHUNK_ENTRIES, true), (MAX_CHUNK_ENTRIES + 1, false)] {
        let mut content = Vec::new();
        (0..count).for_each(|_| LogEntries::encode(1, b"", &mut content));
        content.u8(0);
        assert_eq!(LogEntries::decode(&chunk(1, count), content.into()).is_ok(), is_valid);
    }
}

#[test]
fn an_upload_of_too_many_entries_for_one_chunk_is_split() {
    let source = Source::new();
    let backlog = Arc::new(Backlog::new(usize::MAX));
    let mut writer = BackupWriter::for_test(WriterConfig::default());
    for (second, indexes) in [(0, 2..=2), (1, 3..=3 + MAX_CHUNK_ENTRIES)] {
        let applied = chunk(0, *indexes.end()).end;
        for index in indexes {
            let location = Some(EntryAt { segment: 1, offset: 0 });
            backlog.add(&[Committed { index, term: 1, data: Bytes::new(), location }]);
        }
        let mut host = TestHost::new(&source, &Timeline::new(FIRST), 2);
        host.member.now = Duration::from_secs(second);
        host.member.applied = applied;
        host.member.backlog = backlog.clone();
        writer.run_on(host);
    }
    let log = source.catalog().log;
    let counts = log.iter().map(|chunk| source.repository.entries_of(chunk).unwrap().len() as u64);
    assert_eq!(counts.collect::<Vec<_>>(), [1, MAX_CHUNK_ENTRIES, 1]);
}

/// Only values count toward the size of a frame.
#[test]
fn a_frame_that_is_longer_than_a_part_may_be_is_split() {
    let mut source = Source::new();
    source.write_up_to(2, 0);
    for number in 0..40 {
        let put = Put {
            key: vec![number; 1 << 20].into(),
            value: Blob::new(value(0).into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        source.apply(&Operation::Put(put), 30);
    }
    let mut sending = Sending::begin(&mut source.state_machine, HoldPurpose::FullCopy);
    let digest = source.state_machine.state().digest();
    let mut upload = CopyUpload::new(source.repository.clone(), source.now(), digest, 2 << 20);
    let mut frame = Vec::new();
    while sending.frame(&source.state_machine, &source.log, 512, 1 << 19, &mut frame).unwrap() {}
    assert!(frame.len() as u64 > SizeLimit::of("parts/1-1-1").content_bytes);
    for frame in [sending.head(), frame, sending.end().unwrap()] {
        upload.add(&frame).unwrap();
    }
    assert!(upload.finish(&|| {}).unwrap().parts > 20);
}

#[test]
fn a_copy_that_claims_countless_parts_is_corrupt() {
    let source = Source::filled();
    let copy = FullCopy { point: source.now(), parts: 1 << 62, bytes: 0 };
    source.repository.put(&copy.name(), vec![0; 8]).unwrap();
    assert!(source.restore(Latest).unwrap().notes[0].contains("it is missing"));
}
