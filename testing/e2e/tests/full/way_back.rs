//! Restores and rescues of a cluster from `quorate init`, after disasters (decision 031).

use std::fs;
use std::path::Path;

use quorate_testkit::{InitCluster, suggested_flag, suggestion, wait_for, wait_until};

const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// Forms a cluster whose members and backup have the key `key` with the value `good`.
pub(crate) fn backed_up(size: usize) -> InitCluster {
    let cluster = InitCluster::form(size);
    cluster.put("key", "good");
    for machine in 0..size {
        wait_until("the key", || cluster.ctl_on(machine, "get key").text.contains("good"));
    }
    cluster.wait_for_backup();
    cluster
}

/// Waits until the cluster has its full size, a complete backup and no finding.
#[track_caller]
pub(crate) fn wait_healthy(cluster: &InitCluster) {
    cluster.wait_complete();
    cluster.wait_for_backup();
    cluster.retry("status");
}

#[test]
fn a_cluster_that_has_lost_all_disks_is_restored_to_a_point_at_its_full_size() {
    let mut cluster = backed_up(3);
    let good = cluster.revision();
    let highest = cluster.put("key", "mistake");
    cluster.wait_for_backup();
    cluster.wipe_all();
    cluster.start_all();
    cluster.wait_for_log(0, "the backup location has data");
    cluster.follow_plan(0, &format!("quorate restore --data-dir=DIR --at={good}"));
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
    assert!(cluster.revision() > highest);
}

#[test]
fn a_snapshot_is_enough_if_all_disks_and_the_backup_are_lost() {
    let mut cluster = backed_up(3);
    cluster.retry("snapshot save snapshot.db");
    cluster.wipe_all();
    cluster.shell("rm -r backup; mkdir backup").success();
    cluster.start(2, "");
    cluster.wait_for_log(2, "not a member yet");
    cluster.follow_plan(2, "quorate restore --data-dir=DIR --from=snapshot.db");
    cluster.start(0, "");
    cluster.start(1, "");
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

/// Restores on the first machine while the others in `unreachable` are down, follows the plan's
/// advice on those, and starts all three in each order.
fn restore_without(unreachable: &[usize]) {
    let mut cluster = backed_up(3);
    for order in ORDERS {
        let good = cluster.put("key", "good");
        cluster.put("key", "mistake");
        cluster.wait_for_backup();
        unreachable.iter().for_each(|machine| cluster.kill(*machine));
        let plan = cluster.follow_plan(0, &format!("quorate restore --data-dir=DIR --at={good}"));
        let warning = suggestion(&plan, "Before you start the server on");
        let move_aside = suggestion(&plan, "quorate util move-aside");
        for machine in unreachable {
            let host = InitCluster::host(*machine);
            assert!(warning.contains(&host), "{plan}");
            cluster.run_on(*machine, &move_aside).success();
        }
        cluster.kill_all();
        for machine in order {
            cluster.start(machine, "");
            assert_ne!(first_response(&mut cluster, machine).trim(), "mistake", "{order:?}");
        }
        wait_healthy(&cluster);
        assert_eq!(cluster.get("key"), "good", "{order:?}");
    }
}

/// Waits until a server has a local value of the key, or has found that it must wait for others.
fn first_response(cluster: &mut InitCluster, machine: usize) -> String {
    wait_for("a value, or a reason to wait", || {
        let log = cluster.server(machine).log();
        let get = "get key --consistency=s --print-value-only --command-timeout=1s";
        let output = cluster.ctl_on(machine, get);
        let reasons = ["forms no cluster", "has no quorum", "no leader yet", "earlier cluster"];
        let is_waiting = reasons.iter().any(|reason| log.contains(reason));
        (output.code == Some(0) || is_waiting).then_some(output.text)
    })
}

#[test]
fn one_unreachable_server_never_serves_the_old_data_in_any_order_of_starting() {
    restore_without(&[2]);
}

#[test]
fn two_unreachable_servers_never_serve_the_old_data_in_any_order_of_starting() {
    restore_without(&[1, 2]);
}

#[test]
fn undo_reaches_back_across_a_rescue() {
    let mut cluster = backed_up(3);
    let good = cluster.revision();
    cluster.put("key", "mistake");
    cluster.wait_for_backup();
    cluster.kill(1);
    cluster.kill(2);
    let advice = cluster.wait_for_log(0, "`quorate rescue");
    let plan = cluster.follow_plan(0, &suggestion(&advice, "quorate rescue --data-dir"));
    assert!(plan.contains(" --lost=") && !plan.contains("LOST"), "{plan}");
    for machine in [1, 2] {
        cluster.run_on(machine, "quorate util move-aside --data-dir=DIR").success();
        cluster.start(machine, "");
    }
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "mistake");
    cluster.ctl(&format!("undo key --to {good} --yes")).success();
    assert_eq!(cluster.get("key"), "good");
}

