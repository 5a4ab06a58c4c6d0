//! Corruption: damage to synced data is detected, with file and offset, if a valid batch follows
//! it.

use std::collections::BTreeSet;

use quorate_log::{
    Batches, Config, Corrupt, Disk, Entry, HardState, Identity, Journal, LogError, prepare_segment,
    segment_name, verify,
};
use quorate_sim::Rng;
use quorate_sim::disk::{BLOCK_BYTES, Crash, SimDisk};

use super::member::{Member, Model, Step, check, entry};

const CONFIG: Config = Config::fixed(2048);
const SEGMENT_HEAD: usize = 64;

/// Writes three segments with batches of several sizes. An idle member has recorded the log's end.
fn written(is_idle: bool, checkpoints: bool) -> (SimDisk, Model) {
    let disk = SimDisk::new();
    let mut model = Model::default();
    let (mut member, _) = Member::open(&disk, CONFIG).expect("the disk works");
    let mut step = |step: Step| member.step(&step, &mut model).expect("the disk works");
    for index in 1..=24 {
        let hard = (index % 7 == 1).then_some(HardState { term: index, vote: 1, commit: 0 });
        let entries = vec![entry(index, index, index * 7)];
        step(Step::Append { hard, entries, commit: index - 1 });
        step(Step::Sync);
        if index % 8 == 0 {
            step(Step::Idle);
            if checkpoints {
                step(Step::Checkpoint);
            }
        }
    }
    step(Step::Append { hard: None, entries: vec![entry(25, 24, 300)], commit: 24 });
    step(if is_idle { Step::Idle } else { Step::Sync });
    (disk.survivors(Crash::Lost), model)
}

/// The start and end of each batch in a segment, from the lengths in the headers.
fn batches(segment: &[u8]) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    let mut start = SEGMENT_HEAD;
    // An end mark is followed by zeros, but a batch has the offset of its predecessor's end.
    while start + 32 <= segment.len() && segment[start + 28..start + 32] != [0; 4] {
        let length = u32::from_le_bytes(segment[start + 12..start + 16].try_into().expect("four"));
        let end = start + (32 + length as usize).next_multiple_of(8);
        found.push((start, end));
        start = end;
    }
    found
}

fn segments(disk: &SimDisk) -> Vec<(String, Vec<u8>)> {
    (1..)
        .map_while(|number| {
            let name = segment_name(number);
            disk.content(&name).map(|content| (name, content))
        })
        .collect()
}

fn corrupt(disk: &SimDisk) -> Corrupt {
    match Member::open(disk, CONFIG) {
        Err(LogError::Corrupt(corrupt)) => corrupt,
        Err(other) => panic!("another failure: {other}"),
        Ok((_, found)) => panic!("it opened, {:?}", found.recovered),
    }
}

/// Copies the disk and flips one bit of a file.
fn flipped(disk: &SimDisk, file: &str, offset: usize, bit: u64) -> SimDisk {
    let corrupted = disk.survivors(Crash::Lost);
    let mut content = disk.content(file).expect("the file is there");
    content[offset] ^= 1 << bit;
    corrupted.put_file(file, content);
    corrupted
}

/// LOG-3
#[test]
fn a_flipped_bit_before_the_recorded_end_is_reported_with_file_and_offset() {
    let (disk, _) = written(true, false);
    let files = segments(&disk);
    assert!(files.len() >= 3);
    let mut rng = Rng::new(5);
    let mut flips = 0;
    for (file, content) in &files {
        for (start, end) in batches(content) {
            for offset in start..end {
                let corrupted = flipped(&disk, file, offset, rng.below(8));
                let Corrupt { file: named, offset: at, .. } = corrupt(&corrupted);
                assert_eq!((&named, at), (file, start as u64), "flipped at {offset}");
                let report = verify(&corrupted).expect("the disk works");
                let says = |error: &LogError| match error {
                    LogError::Corrupt(corrupt) => corrupt.file == *file && corrupt.offset == at,
                    _ => false,
                };
                assert!(report.corrupt.iter().any(says), "{report}");
                flips += 1;
            }
        }
    }
    assert!(flips > 4000, "{flips}");
}

