//! A journal on a full disk, where the length of a file guarantees no space.

use quorate_log::{
    Batches, Config, CopiedValue, Disk as _, DiskError, DiskErrorKind, Identity, Journal, LogError,
    Reserve, prepare_segment, segment_name,
};
use quorate_sim::disk::{Crash, SimDisk};

use super::member::Member;

/// JOURNAL-2.
#[test]
fn writes_use_up_the_reserve_although_the_disk_reports_free_space() {
    let (disk, config) = (SimDisk::new(), Config::fixed(64 << 10));
    let (Member { mut journal, mut reserve, .. }, _) = Member::open(&disk, config).unwrap();
    reserve.raise_checkpoint_bytes(64 << 10);
    reserve.fill().unwrap();
    disk.copy_on_write();
    disk.overstate_free_space(1 << 20);
    let written = (1..100).take_while(|&revision| {
        // Another program takes whatever the last write has released.
        disk.set_capacity(disk.used_bytes());
        let value = CopiedValue { key: "k".into(), revision, data: vec![7; 99].into() };
        journal.append_copies(&[value], &mut Vec::new()).unwrap();
        journal.sync().is_ok()
    });
    let written = written.count();
    let left = reserve.state().unwrap();
    assert!(written > 1 && (left.segments, left.checkpoint_bytes) == (0, 0), "{written}, {left:?}");

    disk.set_capacity(1 << 30);
    assert_eq!(journal.sync(), Err(LogError::Poisoned));
    let (_, state) = Member::open(&disk.survivors(Crash::Lost), config).unwrap();
    assert_eq!(state.recovered.moved.len(), written);
}

const CONFIG: Config = Config::fixed(16 << 10);

/// A sparse copy of a directory that has a reserve, and has prepared segments up to `last`.
fn sparse_copy(last: u32) -> SimDisk {
    let disk = SimDisk::new();
    let (Member { mut reserve, .. }, _) = Member::open(&disk, CONFIG).expect("the disk works");
    for number in 2..=last {
        reserve.prepare(number, Batches::Small).expect("the disk works");
    }
    reserve.fill().expect("the disk works");
    let copy = disk.survivors(Crash::Lost);
    copy.punch_holes();
    copy
}

/// A file's length does not prove that it has blocks (RESERVE-3).
#[test]
fn a_start_allocates_the_spares_and_the_last_two_segments() {
    let disk = sparse_copy(2);
    let (Member { mut reserve, .. }, _) = Member::open(&disk, CONFIG).unwrap();
    reserve.fill().unwrap();
    for name in disk.list().unwrap() {
        assert!(!disk.has_holes(&name), "{name}");
    }
}

/// A spare with holes would reserve no space (RESERVE-3).
#[test]
fn a_freed_segment_is_allocated_before_it_becomes_a_spare() {
    let disk = sparse_copy(3);
    let directory = Identity::load(&disk).unwrap().unwrap().directory;
    let mut reserve = Reserve::new(disk.clone(), directory, CONFIG, 0, false);
    reserve.fill().unwrap();
    assert!(disk.has_holes(&segment_name(1)));
    reserve.recycle(&[1]).unwrap();
    assert!(disk.len("2.spare").is_ok() && !disk.has_holes("2.spare"));
}

/// A start on a full disk must still work (RESERVE-3).
#[test]
fn a_sparse_copy_starts_without_space_for_its_holes_and_reports_no_spare() {
    let disk = sparse_copy(2);
    disk.set_capacity(disk.used_bytes() + 4_096);
    let (Member { mut reserve, .. }, _) = Member::open(&disk, CONFIG).unwrap();
    reserve.fill().unwrap();
    let state = reserve.state().unwrap();
    assert!(state.is_low_on_space && state.segments == 0, "{state:?}");

    disk.set_capacity(1 << 30);
    reserve.fill().unwrap();
    assert!(!reserve.state().unwrap().is_low_on_space);
    assert!(!disk.has_holes(&segment_name(2)));
}

fn write(journal: &mut Journal<SimDisk>) -> Result<(), LogError> {
    let value = CopiedValue { key: "k".into(), revision: 1, data: vec![7; 99].into() };
    journal.append_copies(&[value], &mut Vec::new())?;
    journal.sync()
}

/// Some file systems free space only with their next commit (RESERVE-4).
#[test]
fn a_refused_write_is_retried_a_few_times_even_without_a_reserve() {
    let disk = SimDisk::new();
    let (Member { mut journal, .. }, _) = Member::open(&disk, CONFIG).unwrap();
    disk.refuse_writes(3);
    write(&mut journal).unwrap();
    disk.refuse_writes(3);
    prepare_segment(&disk, journal.directory(), 2, CONFIG.segment_bytes, Batches::Small).unwrap();
    disk.refuse_writes(20);
    assert!(write(&mut journal).unwrap_err().is_full());
}

#[test]
fn a_write_waits_for_the_space_of_one_file_before_it_releases_the_next() {
    let disk = SimDisk::new();
    let (Member { mut journal, mut reserve, .. }, _) = Member::open(&disk, CONFIG).unwrap();
    reserve.raise_checkpoint_bytes(16 << 10);
    reserve.fill().unwrap();
    disk.copy_on_write();
    disk.free_space_late();
    disk.set_capacity(disk.used_bytes());
    write(&mut journal).unwrap();
    assert_eq!(reserve.state().unwrap().segments, 1);
}

/// After a failed sync, the contents of the disk are unknown (RESERVE-4).
#[test]
fn a_start_retries_each_refused_operation_except_a_sync() {
    let stopped = SimDisk::new();
    Member::open(&stopped, CONFIG).unwrap().0.reserve.fill().unwrap();
    let mut failures = 0;
    for effect in 0.. {
        let disk = stopped.survivors(Crash::Lost);
        let mut identity = Identity::load(&disk).unwrap().unwrap();
        disk.refuse_at(effect, DiskErrorKind::Full);
        let started = identity
            .increase_incarnation(&disk)
            .and_then(|()| Journal::open(disk.clone(), identity.directory, CONFIG, None).map(drop));
        if !disk.has_refused() {
            break;
        }
        if let Err(LogError::Disk(error) | LogError::Full(error)) = started {
            assert_eq!(error.operation, DiskError::SYNC);
            failures += 1;
        }
    }
    assert!(failures >= 3, "the identity, its name and the segment are synced: {failures}");
}