/// Rolls all machines back to before three writes of the value `other`, which the backup keeps.
/// Returns the revision of the last of them, once the cluster reports two timelines.
pub(crate) fn roll_back(cluster: &mut InitCluster) -> i64 {
    cluster.kill_all();
    cluster.shell("cp -a cluster image").success();
    cluster.start_all();
    let revisions = [(); 3].map(|()| cluster.put("key", "other"));
    cluster.wait_for_backup();
    cluster.kill_all();
    cluster.shell("rm -r cluster; mv image cluster").success();
    cluster.start_all();
    wait_until("two timelines", || cluster.ctl("status").text.contains("Two timelines"));
    revisions[2]
}

/// FOLDER-6, RESCUE-7
#[test]
fn a_rolled_back_cluster_branches_and_undoes_only_its_own_writes() {
    let mut cluster = backed_up(3);
    let good = cluster.revision();
    let other = roll_back(&mut cluster);
    let ours = cluster.put("key", "ours");
    assert!(ours < other, "both sides have used this revision");
    let last = cluster.put("key", "later");
    cluster.wait_for_backup();
    assert_eq!(cluster.timelines().len(), 2);
    cluster.retry(&format!("compact {last} --physical"));
    for (revision, value) in [(ours, "ours"), (good, "good"), (ours, "ours")] {
        cluster.ctl(&format!("undo key --to {revision} --yes")).success();
        assert_eq!(cluster.get("key"), value);
    }

    let highest = cluster.revision().max(other);
    let rescue = suggestion(&cluster.ctl("status").failure(), "quorate rescue");
    let refusal = cluster.run_on(0, &rescue).failure();
    let choice = suggested_flag(&refusal, "--timeline=127.0.0.");
    let plan = cluster.follow_plan(0, &format!("{rescue} {choice}"));
    assert!(plan.starts_with("LOST") && plan.contains("--stop="), "{plan}");
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "ours");
    assert!(cluster.revision() > highest);
}

/// FOLDER-1
#[test]
fn a_permitted_new_cluster_gets_a_folder_of_its_own() {
    let mut cluster = backed_up(3);
    let old_folders = cluster.timelines();
    cluster.wipe_all();
    cluster.start_all();
    let advice = [0, 1, 2].map(|machine| cluster.wait_for_log(machine, "location has data"));
    for (machine, advice) in advice.iter().enumerate() {
        let command = suggestion(advice, "quorate util move-aside --new-cluster");
        cluster.run_on(machine, &command).success();
    }
    assert_eq!(cluster.get("key"), "");
    cluster.put("key", "new");
    cluster.wait_for_backup();
    assert_eq!(cluster.timelines().len(), 2);

    // A restore would have to ask, so the status fails until the old folder is moved out.
    let status = cluster.ctl("status").failure();
    assert!(status.contains("Two timelines") && status.contains("move its folder"), "{status}");
    let moved = cluster.path("moved");
    fs::rename(&old_folders[0], &moved).unwrap();
    wait_healthy(&cluster);

    // The old cluster's data is intact, and its restore replaces both timelines.
    fs::rename(moved, &old_folders[0]).unwrap();
    let old_id = old_folders[0].file_name().unwrap().display();
    cluster.follow_plan(0, &format!("quorate restore --data-dir=DIR --timeline={old_id}"));
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

/// The highest log index in the names of the finished objects in a folder.
fn last_index(folder: &Path) -> Option<u64> {
    let mut last = None;
    for entry in fs::read_dir(folder).expect("a folder").flatten() {
        let name = entry.file_name().display().to_string();
        if !name.contains('#') {
            last = last.max(name.split('-').next().and_then(|index| index.parse().ok()));
        }
    }
    last
}

/// FOLDER-1
#[test]
fn a_first_attempt_without_writes_blocks_nothing() {
    let mut cluster = InitCluster::form(3);
    cluster.wait_for_backup();
    // Only the log shows that the full copy has no client's write.
    let folder = cluster.timelines().remove(0);
    wait_until("the log", || last_index(&folder.join("log")) >= last_index(&folder.join("full")));
    cluster.wipe_all();
    cluster.start_all();
    cluster.put("key", "good");
    wait_healthy(&cluster);
}