/// SALVAGE-1
#[test]
fn salvage_recovers_the_vote_and_the_correct_last_entry_or_none() {
    let (disk, _) = written(true, false);
    let directory = Identity::load(&disk).expect("it is sound").expect("it is there");
    let promised = |disk: SimDisk| {
        let opened = Journal::open_corrupt(disk, directory.directory, CONFIG, None);
        let (_, found) = opened.expect("the disk works").expect("the record has the vote");
        assert_eq!((found.hard.term, found.hard.vote), (22, 1));
        assert!(found.entries.len() <= 1, "more than the last entry: {:?}", found.entries);
        found.entries.first().map(|(last, _)| (last.index, last.term))
    };
    let truth = Some((25, 24));
    assert_eq!(promised(disk.survivors(Crash::Lost)), truth);
    let mut salvaged = Vec::new();
    for (file, content) in segments(&disk) {
        for (start, end) in batches(&content) {
            let at = [start + 1, start + 9, start + 25, end - 9];
            let found = at.map(|offset| promised(flipped(&disk, &file, offset, 5)));
            assert!(found.iter().all(|one| *one == found[0]), "{found:?} at {start}");
            assert!(found[0].is_none() || found[0] == truth, "{found:?} at {start}");
            salvaged.push(found[0].is_some());
        }
    }
    // Damage to batches from the last hard state on loses the last entry.
    let known = salvaged.partition_point(|salvaged| *salvaged);
    assert!(salvaged[known..].iter().all(|salvaged| !salvaged), "{salvaged:?}");
    assert!((4..=6).contains(&(salvaged.len() - known)), "{salvaged:?}");
}

#[test]
fn a_flipped_bit_before_the_checkpoint_is_found_by_verify() {
    let (disk, _) = written(true, true);
    let mut rng = Rng::new(6);
    let (file, content) = &segments(&disk)[0];
    for (start, end) in batches(content) {
        for offset in (start..end).step_by(5) {
            let corrupted = flipped(&disk, file, offset, rng.below(8));
            let report = verify(&corrupted).expect("the disk works");
            assert!(!report.is_sound(), "flipped at {offset}: {report}");
            assert!(report.to_string().contains(&format!("{file} is corrupt at offset {start}")));
        }
    }
}

#[test]
fn a_flipped_bit_in_a_header_and_a_shortened_segment_are_refused() {
    for checkpoints in [false, true] {
        let (disk, _) = written(true, checkpoints);
        // The first segment contains no live value of the checkpoint.
        for (file, content) in segments(&disk).into_iter().skip(checkpoints.into()) {
            for offset in 0..SEGMENT_HEAD {
                let found = corrupt(&flipped(&disk, &file, offset, offset as u64 % 8));
                assert_eq!(found.file, file, "flipped at {offset}");
            }
            for length in [0, 1, 63, 64, 1000, content.len() - 1] {
                let truncated = disk.survivors(Crash::Lost);
                truncated.put_file(&file, content[..length].to_vec());
                let found = corrupt(&truncated);
                assert_eq!((found.file, found.offset), (file.clone(), length as u64));
                assert!(!verify(&truncated).expect("the disk works").is_sound());
            }
            let missing = disk.survivors(Crash::Lost);
            missing.remove(&file).expect("it is there");
            assert_eq!(corrupt(&missing).file, file);
        }
    }
}

#[test]
fn a_corrupt_last_batch_is_discarded_and_reported_with_the_last_index() {
    let (disk, model) = written(false, false);
    let (file, content) = segments(&disk).pop().expect("there are some");
    let (start, end) = *batches(&content).last().expect("there are some");
    let mut before = model.clone();
    before.possible[0].entries.remove(&25);
    before.possible[0].recorded_commit = 23;
    let last_index = 24;
    for offset in start..end {
        let torn = flipped(&disk, &file, offset, offset as u64 % 8);
        let report = verify(&torn).expect("the disk works");
        let tail = report.torn.clone().expect("a torn tail is reported");
        assert!(report.is_sound() && report.last_index == last_index, "{report}");
        let (mut member, found) = Member::open(&torn, CONFIG).expect("it starts");
        assert_eq!(found.recovered.torn, Some(tail.clone()));
        assert_eq!(
            (tail.file, tail.offset, tail.last_index),
            (file.clone(), start as u64, last_index)
        );
        let mut model = Model { possible: vec![check(&torn, &found, &before)], ..before.clone() };
        // The next batch is written in its place.
        let entries = vec![entry(25, 30, 7)];
        let append = Step::Append { hard: None, entries, commit: 24 };
        member.step(&append, &mut model).expect("the disk works");
        member.step(&Step::Sync, &mut model).expect("the disk works");
        let (_, found) = Member::open(&torn, CONFIG).expect("it starts");
        assert_eq!(found.recovered.torn, None);
        check(&torn, &found, &model);
    }
}

