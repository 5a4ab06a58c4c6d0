//! `quorate restore` on a running cluster from `quorate init`. `../full/way_back.rs` has the
//! disasters.

use quorate_testkit::{InitCluster, suggested_flag, suggestion};

/// A trial must not take over the backup of the running cluster (FOLDER-7).
#[test]
fn a_trial_with_the_settings_of_a_running_server_leaves_its_cluster_alone() {
    let cluster = InitCluster::form(1);
    cluster.put("key", "value");
    cluster.wait_for_backup();
    let settings = "sed \"s,=/etc/quorate/,=$PWD/cluster/127.0.0.1/,\" cluster/127.0.0.1/settings";
    let restore = format!("set -a; eval \"$({settings})\"; quorate restore --from=backup");
    cluster.shell("mkdir empty").success();
    for directory in ["missing", "empty"] {
        let trial = format!("{restore} --data-dir={directory}");
        let flag = suggested_flag(&cluster.shell(&trial).failure(), "--backup-to=''");
        assert!(cluster.shell(&format!("{trial} {flag}")).success().contains("Created"));
    }
    for url in ["", "other"] {
        let command = format!("{restore} --data-dir=DIR --backup-to={url}");
        let refusal = cluster.run_on(0, &command).failure();
        assert!(refusal.contains("For a trial, pass a new --data-dir"), "{refusal}");
    }
    cluster.run_on(0, &format!("{restore} --data-dir=DIR --backup-to=backup/")).success();
    assert_eq!(cluster.timelines().len(), 1);
}

#[test]
fn two_commands_take_a_running_cluster_back_to_a_time_and_to_a_snapshot() {
    let cluster = InitCluster::form(3);
    let first = cluster.put("key", "first");
    cluster.retry("snapshot save snapshot.db");
    cluster.put("key", "second");
    let changes = cluster.retry("changes");
    let time = changes.split(' ').next().unwrap();
    let highest = cluster.put("key", "mistake");
    cluster.wait_for_backup();

    let restore = format!("quorate restore --data-dir=DIR --at={time}");
    let plan = cluster.run_on(1, &restore).success();
    assert!(plan.starts_with("LOST") && plan.contains("key \"key\""), "{plan}");
    assert_eq!(cluster.get("key"), "mistake", "a plan changes nothing");
    let plan = cluster.follow_plan(1, &restore);
    cluster.wait_complete();
    let refusal = cluster.shell(&suggestion(&plan, "  quorate restore")).failure();
    assert!(refusal.contains("its plan did not describe"), "RESCUE-10: {refusal}");
    assert_eq!(cluster.get("key"), "second");
    assert!(cluster.revision() > highest + 10_000_000_000);
    assert_eq!([0, 1, 2].map(|machine| cluster.moved_directories(machine)), [1; 3]);

    // Undo reads the replaced timeline, but only up to the restored point.
    cluster.wait_for_backup();
    cluster.ctl(&format!("undo key --to {highest} --yes")).failure();
    cluster.ctl(&format!("undo key --to {first} --yes")).success();
    assert_eq!(cluster.get("key"), "first");

    let highest = cluster.put("key", "another-mistake");
    cluster.follow_plan(2, "quorate restore --data-dir=DIR --from=snapshot.db");
    cluster.wait_complete();
    assert_eq!(cluster.get("key"), "first");
    assert!(cluster.revision() > highest);
    assert_eq!([0, 1, 2].map(|machine| cluster.moved_directories(machine)), [2; 3]);
    cluster.wait_for_backup();
    cluster.retry("status");
    assert_eq!(cluster.timelines().len(), 3);
}
