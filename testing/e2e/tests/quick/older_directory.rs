//! A data directory of version 0.1.0 gets one error, and no file changes. The way out that the
//! error names works.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quorate_programs::workspace::{root, walk};
use quorate_store::codec::OLDER_FORMAT_ADVICE;
use quorate_testkit::{Member, Output, base64, bytes, int, program, run};
use serde_json::json;

use crate::join::servers;

/// Returns the only server of a cluster with `--join`, and beside it the files that
/// testdata/older-format/make.sh has written.
fn unpack() -> Member {
    let [member] = servers(&["--cluster-size=1"]);
    let archive = root().join("testdata/older-format/files.tar.gz");
    run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(member.path(""))).success();
    member
}

/// Runs `quorate` in the directory that has the member's files.
fn quorate(member: &Member, line: &str) -> Output {
    run(program("quorate").args(line.split(' ')).current_dir(member.path("")))
}

#[test]
fn a_snapshot_of_an_older_build_is_restored() {
    let source = unpack();
    let [mut member] = Member::group();
    let mut command = program("quorate");
    command
        .args(["restore", "--bump-revision=0", "--with-leased-keys", "--from"])
        .arg(source.path("snapshot.db"));
    run(command.args(member.identity_flags())).success();
    member.start(&[]);
    member.wait_ready();

    let value = member.get("key");
    assert_eq!(value.as_deref(), Some("a value that is long enough to stay in the log"));
    assert_eq!(member.get("deleted"), None);
    let first = member.call("kv/range", json!({"key": base64("key"), "revision": 2}));
    assert_eq!(bytes(&first["kvs"][0]["value"]), b"first");

    let leased = member.call("kv/range", json!({"key": base64("leased")}));
    let lease = member.call("lease/timetolive", json!({"ID": leased["kvs"][0]["lease"]}));
    assert!(int(&lease["TTL"]) > 0, "{lease}");
    assert_eq!(member.call("auth/user/list", json!({}))["users"], json!(["ann", "root"]));
}

#[track_caller]
fn assert_refused(output: Output, case: &str) {
    let is_refused = output.code != Some(0) && output.text.contains(OLDER_FORMAT_ADVICE);
    assert!(is_refused, "{case}: {output:?}");
}

/// The contents of all files in the member's data directory.
fn files(member: &Member) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = walk(&member.data_dir()).expect("a directory");
    let read = |path: PathBuf| {
        let content = fs::read(&path).expect("a readable file");
        (path, content)
    };
    paths.into_iter().map(read).collect()
}

#[test]
fn a_directory_of_an_older_format_is_refused_and_unchanged() {
    let mut member = unpack();
    member.name = "m0".to_owned();
    let before = files(&member);
    let join = member.flags.clone();
    for flags in [vec![], vec!["--force-new-cluster".to_owned()], join] {
        let case = format!("{flags:?}");
        member.flags = flags;
        member.restart();
        assert_refused(member.process().wait(), &case);
        assert!(files(&member) == before, "{case} has changed a file");
    }
    for line in [
        "rescue --data-dir=data",
        "rescue --data-dir=data --apply --accept-split-brain",
        "util verify data",
        "util export data exported.db",
        "util revert --data-dir=data",
        "util move-aside --data-dir=data",
    ] {
        assert_refused(quorate(&member, line), line);
        assert!(files(&member) == before, "{line} has changed a file");
    }
    assert!(!member.path("exported.db").exists());
}
