//! The commands that write files, as the kernel sees them.

use std::path::Path;
use std::process::Command;

use quorate_testkit::{program_path, run};
use quorate_tools::needs::{STRACE, needs};
use quorate_tools::workspace::root;

fn snapshot() -> String {
    root().join("features/etcd-files/testdata/etcd-3.4.23.snapshot").display().to_string()
}

/// Runs a command in `dir`, and checks that it syncs each of these paths after its last rename.
fn assert_syncs(dir: &Path, args: &[&str], paths: &[&str]) {
    let mut strace = Command::new("strace");
    strace.args(["-fy", "--trace=fsync,/^rename"]).arg(program_path("quorate"));
    let calls = run(strace.args(args).current_dir(dir)).success();
    let after_rename = calls.rsplit("rename").next().unwrap();
    for path in paths {
        let descriptor = format!("<{}{path}>", dir.canonicalize().unwrap().display());
        assert!(after_rename.contains(&descriptor), "{args:?} does not sync {path:?}:\n{calls}");
    }
}

#[test]
fn short_a_command_that_succeeds_has_synced_its_files_and_their_new_parents() {
    needs([STRACE]);
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path();
    let restore = ["restore", "--from", &snapshot(), "--data-dir=a/b/data"];
    assert_syncs(dir, &restore, &["", "/a", "/a/b", "/a/b/data", "/a/b/data/member"]);
    assert_syncs(dir, &["util", "export", "a/b/data", "a/export"], &["/a"]);
    assert_syncs(dir, &["util", "secret", "a/secret"], &["/a"]);
    let key = "/c/m1/etc/quorate/member.key";
    let paths = ["", "/c", "/c/ca.key", "/c/m1", "/c/m1/etc", "/c/m1/etc/default", key];
    assert_syncs(dir, &["util", "certificates", "c", "m1=10.0.0.1"], &paths);
}
