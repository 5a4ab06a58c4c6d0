//! A value that was copied to a later segment is read from the copy, also after a restart.

use bytes::Bytes;
use quorate_log::{
    CheckpointWriter, Config, CopiedValue, Entry, EntryKind, HardState, Identity, Journal,
};
use quorate_member::{DiskValues, Opened, write_genesis};
use quorate_sim::disk::SimDisk;
use quorate_store::command::{Blob, Operation, Proposal, Put, RequestId};
use quorate_store::{ClusterTime, Store, UnixMs};

const CONFIG: Config = Config::fixed(4096);

fn entry(index: u64, key: &'static str, value: &Bytes) -> Entry {
    let put = Put {
        key: Bytes::from_static(key.as_bytes()),
        value: Blob::new(value.clone()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    let proposal = Proposal::new(RequestId::default(), UnixMs(0), &Operation::Put(put));
    Entry { index, term: 1, kind: EntryKind::Normal, data: proposal.stamp(ClusterTime(0)) }
}

#[test]
fn a_moved_value_is_read_from_its_copy_after_a_restart() {
    let disk = SimDisk::new();
    let directory =
        Identity::create(&disk, CONFIG, [7; 16], 1, 2).expect("the disk works").directory;
    let (mut journal, _) = Journal::open(disk.clone(), directory, CONFIG, None).expect("it opens");
    let (first, second) = (Bytes::from(vec![1; 1500]), Bytes::from(vec![2; 1500]));
    let hard = HardState { term: 1, vote: 1, commit: 3 };
    let entries = [entry(2, "a", &first), entry(3, "b", &second)];
    let mut positions = Vec::new();
    journal.append(Some(hard), &entries, 3, &mut positions).expect("it is written");
    journal.sync().expect("it is synced");
    // An existing value, one with a revision that does not exist, and one with different content.
    let moved = |key: &'static str, revision, data: &Bytes| CopiedValue {
        key: Bytes::from_static(key.as_bytes()),
        revision,
        data: data.clone(),
    };
    let moved = [
        moved("a", 2, &first),
        moved("a", 9, &first),
        moved("b", 3, &first),
        moved("a", u64::MAX, &first),
    ];
    let mut to = Vec::new();
    journal.append_copies(&moved, &mut to).expect("it is written");
    journal.sync().expect("it is synced");
    drop(journal);
    write_genesis(disk.clone(), directory, []).expect("it is written");
    let log = DiskValues(disk.clone());
    let opened = Opened::read(disk, directory, CONFIG, 0, &log, &mut |_| {}).expect("it opens");
    let store = opened.state_machine.store();
    for (key, value, segment) in
        [("a", first, to[0].segment), ("b", second, positions[1].1.segment)]
    {
        let version = store.live_version(key.as_bytes()).expect("it was put");
        let read = Store::key_value(&key.as_bytes().into(), version, &log).expect("it verifies");
        assert_eq!(read.value, value);
        assert_eq!(
            opened.state_machine.state().bytes_by_segment()[&segment],
            26 + 1 + 1500,
            "{key}"
        );
    }
    assert_ne!(to[0].segment, positions[0].1.segment, "the copy is elsewhere");
}

/// Otherwise a restarted member frees the space of dead values only after it has written a lot.
#[test]
fn segments_with_live_values_are_known_at_startup() {
    let disk = SimDisk::new();
    let made = Identity::create(&disk, CONFIG, [7; 16], 1, 2);
    let directory = made.expect("the disk works").directory;
    write_genesis(disk.clone(), directory, []).expect("it is written");
    let log = DiskValues(disk.clone());
    let open = || Opened::read(disk.clone(), directory, CONFIG, 0, &log, &mut |_| {});
    let mut journal = open().expect("it opens").journal;
    let value = Bytes::from(vec![1; 1500]);
    for index in 2..8 {
        let hard = HardState { term: 1, vote: 1, commit: index };
        let entry = entry(index, "a", &value);
        let written = journal.append(Some(hard), &[entry], index, &mut Vec::new());
        written.expect("it is written");
        journal.sync().expect("it is synced");
    }
    drop(journal);
    let Opened { mut journal, state_machine, .. } = open().expect("it opens");
    let ((index, term), mut cursor) = (state_machine.applied(), state_machine.state().begin_walk());
    let meta = quorate_member::StateMachine::meta(state_machine.format(), state_machine.time());
    let position = journal.position_for(index, 0);
    let live_segments: Vec<u32> = position.value_segments().collect();
    assert!(!live_segments.is_empty());
    let writer = CheckpointWriter::begin(disk.clone(), directory, index, term, &position, &meta);
    let mut writer = writer.expect("it is begun");
    let mut row = |row: &[u8]| writer.row(row).expect("it is written");
    while state_machine.state().walk(&mut cursor, usize::MAX, &mut row) {}
    writer.finish().expect("it is written");
    let schedule = open().expect("it opens").schedule(1);
    assert!(schedule.value_segments().eq(live_segments));
}
