//! Segments that begin with the contents of earlier ones.

use quorate_log::{
    Config, DirectoryId, Disk, Entry, HardState, Journal, LogError, scan, segment_name, verify,
};
use quorate_sim::disk::{BLOCK_BYTES, Crash, SimDisk};
use quorate_sim::forgery::{self, BATCH_BYTES};

use super::member::{Member, Model, Step, check, entry};

/// Long enough for writes to be padded to whole blocks, as on a server.
const CONFIG: Config = Config::fixed(32 * BLOCK_BYTES as u32);
const SECTOR_BYTES: usize = 512;

/// A journal whose last segment is a recycled one.
struct Log {
    member: Member,
    model: Model,
    segment: u32,
}

impl Log {
    fn new(prepare: impl Fn(&Member)) -> Self {
        let log = Self::with_spares(prepare);
        let content = log.content();
        assert!(content[content.len() / 2].is_ascii_lowercase(), "it has old values");
        log
    }

    /// `prepare` may change the spares before they are used.
    fn with_spares(prepare: impl Fn(&Member)) -> Self {
        let (member, _) = Member::open(&SimDisk::new(), CONFIG).expect("the disk works");
        let mut log = Self { member, model: Model::default(), segment: 1 };
        while log.segment < 5 {
            log.append(20_000);
        }
        for step in [Step::Checkpoint, Step::Checkpoint, Step::Free] {
            log.step(&step);
        }
        prepare(&log.member);
        while log.segment < 6 {
            log.append(20_000);
        }
        log
    }

    fn step(&mut self, step: &Step) {
        self.member.step(step, &mut self.model).expect("the disk works");
    }

    fn append(&mut self, bytes: u64) {
        let index = self.model.latest().last_index() + 1;
        let hard = Some(HardState { term: 1, vote: 1, commit: 0 });
        // Each entry has its own letter, so that old and new sectors differ.
        let data = vec![b'a' + (index % 26) as u8; bytes as usize].into();
        let entries = vec![Entry { data, ..entry(index, 1, 0) }];
        self.step(&Step::Append { hard, entries, commit: index });
        self.step(&Step::Sync);
        self.segment = self.model.positions[&index].segment;
    }

    fn content(&self) -> Vec<u8> {
        self.member.disk.content(&segment_name(self.segment)).expect("it is there")
    }

    /// A copy of the disk in which the last segment has this content.
    fn with_content(&self, content: Vec<u8>) -> SimDisk {
        let disk = self.member.disk.survivors(Crash::Lost);
        disk.put_file(&segment_name(self.segment), content);
        disk
    }
}

fn forged() -> Log {
    Log::new(|member| forgery::fill_spares(&member.disk, member.identity.directory))
}

/// The number of entries that a rescue finds after the last checkpoint, and of damaged parts.
fn remains(disk: &SimDisk) -> (usize, usize) {
    let remains = scan(disk).expect("the disk works").expect("it has an id");
    (remains.runs.iter().map(|run| run.entries.len()).sum(), remains.damage.len())
}

/// The end is clean, whatever follows its mark (LOG-7, LOG-8).
#[test]
fn old_and_forged_batches_after_the_end_are_ignored() {
    let log = forged();
    let disk = log.with_content(log.content());
    let report = verify(&disk).expect("the disk works");
    assert!(report.is_sound() && report.torn.is_none(), "{report}");
    assert_eq!(report.segments.last().expect("there are some").batches, 1);
    assert_eq!(remains(&disk).1, 0);
    let (_, found) = Member::open(&disk, CONFIG).expect("it starts");
    assert_eq!(found.recovered.torn, None);
    check(&disk, &found, &log.model);
}

/// Shows that the forgeries lack nothing but the key.
#[test]
fn a_batch_that_is_forged_with_the_directory_id_is_found() {
    let log = Log::new(|_| {});
    let mut content = log.content();
    let offset = content.len() - BATCH_BYTES;
    let directory: DirectoryId = log.member.identity.directory;
    content[offset..].copy_from_slice(&forgery::batch(directory, log.segment, offset as u32));
    assert!(matches!(Member::open(&log.with_content(content), CONFIG), Err(LogError::Corrupt(_))));
}

/// LOG-7 does not rely on the header.
#[test]
fn a_repair_and_a_rescue_ignore_old_contents_even_without_the_header() {
    let log = forged();
    let directory = log.member.identity.directory;
    let (entries, _) = remains(&log.with_content(log.content()));

    let mut content = log.content();
    content[..64].fill(0);
    assert_eq!(remains(&log.with_content(content)), (entries, 1));

    let mut content = log.content();
    let half = content.len() / 2;
    content[..half].fill(0);
    let disk = log.with_content(content);
    assert_eq!(remains(&disk), (entries - 1, 1));
    let salvaged = Journal::open_corrupt(disk, directory, CONFIG, None).expect("the disk works");
    let (_, found) = salvaged.expect("the end record has the vote");
    assert!(found.entries.is_empty(), "the last entry was in the lost part");
}

