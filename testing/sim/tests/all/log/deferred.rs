//! A journal that a restore fills.

use quorate_log::{Config, CopiedValue, Identity, Journal};
use quorate_sim::disk::{Crash, SimDisk};

#[test]
fn deferred_syncs_are_complete_once_the_end_is_recorded() {
    let (disk, config) = (SimDisk::new(), Config::fixed(4096));
    let directory = Identity::create(&disk, config, [1; 16], 1, 1).unwrap().directory;
    let (mut journal, _) = Journal::open(disk.clone(), directory, config, None).unwrap();
    journal.defer_syncs();
    for revision in 1..=500 {
        let value = CopiedValue { key: "k".into(), revision, data: vec![7; 99].into() };
        journal.append_copies(&[value], &mut Vec::new()).unwrap();
        journal.sync().unwrap();
    }
    let durable = || {
        let opened = Journal::open(disk.survivors(Crash::Lost), directory, config, None);
        opened.unwrap().1.moved.len()
    };
    assert!(durable() < 500, "nothing was deferred");
    journal.record_end().unwrap();
    assert_eq!(durable(), 500);
}
