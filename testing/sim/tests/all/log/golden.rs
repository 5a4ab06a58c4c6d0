//! Reference files of the data directory's format. A change to them needs a new format version.
//!
//! `UPDATE=1 cargo test log::golden` writes the files of a new version.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use quorate_log::{
    Config, CopiedValue, Disk, FORMAT_VERSION, HardState, Identity, Journal, newest_checkpoint,
    scan, segment_name, verify,
};
use quorate_sim::disk::SimDisk;

use super::member::{Member, Model, Step, entry};

const CONFIG: Config = Config::fixed(2048);

/// Writes every kind of file and record: a full segment, an overwritten entry, both kinds of
/// entries, hard states, a moved value, a checkpoint, an end record, and a torn last batch.
fn write_present_version() -> SimDisk {
    let disk = SimDisk::new();
    let mut model = Model::default();
    let (mut member, _) = Member::open(&disk, CONFIG).expect("the disk works");
    let mut step = |step: Step| member.step(&step, &mut model).expect("the disk works");
    let append = |hard, first: u64, last: u64, term, commit| {
        let entries = (first..=last).map(|index| entry(index, term, index * 40)).collect();
        Step::Append { hard, entries, commit }
    };
    step(append(Some(HardState { term: 1, vote: 0x0102_0304_0506_0708, commit: 0 }), 1, 6, 1, 4));
    step(Step::Checkpoint);
    step(append(Some(HardState { term: 3, vote: 0, commit: 4 }), 5, 9, 3, 7));
    step(Step::Idle);
    step(Step::Move(CopiedValue {
        key: b"key".as_slice().into(),
        revision: 0x0102_0304,
        data: b"value".as_slice().into(),
    }));
    step(append(None, 10, 11, 3, 9));
    step(Step::Sync);
    let last = "0000000003.segment";
    let mut content = disk.content(last).expect("it rolled twice");
    // The last byte of a value. After that come padding and the end mark.
    let end = content.windows(4).rposition(|bytes| bytes == b"....").expect("it is written");
    content[end + 3] ^= 1;
    disk.put_file(last, content);
    disk
}

fn directory() -> PathBuf {
    let testdata = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../core/log/testdata");
    testdata.join(format!("format-{FORMAT_VERSION}"))
}

/// Describes what a member recovers from a directory.
fn describe(disk: &SimDisk) -> String {
    let mut text = verify(disk).expect("the disk works").to_string();
    let identity = Identity::load(disk).expect("it reads").expect("it is there");
    assert_eq!(identity.version, FORMAT_VERSION);
    let fields = format!("{identity:?}").replace(&format!("version: {FORMAT_VERSION}, "), "");
    writeln!(text, "{fields}").expect("strings grow");
    let mut reader = newest_checkpoint(disk, identity.directory)
        .expect("it reads")
        .reader
        .expect("there is a checkpoint");
    writeln!(text, "{:?}", reader.head()).expect("strings grow");
    while let Some(row) = reader.row().expect("it reads") {
        writeln!(text, "row {row:?}").expect("strings grow");
    }
    let head = reader.head().clone();
    let (_, recovered) =
        Journal::open(disk.clone(), identity.directory, CONFIG, Some(&head)).expect("it replays");
    writeln!(text, "{:?}, last {}", recovered.hard, recovered.last_index).expect("strings grow");
    writeln!(text, "{:?}", recovered.torn).expect("strings grow");
    for moved in recovered.moved {
        writeln!(text, "{moved:?}").expect("strings grow");
    }
    for (entry, at) in recovered.entries {
        writeln!(text, "{entry:?} at {at:?}").expect("strings grow");
    }
    text
}

/// The reference files, and what [`describe`] says about them.
fn load() -> (SimDisk, String) {
    let disk = SimDisk::new();
    let mut expected = String::new();
    for file in fs::read_dir(directory()).expect("the files are there") {
        let file = file.expect("it is listed");
        let name = file.file_name().into_string().expect("names are plain");
        if name == "read.txt" {
            expected = fs::read_to_string(file.path()).expect("it is text");
        } else {
            disk.put_file(&name, fs::read(file.path()).expect("it reads"));
        }
    }
    (disk, expected)
}

#[test]
fn the_reference_files_are_readable() {
    let directory = directory();
    if std::env::var_os("UPDATE").is_some() && !directory.exists() {
        let disk = write_present_version();
        fs::create_dir_all(&directory).expect("it can be made");
        for name in disk.list().expect("the disk works") {
            let content = disk.content(&name).expect("it is listed");
            fs::write(directory.join(name), content).expect("it can be written");
        }
        fs::write(directory.join("read.txt"), describe(&disk)).expect("it can be written");
    }
    let (disk, expected) = load();
    assert_eq!(describe(&disk), expected);
}

#[test]
fn written_files_match_the_present_format() {
    let disk = write_present_version();
    for name in disk.list().expect("the disk works") {
        let golden = fs::read(directory().join(&name)).expect("the file is there");
        assert!(disk.content(&name) == Some(golden), "{name} is written in another way now");
    }
}

#[test]
fn a_rescue_reads_segments_without_their_headers() {
    let (disk, _) = load();
    let expected = count_entries(&disk);
    assert!(expected > 5);
    // What a lost write leaves of a header: that of an earlier segment.
    let old_header = disk.content(&segment_name(1)).expect("it is there");
    for (number, header) in [(3, &old_header[..64]), (1, &[0; 64]), (2, &[0; 64])] {
        let name = segment_name(number);
        let mut content = disk.content(&name).expect("it is there");
        content[..64].copy_from_slice(header);
        disk.put_file(&name, content);
        assert_eq!(count_entries(&disk), expected, "{name}");
    }
}

fn count_entries(disk: &SimDisk) -> usize {
    let remains = scan(disk).expect("the disk works").expect("it has an id");
    remains.runs.iter().map(|run| run.entries.len()).sum()
}
