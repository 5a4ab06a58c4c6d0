//! `quorate restore` on a running cluster from `quorate init`. `../full/way_back.rs` has the
//! disasters.

use quorate_testkit::{InitCluster, suggestion};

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

    let highest = cluster.put("key", "another mistake");
    cluster.follow_plan(2, "quorate restore --data-dir=DIR --from=snapshot.db");
    cluster.wait_complete();
    assert_eq!(cluster.get("key"), "first");
    assert!(cluster.revision() > highest + 10_000_000_000);
    assert_eq!([0, 1, 2].map(|machine| cluster.moved_directories(machine)), [2; 3]);
    cluster.wait_for_backup();
    cluster.retry("status");
    assert_eq!(cluster.timelines().len(), 3);
}