/// A torn write is never taken for corruption, and is reported once (LOG-3, LOG-8).
#[test]
fn every_subset_of_the_sectors_of_a_write_is_torn_complete_or_absent() {
    let mut log = forged();
    let before = log.content();
    let model_before = log.model.clone();
    log.append(5 * SECTOR_BYTES as u64);
    let after = log.content();
    let sector = |number: usize| number * SECTOR_BYTES..(number + 1) * SECTOR_BYTES;
    let index = log.model.latest().last_index();
    let data_at = log.model.positions[&index].offset as usize;
    let data_end = data_at + log.model.latest().entries[&index].data.len();
    let differs = |number: &usize| before[sector(*number)] != after[sector(*number)];
    let last = data_end.next_multiple_of(8) / SECTOR_BYTES;
    let sectors: Vec<_> = (0..=last).filter(differs).collect();
    assert!(sectors.len() >= 6, "{sectors:?}");
    let all = (1_u32 << sectors.len()) - 1;
    for survivors in 0..=all {
        let mut content = before.clone();
        for (bit, number) in sectors.iter().enumerate() {
            if survivors >> bit & 1 == 1 {
                content[sector(*number)].copy_from_slice(&after[sector(*number)]);
            }
        }
        let disk = log.with_content(content);
        let (_, found) = Member::open(&disk, CONFIG).expect("a torn write is no corruption");
        check(&disk, &found, if survivors == all { &log.model } else { &model_before });
        let has_first_or_last = survivors & (1 | 1 << (sectors.len() - 1)) != 0;
        let is_torn = has_first_or_last && survivors != all;
        assert_eq!(found.recovered.torn.is_some(), is_torn, "{survivors:b}");
        let (_, found) = Member::open(&disk.survivors(Crash::Lost), CONFIG).expect("it starts");
        assert_eq!(found.recovered.torn, None, "{survivors:b}");
    }
}

/// LOG-3: a disk that has lost a write returns the old contents, including an end mark.
#[test]
fn a_lost_write_before_a_valid_batch_is_corruption() {
    let mut log = forged();
    let mut content = log.content();
    log.append(3 * BLOCK_BYTES as u64);
    log.append(10);
    let index = log.model.latest().last_index();
    let last = log.model.positions[&index].offset as usize - SECTOR_BYTES;
    content[last..].copy_from_slice(&log.content()[last..]);
    assert!(matches!(Member::open(&log.with_content(content), CONFIG), Err(LogError::Corrupt(_))));
}

/// LOG-6: the same, if the only later batch has a bad block.
#[test]
fn a_lost_write_before_an_unreadable_batch_is_corruption() {
    let mut log = forged();
    let mut content = log.content();
    log.append(3 * BLOCK_BYTES as u64);
    log.append(3 * BLOCK_BYTES as u64);
    let start = log.model.positions[&log.model.latest().last_index()].offset as usize;
    content[start - SECTOR_BYTES..].copy_from_slice(&log.content()[start - SECTOR_BYTES..]);
    let disk = log.with_content(content);
    disk.make_unreadable(&segment_name(log.segment), start + 3 * BLOCK_BYTES);
    assert!(matches!(Member::open(&disk, CONFIG), Err(LogError::Corrupt(_))));
}

/// LOG-7: a copy of a running member can have the old header of a file, and its new batches.
#[test]
fn a_spare_with_valid_batches_or_a_bad_block_is_filled_with_zeros() {
    let future = Log::new(|_| {}).content();
    let name = "2.spare";
    let faults: [&dyn Fn(&SimDisk); 2] = [
        &|disk| disk.put_file(name, [&disk.content(name).unwrap()[..64], &future[64..]].concat()),
        &|disk| disk.make_unreadable(name, 30 * BLOCK_BYTES),
    ];
    for fault in faults {
        let log = Log::with_spares(|member| fault(&member.disk));
        assert!(log.content()[future.len() / 2..].iter().all(|byte| *byte == 0));
    }
}

#[test]
fn writes_replace_the_bad_blocks_of_a_recycled_file() {
    let mut log = Log::new(|_| {});
    for block in 6..12 {
        log.member.disk.make_unreadable(&segment_name(log.segment), block * BLOCK_BYTES);
    }
    for _ in 0..40 {
        log.append(700);
    }
    let disk = log.member.disk.survivors(Crash::Lost);
    let (_, found) = Member::open(&disk, CONFIG).expect("all batches are readable");
    check(&disk, &found, &log.model);
}

#[test]
fn a_segment_with_a_known_bad_block_is_not_recycled() {
    let Log { mut member, .. } = Log::new(|_| {});
    let disk = member.disk.clone();
    let name = segment_name(5);
    disk.make_unreadable(&name, BLOCK_BYTES);
    assert!(disk.read_at(&name, BLOCK_BYTES as u64, &mut [0]).is_err());
    let spares = member.reserve.state().expect("the disk works").segments;
    assert_eq!(spares, 1, "there is room for another");
    member.reserve.recycle(&[5]).expect("the disk works");
    assert_eq!(member.reserve.state().expect("the disk works").segments, spares);
    assert!(disk.len(&name).is_err());
}
