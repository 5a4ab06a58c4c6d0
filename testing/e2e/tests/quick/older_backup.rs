//! The backups of earlier builds serve like today's, and never change (BACKUP-15). `stored`
//! restores them with `quorate restore`.

use quorate_testkit::stored::{
    ROOT_PASSWORD, Sample, UNDONE_KEY, assert_same, read_state, start_as_root,
};
use quorate_testkit::{Member, program, run, server, wait_until};

use crate::conversion::{FIRST, SECOND, files};
use crate::join::servers;

fn backup_flag(sample: &Sample) -> String {
    format!("--backup-to={}", sample.path("backup").display())
}

fn list(sample: &Sample) -> String {
    run(program("quorate").args(["restore", "--list", "--from"]).arg(sample.path("backup")))
        .success()
}

/// Restores the sample's backup with these flags, and starts the member.
fn restore(sample: &Sample, flags: &[&str]) -> Member {
    let mut members = Member::group::<1>();
    let mut restore = program("quorate");
    restore.arg("restore").args(members[0].identity_flags()).args(flags);
    restore.args(["--bump-revision=0", "--with-leased-keys", "--from"]);
    run(restore.arg(sample.path("backup"))).success();
    members[0].flags = vec!["--auto-compaction-retention=0".to_owned()];
    start_as_root(&mut members);
    let [member] = members;
    member
}

fn wait_for_backup(member: &Member) {
    let user = format!("--user=root:{ROOT_PASSWORD}");
    wait_until("a verified backup", || member.ctl(&["backup", "verify", &user]).code == Some(0));
}

fn check_new_backup_beside(name: &str) {
    let sample = Sample::unpack(name);
    let old_files = files(&sample.path("backup"));
    let [_, follower, leader] = sample.members(&server());
    let mut members = [follower, leader];
    for member in &mut members {
        member.flags.extend([backup_flag(&sample), "--backup-retention=1s".to_owned()]);
    }
    start_as_root(&mut members);
    let revision = members[0].put("/new", "a write of the converted cluster");
    wait_until("the upload", || {
        let text = list(&sample);
        text.contains("(replaced)") && text.contains(&format!("to revision {revision} "))
    });
    wait_for_backup(&members[0]);
    drop(members);

    let all_files = files(&sample.path("backup"));
    assert!(old_files.iter().all(|(name, content)| all_files.get(name) == Some(content)));
    assert!(restore(&sample, &[]).get("/new").is_some());
    let text = list(&sample);
    let heading = text.lines().find(|line| line.contains("(replaced)")).expect("the old backup");
    let id = heading.split(' ').nth(1).expect("an id");
    let old = restore(&sample, &["--timeline", id]);
    assert_same(&read_state(&old), &sample.text("state.txt"), "the old backup");
}

#[test]
fn a_converted_cluster_of_0_1_0_begins_a_new_backup_beside_its_old_one() {
    check_new_backup_beside(FIRST);
}

#[test]
fn a_converted_cluster_of_66da0ce8_begins_a_new_backup_beside_its_old_one() {
    check_new_backup_beside(SECOND);
}

#[test]
fn an_empty_server_restores_it_and_continues_beside_it() {
    let sample = Sample::unpack(FIRST);
    let mut members = servers::<1>(&["--cluster-size=1", "--restore-if-empty"]);
    members[0].flags.push(backup_flag(&sample));
    start_as_root(&mut members);
    assert!(members[0].get(UNDONE_KEY).is_some());
    wait_for_backup(&members[0]);
    let text = list(&sample);
    assert!(text.contains("c000000000000001 (replaced)"), "{text}");
}

#[test]
fn an_empty_static_server_forms_no_cluster_beside_it() {
    let sample = Sample::unpack(SECOND);
    let before = files(&sample.path("backup"));
    let [mut member] = Member::group();
    member.start(&[&backup_flag(&sample)]);
    member.process().wait_for_log("its backup location has data");
    assert!(!member.data_dir().join("identity").exists());
    assert!(files(&sample.path("backup")) == before);
}

#[test]
fn a_key_is_read_from_it_only_with_the_right_key_file() {
    for name in [FIRST, SECOND] {
        let sample = Sample::unpack(name);
        let mut get = program("quoratectl");
        get.args(["get", UNDONE_KEY, "--from-backup=encrypted-backup"])
            .current_dir(sample.path(""));
        let refusal = run(&mut get).failure();
        assert!(refusal.starts_with("Error: the backup is encrypted"), "{refusal}");
        assert!(run(get.arg("--backup-key-file=backup.key")).success().contains(UNDONE_KEY));
    }
}
