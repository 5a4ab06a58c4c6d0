//! Power failures while a received snapshot replaces the old state, or is discarded.

use bytes::Bytes;
use quorate_log::{CheckpointWriter, Config, Disk, HardState, LogError, segment_number};
use quorate_sim::disk::{Crash, SimDisk};

use super::member::{Member, Model, Step, entry};

const CONFIG: Config = Config::fixed(2048);
/// The last index of the old log, and that of the received snapshot.
const LAST: u64 = 20;
const RECEIVED: u64 = 50;

fn append(member: &mut Member, index: u64) {
    let mut positions = Vec::new();
    let entries = [entry(index, 1, 40)];
    let appended = member.journal.append(None, &entries, index, &mut positions);
    appended.expect("the disk works");
    member.journal.sync().expect("the disk works");
}

/// Creates a disk with two checkpoints, and an unfinished third one of a received snapshot.
fn receiving() -> (SimDisk, CheckpointWriter<SimDisk>) {
    let disk = SimDisk::new();
    let (mut member, _) = Member::open(&disk, CONFIG).expect("an empty disk");
    let mut model = Model::default();
    for index in 1..=LAST {
        let entries = vec![entry(index, 1, 40)];
        let append = Step::Append { hard: None, entries, commit: index };
        for step in [append, Step::Sync] {
            member.step(&step, &mut model).expect("the disk works");
        }
        if index == 8 || index == 16 {
            let taken = member.step(&Step::Checkpoint, &mut model);
            taken.expect("the disk works");
        }
    }
    let hard = HardState { term: 1, vote: 0, commit: RECEIVED };
    let position = member.journal.install(RECEIVED, hard);
    let position = position.expect("the disk works");
    let directory = member.identity.directory;
    let begun = CheckpointWriter::begin(disk.clone(), directory, RECEIVED, 1, &position, b"meta");
    (disk, begun.expect("the disk works"))
}

fn checkpoints(disk: &SimDisk) -> Vec<String> {
    let mut names = disk.list().expect("the disk works");
    names.retain(|name| name.ends_with(".checkpoint"));
    names.sort();
    names
}

fn rot(disk: &SimDisk, name: &str) {
    let mut content = disk.content(name).expect("it was listed");
    content[45] ^= 1;
    disk.put_file(name, content);
}

#[test]
fn a_crash_while_installing_a_received_state_leaves_a_usable_log() {
    let (disk, writer) = receiving();
    let first = disk.effects();
    writer.finish_received_state().expect("the disk works");
    let (mut old, mut new) = (0, 0);
    for effect in first..=disk.effects() {
        for seed in 0..20 {
            let (disk, writer) = receiving();
            disk.crash_at(effect);
            // It succeeds if the power fails only afterwards.
            let _ = writer.finish_received_state();
            let left = disk.survivors(match seed {
                0 => Crash::Clean,
                1 => Crash::Lost,
                _ => Crash::Torn { seed, sector_bytes: 512 },
            });
            if let [_, .., newest] = &checkpoints(&left)[..] {
                // Nothing was logged after it yet, so an older checkpoint is sufficient.
                let corrupt = left.survivors(Crash::Clean);
                rot(&corrupt, newest);
                let (_, found) = Member::open(&corrupt, CONFIG).expect("an older one leads on");
                assert_eq!(found.recovered.last_index, LAST, "effect {effect}, seed {seed}");
            }
            let (mut member, found) = Member::open(&left, CONFIG).expect("it starts");
            let last = found.recovered.last_index;
            let is_new = last == RECEIVED;
            assert!(is_new || last == LAST, "effect {effect}, seed {seed}: {last}");
            append(&mut member, last + 1);
            (old, new) = (old + u64::from(!is_new), new + u64::from(is_new));

            let later = left.survivors(Crash::Lost);
            if let [_, .., newest] = &checkpoints(&later)[..] {
                rot(&later, newest);
            }
            let (_, found) = Member::open(&later, CONFIG).expect("what is left leads on");
            assert_eq!(found.recovered.last_index, last + 1, "effect {effect}, seed {seed}");
        }
    }
    assert!(old > 0 && new > 0, "both were met: {old}, {new}");
}

