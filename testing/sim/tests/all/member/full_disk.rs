//! A member with too little disk space, for many sizes and moments.

use quorate_log::{
    CheckpointWriter, Config, Entry, EntryKind, HardState, Identity, Journal, Reserve,
    create_marker,
};
use quorate_sim::disk::SimDisk;
use quorate_sim::{Plan, full_disk, reserve_used_up};

#[test]
fn a_member_killed_on_a_full_disk_restarts_and_resumes_when_space_is_freed() {
    let (mut full_disks, mut full_disk_starts) = (0, 0);
    for seed in 0..300 {
        let stats = full_disk(Plan::draw(seed));
        full_disks += u64::from(stats.full_disks > 0);
        full_disk_starts += stats.full_disk_starts;
    }
    assert!(full_disks > 200, "disks got full: {full_disks}");
    assert!(full_disk_starts > 200, "started while full: {full_disk_starts}");
}

#[test]
fn an_exhausted_reserve_stops_the_member_with_an_error_and_no_data_loss() {
    for seed in 0..100 {
        let stats = reserve_used_up(Plan::draw(seed));
        assert!(stats.used_up >= 2, "seed {seed}: as it ran and as it was started");
    }
}

#[test]
fn startup_regains_the_reserve_from_an_unfinished_checkpoint() {
    let (disk, config) = (SimDisk::new(), Config::fixed(1 << 10));
    let made = Identity::create(&disk, config, [7; 16], 1, 2);
    let mut identity = made.expect("an empty disk");
    disk.put_file("checkpoint.tmp", vec![1; 4_096]);
    disk.set_capacity(disk.used_bytes());
    identity.increase_incarnation(&disk).expect("there is room");
    assert_eq!(identity.incarnation, 2);
}

/// As on XFS, where an empty file needs space.
#[test]
fn a_checkpoint_and_a_marker_are_created_on_a_disk_without_a_free_byte() {
    let (disk, config) = (SimDisk::new(), Config::fixed(1 << 10));
    let directory = Identity::create(&disk, config, [7; 16], 1, 1).unwrap().directory;
    let (mut journal, _) = Journal::open(disk.clone(), directory, config, None).unwrap();
    let fill = || {
        disk.set_capacity(u64::MAX);
        Reserve::new(disk.clone(), directory, config, 1 << 10, false).fill().unwrap();
        disk.set_capacity(disk.used_bytes());
    };
    disk.need_space_to_create();
    fill();
    let position = journal.position_for(0, 0);
    CheckpointWriter::begin(disk.clone(), directory, 1, 1, &position, b"")
        .unwrap()
        .finish()
        .unwrap();
    fill();
    create_marker(&disk, "marker").unwrap();
}

/// As with a log that another program keeps appending to.
#[test]
fn the_reserve_lasts_for_many_checkpoints_if_all_released_space_is_taken() {
    let (disk, config) = (SimDisk::new(), Config::fixed(1 << 10));
    let directory = Identity::create(&disk, config, [7; 16], 1, 1).unwrap().directory;
    let (mut journal, _) = Journal::open(disk.clone(), directory, config, None).unwrap();
    Reserve::new(disk.clone(), directory, config, 16 << 10, false).fill().unwrap();
    disk.need_space_to_create();
    let position = journal.position_for(0, 0);
    for index in 1..=8 {
        disk.set_capacity(disk.used_bytes());
        let writer = CheckpointWriter::begin(disk.clone(), directory, index, 1, &position, b"");
        writer.unwrap().finish().unwrap();
    }
}

#[test]
fn segments_grow_with_the_log_and_for_a_long_entry() {
    let (disk, config) =
        (SimDisk::new(), Config { min_segment_bytes: 1 << 10, segment_bytes: 64 << 10 });
    let directory = Identity::create(&disk, config, [7; 16], 1, 1).unwrap().directory;
    let (mut journal, _) = Journal::open(disk.clone(), directory, config, None).unwrap();
    let (mut index, mut lengths) = (0, Vec::new());
    // Each of the short entries fills a segment of 1 KiB.
    for (count, bytes) in [(16, 800), (1, 800), (1, config.longest_entry()), (1_000, 800)] {
        for _ in 0..count {
            index += 1;
            let entry =
                Entry { index, term: 1, kind: EntryKind::Normal, data: vec![1; bytes].into() };
            let hard = HardState { term: 1, vote: 1, commit: 0 };
            journal.append((index == 1).then_some(hard), &[entry], 0, &mut Vec::new()).unwrap();
        }
        journal.sync().unwrap();
        lengths.push(config.current_bytes(&disk).unwrap() >> 10);
    }
    assert_eq!(lengths, [1, 4, 64, 64]);
    assert_eq!(Journal::open(disk, directory, config, None).unwrap().1.last_index, index);
}
