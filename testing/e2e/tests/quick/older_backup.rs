//! A backup that version 0.1.0 has written gets one error, and no file changes (BACKUP-15).

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quorate_programs::workspace::{root, walk};
use quorate_store::codec::OLDER_FORMAT_ADVICE;
use quorate_testkit::{Member, Output, program, run};

use crate::backup::wait_for_output;
use crate::join::servers;

/// The contents of files, by their paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Copies the sample to the member's directory `backup`.
fn copy_sample(member: &Member) -> Files {
    let sample = root().join("operations/backup-io/testdata/format-1");
    run(Command::new("cp").arg("-R").arg(sample).arg(member.path("backup"))).success();
    backup_files(member)
}

fn backup_files(member: &Member) -> Files {
    let mut files = Files::new();
    for path in walk(&member.path("backup")).expect("a directory") {
        let content = fs::read(&path).expect("a readable file");
        files.insert(path, content);
    }
    files
}

fn key_flag(member: &Member) -> String {
    format!("--backup-key-file={}", member.path("backup/key").display())
}

fn restart_with_backup(member: &mut Member) {
    let location = format!("--backup-to={}", member.path("backup").display());
    member.flags.extend([location, key_flag(member)]);
    member.restart();
}

#[track_caller]
fn assert_refused(output: Output) {
    let text = output.failure();
    assert!(text.contains(OLDER_FORMAT_ADVICE), "{text}");
}

#[test]
fn the_tools_refuse_it() {
    let [member] = Member::group();
    let before = copy_sample(&member);
    fs::create_dir(member.path("empty")).unwrap();
    for line in [
        "restore --from=backup --list",
        "restore --from=backup --data-dir=restored",
        "restore --from=backup --data-dir=restored --continue-backup --backup-to=backup",
        "rescue --from=backup --data-dir=empty --apply --lost=m0",
    ] {
        let mut command = program("quorate");
        command.args(line.split(' ')).arg(key_flag(&member)).current_dir(member.path(""));
        assert_refused(run(&mut command));
    }
    let location = format!("--from-backup={}", member.path("backup").display());
    assert_refused(member.ctl(&["get", "k", &location, &key_flag(&member)]));
    assert!(backup_files(&member) == before);
}

#[test]
fn an_empty_static_server_exits() {
    let [mut member] = Member::group();
    let before = copy_sample(&member);
    let location = format!("--backup-to={}", member.path("backup").display());
    member.start(&[&location, &key_flag(&member)]);
    assert_refused(member.process().wait());
    assert!(backup_files(&member) == before);
}

#[test]
fn an_empty_server_with_join_neither_restores_it_nor_forms_a_cluster() {
    let [mut member] = servers(&["--cluster-size=1", "--restore-if-empty"]);
    let before = copy_sample(&member);
    restart_with_backup(&mut member);
    member.process().wait_for_log(OLDER_FORMAT_ADVICE);
    assert!(member.log().contains("not a member yet"), "{}", member.log());
    assert!(backup_files(&member) == before);
}

#[test]
fn a_leader_serves_and_reports_it() {
    let [mut member] = Member::group();
    member.start(&[]);
    member.wait_ready();
    let before = copy_sample(&member);
    member.flags.push("--backup-retention=1s".to_owned());
    restart_with_backup(&mut member);
    member.wait_ready();
    member.put("key", "value");
    wait_for_output(&member, "status", OLDER_FORMAT_ADVICE);
    assert_refused(member.ctl(&["backup", "verify"]));
    member.stop();
    assert!(backup_files(&member) == before);
}
