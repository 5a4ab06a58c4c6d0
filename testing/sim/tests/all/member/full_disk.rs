//! A member with too little disk space, for many sizes and moments.

use quorate_log::{Config, Identity};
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
        assert_eq!(stats.used_up, 2, "seed {seed}: as it ran and as it was started");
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
