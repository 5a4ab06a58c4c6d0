//! Data that commit 1fee46a0 has written, and its flags for tenants (020).
//!
//! Data without tenants opens. Data with a tenant is refused, and no file changes.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quorate_programs::workspace::{root, walk};
use quorate_store::retired::TENANTS_REMOVED;
use quorate_testkit::{Member, Output, base64, bytes, int, program, run};
use serde_json::json;

use crate::join::servers;

const WITH_TENANT: [&str; 2] = ["tenant-in-log", "tenant-in-checkpoint"];

/// Returns the only server of a cluster with `--join`, and the files of an archive. The archives
/// have the directories `data` and `backup`, or snapshots.
fn unpack(archive: &str) -> Member {
    let [member] = servers(&["--cluster-size=1"]);
    let archive = root().join(format!("testdata/1fee46a0/{archive}.tar.gz"));
    run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(member.path(""))).success();
    member
}

/// Runs `quorate` in the directory that has the member's files.
fn quorate(member: &Member, line: &str) -> Output {
    run(program("quorate").args(line.split(' ')).current_dir(member.path("")))
}

/// Restores a file or a backup of `source` with its revisions, and starts the new member.
fn restore(source: &Member, name: &str) -> Member {
    let [mut member] = Member::group();
    let mut command = program("quorate");
    command.args(["restore", "--bump-revision=0", "--from"]).arg(source.path(name));
    run(command.args(member.identity_flags())).success();
    member.start(&[]);
    member.wait_ready();
    member
}

/// Checks what `fill` in testdata/1fee46a0/make.sh has written.
#[track_caller]
fn assert_filled(member: &Member) {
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
    let is_refused = output.code != Some(0) && output.text.contains(TENANTS_REMOVED);
    assert!(is_refused, "{case}: {output:?}");
}

/// The contents of all files in one of the member's directories.
fn files(member: &Member, directory: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = walk(&member.path(directory)).expect("a directory");
    let read = |path: PathBuf| {
        let content = fs::read(&path).expect("a readable file");
        (path, content)
    };
    paths.into_iter().map(read).collect()
}

#[test]
fn a_directory_and_a_backup_without_tenants_open() {
    let mut member = unpack("plain");
    let restored = restore(&member, "backup");
    member.name = "m0".to_owned();
    member.start(&[]);
    member.wait_ready();
    for member in [&member, &restored] {
        assert_filled(member);
        assert_eq!(member.put("next", ""), 7);
    }
}

#[test]
fn the_snapshots_of_a_tenant_and_of_the_default_store_are_restored() {
    let source = unpack("snapshots");
    for owner in ["tenant", "default-store"] {
        let member = restore(&source, &format!("{owner}.db"));
        assert_filled(&member);
        assert_eq!(member.get("owner").as_deref(), Some(owner));
    }
}

#[test]
fn a_directory_with_a_tenant_is_refused_and_unchanged() {
    for archive in WITH_TENANT {
        let mut member = unpack(archive);
        member.name = "m0".to_owned();
        let before = files(&member, "data");
        let join = member.flags.clone();
        for flags in [vec![], vec!["--force-new-cluster".to_owned()], join] {
            let case = format!("{archive}: {flags:?}");
            member.flags = flags;
            member.restart();
            assert_refused(member.process().wait(), &case);
            assert!(files(&member, "data") == before, "{case} has changed a file");
        }
        for line in [
            "rescue --data-dir=data",
            "rescue --data-dir=data --apply --accept-split-brain",
            "util verify data",
            "util export data exported.db",
            "util revert --data-dir=data",
            "util move-aside --data-dir=data",
        ] {
            let case = format!("{archive}: {line}");
            assert_refused(quorate(&member, line), &case);
            assert!(files(&member, "data") == before, "{case} has changed a file");
        }
        assert!(!member.path("exported.db").exists());
    }
}

#[test]
fn a_backup_with_a_tenant_is_refused_and_unchanged() {
    for archive in WITH_TENANT {
        let member = unpack(archive);
        let before = files(&member, "backup");
        fs::create_dir(member.path("empty")).unwrap();
        for line in [
            "restore --from=backup --data-dir=restored",
            "restore --from=backup --data-dir=restored --continue-backup",
            "rescue --data-dir=empty --from=backup --apply --lost=m0",
        ] {
            let case = format!("{archive}: {line}");
            assert_refused(quorate(&member, line), &case);
            assert!(files(&member, "backup") == before, "{case} has changed a file");
        }
        assert!(!member.path("restored/identity").exists());
        assert!(!member.path("empty/identity").exists());

        let location = format!("--from-backup={}", member.path("backup").display());
        assert_refused(member.ctl(&["get", "key", &location]), archive);
    }
}

#[test]
fn an_empty_server_does_not_restore_a_backup_with_a_tenant() {
    // The servers run at the same time, because each first waits for the backup to stay unchanged.
    let started = WITH_TENANT.map(|archive| {
        let mut member = unpack(archive);
        fs::remove_dir_all(member.data_dir()).unwrap();
        let before = files(&member, "backup");
        let location = format!("--backup-to={}", member.path("backup").display());
        member.flags.extend([location, "--restore-if-empty".to_owned()]);
        member.restart();
        (archive, member, before)
    });
    for (archive, mut member, before) in started {
        assert_refused(member.process().wait(), archive);
        assert!(files(&member, "backup") == before, "{archive} has changed");
    }
}

#[test]
fn retired_flags_variables_and_commands_are_refused() {
    for (name, line) in [
        ("quorate", "--tenant-domain=etcd.test"),
        ("quorate", "migrate --from=a --to-tenant=shop"),
        ("quorate", "migrate --from=a --from-tenant shop"),
        ("quorate", "util export data exported.db --tenant=shop"),
        ("quoratectl", "--tenant shop put key value"),
        ("quoratectl", "del key --tenant=shop"),
        ("quoratectl", "snapshot save saved.db --default-store"),
        ("quoratectl", "tenant list"),
        ("quoratectl", "job list"),
        ("quorate-fleet", "--tenant=shop list-units"),
    ] {
        assert_refused(run(program(name).args(line.split(' '))), line);
    }
    for (name, line) in [("quoratectl", "del key"), ("quorate-fleet", "list-units")] {
        let mut command = program(name);
        assert_refused(run(command.args(line.split(' ')).env("ETCDCTL_TENANT", "shop")), name);
    }
}

#[test]
fn retired_flags_are_not_completed() {
    for (name, line) in [("quoratectl", "completion bash"), ("quorate", "util completion bash")] {
        let script = run(program(name).args(line.split(' '))).success();
        assert!(!script.contains("tenant"), "{name}");
    }
}
