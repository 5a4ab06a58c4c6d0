//! A member backs up to a directory.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use fastrand::Rng;
use quorate_programs::workspace::walk;
use quorate_testkit::damage::copy_data;
use quorate_testkit::states::{self, State};
use quorate_testkit::{Member, Signal, grpc, program, run, seed, wait_for, wait_until};

use crate::join::{self, servers, wait_for_reason};

/// Starts a member, and returns it with the directory of its backup.
fn start() -> (Member, PathBuf) {
    let [mut member] = Member::group();
    let backup = member.path("backup");
    member.start(&[&format!("--backup-to={}", backup.display())]);
    member.wait_ready();
    (member, backup)
}

/// The IDs of the timelines in a location, which may not exist yet.
fn timeline_ids(backup: &Path) -> Vec<String> {
    let entries = fs::read_dir(backup).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Waits until a location has a timeline, and returns its ID. It must be the only one.
#[track_caller]
fn timeline_id(backup: &Path) -> String {
    let mut ids =
        wait_for("a timeline", || Some(timeline_ids(backup)).filter(|ids| !ids.is_empty()));
    assert_eq!(ids.len(), 1, "{ids:?}");
    ids.remove(0)
}

/// The folder of that timeline.
#[track_caller]
pub(crate) fn timeline_folder(backup: &Path) -> PathBuf {
    backup.join(timeline_id(backup))
}

/// Sends random writes, waits until they are backed up, and returns the state after each.
fn write(member: &Member, rng: &mut Rng) -> Result<Vec<State>> {
    let runtime = grpc::runtime()?;
    let step = |_| Ok(runtime.block_on(states::step(member.client.number, rng))?.0);
    let states = (0..60).map(step).collect();
    wait_for_backup(member);
    states
}

pub(crate) fn wait_for_backup(member: &Member) {
    let complete = format!("complete up to revision {},", member.revision());
    wait_for_output(member, "status", &complete);
}

pub(crate) fn wait_for_output(member: &Member, verb: &str, text: &str) {
    wait_until(text, || member.ctl(&["backup", verb]).text.contains(text));
}

#[test]
fn a_backup_restores_the_state_at_any_revision() -> Result<()> {
    let ((mut member, backup), mut rng) = (start(), Rng::with_seed(seed()));
    wait_for_output(&member, "status", "verified by a trial restore");
    let mut states = write(&member, &mut rng)?;
    member.restart();
    member.wait_ready();
    states.extend(write(&member, &mut rng)?);
    member.kill();

    for state in [rng.usize(..60), rng.usize(60..120), 119].map(|index| &states[index]) {
        let [mut restored] = Member::group();
        let mut restore = program("quorate");
        restore.args([
            "restore",
            "--bump-revision=0",
            "--with-leased-keys",
            "--at",
            &state.revision.to_string(),
            "--from",
        ]);
        run(restore.arg(&backup).args(restored.identity_flags())).success();
        restored.start(&[]);
        restored.wait_ready();
        let found = grpc::runtime()?.block_on(State::read(restored.client.number))?;
        ensure!(found == *state, "restored {found:?}\nrecorded {state:?}");
    }
    Ok(())
}

#[test]
fn a_restored_cluster_continues_the_backup_only_if_asked_and_two_timelines_need_a_choice()
-> Result<()> {
    let (original, backup) = start();
    original.put("key", "original");
    wait_for_backup(&original);
    let old_id = timeline_id(&backup);
    let record = backup.join(&old_id).join("record");
    let heartbeat = fs::read(&record)?;
    let backup_to = format!("--backup-to={}", backup.display());
    let command = || {
        let mut command = program("quorate");
        command.args(["restore", "--from"]).arg(&backup);
        command
    };
    let restore = |flags: &[&str]| {
        let [mut member] = Member::group();
        run(command().args(flags).args(member.identity_flags())).success();
        member.start(&[&backup_to]);
        member.wait_ready();
        member
    };
    wait_for_output(&restore(&[]), "status", "backups of another cluster");
    let has_changed = || fs::read(&record).is_ok_and(|new| new != heartbeat);
    wait_until("a heartbeat of the idle cluster", has_changed);

    // Its next heartbeat would make `verify` report that both timelines continue.
    original.signal(Signal::STOP);
    let successor = restore(&["--continue-backup", &backup_to]);
    let revision = successor.put("key", "successor");
    ensure!(revision > 10_000_000_000);
    wait_for_backup(&successor);
    wait_for_output(&successor, "verify", &format!("succeeded: revision {revision}"));
    let new_id = timeline_ids(&backup).into_iter().find(|id| *id != old_id).unwrap();
    ensure!(fs::metadata(backup.join(&new_id))?.permissions().mode() & 0o077 == 0);
    original.signal(Signal::CONT);
    wait_for_output(&original, "status", &format!("timeline {new_id}, up to revision"));

    // Only a client's write opens the replaced timeline again.
    let list = run(command().arg("--list")).success();
    ensure!(list.contains(&format!("{new_id} (the latest)")), "{list}");
    original.put("key", "continued");
    wait_for_backup(&original);
    let [undecided] = Member::group();
    let refusal = run(command().args(undecided.identity_flags())).failure();
    for choice in [&old_id, &new_id] {
        ensure!(refusal.contains(&format!("{choice}, up to revision")), "{refusal}");
    }
    let [mut empty] = servers(&["--cluster-size=1", "--restore-if-empty", &backup_to]);
    empty.restart();
    wait_for_reason(&empty, "several timelines, and none replaces all the others");
    let second = restore(&[&format!("--timeline={old_id}")]);
    ensure!(second.get("key").as_deref() == Some("continued"));
    ensure!(second.revision() > revision, "it reuses revisions");
    Ok(())
}

#[test]
fn a_second_restore_by_time_reads_the_timeline_of_that_time() {
    let (mut original, backup) = start();
    wait_for_output(&original, "status", "verified by a trial restore");
    let [early, later] = ["early", "later"].map(|value| {
        original.put("key", value);
        let changes = original.ctl(&["changes"]).success();
        changes.lines().next().and_then(|line| line.split(' ').next()).unwrap().to_owned()
    });
    original.put("key", "mistake");
    wait_for_backup(&original);
    let old_timeline = format!("--backup-timeline={}", timeline_id(&backup));
    let restore = |member: &Member, flags: &[&str]| {
        let mut command = program("quorate");
        command.args(["restore", "--from"]).arg(&backup);
        run(command.args(member.identity_flags()).args(flags))
    };
    let backup_to = format!("--backup-to={}", backup.display());
    let restored = |flags: &[&str]| {
        let [mut member] = Member::group();
        restore(&member, flags).success();
        member.start(&[&backup_to]);
        member.wait_ready();
        member
    };

    // Only a single member may use a duration.
    assert_eq!(restored(&["--at=0s"]).get("key").as_deref(), Some("mistake"));
    original.kill();
    let [one, _] = Member::group();
    let refusal = restore(&one, &["--at=0s"]).failure();
    assert!(refusal.contains("a different time for each member: use 2"), "{refusal}");

    let first = restored(&["--at", &early, "--continue-backup", &backup_to]);
    assert_eq!(first.get("key").as_deref(), Some("early"));
    wait_for_backup(&first);
    assert_eq!(restored(&["--at", &later]).get("key").as_deref(), Some("later"));
    let from = format!("--from-backup={}", backup.display());
    let refusal = first.ctl(&["recover", "--namespace=a", "--at", &later, &from]).failure();
    assert!(refusal.contains("choose an earlier one with --backup-timeline"), "{refusal}");
    let get = first.ctl(&["get", "key", "--rev", &later, &from, &old_timeline]);
    assert!(get.success().contains("key\nlater\n"));
}

/// BACKUP-19. A rename stands in for `umount`.
#[test]
fn a_directory_that_is_not_mounted_is_never_created_again() -> Result<()> {
    let (mut member, backup) = start();
    wait_for_output(&member, "status", "verified by a trial restore");
    ensure!(fs::metadata(&backup)?.permissions().mode() & 0o077 == 0);
    let volume = member.path("volume");
    fs::rename(&backup, &volume)?;
    let put_and_expect_error = |member: &Member| {
        member.put("key", "value");
        wait_for_output(member, "status", "mount its volume");
        assert!(member.ctl(&["doctor"]).failure().contains("mount its volume"));
        assert_eq!(member.metric("quorate_backup_failing"), Some(1.0));
    };
    put_and_expect_error(&member);
    ensure!(!backup.exists());

    // The location is itself the mount point, and the last start was that of an earlier build.
    fs::create_dir(&backup)?;
    member.kill();
    fs::remove_file(member.data_dir().join("backup-locations"))?;
    member.restart();
    member.wait_ready();
    put_and_expect_error(&member);
    member.ctl(&["backup", "list"]).failure();
    ensure!(timeline_ids(&backup).is_empty());

    fs::rename(&volume, &backup)?;
    wait_for_backup(&member);
    wait_until("a backup without a gap", || member.ctl(&["backup", "status"]).code == Some(0));
    Ok(())
}

/// A lifecycle rule may delete any object (BACKUP-20).
#[test]
fn deleted_objects_are_replaced_and_reported_until_the_operator_acknowledges_them() -> Result<()> {
    let (member, backup) = start();
    let revision = member.put("key", "value");
    wait_for_backup(&member);
    let folder = timeline_folder(&backup);
    fs::remove_file(folder.join("record"))?;
    wait_until("a new record", || folder.join("record").exists());

    fs::rename(&folder, member.path("deleted"))?;
    wait_for_output(&member, "status", "create that folder");
    fs::create_dir(&folder)?;
    join::wait_for_backup(&backup, revision);
    ensure!(timeline_folder(&backup) == folder);
    wait_for_output(&member, "status", "has lost restore points");
    wait_for_output(&member, "verify", &format!("succeeded: revision {revision}"));
    for command in [&["backup", "status"][..], &["backup", "verify"], &["doctor"]] {
        let text = member.ctl(command).failure();
        ensure!(text.contains("`quoratectl backup acknowledge`"), "{text}");
    }
    ensure!(member.metric("quorate_backup_gap") == Some(1.0));

    ensure!(member.ctl(&["backup", "acknowledge"]).success().starts_with("acknowledged"));
    member.ctl(&["backup", "status"]).success();
    member.ctl(&["backup", "verify"]).success();
    ensure!(member.metric("quorate_backup_gap") == Some(0.0));
    Ok(())
}

#[test]
fn a_directory_that_the_members_do_not_share_is_reported() {
    let mut members = Member::group::<2>();
    for member in &mut members {
        // The flags are equal, as on two machines that each have this path on a local disk.
        let mut command = member.command(&["--backup-to=./backup"]);
        command.current_dir(member.path(""));
        member.spawn(&mut command);
    }
    members.iter_mut().for_each(Member::wait_ready);
    let problem = "does not see the leader's uploads";
    wait_for_output(&members[0], "status", problem);
    let text = members[0].ctl(&["doctor"]).failure();
    assert!(text.contains(problem), "{text}");
}

/// BACKUP-17: the invalid object is reported, and uploads continue.
#[test]
fn a_huge_object_in_another_folder_is_a_finding_and_the_backup_continues() -> Result<()> {
    let (mut member, backup) = start();
    wait_for_output(&member, "status", "verified by a trial restore");
    let folder = backup.join("f000000000000001");
    fs::create_dir(&folder)?;
    fs::File::create(folder.join("record"))?.set_len(1 << 30)?;
    member.restart();
    member.wait_ready();
    let finding = "f000000000000001/record is corrupt: its size of 1073741824 bytes exceeds";
    wait_until("the finding", || member.ctl(&["doctor"]).text.contains(finding));
    member.ctl(&["put", "a", "b"]).success();
    wait_for_backup(&member);

    fs::remove_dir_all(folder)?;
    wait_until("no finding", || !member.ctl(&["doctor"]).text.contains(finding));
    Ok(())
}

#[test]
fn the_leader_replaces_damaged_copies_and_branches_if_it_has_lost_writes() -> Result<()> {
    let ((mut member, backup), mut rng) = (start(), Rng::with_seed(seed()));
    write(&member, &mut rng)?;
    let (data, old) = (member.data_dir(), member.path("old"));
    member.kill();
    copy_data(&data, &old)?;
    member.restart();
    member.wait_ready();
    wait_for_backup(&member);

    let folder = timeline_folder(&backup);
    let wait_for_copies = |count| {
        let has_copies = || walk(&folder.join("full")).is_ok_and(|copies| copies.len() >= count);
        wait_until("a new full copy", has_copies);
    };
    fs::write(&walk(&folder.join("parts"))?[0], "half")?;
    wait_for_output(&member, "verify", "is corrupt");
    wait_for_copies(2);
    fs::remove_dir_all(folder.join("parts"))?;
    wait_for_copies(3);

    write(&member, &mut rng)?;
    let revision = member.revision();
    member.kill();
    fs::remove_dir_all(&data)?;
    fs::rename(old, data)?;
    member.restart();
    wait_for_output(&member, "status", "has diverged from this one");
    for command in ["status", "doctor"] {
        let text = member.ctl(&[command]).failure();
        ensure!(text.contains(&format!("up to revision {revision} (2")), "{text}");
        ensure!(text.contains("Two timelines") && text.contains("quorate rescue"), "{text}");
    }
    ensure!(member.metric("quorate_backup_other_timeline") == Some(1.0));
    wait_for_backup(&member);
    ensure!(timeline_ids(&backup).len() == 2);
    Ok(())
}

#[test]
fn a_lost_or_damaged_last_chunk_is_reported() {
    let (mut member, backup) = start();
    wait_for_output(&member, "status", "verified by a trial restore");
    let upload = || {
        member.put("key", "value");
        wait_for_backup(&member);
    };
    let log = timeline_folder(&backup).join("log");
    let last_chunk = || walk(&log).unwrap().into_iter().max().unwrap();
    // The leader also looks for lost objects, and may be first.
    wait_until("a failed verification", || {
        upload();
        let chunk = last_chunk();
        let moved = member.path("moved");
        fs::rename(&chunk, &moved).unwrap();
        let text = member.ctl(&["backup", "verify"]).text;
        fs::rename(moved, chunk).unwrap();
        text.contains("but its cluster has uploaded")
    });

    (0..3).for_each(|_| upload());
    member.kill();
    fs::write(last_chunk(), "damaged").unwrap();
    let [mut restored] = Member::group();
    let restore = |flags: &[&str]| {
        let mut command = program("quorate");
        command.args(["restore", "--from"]).arg(&backup);
        run(command.args(restored.identity_flags()).args(flags))
    };
    let error = restore(&[]).failure();
    let advice = error.split_whitespace().rfind(|word| word.starts_with("--at=")).unwrap();
    restore(&[advice]).success();
    restored.start(&[]);
    restored.wait_ready();
    assert_eq!(restored.get("key").as_deref(), Some("value"));
}

/// FOLDER-5: each machine finds the timeline that the one before it has announced.
#[test]
fn static_members_restore_their_own_backup_location_to_the_same_revision() {
    let (mut original, backup) = start();
    original.put("key", "original");
    wait_for_backup(&original);
    original.stop();
    let backup_to = format!("--backup-to={}", backup.display());
    let members = Member::group::<3>();
    let restore = |member: &Member| {
        let mut restore = program("quorate");
        restore.args(["restore", "--continue-backup", &backup_to]).args(member.identity_flags());
        restore
    };
    let refusal = run(&mut restore(&members[0])).failure();
    let bump = refusal.split_whitespace().rfind(|word| word.starts_with("--bump")).unwrap();
    for member in &members {
        run(restore(member).arg(bump)).success();
    }
    for member in &quorate_testkit::start_all(members, &[&backup_to]) {
        assert_eq!(member.get("key").as_deref(), Some("original"));
    }
}
