//! Servers without `--join` whose data directory is empty, although their cluster has data.

use std::fs;

use quorate_testkit::cluster;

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
