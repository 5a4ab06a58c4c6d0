//! Reaches a message on a cluster from `quorate init`, and does what it says (`../advice.txt`).

use std::fs;
use std::path::PathBuf;

use quorate_testkit::{InitCluster, Signal, suggested_flag, suggestion, wait_until};

use crate::way_back::{backed_up, roll_back, wait_healthy};

const RESTORE: &str = "quorate restore --data-dir=DIR";
const RESCUE: &str = "quorate rescue --data-dir=DIR";
/// Gives a command the settings of the first machine.
const WITH_SETTINGS: &str = "set -a; eval \"$(sed \"s,=/etc/quorate/,=$PWD/cluster/127.0.0.1/,\" \
                             cluster/127.0.0.1/settings)\"";

/// Changes the value of a flag in a machine's settings.
fn set(cluster: &InitCluster, machine: usize, flag: &str, value: &str) {
    let variable = flag[1..].replace('-', "_").to_uppercase();
    let host = InitCluster::host(machine);
    cluster.shell(&format!("echo \"ETCD{variable}={value}\" >> cluster/{host}/settings")).success();
}

/// The log chunks of the only timeline that end after a revision.
fn chunks_after(cluster: &InitCluster, revision: i64) -> Vec<PathBuf> {
    let mut chunks = Vec::new();
    for entry in fs::read_dir(cluster.timelines()[0].join("log")).expect("a log").flatten() {
        let name = entry.file_name().display().to_string();
        let end = name.split('-').nth(1).and_then(|number| number.parse::<i64>().ok());
        if end > Some(revision) {
            chunks.push(entry.path());
        }
    }
    chunks
}

/// A single server that has lost its disk. Its backup lacks the upload of its last write.
fn without_last_upload() -> InitCluster {
    let mut cluster = backed_up(1);
    let good = cluster.revision();
    cluster.put("key", "last");
    cluster.wait_for_backup();
    cluster.wipe_all();
    for chunk in chunks_after(&cluster, good) {
        fs::remove_file(chunk).expect("a chunk");
    }
    cluster.start_all();
    cluster.wait_for_log(0, "not a member yet");
    cluster
}

