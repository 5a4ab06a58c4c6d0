//! What the journal must record, so that its member can restart.

use quorate_log::{Config, Entry, EntryKind, Identity, Journal};
use quorate_sim::disk::{Crash, SimDisk};

const SEGMENT_BYTES: u32 = 4096;

fn new_journal() -> Journal<SimDisk> {
    let disk = SimDisk::new();
    let config = Config::fixed(SEGMENT_BYTES);
    let directory =
        Identity::create(&disk, config, [1; 16], 1, 1).expect("an intact disk").directory;
    Journal::open(disk, directory, config, None).expect("an intact disk").0
}

/// A segment has space for three of these.
fn entry(index: u64) -> Entry {
    let data = vec![7; SEGMENT_BYTES as usize / 4].into();
    Entry { index, term: 1, kind: EntryKind::Normal, data }
}

/// A member that is alone keeps no recent entries. Once it has peers, it wants as many as possible.
#[test]
fn replay_never_starts_in_a_freed_segment() {
    let mut journal = new_journal();
    let mut checkpoints = Vec::new();
    for index in 1..=20 {
        journal.append(None, &[entry(index)], index, &mut Vec::new()).unwrap();
        journal.sync().unwrap();
        if index % 10 == 0 {
            let mut position = journal.position_for(index, 0);
            position.retain(|_| false);
            checkpoints.push(position);
        }
    }
    let freed = journal.free(&checkpoints);
    assert!(!freed.is_empty());
    let first = journal.position_for(20, u64::MAX).segment();
    assert!(!freed.contains(&first), "segment {first} is one of {freed:?}");
}

/// A disk with a membership change must show that the previous one is committed. Otherwise two
/// majorities might not overlap.
#[test]
fn the_first_batch_of_a_long_append_has_its_commit_index() {
    let mut journal = new_journal();
    journal.append(None, &[entry(1)], 0, &mut Vec::new()).unwrap();
    journal.sync().unwrap();
    // The journal syncs when the segment is full, which leaves entry 4 in the buffer.
    journal.append(None, &[entry(2), entry(3), entry(4)], 1, &mut Vec::new()).unwrap();
    let disk = journal.disk().survivors(Crash::Lost);
    let (_, recovered) = Journal::open(disk, journal.directory(), journal.config(), None).unwrap();
    assert_eq!((recovered.last_index, recovered.hard.commit), (3, 1));
}
