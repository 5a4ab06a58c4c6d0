//! What `doctor` says about the directories that restores leave behind (MOVED-1).

use std::fs;
use std::path::{Path, PathBuf};

use quorate_testkit::{InitCluster, suggestion, wait_for};

/// Restores the only server to a revision, and returns the directory with its old files.
fn go_back(cluster: &InitCluster, revision: i64) -> PathBuf {
    let before = old_directories(cluster);
    cluster.follow_plan(0, &format!("quorate restore --data-dir=DIR --at={revision}"));
    cluster.wait_complete();
    cluster.wait_for_backup();
    old_directories(cluster).into_iter().find(|path| !before.contains(path)).expect("a new one")
}

fn old_directories(cluster: &InitCluster) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.data_dir(0)).expect("a data directory").flatten();
    entries.map(|entry| entry.path()).filter(|path| path.join("identity").exists()).collect()
}

fn note(cluster: &InitCluster, directory: &Path) -> String {
    let start = format!("keeps {} (", directory.display());
    wait_for("the result of a check", || {
        let text = cluster.ctl("doctor").text;
        let line = text.lines().find(|line| line.contains(&start))?;
        let is_checked = !line.contains("has not finished") && !line.contains("has not checked");
        is_checked.then(|| line.to_owned())
    })
}

#[track_caller]
fn assert_unproven(note: &str, reason: &str) {
    assert!(note.contains(reason) && !note.contains("rm -r"), "{note}");
}

#[test]
fn a_directory_from_before_a_restore_is_safe_only_while_the_backup_has_all_its_writes() {
    let cluster = InitCluster::form(1);
    let revision = cluster.put("key", "first");
    cluster.wait_for_backup();
    let timeline = cluster.timelines().remove(0);
    cluster.shell(&format!("cp -r {} early", timeline.display())).success();
    cluster.put("key", "discarded");
    cluster.wait_for_backup();
    let directory = go_back(&cluster, revision);

    fs::rename(&timeline, cluster.path("complete")).unwrap();
    let without_backup = note(&cluster, &directory);
    assert_unproven(&without_backup, "may have writes");
    cluster.shell(&suggestion(&without_backup, "quorate util export")).success();
    fs::rename(cluster.path("early"), &timeline).unwrap();
    assert_unproven(&note(&cluster, &directory), "may have writes");
    fs::remove_dir_all(&timeline).unwrap();
    fs::rename(cluster.path("complete"), &timeline).unwrap();

    fs::write(directory.join("mine.db"), "").unwrap();
    assert_unproven(&note(&cluster, &directory), "not a member's");
    fs::remove_file(directory.join("mine.db")).unwrap();

    let safe = note(&cluster, &directory);
    assert!(safe.contains("of the backup has all its writes"), "{safe}");
    cluster.shell(&suggestion(&safe, "rm -r")).success();
    assert_eq!(cluster.moved_directories(0), 0);
}

#[test]
fn a_copy_of_a_member_is_safe_unless_it_is_damaged_or_has_diverged() {
    let mut cluster = InitCluster::form(1);
    cluster.put("key", "common");
    cluster.wait_for_backup();
    cluster.kill_all();
    let data = "cluster/127.0.0.1.data";
    cluster.shell(&format!("cp -r {data} common; cp -r backup common-backup")).success();
    cluster.start_all();
    cluster.put("key", "forked");
    cluster.kill_all();
    cluster.shell(&format!("mv {data} fork; cp -r common {data}")).success();
    cluster.shell("rm -r backup; mv common-backup backup").success();
    cluster.start_all();
    for _ in 0..3 {
        cluster.put("key", "later");
    }

    cluster.shell("cp -r common damaged").success();
    let [common, fork, damaged] = ["common", "fork", "damaged"].map(|name| {
        cluster.shell(&format!("quorate util move-aside --data-dir={name}")).success();
        cluster.shell(&format!("mv {name}/removed-* {data}/removed-{name}")).success();
        cluster.data_dir(0).join(format!("removed-{name}"))
    });
    cluster.shell(&format!("truncate -s 9 {data}/removed-damaged/*.checkpoint")).success();
    let safe = note(&cluster, &common);
    assert!(safe.contains("the cluster has all its writes") && safe.contains("rm -r"), "{safe}");
    assert_unproven(&note(&cluster, &fork), "may have writes");
    assert_unproven(&note(&cluster, &damaged), "damaged");
}
