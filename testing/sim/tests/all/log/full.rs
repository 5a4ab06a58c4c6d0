//! A journal on a full copy-on-write file system.

use quorate_log::{Config, CopiedValue, LogError};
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