#[test]
fn a_corrupt_checkpoint_falls_back_to_the_older_one_then_to_a_full_replay() {
    let (disk, model) = written(true, true);
    let (newer, older) = ("00000000000000000023.checkpoint", "00000000000000000015.checkpoint");
    let (_, found) = Member::open(&disk.survivors(Crash::Lost), CONFIG).expect("it starts");
    check(&disk, &found, &model);
    let mut model = Model { finished: Some(15), ..model };
    let length = disk.content(newer).expect("it is there").len();
    for offset in 0..length {
        let corrupted = flipped(&disk, newer, offset, offset as u64 % 8);
        assert!(!verify(&corrupted).expect("the disk works").is_sound());
        let (_, found) = Member::open(&corrupted, CONFIG).expect("the older one is there");
        assert_eq!(found.rejected.len(), 1);
        assert_eq!(found.rejected[0].file, newer);
        check(&corrupted, &found, &model);
        let (_, found) = Member::open(&corrupted, CONFIG).expect("it was set aside");
        assert_eq!(found.rejected, []);
    }
    let both = flipped(&flipped(&disk, newer, 50, 1), older, 60, 1);
    let (_, found) = Member::open(&both, CONFIG).expect("the journal's beginning is there");
    assert_eq!(found.rejected.len(), 2);
    (model.finished, model.begun) = (None, None);
    check(&both, &found, &model);

    let none = flipped(&flipped(&disk, newer, 50, 1), older, 60, 1);
    none.remove(&segment_name(1)).expect("it is there");
    assert_eq!(corrupt(&none).file, newer);
}

/// IDENTITY-1
#[test]
fn a_corrupt_missing_or_foreign_identity_is_refused() {
    let (disk, _) = written(true, false);
    let length = disk.content("identity").expect("it is there").len();
    for offset in 0..length {
        assert_eq!(corrupt(&flipped(&disk, "identity", offset, 3)).file, "identity");
    }
    let missing = disk.survivors(Crash::Lost);
    missing.remove("identity").expect("it is there");
    assert_eq!(corrupt(&missing).file, "identity");

    let (other, _) = written(true, false);
    let mut segment = other.content(&segment_name(2)).expect("it is there");
    segment[0] ^= 1;
    other.put_file(&segment_name(2), segment);
    assert_eq!(corrupt(&other).file, segment_name(2));
}

#[test]
fn no_segment_is_freed_before_two_checkpoints_exist() {
    let (disk, mut model) = written(true, false);
    let (mut member, _) = Member::open(&disk, CONFIG).expect("it starts");
    for step in [Step::Checkpoint, Step::Free] {
        member.step(&step, &mut model).expect("the disk works");
    }
    let corrupted = flipped(&disk, "00000000000000000024.checkpoint", 50, 1);
    let (_, found) = Member::open(&corrupted, CONFIG).expect("the journal's beginning is there");
    (model.finished, model.begun) = (None, None);
    check(&corrupted, &found, &model);
}

