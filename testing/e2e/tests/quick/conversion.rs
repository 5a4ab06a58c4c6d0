//! A start converts the data directories of earlier formats. `stored` compares their whole state.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use quorate_programs::workspace::{has_ending, walk};
use quorate_testkit::stored::{Sample, assert_same, read_state, start_as_root};
use quorate_testkit::{Member, Output, program, run, server, wait_until};
use serde_json::json;

use crate::older_peer::{OTHER_PROTOCOL, respond};

/// The samples with segments of version 1 and 2.
pub(crate) const FIRST: &str = "a7e519f6";
pub(crate) const SECOND: &str = "66da0ce8";
const KEPT: &str = "old-format-1";

/// The contents of all files below a directory.
pub(crate) fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in walk(directory).expect("a directory") {
        let name = path.strip_prefix(directory).expect("a path in it").to_owned();
        files.insert(name, fs::read(&path).expect("a readable file"));
    }
    files
}

/// Runs `quorate` in the directory that has the member's files.
fn quorate(member: &Member, line: &str) -> Output {
    run(program("quorate").args(line.split(' ')).current_dir(member.path("")))
}

/// The last segment that has batches, and the offsets of these.
fn last_batches(member: &Member) -> (PathBuf, Vec<usize>) {
    let mut segments = files(&member.data_dir());
    segments.retain(|name, content| has_ending(name, &["segment"]) && content[64] & 1 == 1);
    // An unused segment of version 2 has an end mark, but no length after it.
    segments.retain(|_, content| content[72..96] != [0; 24]);
    let (name, content) = segments.pop_last().expect("a segment in use");
    let mut offsets = Vec::new();
    let mut offset = 64;
    while content[offset..].starts_with(&content[64..68]) {
        offsets.push(offset);
        let length = u32::from_le_bytes(*content[offset + 12..].first_chunk().expect("a header"));
        offset += (32 + length as usize).next_multiple_of(8);
    }
    (member.data_dir().join(name), offsets)
}

/// Cuts off the batches after the last write, and with them the news that it is committed.
fn forget_last_commit(member: &Member) {
    let (path, offsets) = last_batches(member);
    let mut content = fs::read(&path).expect("a segment");
    let key = content.windows(5).rposition(|window| window == b"/last").expect("the last write");
    if let Some(end) = offsets.into_iter().find(|offset| *offset > key) {
        content[end..].fill(0);
    }
    fs::write(path, content).expect("a writable segment");
}

/// How many entries the member had after its commit index, according to its log.
fn uncommitted_count(member: &Member) -> u64 {
    let log = member.all_logs();
    let number = |field: &str| {
        let (_, rest) = log.split_once(field).expect("the line of the conversion");
        let digits = rest.split(|one: char| !one.is_ascii_digit()).find(|part| !part.is_empty());
        digits.and_then(|digits| digits.parse::<u64>().ok()).expect("a number")
    };
    number("last_index") - number("commit_index")
}

/// Starts the first two members, writes, and then starts the third one.
fn check_majority(sample: &Sample, mut members: [Member; 3]) -> [Member; 3] {
    start_as_root(&mut members[..2]);
    assert_same(&read_state(&members[0]), &sample.text("state.txt"), "the majority");
    members[0].put("/new", "a write of the converted cluster");
    start_as_root(&mut members[2..]);
    assert!(members.iter().all(|member| member.get("/new").is_some()));
    let hashes = members.each_ref().map(|member| {
        let mut response = member.call("maintenance/hashkv", json!({}));
        [response["hash"].take(), response["header"]["revision"].take()]
    });
    assert!(hashes.iter().all(|hash| *hash == hashes[0] && !hash[0].is_null()), "{hashes:?}");
    members
}

/// A member keeps the entries after its commit index (CONVERT-3).
#[test]
fn a_write_survives_although_no_running_member_knew_that_it_was_committed() {
    let sample = Sample::unpack(FIRST);
    let mut members = sample.members(&server());
    forget_last_commit(&members[1]);
    // The old leader stays down: it has committed entries that were cut off here.
    start_as_root(&mut members[..2]);
    assert_same(&read_state(&members[0]), &sample.text("state.txt"), "the majority");
    assert!(uncommitted_count(&members[1]) > 0);
}