#[test]
fn a_corrupt_received_state_is_not_treated_as_an_empty_log() {
    let (disk, writer) = receiving();
    writer.finish_received_state().expect("the disk works");
    let [only] = &checkpoints(&disk)[..] else {
        panic!("one is left");
    };
    rot(&disk, only);
    for _ in 0..2 {
        let opened = Member::open(&disk, CONFIG);
        let error = opened.err().expect("what it held is nowhere else");
        assert!(error.to_string().contains(&only[..]), "{error}");
    }
}

const VOTE: HardState = HardState { term: 5, vote: 3, commit: 3 };

/// Three entries, then ten segments of received values with a vote in the middle.
fn with_received_values() -> (SimDisk, Member) {
    let disk = SimDisk::new();
    let (mut member, _) = Member::open(&disk, CONFIG).expect("an empty disk");
    (1..=3).for_each(|index| append(&mut member, index));
    receive(&mut member, 10).expect("the disk works");
    let voted = member.journal.append(Some(VOTE), &[], 3, &mut Vec::new());
    voted.expect("the disk works");
    receive(&mut member, 10).expect("the disk works");
    (disk, member)
}

fn receive(member: &mut Member, values: usize) -> Result<(), LogError> {
    let values = vec![Bytes::from(vec![7; 800]); values];
    member.journal.append_received(values)?;
    member.journal.sync()
}

fn segments(disk: &SimDisk) -> usize {
    let names = disk.list().expect("the disk works");
    names.iter().filter_map(|name| segment_number(name)).count()
}

/// REWIND-1
#[test]
fn a_crash_while_discarding_received_values_loses_no_entry_or_vote() {
    let (disk, mut member) = with_received_values();
    let first = disk.effects();
    assert!(segments(&disk) >= 10);
    assert_eq!(member.journal.discard_received(), Ok(Some(2)));
    for effect in first..=disk.effects() {
        for seed in 0..20 {
            let (disk, mut member) = with_received_values();
            disk.crash_at(effect);
            let _ = member.journal.discard_received();
            let sector_bytes = 512;
            let left = disk.survivors(Crash::Torn { seed, sector_bytes });
            // The start may have to finish the work, and may crash as well.
            left.crash_at(left.effects() + seed);
            let _ = Member::open(&left, CONFIG);
            let left = left.survivors(Crash::Torn { seed, sector_bytes });
            let (mut member, found) = Member::open(&left, CONFIG).expect("it starts");
            assert_eq!((found.recovered.last_index, found.recovered.hard), (3, VOTE));
            member.journal.discard_received().expect("the disk works");
            assert_eq!(segments(&left), 2, "effect {effect}, seed {seed}");
            append(&mut member, 4);
            let (_, found) = Member::open(&left.survivors(Crash::Lost), CONFIG).expect("it starts");
            assert_eq!(found.recovered.last_index, 4);
        }
    }
}

#[test]
fn received_values_before_an_entry_or_of_a_kept_state_are_not_discarded() {
    let protections: [fn(&mut Member); 2] =
        [|member| append(member, 4), |member| member.journal.keep_received(u32::MAX)];
    for protect in protections {
        let (disk, mut member) = with_received_values();
        protect(&mut member);
        let protected = segments(&disk);
        assert_eq!(member.journal.discard_received(), Ok(None));
        receive(&mut member, 20).expect("the disk works");
        member.journal.discard_received().expect("the disk works");
        assert_eq!(segments(&disk), protected + 1);
    }
}

#[test]
fn a_state_that_exceeds_the_disk_fails_without_closing_the_journal() {
    let (disk, mut member) = with_received_values();
    member.reserve.raise_checkpoint_bytes(2_000);
    disk.set_capacity(disk.used_bytes() + 9_000);
    for _ in 0..100 {
        member.reserve.fill().expect("the disk works");
        let result = receive(&mut member, 100);
        assert!(matches!(result, Err(LogError::Full(_))), "{result:?}");
        assert_eq!(member.journal.discard_received(), Ok(Some(2)));
    }
    append(&mut member, 4);
}