/// A value may contain anything, even a copy of this journal.
#[test]
fn journal_bytes_inside_a_value_are_not_parsed_as_a_batch() {
    let (mut disk, _) = written(true, false);
    let (_, content) = segments(&disk).pop().expect("there are some");
    let (mut member, found) = Member::open(&disk, CONFIG).expect("it starts");
    let last = found.recovered.last_index;
    let mut value = entry(last + 1, 30, 0);
    // One extra byte aligns the copy to a multiple of 8, as batches are: it follows 32 bytes of the
    // batch's header and 23 of the record's.
    value.data = [&[0], &content[SEGMENT_HEAD..SEGMENT_HEAD + 400]].concat().into();
    let mut positions = Vec::new();
    let journal = &mut member.journal;
    journal.append(None, &[value], 0, &mut positions).expect("the disk works");
    journal.sync().expect("the disk works");
    // Damage the start of its batch, so that the search for a later batch scans the value.
    let (file, content) = segments(&disk).pop().expect("there are some");
    let (start, _) = *batches(&content).last().expect("there are some");
    assert_eq!(positions[0].1.offset as usize, start + 55);
    disk = flipped(&disk, &file, start + 9, 2);
    let (_, found) = Member::open(&disk, CONFIG).expect("no batch is behind it");
    assert_eq!(found.recovered.torn.map(|torn| torn.offset), Some(start as u64));
    assert_eq!(found.recovered.last_index, last);
}

/// Replay starts near the first entry that it needs, not at the segment's start.
#[test]
fn replay_of_a_large_segment_starts_at_the_checkpoint() {
    let config = Config::fixed(16 << 20);
    let disk = SimDisk::new();
    let (mut member, _) = Member::open(&disk, config).expect("the disk works");
    let entries: Vec<Entry> = (1..=100).map(|index| entry(index, 1, 100_000)).collect();
    for entry in &entries {
        let mut locations = Vec::new();
        let entry = std::slice::from_ref(entry);
        member.journal.append(None, entry, 0, &mut locations).expect("the disk works");
        member.journal.sync().expect("the disk works");
    }
    let mut positions = BTreeSet::new();
    for applied in [1, 30, 31, 60, 99, 100] {
        let position = member.journal.position_for(applied, 0);
        let directory = member.identity.directory;
        let writer = quorate_log::CheckpointWriter::begin(
            disk.clone(),
            directory,
            applied,
            1,
            &position,
            b"meta",
        );
        writer.and_then(quorate_log::CheckpointWriter::finish).expect("the disk works");
        let copy = disk.survivors(Crash::Clean);
        // Replay must not read corrupt data that is far before its position.
        let mut content = copy.content(&segment_name(1)).expect("it is there");
        if applied > 30 {
            content[1_000_000] ^= 1;
        }
        copy.put_file(&segment_name(1), content);
        let (_, found) = Member::open(&copy, config).expect("it starts");
        let behind: Vec<Entry> =
            found.recovered.entries.into_iter().map(|(entry, _)| entry).collect();
        assert_eq!(behind, entries[usize::try_from(applied).expect("small")..]);
        positions.insert(format!("{position:?}"));
    }
    assert!(positions.len() >= 5, "the positions move on: {positions:?}");
}

const EIGHT_BLOCKS: Config = Config::fixed(8 * BLOCK_BYTES as u32);

/// Writes a batch with a vote and an entry for each index up to `last`, and prepares the next
/// segment. Also returns the number of the last segment in use.
fn written_in_blocks(last: u64) -> (SimDisk, Model, u32) {
    let (disk, mut model) = (SimDisk::new(), Model::default());
    let (mut member, _) = Member::open(&disk, EIGHT_BLOCKS).expect("the disk works");
    for index in 1..=last {
        let append = Step::Append {
            hard: Some(HardState { term: 1, vote: 1, commit: 0 }),
            entries: vec![entry(index, 1, 2_500)],
            commit: index - 1,
        };
        for step in [append, Step::Sync] {
            member.step(&step, &mut model).expect("the disk works");
        }
    }
    let (directory, segment) = (member.identity.directory, model.positions[&last].segment);
    let bytes = EIGHT_BLOCKS.segment_bytes;
    prepare_segment(&disk, directory, segment + 1, bytes, Batches::Small).expect("the disk works");
    (disk.survivors(Crash::Lost), model, segment)
}

/// Copies the disk, and makes the block with this byte of a file unreadable.
fn with_bad_block(disk: &SimDisk, file: &str, offset: usize) -> SimDisk {
    let damaged = disk.survivors(Crash::Lost);
    damaged.make_unreadable(file, offset);
    damaged
}

/// LOG-6, SALVAGE-1
/// Found by the seed 6006388 of the scenario `rescue`.
#[test]
fn a_missing_identity_beside_an_unreadable_log_is_corruption() {
    let damaged = with_bad_block(&written_in_blocks(1).0, &segment_name(1), 0);
    damaged.remove("identity").expect("it is there");
    assert!(matches!(Identity::load(&damaged), Err(LogError::Corrupt(_))));
}

