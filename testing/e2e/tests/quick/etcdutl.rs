//! The server's program under the name `etcdutl`.

use std::os::unix::fs::symlink;
use std::process::Command;

use quorate_testkit::{Member, Output, cluster, run, server};
use serde_json::Value;

/// A member without data. Its scratch directory has `etcdutl`, and `saved.db` with one live key.
fn prepare() -> Member {
    let [old] = cluster(&[]);
    for (key, value) in [("key", "old"), ("key", "new"), ("deleted", "value")] {
        old.put(key, value);
    }
    old.ctl(&["del", "deleted"]).success();
    let [new] = Member::named(&server(), ["restored"]);
    let file = new.path("saved.db").display().to_string();
    old.ctl(&["snapshot", "save", &file]).success();
    symlink(server(), new.path("etcdutl")).expect("a writable directory");
    new
}

fn etcdutl(member: &Member, line: &str) -> Output {
    let mut command = Command::new(member.path("etcdutl"));
    command.args(line.split(' ')).current_dir(member.path(""));
    run(command.env("ETCD_INITIAL_CLUSTER", "ignored"))
}

fn assert_restored(member: &mut Member, flags: &[&str]) {
    // An etcd that the marker has stopped leaves it, and a backup script would copy it.
    let database = member.data_dir().join("member/snap/db");
    assert!(!database.exists());
    std::fs::create_dir_all(member.data_dir().join("member/snap")).expect("a directory");
    std::fs::write(&database, "").expect("a file");
    member.start(flags);
    member.wait_ready();
    assert!(!database.exists());
    assert_eq!(member.get("key").as_deref(), Some("new"));
}

#[test]
fn restores_with_the_arguments_of_kops() {
    let mut member = prepare();
    let flags = member.identity_flags().join(" ");
    let line = format!("snapshot restore saved.db {flags} --initial-cluster-token restore");
    etcdutl(&member, &line).success();
    assert!(etcdutl(&member, &line).failure().contains("not empty"));
    assert_restored(&mut member, &["--force-new-cluster"]);
}

/// kwok moves the directory, and starts it with another name and other URLs.
#[test]
fn restores_with_the_arguments_of_kwok() {
    let mut member = prepare();
    etcdutl(&member, "snapshot restore saved.db --data-dir tmp").success();
    std::fs::rename(member.path("tmp"), member.data_dir()).unwrap();
    assert_restored(&mut member, &[]);
}

#[test]
fn status_and_version_have_the_fields_of_3_7() {
    let member = prepare();
    let status = etcdutl(&member, "-w json snapshot status saved.db").success();
    let status: Value = serde_json::from_str(&status).unwrap();
    assert!(status["totalKey"] == 1 && status["revision"] == 5, "{status}");
    assert!(status["version"].is_string(), "{status}");
    let version = etcdutl(&member, "version").success();
    assert!(version.starts_with("etcdutl version: 3.7.1\nAPI version: 3.7\n"));
}

/// Kubespray copies both tools to the host, but restores with `etcdctl`.
#[test]
fn restores_with_the_arguments_of_kubespray() {
    let mut member = prepare();
    symlink(quorate_testkit::program_path("quoratectl"), member.path("etcdctl")).unwrap();
    let mut command = Command::new(member.path("etcdctl"));
    command.args(["snapshot", "restore"]).arg(member.path("saved.db"));
    run(command.args(member.identity_flags())).success();
    assert_restored(&mut member, &[]);
}
