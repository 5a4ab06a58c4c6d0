//! Compares today's rules for converted commands with the states that the old builds have saved.

use std::fs;

use bytes::Bytes;
use quorate_log::{Disk as _, MemoryDisk};
use quorate_testkit::stored::{NAMES, Sample};

use super::OldMember;

/// CONVERT-1. A row has the offsets of its values, so this checks CONVERT-2, too.
#[test]
fn replaying_the_whole_log_gives_the_rows_of_the_old_checkpoint() {
    for (name, checkpoint_index) in [("a7e519f6", 114), ("66da0ce8", 98)] {
        let sample = Sample::unpack(name);
        for member in NAMES {
            let disk = load(&sample, member);
            let from_checkpoint = rows(&disk);
            // Only the checkpoint of the new cluster is left.
            disk.remove(&format!("{checkpoint_index:020}.checkpoint")).unwrap();
            let from_log = rows(&disk);
            assert!(from_log.len() > 50, "{name}, {member}: {} rows", from_log.len());
            assert_eq!(from_log.len(), from_checkpoint.len(), "{name}, {member}");
            for (replayed, converted) in from_log.iter().zip(&from_checkpoint) {
                assert_eq!(replayed, converted, "{name}, {member}");
            }
        }
    }
}

fn load(sample: &Sample, member: &str) -> MemoryDisk {
    let disk = MemoryDisk::default();
    for file in fs::read_dir(sample.path(member)).unwrap() {
        let file = file.unwrap();
        disk.put(file.file_name().to_str().unwrap(), &fs::read(file.path()).unwrap());
    }
    disk
}

/// The converted state at the commit index.
fn rows(disk: &MemoryDisk) -> Vec<Bytes> {
    let member = OldMember::read(disk.clone()).unwrap();
    let state = member.state_machine.state();
    let mut cursor = state.begin_walk();
    let mut rows = Vec::new();
    while state.walk(&mut cursor, 100, &mut |row| rows.push(Bytes::copy_from_slice(row))) {}
    rows
}