#[test]
fn an_unreadable_block_never_shortens_the_log() {
    let mut healed = 0;
    let mut salvaged = 0;
    let mut ends_lost = 0;
    for last in 1..=20 {
        let (disk, model, last_segment) = written_in_blocks(last);
        let identity = Identity::load(&disk).expect("it is sound");
        let directory = identity.expect("it is there").directory;
        for (number, (file, content)) in (1..).zip(segments(&disk)) {
            // A replay reads the batches and, in the last segment, the header after them.
            let end = batches(&content).last().map_or(0, |(_, end)| *end);
            let needed = end + if number == last_segment { 32 } else { 0 };
            for offset in (0..content.len()).step_by(BLOCK_BYTES) {
                let damaged = with_bad_block(&disk, &file, offset);
                let report = verify(&damaged).expect("a bad block is in the report");
                assert_eq!(report.is_sound(), offset >= needed, "{report}");
                match Member::open(&damaged, EIGHT_BLOCKS) {
                    Ok((_, found)) => {
                        assert!(offset >= needed && found.recovered.torn.is_none());
                        check(&damaged, &found, &model);
                        let is_readable = damaged.read_at(&file, offset as u64, &mut [0]).is_ok();
                        assert!(is_readable || number < last_segment);
                        healed += 1;
                    }
                    Err(LogError::Corrupt(corrupt)) => {
                        assert!(offset < needed && corrupt.file == file, "{corrupt}");
                        let opened = Journal::open_corrupt(damaged, directory, EIGHT_BLOCKS, None);
                        let (_, found) = opened.expect("the disk works").expect("a known vote");
                        assert_eq!((found.hard.term, found.hard.vote), (1, 1));
                        if found.entries.is_empty() {
                            ends_lost += 1;
                        } else {
                            assert_eq!(found.last_index, last);
                            salvaged += 1;
                        }
                    }
                    Err(other) => panic!("another failure: {other}"),
                }
            }
        }
    }
    let counts = [healed, salvaged, ends_lost];
    assert!(counts.iter().all(|count| *count >= 20), "{counts:?}");
}

/// LOG-6
#[test]
fn an_invalid_batch_before_an_unreadable_block_is_not_discarded_as_torn() {
    let (disk, model, segment) = written_in_blocks(3);
    let offset = model.positions[&3].offset as usize;
    let torn = flipped(&disk, &segment_name(segment), offset, 0);
    let [file, next] = [segment, segment + 1].map(segment_name);
    let (_, end) = *batches(&disk.content(&file).expect("it is there")).last().expect("three");
    let unmarked = flipped(&torn, &file, end, 0);
    let found = corrupt(&with_bad_block(&unmarked, &file, 5 * BLOCK_BYTES));
    assert_eq!((found.file, found.offset), (file.clone(), 5 * BLOCK_BYTES as u64));
    let found = corrupt(&with_bad_block(&torn, &next, 0));
    assert_eq!((found.file, found.offset), (next.clone(), 0));

    // An end mark before the bad block shows that it hides nothing.
    for file in [file, next] {
        let damaged = with_bad_block(&torn, &file, 5 * BLOCK_BYTES);
        let (_, found) = Member::open(&damaged, EIGHT_BLOCKS).expect("it is only torn");
        assert_eq!(found.recovered.torn.map(|torn| torn.last_index), Some(2));
        assert!(damaged.read_at(&file, 5 * BLOCK_BYTES as u64, &mut [0]).is_ok());
    }
}

#[test]
fn an_unreadable_checkpoint_falls_back_to_the_older_one() {
    let (disk, mut model) = written(true, true);
    model.finished = Some(15);
    let newer = "00000000000000000023.checkpoint";
    let length = disk.content(newer).expect("it is there").len();
    for offset in (0..length).step_by(BLOCK_BYTES) {
        let damaged = with_bad_block(&disk, newer, offset);
        let (_, found) = Member::open(&damaged, CONFIG).expect("the older one is there");
        assert_eq!(found.rejected[0].file, newer);
        check(&damaged, &found, &model);
    }
}
