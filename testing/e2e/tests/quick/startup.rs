//! Servers without `--join` whose data directory is empty, although their cluster has data.

use std::fs;

use quorate_testkit::{cluster, wait_until};

use crate::join::{wait_for_backup, wait_for_reason, wipe};
use crate::rescue::move_aside;

/// STARTUP-1
#[test]
fn an_empty_server_beside_a_peer_with_data_waits_for_its_volume() {
    let [peer, mut member] = cluster(&[]);
    // A member that has never started would join without a further step.
    member.process().wait_for_log("published local member");
    peer.put("key", "value");
    member.kill();
    fs::rename(member.data_dir(), member.path("unmounted")).unwrap();
    member.restart();
    wait_for_reason(&member, &format!("{} has data", peer.peer.url()));
    wait_for_reason(&member, "Is a volume not mounted?");
    wait_for_reason(&member, "has already been bootstrapped");

    wipe(&mut member);
    fs::rename(member.path("unmounted"), member.data_dir()).unwrap();
    member.restart();
    member.wait_ready();
    assert_eq!(member.get("key").as_deref(), Some("value"));
}

/// STARTUP-1
#[test]
fn an_empty_server_beside_a_backup_with_data_waits_and_the_override_works_once() {
    let location = tempfile::tempdir().unwrap();
    let [mut member] = cluster(&[&format!("--backup-to={}", location.path().display())]);
    wait_for_backup(location.path(), member.put("key", "value"));
    wipe(&mut member);
    member.restart();
    let reason = "backup location has data, so it creates no cluster. Is a volume not mounted?";
    wait_for_reason(&member, reason);
    wait_for_reason(&member, "quorate util move-aside --new-cluster");
    move_aside(&member, &["--new-cluster"]);
    member.wait_ready();
    assert_eq!(member.get("key"), None);

    // The member is lost again, and a stopped server accepts no override (STARTUP-2).
    wipe(&mut member);
    fs::create_dir_all(member.data_dir()).unwrap();
    move_aside(&member, &["--new-cluster"]);
    member.restart();
    wait_for_reason(&member, reason);
}

/// ROOT-3
#[test]
fn a_missing_password_file_stops_only_a_member_without_users() {
    let [mut member] = cluster(&[]);
    let file = member.path("root-password");
    let flags = [&format!("--root-password-file={}", file.display()), "--bcrypt-cost=4"];
    member.kill();
    member.start(&flags);
    let log = member.process().wait().failure();
    assert!(log.contains("cannot read --root-password-file"), "{log}");
    assert!(!log.contains("ready to serve"), "{log}");

    fs::write(&file, "password").unwrap();
    member.restart();
    member.process().wait_for_log("ready to serve");
    member.kill();
    fs::remove_file(file).unwrap();
    member.restart();
    member.process().wait_for_log("continuing with the existing users");
    member.log_in("root", "password");
}

#[test]
fn a_member_without_its_backup_key_serves_and_uploads_nothing() {
    let [mut member] = cluster(&[]);
    let location = tempfile::tempdir().unwrap();
    let key = member.path("backup.key");
    member.kill();
    member.start(&[
        &format!("--backup-to={}", location.path().display()),
        &format!("--backup-key-file={}", key.display()),
    ]);
    member.wait_ready();
    member.put("key", "value");
    wait_until("the error", || member.ctl(&["backup", "status"]).text.contains("backup.key"));
    assert_eq!(location.path().read_dir().unwrap().count(), 0);

    fs::write(key, "k".repeat(32)).unwrap();
    wait_until("the backup", || member.ctl(&["backup", "status"]).code == Some(0));
}
