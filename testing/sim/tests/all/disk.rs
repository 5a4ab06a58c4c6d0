//! The simulated disk itself.

use std::collections::BTreeSet;

use quorate_log::Disk as _;
use quorate_sim::disk::{Crash, SimDisk};

fn names_after_power_loss(disk: &SimDisk) -> Vec<String> {
    disk.survivors(Crash::Lost).list().expect("it has power")
}

#[test]
fn disk_2_only_synced_bytes_and_names_survive_a_lost_crash() {
    let disk = SimDisk::new();
    disk.create("a").unwrap();
    disk.write_at("a", 0, b"old").unwrap();
    disk.sync("a").unwrap();
    assert!(names_after_power_loss(&disk).is_empty());
    disk.sync_dir().unwrap();
    disk.write_at("a", 0, b"new!").unwrap();
    assert_eq!(disk.survivors(Crash::Lost).content("a").unwrap(), b"old");
    assert_eq!(disk.survivors(Crash::Clean).content("a").unwrap(), b"new!");
}

#[test]
fn disk_1_writes_to_a_sector_survive_atomically_and_in_order() {
    let disk = SimDisk::new();
    disk.put_file("a", vec![0; 8]);
    disk.write_at("a", 0, &[1; 8]).unwrap();
    disk.write_at("a", 0, &[2; 4]).unwrap();
    let sector_bytes = 4;
    let torn = |seed| disk.survivors(Crash::Torn { seed, sector_bytes }).content("a");
    let found: BTreeSet<_> = (0..64).filter_map(torn).collect();
    let all = [(0, 0), (0, 1), (1, 0), (1, 1), (2, 0), (2, 1)];
    let all = all.map(|(first, second)| [[first; 4], [second; 4]].concat());
    assert_eq!(found, all.into());
}

#[test]
fn all_operations_fail_after_a_power_loss() {
    let disk = SimDisk::new();
    disk.crash_at(1);
    disk.create("a").unwrap();
    assert!(disk.sync_dir().is_err());
    assert!(disk.list().is_err());
    assert!(disk.is_without_power());
    assert!(names_after_power_loss(&disk).is_empty());
}
