//! What earlier builds have stored opens whole. The samples are in `testdata/stored`, and
//! [`quorate_testkit::stored`] describes them.

use std::fs;

use crc_fast::{CrcAlgorithm, checksum};
use quorate_programs::workspace::{root, walk};
use quorate_store::command::FORMAT;
use quorate_testkit::stored::{
    MISTAKE, ROOT_PASSWORD, Sample, UNDONE_KEY, archive, assert_same, read_members, read_state,
    start_as_root,
};
use quorate_testkit::{Member, base64, int, program, run, server, wait_until};
use serde_json::json;

use crate::backup::timeline_folder;

/// The name and the CRC-64/NVME of each sample, oldest first. Never change a line: if a sample no
/// longer opens, the data of users does not either.
const SAMPLES: &[(&str, u64)] = &[
    ("a7e519f6", 0x98e9_6270_483f_ca4c),
    ("66da0ce8", 0x4104_33e2_930e_bb04),
    ("377386695", 0x04c0_fb0e_9ca9_c1ff),
    ("format-7", 0x9c29_d024_baca_45fa),
    ("format-8", 0x9a0f_e024_1036_d518),
    ("format-9", 0xca86_7340_7cd1_5d42),
];

#[test]
fn no_sample_has_changed() {
    let mut files = walk(&root().join("testdata/stored")).unwrap();
    for (name, expected) in SAMPLES {
        let actual = checksum(CrcAlgorithm::Crc64Nvme, &fs::read(archive(name)).unwrap());
        assert!(actual == *expected, "the sample {name} has the checksum {actual:#018x}");
        files.retain(|file| *file != archive(name));
    }
    assert!(files.is_empty(), "add these to SAMPLES: {files:?}");
}

#[test]
fn the_newest_data_format_has_a_sample() {
    let name = format!("format-{FORMAT}");
    assert!(archive(&name).exists(), "add the sample {name}: see docs/formats/versions.md");
    let sample = Sample::unpack(&name);
    let mut members = sample.members(&server());
    start_as_root(&mut members);
    assert_eq!(members[0].metric("quorate_data_format"), Some(FORMAT.into()));
}

#[test]
fn directories_of_a7e519f6_open() {
    check_directories("a7e519f6");
}

#[test]
fn the_snapshot_of_a7e519f6_is_restored() {
    check_snapshot("a7e519f6");
}

#[test]
fn directories_of_66da0ce8_open() {
    check_directories("66da0ce8");
}

#[test]
fn the_snapshot_of_66da0ce8_is_restored() {
    check_snapshot("66da0ce8");
}

#[test]
fn directories_of_377386695_open() {
    check_directories("377386695");
}

#[test]
fn backups_of_377386695_are_restored() {
    check_backups("377386695");
}

/// Its log continues without a gap or a branch, before and after the consent to the newest format.
#[test]
fn a_backup_of_377386695_continues() {
    let sample = Sample::unpack("377386695");
    let backup = sample.path("backup");
    let folder = timeline_folder(&backup);
    let mut members = sample.members(&server());
    for member in &mut members {
        member.flags.push(format!("--backup-to={}", backup.display()));
    }
    start_as_root(&mut members);
    let login = format!("--user=root:{ROOT_PASSWORD}");
    members[0].put("/before-consent", "value");
    wait_until("the consent", || members[0].ctl(&["upgrade", "finish", &login]).code == Some(0));
    members[0].log_in("root", ROOT_PASSWORD);
    members[0].put("/after-consent", "value");
    let complete = format!("complete up to revision {},", members[0].revision());
    wait_until(&complete, || {
        let status = members[0].ctl(&["backup", "status", &login]);
        status.code == Some(0) && status.text.contains(&complete)
    });
    members[0].ctl(&["backup", "verify", &login]).success();
    assert_eq!(timeline_folder(&backup), folder);
    fs::write(sample.path("later-state.txt"), read_state(&members[0])).unwrap();
    drop(members);
    check_restore(&sample, &["--from=backup"], "later-state.txt");
}

#[test]
fn the_snapshot_of_377386695_is_restored() {
    check_snapshot("377386695");
}

#[test]
fn directories_of_format_7_open() {
    check_directories("format-7");
}

#[test]
fn backups_of_format_7_are_restored() {
    check_backups("format-7");
}

#[test]
fn the_snapshot_of_format_7_is_restored() {
    check_snapshot("format-7");
}

#[test]
fn directories_of_format_8_open() {
    check_directories("format-8");
}

#[test]
fn backups_of_format_8_are_restored() {
    check_backups("format-8");
}

#[test]
fn the_snapshot_of_format_8_is_restored() {
    check_snapshot("format-8");
}

#[test]
fn directories_of_format_9_open() {
    check_directories("format-9");
}

#[test]
fn backups_of_format_9_are_restored() {
    check_backups("format-9");
}

#[test]
fn the_snapshot_of_format_9_is_restored() {
    check_snapshot("format-9");
}

fn check_directories(name: &str) {
    let sample = Sample::unpack(name);
    let mut members = sample.members(&server());
    start_as_root(&mut members);
    for member in &members {
        assert_same(&read_state(member), &sample.text("state.txt"), &member.name);
        assert_same(&read_members(member), &sample.text("members.txt"), &member.name);
    }
    revert_undo(&members[0]);
    for member in &members {
        assert_eq!(member.get(UNDONE_KEY).as_deref(), Some(MISTAKE));
    }
}

fn check_backups(name: &str) {
    let sample = Sample::unpack(name);
    check_restore(&sample, &["--from=backup"], "state.txt");
    let encrypted = ["--from=encrypted-backup", "--backup-key-file=backup.key"];
    check_restore(&sample, &encrypted, "encrypted-state.txt");
}

fn check_snapshot(name: &str) {
    check_restore(&Sample::unpack(name), &["--from=snapshot.db"], "state.txt");
}

fn check_restore(sample: &Sample, source_flags: &[&str], state_file: &str) {
    let mut members = Member::group::<1>();
    let mut restore = program("quorate");
    restore.arg("restore").args(members[0].identity_flags());
    // By default, a restore compacts the history, and refuses leased keys that may have changed.
    restore.args(["--bump-revision=0", "--with-leased-keys"]);
    run(restore.args(source_flags).current_dir(sample.path(""))).success();
    members[0].flags = vec!["--auto-compaction-retention=0".to_owned()];
    start_as_root(&mut members);
    let [member] = members;
    assert_same(&read_state(&member), &sample.text(state_file), source_flags[0]);
    revert_undo(&member);
    assert_eq!(member.get(UNDONE_KEY).as_deref(), Some(MISTAKE));
}

fn revert_undo(member: &Member) {
    let response = member.call("kv/range", json!({"key": base64(UNDONE_KEY)}));
    let revision = format!("--revision={}", int(&response["kvs"][0]["mod_revision"]));
    member.ctl(&["undo", &revision, "--yes", &format!("--user=root:{ROOT_PASSWORD}")]).success();
}

#[test]
fn backups_of_a7e519f6_are_restored() {
    check_backups("a7e519f6");
}

#[test]
fn backups_of_66da0ce8_are_restored() {
    check_backups("66da0ce8");
}