#[test]
fn empty_servers_restore_their_backup() {
    let mut cluster = backed_up(3);
    cluster.wipe_all();
    cluster.start_all();
    let advice = cluster.wait_for_log(0, "the backup location has data");
    let flag = suggested_flag(&advice, "--restore-if-empty");
    (0..3).for_each(|machine| cluster.start(machine, &flag));
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

#[test]
fn empty_servers_start_anew_with_another_location() {
    let mut cluster = backed_up(1);
    cluster.wipe_all();
    cluster.start_all();
    let advice = cluster.wait_for_log(0, "the backup location has data");
    let flag = suggested_flag(&advice, "--backup-to");
    cluster.shell("mkdir empty").success();
    set(&cluster, 0, &flag, "$PWD/empty");
    cluster.start_all();
    wait_healthy(&cluster);
    cluster.follow_plan(
        0,
        &format!("{RESTORE} --from=backup --backup-key-file=cluster/operator/backup.key"),
    );
    assert_eq!(cluster.get("key"), "good");
}

#[test]
fn a_restore_gives_up_lost_uploads() {
    let cluster = without_last_upload();
    let refusal = cluster.run_on(0, RESTORE).failure();
    let plan = cluster.follow_plan(0, &format!("{RESTORE} {}", suggested_flag(&refusal, "--at=")));
    assert!(plan.contains("the last writes of timeline"), "{plan}");
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

/// RESCUE-9
#[test]
fn a_rescue_gives_up_lost_uploads() {
    let cluster = without_last_upload();
    let refusal = cluster.run_on(0, RESCUE).failure();
    let choice = suggested_flag(&refusal, "--timeline=");
    let plan = cluster.follow_plan(0, &format!("{RESCUE} {choice}"));
    assert!(plan.contains("the last writes of timeline"), "{plan}");
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

#[test]
fn founders_that_cannot_restore_the_end_find_an_earlier_point() {
    let mut cluster = backed_up(1);
    let good = cluster.revision();
    cluster.put("key", "last");
    cluster.wait_for_backup();
    cluster.wipe_all();
    for chunk in chunks_after(&cluster, good) {
        fs::write(chunk, "damaged").unwrap();
    }
    cluster.start(0, "--restore-if-empty");
    let advice = cluster.wait_for_log(0, "--at");
    let list = cluster.run_on(0, &suggestion(&advice, "quorate restore")).success();
    assert!(advice.contains("--list") && list.contains("to revision"), "{list}");
    cluster.follow_plan(0, &format!("{RESTORE} --at={good}"));
    cluster.start_all();
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

/// FOLDER-2
#[test]
fn a_restore_takes_an_older_timeline_if_the_newest_has_no_copy() {
    let mut cluster = backed_up(1);
    let old_folders = cluster.timelines();
    cluster.follow_plan(0, RESTORE);
    cluster.put("key", "newer");
    cluster.wait_for_backup();
    cluster.wipe_all();
    let newest = cluster.timelines().into_iter().find(|folder| !old_folders.contains(folder));
    fs::remove_dir_all(newest.unwrap().join("full")).unwrap();
    cluster.start_all();
    cluster.wait_for_log(0, "not a member yet");
    let refusal = cluster.run_on(0, RESTORE).failure();
    let choice = suggested_flag(&refusal, "--timeline=");
    cluster.follow_plan(0, &format!("{RESTORE} {choice}"));
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

/// FOLDER-2
#[test]
fn each_reader_can_choose_one_of_two_timelines() {
    let mut cluster = backed_up(1);
    let id = cluster.timelines()[0].file_name().unwrap().display().to_string();
    let other = roll_back(&mut cluster);
    cluster.put("key", "ours");
    cluster.wait_for_backup();
    let key = "--backup-key-file=cluster/operator/backup.key";
    let get = format!("get key --print-value-only --from-backup=backup {key}");
    let refusal = cluster.ctl(&get).failure();
    let flag = suggested_flag(&refusal, "--backup-timeline").replace(';', "");
    assert!(cluster.ctl(&format!("{get} {flag}={id}")).success().contains("other"));

    let refusal = cluster.run_on(0, RESTORE).failure();
    let restore = suggestion(&refusal, "quorate restore").replace("=ID", &format!("={id}"));
    cluster.follow_plan(0, &format!("{restore} --data-dir=DIR"));
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "other");

    cluster.wipe_all();
    cluster.shell("mkdir empty").success();
    assert!(refusal.contains("with --restore-timeline and --restore-at"), "{refusal}");
    let source =
        format!("--restore-from=\"$PWD/backup\" --restore-timeline={id} --restore-at={other}");
    set(&cluster, 0, "--backup-to", "$PWD/empty");
    cluster.start(0, &source);
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "other");
}

#[test]
fn a_rescue_continues_without_a_backup_that_it_cannot_read() {
    let mut cluster = backed_up(3);
    cluster.kill_all();
    cluster.shell("mv backup unmounted").success();
    let refusal = cluster.run_on(0, RESCUE).failure();
    cluster.follow_plan(0, &format!("{RESCUE} {}", suggested_flag(&refusal, "--ignore-backup")));
    cluster.shell("mv unmounted backup").success();
    cluster.start(0, "");
    assert_eq!(cluster.get("key"), "good");
    cluster.wait_for_backup();
}

/// SETTINGS-3
#[test]
fn a_rescue_without_settings_gets_them_or_the_backup() {
    let mut cluster = backed_up(1);
    cluster.wipe_all();
    fs::create_dir(cluster.data_dir(0)).unwrap();
    let refusal = cluster.run_on(0, RESCUE).failure();
    let from = suggested_flag(&refusal, "--from=").replace("BACKUP", "backup");
    let refusal = cluster.run_on(0, &format!("{RESCUE} {from}")).failure();
    let key = suggested_flag(&refusal, "--backup-key-file");
    cluster.follow_plan(0, &format!("{RESCUE} {from} {key}=cluster/operator/backup.key"));
    cluster.start_all();
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

/// RESCUE-3
#[test]
fn a_restore_proceeds_beside_a_server_that_accepts_connections_but_hangs() {
    let mut cluster = backed_up(3);
    cluster.server(2).signal(Signal::STOP);
    let refusal = cluster.run_on(0, RESTORE).failure();
    assert!(!refusal.contains("quorate rescue"), "{refusal}");
    let flag = suggested_flag(&refusal, "--accept-split-brain");
    cluster.follow_plan(0, &format!("{RESTORE} {flag}"));
    cluster.server(2).signal(Signal::CONT);
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

/// RESCUE-5
#[test]
fn a_restore_takes_the_bumps_that_it_suggests() {
    let cluster = backed_up(1);
    let restore = format!("{RESTORE} --at={}", cluster.revision());
    cluster.put("key", "mistake");
    let highest = cluster.put("key", "mistake");
    cluster.wait_for_backup();
    let refusal = cluster.run_on(0, &format!("{restore} --bump-revision=1")).failure();
    let minimum = suggestion(&refusal, "at least ").replace(',', "");
    let minimum = minimum.split(' ').nth(2).unwrap();
    cluster.follow_plan(0, &format!("{restore} --bump-revision={minimum}"));
    assert_eq!(cluster.get("key"), "good");
    assert!((highest + 1..highest + 100).contains(&cluster.revision()));
}

#[test]
fn a_restore_leaves_out_the_locks_that_its_plan_lists() {
    let cluster = backed_up(1);
    let lease = cluster.retry("lease grant 600");
    cluster.retry(&format!("put lock holder --lease={}", lease.split(' ').nth(1).unwrap()));
    cluster.wait_for_backup();
    let plan = cluster.run_on(0, RESTORE).success();
    let flag = suggested_flag(&plan, "--without-leased-keys").replace(')', "");
    cluster.follow_plan(0, &format!("{RESTORE} {flag}"));
    assert_eq!(cluster.get("lock"), "");
    assert_eq!(cluster.get("key"), "good");
}

/// FOLDER-7
#[test]
fn a_new_directory_replaces_the_backup_only_if_it_is_no_trial() {
    let mut cluster = backed_up(1);
    cluster.wipe_all();
    let restore = format!("{WITH_SETTINGS}; unset ETCD_JOIN; quorate restore --from=backup");
    let refusal = cluster.shell(&format!("{restore} --data-dir=trial")).failure();
    let trial = suggested_flag(&refusal, "--backup-to=");
    cluster.shell(&format!("{restore} --data-dir=trial {trial}")).success();
    assert_eq!(cluster.timelines().len(), 1);

    let restore = format!("{restore} {}", suggested_flag(&refusal, "--continue-backup"));
    let refusal = cluster.shell(&format!("{restore} --data-dir=trial")).failure();
    cluster.shell(&suggestion(&refusal, "quorate util move-aside")).success();
    cluster.shell(&format!("{restore} --data-dir=trial")).success();
    fs::rename(cluster.path("trial"), cluster.data_dir(0)).unwrap();
    cluster.start_all();
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

#[test]
fn a_snapshot_without_its_hash_is_restored_through_a_new_directory() {
    let cluster = backed_up(1);
    cluster.retry("snapshot save snapshot.db");
    cluster.put("key", "mistake");
    let refusal = cluster.run_on(0, &format!("{RESTORE} --from=snapshot.db --at=2")).failure();
    let status = suggestion(&refusal, "quorate util snapshot status");
    cluster.shell(&format!("{status} snapshot.db")).success();

    cluster.shell("truncate --size=-32 snapshot.db").success();
    let source = "--from=snapshot.db --skip-hash-check";
    let refusal = cluster.run_on(0, &format!("{RESTORE} {source}")).failure();
    cluster.shell(&format!("quorate restore --data-dir=new {source}")).success();
    let export = suggestion(&refusal, "quorate util export");
    cluster.shell(&format!("{export} new exported.db")).success();
    cluster.follow_plan(0, &format!("{RESTORE} --from=exported.db"));
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}

/// HANDSHAKE-5
#[test]
fn an_old_member_with_further_writes_gives_them_up_and_joins() {
    let mut cluster = backed_up(3);
    cluster.kill(0);
    cluster.put("key", "unseen");
    cluster.kill_all();
    cluster.follow_plan(0, &format!("{RESCUE} --ignore-backup"));
    cluster.start(0, "");
    assert_eq!(cluster.get("key"), "good");
    for machine in [1, 2] {
        cluster.start(machine, "");
        let advice = cluster.wait_for_log(machine, "that the rescue has not seen");
        cluster.run_on(machine, &suggestion(&advice, "quorate util move-aside")).success();
    }
    cluster.wait_complete();
    assert_eq!([1, 2].map(|machine| cluster.moved_directories(machine)), [1; 2]);
}

#[test]
fn a_removed_server_returns_with_either_command() {
    let mut cluster = backed_up(3);
    cluster.retry("cluster resize 2");
    let advice = cluster.wait_for_log(2, "quoratectl cluster resize");
    cluster.retry(&format!("{} 3", suggestion(&advice, "cluster resize")));
    wait_healthy(&cluster);

    cluster.retry("cluster resize 2");
    cluster.start(2, "");
    let advice = cluster.wait_for_log(2, "--peer-urls");
    cluster.ctl_on(0, &suggestion(&advice, "member add")).success();
    wait_until("the member", || cluster.ctl_on(2, "get key").text.contains("good"));
}

/// RESCUE-3
#[test]
fn a_working_cluster_needs_no_rescue() {
    let cluster = backed_up(1);
    let refusal = cluster.run_on(0, &format!("{RESCUE} --apply")).failure();
    cluster.retry(&suggestion(&refusal, "doctor"));
    assert_eq!(cluster.get("key"), "good");
}

/// RESCUE-6
#[test]
fn a_restore_without_its_plan_names_the_confirmations_that_it_needs() {
    let mut cluster = backed_up(3);
    cluster.kill(2);
    cluster.put("key", "good");
    cluster.wait_for_backup();
    let restore = format!("{RESTORE} --apply");
    let lost = suggested_flag(&cluster.run_on(0, &restore).failure(), "--lost=");
    let refusal = cluster.run_on(0, &format!("{restore} {lost}")).failure();
    assert!(refusal.contains("Run it without --apply"), "{refusal}");
    // Names alone would also stop a later cluster on these servers.
    let stop = suggested_flag(&cluster.run_on(0, RESTORE).success(), "--stop=");
    cluster.run_on(0, &format!("{restore} {lost} {stop}")).failure();
    cluster.follow_plan(0, RESTORE);
    assert_eq!(cluster.get("key"), "good");
}

#[test]
fn founders_form_a_cluster_once_their_sizes_agree() {
    let mut cluster = InitCluster::form(3);
    cluster.wipe_all();
    cluster.shell("rm -rf backup; mkdir backup").success();
    set(&cluster, 2, "--cluster-size", "2");
    cluster.start_all();
    cluster.wait_for_log(0, "use the same value on all servers");
    set(&cluster, 2, "--cluster-size", "3");
    cluster.start(2, "");
    wait_healthy(&cluster);
}

#[test]
fn a_server_with_a_new_name_joins_once_the_lost_member_is_removed() {
    let mut cluster = backed_up(3);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    set(&cluster, 2, "--name", "new");
    cluster.start(2, "");
    let advice = cluster.wait_for_log(2, "to replace a lost member");
    cluster.retry(&format!("{} {}", suggestion(&advice, "member remove"), InitCluster::host(2)));
    wait_healthy(&cluster);
    assert_eq!(cluster.get("key"), "good");
}