/// A converted entry keeps its term, so Raft can replace it (CONVERT-3).
#[test]
fn a_new_leader_overwrites_the_uncommitted_tail_of_the_old_one() {
    let sample = Sample::unpack(FIRST);
    let [_, _, old_leader] = check_majority(&sample, sample.members(&server()));
    assert!(uncommitted_count(&old_leader) > 0);
}

/// A converted entry keeps its term, so Raft can commit it (CONVERT-3).
#[test]
fn the_old_leader_commits_its_tail_with_a_member_that_is_behind() {
    let sample = Sample::unpack(SECOND);
    let [behind, follower, old_leader] = sample.members(&server());
    let [_, old_leader, _] = check_majority(&sample, [behind, old_leader, follower]);
    assert!(uncommitted_count(&old_leader) > 0);
}

/// A refusal changes no file, and a conversion loses none (CONVERT-5, CONVERT-6).
#[test]
fn a_member_converts_only_once_its_old_peers_are_stopped_and_keeps_its_files() {
    let sample = Sample::unpack(SECOND);
    let [mut member, ..] = sample.members(&server());
    let before = files(&member.data_dir());
    let cluster_id = before[Path::new("identity")][28..].first_chunk().copied();
    let cluster_id = u64::from_le_bytes(cluster_id.expect("an identity"));
    let socket = sample.path("m2.socket:2380");
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|call| respond(call, cluster_id))
    });

    member.restart();
    let output = member.process().wait();
    assert!(output.code == Some(1) && output.text.contains(OTHER_PROTOCOL), "{output:?}");
    assert!(files(&member.data_dir()) == before);

    fs::remove_file(socket).unwrap();
    member.restart();
    wait_until("the folder in the log", || member.log().contains(KEPT));
    member.stop();
    let mut old_files = before;
    old_files.retain(|name, _| {
        name.ends_with("identity") || has_ending(name, &["segment", "checkpoint"])
    });
    assert!(files(&member.data_dir().join(KEPT)) == old_files);
    quorate(&member, "util verify data").success();
}

/// Damage in the middle of the log is no torn write (CONVERT-4).
#[test]
fn a_damaged_directory_is_refused_unchanged_and_can_be_moved_aside() {
    let sample = Sample::unpack(FIRST);
    let [mut member, ..] = sample.members(&server());
    let (path, offsets) = last_batches(&member);
    let mut content = fs::read(&path).unwrap();
    content[offsets[offsets.len() - 2] + 16] ^= 1;
    fs::write(&path, content).unwrap();
    let before = files(&member.data_dir());

    member.restart();
    let output = member.process().wait();
    assert!(output.code == Some(3) && output.text.contains("util move-aside"), "{output:?}");
    quorate(&member, "util verify data").assert_refusal("is corrupt at offset");
    assert!(files(&member.data_dir()) == before);

    assert!(quorate(&member, "util move-aside --data-dir=data").success().contains(KEPT));
    let moved_files = files(&member.data_dir().join(KEPT));
    assert!(
        moved_files.len() > 2 && moved_files.iter().all(|(name, content)| before[name] == *content)
    );
    let mut restore = program("quorate");
    restore.args(["restore", "--with-leased-keys", "--from"]).arg(sample.path("snapshot.db"));
    run(restore.arg("--data-dir").arg(member.data_dir())).success();
}

#[test]
fn other_commands_leave_the_conversion_to_a_start() {
    let sample = Sample::unpack(SECOND);
    let [member, ..] = sample.members(&server());
    let before = files(&member.data_dir());
    let report = quorate(&member, "util verify data").success();
    assert!(report.contains("The next start of the server converts it"), "{report}");
    for line in [
        "rescue --data-dir=data",
        "rescue --data-dir=data --apply --accept-split-brain",
        "util export data exported.db",
        "util revert --data-dir=data",
    ] {
        quorate(&member, line).assert_refusal("Start the server once");
    }
    assert!(files(&member.data_dir()) == before);
    assert!(!member.path("exported.db").exists());
}
