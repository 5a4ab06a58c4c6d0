//! HOLDERS-1 with real processes: when a restore asks about the keys with a lease or TTL.

use quorate_testkit::{Member, Output, program, run, server, single};
use serde_json::json;
use tempfile::TempDir;

use crate::join::{servers, wait_complete, wait_for_backup};

/// A server whose lock `leader` belongs to lease 1 at revision 2, and its backup location.
fn start_with_lock() -> (Member, TempDir) {
    let location = TempDir::new().expect("a directory");
    let member = single(&server(), &[&format!("--backup-to={}", location.path().display())]);
    member.put_leased("leader", 1, 600);
    (member, location)
}

fn plan(member: &Member, flags: &[&str]) -> Output {
    run(program("quorate").args(["restore", "--data-dir"]).arg(member.data_dir()).args(flags))
}

fn restore_new_directory(location: &TempDir, flags: &[&str]) -> Output {
    let [member] = Member::group();
    let mut command = program("quorate");
    command.args(["restore", "--from"]).arg(location.path());
    run(command.args(member.identity_flags()).args(flags))
}

#[test]
fn a_restore_asks_only_if_it_goes_back_past_a_change_of_a_lock() {
    let (member, location) = start_with_lock();
    member.put("key", "mistake");
    wait_for_backup(location.path(), 3);
    plan(&member, &["--at=2"]).success();
    restore_new_directory(&location, &["--at=2"]).success();

    member.call("lease/revoke", json!({"ID": 1}));
    member.put_leased("leader", 2, 600);
    wait_for_backup(location.path(), 5);
    for output in [plan(&member, &["--at=2"]), restore_new_directory(&location, &["--at=2"])] {
        let refusal = output.failure();
        assert!(
            refusal.contains("TTL have changed since the restored state: \"leader\""),
            "{refusal}"
        );
    }
    restore_new_directory(&location, &[]).success();
    crate::rescue::restore(&member, &["--at=2", "--with-leased-keys"]);
    assert_eq!(member.call("lease/leases", json!({}))["leases"], json!([{"ID": "1"}]));
    assert!(member.get("leader").is_some());
}

#[test]
fn the_last_line_of_a_refused_plan_has_no_name_of_a_key() {
    let (member, location) = start_with_lock();
    member.put_leased("$(reboot)", 2, 600);
    wait_for_backup(location.path(), 3);
    let refusal = plan(&member, &["--at=2"]).failure();
    assert!(refusal.contains("$(reboot)"), "{refusal}");
    assert_eq!(refusal.lines().last(), Some("The command did not succeed."));
}

#[test]
fn keys_in_a_v2_directory_with_a_ttl_count_as_leased() {
    let location = TempDir::new().expect("a directory");
    let member = single(&server(), &[&format!("--backup-to={}", location.path().display())]);
    member.v2("PUT", "keys/lock", "dir=true&ttl=600");
    member.v2("PUT", "keys/lock/holder", "value=a");
    let snapshot = member.path("snapshot.db").display().to_string();
    member.ctl(&["snapshot", "save", &snapshot]).success();
    member.v2("PUT", "keys/lock/holder", "value=b");

    let [restored] = Member::group();
    let mut offline = program("quorate");
    offline.args(["restore", "--from", &snapshot]).args(restored.identity_flags());
    for output in [plan(&member, &["--from", &snapshot]), run(&mut offline)] {
        let refusal = output.failure();
        assert!(refusal.contains("restored state: \"/lock/holder\""), "{refusal}");
    }
}

#[test]
fn a_rescue_from_a_snapshot_alone_asks_about_its_locks() {
    let (mut member, _location) = start_with_lock();
    let snapshot = member.path("snapshot.db").display().to_string();
    member.ctl(&["snapshot", "save", &snapshot]).success();
    member.stop();

    let [mut server, _, _] = servers(&[]);
    server.restart();
    let mut rescue = program("quorate");
    rescue.args(["rescue", "--from", &snapshot, "--data-dir"]).arg(server.data_dir());
    server.wait_until("the question", || run(&mut rescue).text.contains("--without-leased-keys"));
    run(&mut rescue).failure();
}

#[test]
fn founders_restore_locks_only_as_the_operator_has_chosen() {
    let (_member, location) = start_with_lock();
    wait_for_backup(location.path(), 2);
    let from = format!("--restore-from={}", location.path().display());
    let flags = ["--cluster-size=1", &from, "--restore-at=2"];

    let [mut undecided] = servers(&flags);
    undecided.restart();
    let refusal = undecided.process().wait().failure();
    assert!(refusal.contains("set --restore-leased-keys"), "{refusal}");

    for (choice, has_lock) in [("keep", true), ("omit", false)] {
        let mut founders = servers::<1>(&flags);
        founders[0].flags.push(format!("--restore-leased-keys={choice}"));
        founders[0].restart();
        wait_complete(&mut founders);
        assert_eq!(founders[0].get("leader").is_some(), has_lock, "{choice}");
    }
}
