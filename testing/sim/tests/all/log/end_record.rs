//! The end record, and journals whose end is lost.

use quorate_log::{
    Config, Disk, END_RECORD_FILE, HardState, Identity, Journal, LogError, Recovered,
    newest_checkpoint, segment_name,
};
use quorate_sim::disk::{Crash, SimDisk};

use super::member::{Member, Model, Step, check, entry};

const CONFIG: Config = Config::fixed(2048);
const VOTE: HardState = HardState { term: 5, vote: 3, commit: 0 };

struct Log {
    member: Member,
    model: Model,
}

impl Log {
    /// An idle journal with three entries.
    fn new() -> Self {
        let (member, _) = Member::open(&SimDisk::new(), CONFIG).expect("an empty disk");
        let mut log = Self { member, model: Model::default() };
        log.append(None, 3);
        log.step(&Step::Idle);
        log
    }

    fn step(&mut self, step: &Step) {
        self.member.step(step, &mut self.model).expect("the disk works");
    }

    fn append(&mut self, hard: Option<HardState>, count: u64) {
        let last = self.model.latest().last_index();
        let entries = (last + 1..=last + count).map(|index| entry(index, 1, 40)).collect();
        self.step(&Step::Append { hard, entries, commit: last + count });
        self.step(&Step::Sync);
    }

    fn copy(&self) -> SimDisk {
        self.member.disk.survivors(Crash::Lost)
    }
}

fn open_corrupt(disk: &SimDisk) -> Option<(Journal<SimDisk>, Recovered)> {
    assert!(matches!(Member::open(disk, CONFIG), Err(LogError::Corrupt(_))));
    let directory = Identity::load(disk).expect("it is intact").expect("it exists").directory;
    let reader = newest_checkpoint(disk, directory).expect("it is intact").reader;
    let head = reader.as_ref().map(|reader| reader.head());
    Journal::open_corrupt(disk.clone(), directory, CONFIG, head).expect("the disk works")
}

fn erase_batches(disk: &SimDisk) {
    let mut content = disk.content(&segment_name(1)).expect("it exists");
    content[64..].fill(0);
    disk.put_file(&segment_name(1), content);
}

#[test]
fn a_busy_journal_has_one_write_and_one_sync_for_each_batch() {
    let mut log = Log::new();
    log.append(Some(VOTE), 1);
    let before = log.member.disk.effects();
    log.append(Some(VOTE), 1);
    assert_eq!(log.member.disk.effects() - before, 2);
}

/// A member that forgot its vote could vote twice in one term (END-2).
#[test]
fn the_vote_outlasts_the_batch_that_has_it() {
    let mut log = Log::new();
    log.append(Some(VOTE), 0);
    let disk = log.copy();
    erase_batches(&disk);
    let (_, recovered) = open_corrupt(&disk).expect("the record has the vote");
    assert_eq!(recovered.hard, VOTE);
}

/// The position before a gap is not one that the journal has reached (PROBE-1).
#[test]
fn a_probe_after_a_gap_changes_no_file() {
    let disk = Log::new().copy();
    erase_batches(&disk);
    let (mut journal, _) = open_corrupt(&disk).expect("the record has the vote");
    let names = disk.list().unwrap();
    let record = disk.content(END_RECORD_FILE);
    journal.probe(true).unwrap();
    journal.record_end().unwrap();
    assert_eq!(disk.list().unwrap(), names);
    assert_eq!(disk.content(END_RECORD_FILE), record);
}

/// Damage to the record must not stop a member whose log is intact (END-3).
#[test]
fn a_record_that_is_damaged_or_old_is_written_again() {
    let mut log = Log::new();
    let old = log.copy().content(END_RECORD_FILE).expect("it exists");
    log.append(Some(VOTE), 2);
    log.step(&Step::Idle);
    let faults: [&dyn Fn(&SimDisk); 5] = [
        &|disk| disk.remove(END_RECORD_FILE).expect("it exists"),
        &|disk| disk.put_file(END_RECORD_FILE, Vec::new()),
        &|disk| disk.put_file(END_RECORD_FILE, vec![7; old.len()]),
        &|disk| disk.put_file(END_RECORD_FILE, old.clone()),
        &|disk| disk.make_unreadable(END_RECORD_FILE, 0),
    ];
    for fault in faults {
        let disk = log.copy();
        fault(&disk);
        let (_, found) = Member::open(&disk, CONFIG).expect("the log is intact");
        check(&disk, &found, &log.model);

        let disk = disk.survivors(Crash::Lost);
        erase_batches(&disk);
        assert_eq!(open_corrupt(&disk).expect("it has a record again").1.hard, VOTE);
    }
}

/// Such a record may lack a later vote (SALVAGE-2).
#[test]
fn a_record_that_is_as_old_as_a_stale_segment_is_not_believed() {
    let mut log = Log::new();
    let saved = log.copy();
    log.append(Some(VOTE), 2);
    log.step(&Step::Checkpoint);
    let disk = log.copy();

    disk.put_file(&segment_name(1), saved.content(&segment_name(1)).expect("it exists"));
    assert_eq!(open_corrupt(&disk).expect("the record is newer").1.hard, VOTE);

    disk.put_file(END_RECORD_FILE, saved.content(END_RECORD_FILE).expect("it exists"));
    assert!(open_corrupt(&disk).is_none());
}

/// The files are from different moments (LOG-9).
#[test]
fn a_freed_segment_that_returns_with_its_record_is_refused() {
    let mut log = Log::new();
    let saved = log.copy();
    for _ in 0..2 {
        (0..30).for_each(|_| log.append(None, 1));
        log.step(&Step::Checkpoint);
    }
    log.step(&Step::Free);
    let disk = log.copy();
    assert_eq!(disk.content(&segment_name(1)), None);
    for name in saved.list().expect("the disk works") {
        disk.put_file(&name, saved.content(&name).expect("it is listed"));
    }
    let error = Member::open(&disk, CONFIG).err();
    assert!(matches!(error, Some(LogError::Corrupt(corrupt)) if corrupt.is_stale));
}

/// The record shows that a member has used the directory (IDENTITY-1).
#[test]
fn a_directory_with_only_a_record_is_not_new() {
    let disk = SimDisk::new();
    disk.put_file(END_RECORD_FILE, Log::new().copy().content(END_RECORD_FILE).expect("it exists"));
    assert!(matches!(Identity::load(&disk), Err(LogError::Corrupt(_))));
}

/// An operator may still put a missing file back.
#[test]
fn a_journal_whose_end_is_lost_changes_nothing_until_it_receives_values() {
    let log = Log::new();
    let disk = log.copy();
    disk.remove(&segment_name(1)).expect("it exists");
    let (mut journal, _) = open_corrupt(&disk).expect("the record has the vote");
    journal.record_end().expect("the disk works");
    assert_eq!(journal.wants_prepared(), None);

    disk.put_file(&segment_name(1), log.copy().content(&segment_name(1)).expect("it exists"));
    let (_, found) = Member::open(&disk, CONFIG).expect("the log is intact");
    check(&disk, &found, &log.model);
}

#[test]
fn interrupted_transfers_share_one_gap() {
    let mut disk = Log::new().copy();
    erase_batches(&disk);
    for _ in 0..3 {
        let (mut journal, _) = open_corrupt(&disk).expect("the record has the vote");
        let locations = journal.append_received(vec![vec![7; 100].into()]);
        assert_eq!(locations.expect("the disk works")[0].segment, 3);
        journal.record_end().expect("the disk works");
        disk = disk.survivors(Crash::Lost);
    }
}
