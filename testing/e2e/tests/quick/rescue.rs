//! P11 with real processes: disasters, and an operator who runs the commands that Quorate prints.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use quorate_testkit::damage::{copy_data, flip};
use quorate_testkit::{Member, Output, base64, cluster, program, run, start_all, wait_until};
use serde_json::json;

use crate::join::{
    SECRET, form, moved_directories, wait_complete, wait_for_backup, wait_for_reason, wipe,
};

const SEGMENT: &str = "0000000001.segment";
const FAST: &str = "--election-timeout=500";
const KEYS: usize = 20;

fn rescue(member: &Member, flags: &[&str]) -> Output {
    run_on(member, "rescue", flags)
}

fn run_on(member: &Member, command: &str, flags: &[&str]) -> Output {
    run(program("quorate").args([command, "--data-dir"]).arg(member.data_dir()).args(flags))
}

/// Waits for a plan that is not refused, and runs its command. Returns the plan.
#[track_caller]
fn follow_plan(member: &Member, flags: &[&str]) -> String {
    follow(member, "rescue", flags)
}

/// The same for `quorate restore`.
#[track_caller]
pub(crate) fn restore(member: &Member, flags: &[&str]) -> String {
    follow(member, "restore", flags)
}

#[track_caller]
fn follow(member: &Member, command: &str, flags: &[&str]) -> String {
    let mut plan = String::new();
    wait_until("a rescue", || {
        let output = run_on(member, command, flags);
        println!("{}", output.text);
        plan = output.text;
        if output.code != Some(0) {
            return false;
        }
        let command = plan.lines().last().expect("a command").replace('\'', "");
        let output = run(program("quorate").args(command.split_whitespace().skip(1)));
        // The plan was made during an election, so it does not name all servers with a leader.
        if output.text.contains("would stop a working cluster") {
            return false;
        }
        let result = output.success();
        assert!(result.contains("is now the only member"), "{result}");
        true
    });
    plan
}

pub(crate) fn move_aside(member: &Member, flags: &[&str]) {
    let mut command = program("quorate");
    run(command.args(["util", "move-aside", "--data-dir"]).arg(member.data_dir()).args(flags))
        .success();
}

fn value(number: usize) -> String {
    format!("the value of key number {number:03}")
}

/// Writes all keys, each as a batch of its own on all `members`.
pub(crate) fn write_keys(members: &[Member]) {
    write_range(members, 0..KEYS);
}

/// Waits until the disks of all `members` show that their starts are committed. Only then does a
/// member know its peers' names and directories after a crash.
pub(crate) fn persist_starts(members: &[Member]) {
    write_range(members, 0..1);
}

fn write_range(members: &[Member], numbers: Range<usize>) {
    for number in numbers {
        wait_until("a write", || {
            members[0].ctl(&["put", &format!("k{number}"), &value(number)]).code == Some(0)
        });
        let has_value = |member: &Member| {
            let mut start = vec![0; 1 << 16];
            let segment = File::open(member.data_dir().join(SEGMENT)).expect("a log");
            segment.read_exact_at(&mut start, 0).expect("a whole segment");
            String::from_utf8_lossy(&start).contains(&value(number))
        };
        wait_until("the value on all disks", || members.iter().all(has_value));
    }
}

fn count_keys(member: &Member) -> usize {
    (0..KEYS).filter(|number| member.get(&format!("k{number}")) == Some(value(*number))).count()
}

pub(crate) fn flip_value(member: &Member, number: usize) {
    let (path, value) = (member.data_dir().join(SEGMENT), value(number));
    let content = fs::read(&path).expect("a log");
    let at = content.windows(value.len()).position(|part| part == value.as_bytes());
    flip_at(member, SEGMENT, at.expect("the value is in the log") as u64);
}

fn flip_at(member: &Member, file: &str, at: u64) {
    let file = File::options().read(true).write(true).open(member.data_dir().join(file));
    flip(&file.expect("it exists"), at, 0).expect("it is writable");
}

/// RESCUE-1, RESCUE-4, RESCUE-5, FENCE-1
#[test]
fn two_damaged_logs_complete_each_other_on_a_stale_member() {
    let mut servers = form::<3>(&[FAST]);
    servers[0].stop();
    write_keys(&servers[1..]);
    let revision = servers[1].revision();
    for (server, number) in servers[1..].iter_mut().zip([4, 12]) {
        server.kill();
        flip_value(server, number);
    }
    servers.iter_mut().for_each(Member::restart);
    servers.iter_mut().for_each(|server| server.process().wait_for_log("no leader yet"));
    let plan = follow_plan(&servers[0], &[]);
    assert!(!plan.contains("LOST") && !plan.contains("--lost"), "{plan}");
    wait_complete(&mut servers);
    assert_eq!(count_keys(&servers[2]), KEYS);
    assert!(servers[2].revision() >= revision + 10_000_000_000);
    let old = servers[2].ctl(&["get", "k0", &format!("--rev={revision}")]).failure();
    assert!(old.contains("compacted"), "{old}");
    assert_eq!(servers.each_ref().map(moved_directories), [1; 3]);
}

/// RESCUE-3
#[test]
fn a_rescue_needs_the_names_of_missing_members_and_is_refused_while_one_shows_life() {
    let location = tempfile::tempdir().unwrap();
    let mut servers = form::<3>(&[FAST, &format!("--backup-to={}", location.path().display())]);
    servers[0].stop();
    wait_until("a write", || servers[1].ctl(&["put", "key", "first"]).code == Some(0));
    servers[1].put("key", "only in the backup");
    wait_for_backup(location.path(), servers[1].revision());
    servers[1].kill();
    wipe(&mut servers[2]);
    fs::write(servers[1].path("secret"), SECRET.to_uppercase()).unwrap();
    servers[..2].iter_mut().for_each(Member::restart);
    servers[..2].iter_mut().for_each(|server| server.process().wait_for_log("no leader yet"));
    let refusal = rescue(&servers[0], &["--apply", "--lost=q-1,q-2"]).failure();
    assert!(refusal.contains("the join secrets differ"), "{refusal}");
    wipe(&mut servers[1]);
    let refusal = rescue(&servers[0], &["--apply", "--lost=q-1"]).failure();
    assert!(refusal.contains("Nothing was changed") && refusal.contains("--lost="), "{refusal}");
    follow_plan(&servers[0], &[]);
    assert_eq!(servers[0].get("key").as_deref(), Some("only in the backup"));
    wait_for_backup(location.path(), servers[0].revision());
}

/// RESCUE-2
#[test]
fn a_single_member_keeps_what_precedes_a_hole_and_the_plan_lists_the_rest() {
    let [mut member] = cluster(&[]);
    write_keys(std::slice::from_ref(&member));
    member.stop();
    flip_at(&member, "identity", 30);
    flip_value(&member, 15);
    member.restart();
    let error = member.process().wait().failure();
    assert!(error.contains("`quorate rescue --data-dir="), "{error}");
    let plan = follow_plan(&member, &[]);
    assert!(plan.starts_with("The loss cannot be fully known"), "{plan}");
    assert!(plan.contains("\nLOST") && plan.contains("key \"k16\""), "{plan}");
    member.restart();
    member.wait_ready();
    assert_eq!(count_keys(&member), 15);
    let moved = fs::read_dir(member.data_dir().join("removed-0-1")).unwrap();
    let bytes: u64 = moved.map(|file| file.unwrap().metadata().unwrap().blocks() * 512).sum();
    assert!(bytes < 1 << 20, "{bytes} bytes were moved aside");
}

#[test]
fn the_holder_of_a_lock_that_was_left_out_loses_its_lease() {
    let [member, mut lost] = cluster(&[FAST]);
    member.call("lease/grant", json!({"ID": 7, "TTL": 600}));
    member.call("kv/put", json!({"key": base64("lock"), "lease": 7}));
    lost.kill();
    follow_plan(&member, &["--without-leased-keys"]);
    assert_eq!(member.get("lock"), None);
    assert_eq!(member.call("lease/timetolive", json!({"ID": 7}))["TTL"], "-1");
}

/// The operator may choose a jump that clients with 32-bit revisions survive (RESCUE-5).
#[test]
fn a_rescue_obeys_a_bump_exactly_and_says_when_the_default_passes_32_bits() {
    let [member, mut lost] = cluster(&[FAST]);
    let revision = member.put("key", "value");
    lost.kill();
    wait_until("the note", || rescue(&member, &[]).text.contains("is above 2^31"));
    let plan = follow_plan(&member, &["--bump-revision=1000"]);
    assert!(!plan.contains("2^31"), "{plan}");
    assert_eq!(member.revision(), revision + 1_000);
}

/// ADVICE-1
#[test]
fn a_rescue_brings_back_files_that_were_moved_aside_by_mistake() {
    let [mut member] = cluster(&[]);
    member.put("key", "value");
    move_aside(&member, &[]);
    wait_for_reason(&member, "creates no cluster");
    follow_plan(&member, &[]);
    assert_eq!(member.get("key").as_deref(), Some("value"));

    // Also after another cluster has taken their place.
    let id = member.header_id("member_id");
    move_aside(&member, &["--new-cluster"]);
    member.wait_ready();
    assert_eq!(member.get("key"), None);
    member.put("other", "value");
    let timeline = format!("--timeline={}/removed-{id:x}-1", member.name);
    let plan = follow_plan(&member, &[&timeline]);
    assert!(plan.starts_with("LOST") && plan.contains("key \"other\""), "{plan}");
    assert_eq!(member.get("key").as_deref(), Some("value"));
}

/// JOIN-2
#[test]
fn a_member_whose_identity_is_corrupt_joins_again_and_keeps_its_files() {
    let mut servers = form::<3>(&[FAST]);
    servers[0].stop();
    flip_at(&servers[0], "identity", 30);
    servers[0].restart();
    wait_complete(&mut servers);
    assert_eq!(servers[0].get("key").as_deref(), Some("value"));
    assert_eq!(moved_directories(&servers[0]), 1);
}

/// FORK-1, FORK-2
#[test]
fn a_member_stops_beside_a_rolled_back_majority_and_a_rescue_keeps_its_writes() {
    let mut members = cluster::<3>(&[FAST]);
    members.iter().for_each(|member| _ = member.put("key", "value"));
    members.iter_mut().for_each(|member| _ = member.stop());
    for member in &members[..2] {
        copy_data(&member.data_dir(), &member.path("copy")).unwrap();
    }
    members.iter_mut().for_each(Member::restart);
    write_keys(&members);
    let [rolled_back @ .., good] = &mut members;
    good.kill();
    wait_until("a write", || rolled_back[0].ctl(&["put", "key", "value"]).code == Some(0));
    let term = rolled_back[0].header_id("raft_term");
    rolled_back.iter_mut().for_each(Member::kill);
    for member in rolled_back.iter_mut() {
        fs::remove_dir_all(member.data_dir()).unwrap();
        fs::rename(member.path("copy"), member.data_dir()).unwrap();
        member.restart();
    }
    rolled_back.iter_mut().for_each(Member::wait_ready);
    // With a newer term than theirs, the good member could lead, and the other two would stop.
    let ids = [1, 0].map(|other| format!("{:x}", rolled_back[other].header_id("member_id")));
    wait_until("a later term", || {
        for (member, id) in rolled_back.iter().zip(&ids) {
            member.ctl(&["move-leader", id]);
        }
        rolled_back[0].header_id("raft_term") > term + 1
    });
    wait_until("a write", || rolled_back[0].ctl(&["put", "forked", "value"]).code == Some(0));
    good.restart();
    wait_until("the end of the good member", || {
        let read = good.try_call("kv/range", json!({"key": base64("k0")}));
        assert!(read.is_err(), "it has answered from its own timeline: {read:?}");
        good.log().contains("this member has stopped")
    });
    wait_for_reason(good, "another timeline");
    wait_until("a loud split brain", || {
        let status = rolled_back[0].ctl(&["status"]);
        status.code == Some(1) && status.text.contains("Two timelines")
    });
    let plan = follow_plan(good, &[&format!("--timeline={}", good.name)]);
    assert!(plan.contains("key \"forked\""), "{plan}");
    assert_eq!(count_keys(good), KEYS);
    rolled_back.iter().for_each(|member| wait_for_reason(member, "a rescue on"));
    let advice = rescue(&rolled_back[0], &[]).failure();
    assert!(advice.contains("needs no rescue") && advice.contains("move-aside"), "{advice}");

    // The new cluster is lost, too. The fences remember its revisions.
    let revision = good.put("key", "of the rescued cluster");
    good.kill();
    follow_plan(&rolled_back[0], &[]);
    assert!(rolled_back[0].revision() > revision);
}

/// FENCE-2
#[test]
fn one_of_two_interrupted_rescues_can_be_finished() {
    let mut members = cluster::<3>(&[FAST]);
    members[0].put("key", "value");
    persist_starts(&members);
    members.iter_mut().for_each(Member::kill);
    for (member, successor) in members[..2].iter_mut().zip([1_u64, 2]) {
        let name = member.name.as_bytes();
        // It ends with the revision 0, and without the two optional fields.
        let fence =
            [&successor.to_le_bytes(), &(name.len() as u32).to_le_bytes()[..], name, &[0; 10]];
        fs::write(member.data_dir().join("fenced"), fence.concat()).unwrap();
        member.restart();
        wait_for_reason(member, &format!("a rescue on {}", member.name));
    }
    let refusal = rescue(&members[1], &[]).failure();
    assert!(refusal.contains(&format!("already begun on {}", members[0].name)), "{refusal}");
    follow_plan(&members[0], &[]);
    assert_eq!(members[0].get("key").as_deref(), Some("value"));
}

#[test]
fn a_rescue_without_a_server_keeps_the_size_and_reads_a_backup_that_it_is_given() {
    let location = tempfile::tempdir().unwrap();
    let mut servers = form::<3>(&[FAST, &format!("--backup-to={}", location.path().display())]);
    servers[0].stop();
    write_keys(&servers[1..]);
    wait_for_backup(location.path(), servers[1].revision());
    servers[1..].iter_mut().for_each(wipe);
    follow_plan(&servers[0], &[&format!("--from={}", location.path().display())]);
    servers.iter_mut().for_each(Member::restart);
    wait_complete(&mut servers);
    assert_eq!(count_keys(&servers[2]), KEYS);
}

#[test]
fn a_single_member_that_runs_with_a_corrupt_value_gets_it_from_its_backup() {
    let location = tempfile::tempdir().unwrap();
    let [member] = cluster(&[&format!("--backup-to={}", location.path().display())]);
    write_keys(std::slice::from_ref(&member));
    wait_for_backup(location.path(), member.revision());
    flip_value(&member, 7);
    member.ctl(&["get", "k7"]).failure();
    let plan = follow_plan(&member, &[]);
    assert!(!plan.contains("LOST"), "{plan}");
    assert_eq!(count_keys(&member), KEYS);
}

#[test]
fn a_source_without_data_is_an_error() {
    let [mut member] = cluster(&[]);
    member.stop();
    let without_state = member.path("without-state");
    fs::create_dir(&without_state).unwrap();
    fs::copy(member.data_dir().join("identity"), without_state.join("identity")).unwrap();
    for source in [member.path(""), without_state] {
        let error = rescue(&member, &[&format!("--from={}", source.display())]).failure();
        assert!(error.contains("has no readable data. Pass"), "{error}");
    }
}

/// The running server has another working directory.
#[test]
fn a_source_is_relative_to_the_directory_of_the_command() {
    let [member, mut lost] = cluster(&[FAST]);
    member.put("key", "value");
    lost.kill();
    let plan = |from: &str| {
        let mut command = program("quorate");
        command.args(["rescue", "--from", from, "--data-dir"]).arg(member.data_dir());
        run(command.current_dir(lost.path("")))
    };
    let text = plan("data").text;
    assert!(text.contains("/data: revision "), "{text}");
    let error = plan(".").failure();
    assert!(error.contains("has no readable data. Pass"), "{error}");
}

/// RESCUE-3
#[test]
fn a_snapshot_is_no_way_past_a_cluster_that_works() {
    let mut members = cluster::<3>(&[FAST]);
    members[0].put("key", "value");
    let snapshot = members[0].path("snapshot.db").display().to_string();
    members[0].ctl(&["snapshot", "save", &snapshot]).success();
    wipe(&mut members[0]);
    fs::create_dir(members[0].data_dir()).unwrap();
    let urls = members.iter().map(|member| format!("{}={}", member.name, member.peer.url()));
    let mut command = program("quorate");
    command.env("ETCD_NAME", &members[0].name);
    command.env("ETCD_INITIAL_ADVERTISE_PEER_URLS", members[0].peer.url());
    command.env("ETCD_INITIAL_CLUSTER", urls.collect::<Vec<_>>().join(","));
    command
        .args(["rescue", "--apply", "--from", &snapshot, "--data-dir"])
        .arg(members[0].data_dir());
    let refusal = run(&mut command).failure();
    assert!(refusal.contains("something accepts connections"), "{refusal}");
    members[1..].iter_mut().for_each(Member::kill);
    let refusal = run(&mut command).failure();
    assert!(refusal.contains("confirm that they are lost"), "{refusal}");
}

/// RESCUE-1
#[test]
fn the_plan_lists_the_writes_after_a_hole_in_the_timeline_that_it_gives_up() {
    let [mut member] = cluster(&[]);
    let snapshot = member.path("snapshot.db").display().to_string();
    member.ctl(&["snapshot", "save", &snapshot]).success();
    write_keys(std::slice::from_ref(&member));
    member.stop();
    flip_value(&member, 2);
    let plan =
        rescue(&member, &["--from", &snapshot, "--timeline", &snapshot, "--verbose"]).success();
    let losses = plan.split("Timeline of").next().unwrap();
    assert!(losses.contains("\nLOST") && losses.contains("key \"k19\""), "{plan}");
}

/// Rolls the first two servers back to a time when they had the first half of the keys, and lets
/// them write. The third, which has all keys, stays down.
fn fork() -> [Member; 3] {
    let mut servers = form::<3>(&[FAST]);
    write_range(&servers, 0..KEYS / 2);
    servers.iter_mut().for_each(Member::kill);
    for server in &servers[..2] {
        copy_data(&server.data_dir(), &server.path("copy")).expect("the files of a test");
    }
    servers.iter_mut().for_each(Member::restart);
    write_range(&servers, KEYS / 2..KEYS);
    servers.iter_mut().for_each(Member::kill);
    for server in &mut servers[..2] {
        fs::remove_dir_all(server.data_dir()).expect("the files of a test");
        fs::rename(server.path("copy"), server.data_dir()).expect("the files of a test");
        server.restart();
    }
    for _ in 0..2 * KEYS {
        wait_until("a write", || servers[0].ctl(&["put", "forked", "value"]).code == Some(0));
    }
    servers
}

/// RESCUE-1
#[test]
fn a_hole_before_a_fork_is_filled_from_the_other_side() {
    let [mut first, mut second, mut good] = fork();
    flip_value(&good, 2);
    let from = first.data_dir().display().to_string();
    [&mut first, &mut second].into_iter().for_each(Member::kill);
    let plan = follow_plan(&good, &["--from", &from, &format!("--timeline={}", good.name)]);
    assert!(!plan.contains("damaged after") && plan.contains("key \"forked\""), "{plan}");
    good.restart();
    good.wait_ready();
    assert_eq!(count_keys(&good), KEYS);
}

#[test]
fn a_replaced_directory_without_an_identity_still_counts_as_a_side_of_a_fork() {
    let mut servers = fork();
    flip_at(&servers[2], "identity", 30);
    servers[2].restart();
    wait_complete(&mut servers);
    let refusal = rescue(&servers[0], &[]).failure();
    assert!(refusal.contains("--timeline=q-2/removed-0-1"), "{refusal}");
}

/// The backup has production's addresses and directory ids, but proves no relation (RESCUE-6).
#[test]
fn a_rescue_leaves_a_cluster_alone_whose_backup_location_was_copied() {
    let location = tempfile::tempdir().unwrap();
    let backup_to = format!("--backup-to={}", location.path().display());
    let [production] = cluster(&[&backup_to]);
    wait_for_backup(location.path(), production.put("owner", "production"));
    // Empty servers would wait beside this backup.
    let members = start_all(cluster::<4>(&[FAST]), &[FAST, &backup_to]);
    let [staging, stopped, mut lost @ ..] = members;
    staging.put("owner", "staging");
    lost.iter_mut().for_each(Member::kill);
    let timeline = format!("--timeline={}", staging.name);
    let plan = follow_plan(&staging, &[&timeline]);
    assert!(plan.contains("These stay in a separate cluster"), "{plan}");
    assert_eq!(staging.get("owner").as_deref(), Some("staging"));
    assert_eq!(production.get("owner").as_deref(), Some("production"));
    wait_for_backup(location.path(), production.put("later", "value"));
    let advice = rescue(&stopped, &[&timeline]).failure();
    assert!(advice.contains("needs no rescue") && advice.contains("move-aside"), "{advice}");
}

/// The copy is related to the survivor, but its settings do not lead there (RESCUE-6).
#[test]
fn a_rehearsal_on_a_copied_directory_stops_no_server_and_replaces_no_backup() {
    let location = tempfile::tempdir().unwrap();
    let backup_to = format!("--backup-to={}", location.path().display());
    let [mut original, survivor, mut lost @ ..] = cluster::<4>(&[FAST, &backup_to]);
    wait_for_backup(location.path(), survivor.put("owner", "production"));
    lost.iter_mut().for_each(Member::kill);
    original.kill();
    let copy = tempfile::tempdir().unwrap();
    copy_data(&original.data_dir(), copy.path()).unwrap();
    let on_copy = |words: &[&str]| {
        let mut command = program("quorate");
        command.args(words).arg("--data-dir").arg(copy.path());
        run(command.env("ETCD_BACKUP_TO", location.path()))
    };
    // Until the survivor notices the loss of the quorum, the reason is that it has a leader.
    wait_until("the refusal of a copy", || {
        on_copy(&["util", "force-new-cluster"]).failure().contains("may be a copy")
    });

    let lost_names = format!("--lost={},{}", lost[0].name, lost[1].name);
    let result = on_copy(&["rescue", "--apply", "--accept-split-brain", &lost_names]).success();
    assert!(result.contains("change --backup-to"), "{result}");
    original.restart();
    lost[0].restart();
    wait_until("a quorum", || survivor.ctl(&["put", "later", "value"]).code == Some(0));
    wait_for_backup(location.path(), survivor.revision());
}

#[test]
fn a_snapshot_on_an_empty_server_starts_no_cluster_beside_the_old_members() {
    let mut servers = form::<3>(&[FAST]);
    let snapshot = servers[0].path("snapshot.db").display().to_string();
    servers[0].ctl(&["snapshot", "save", &snapshot]).success();
    servers[..2].iter_mut().for_each(wipe);
    servers[0].restart();
    let flags = ["--from", &snapshot, "--timeline", &snapshot];
    wait_until("the refusal", || rescue(&servers[0], &flags).text.contains("would not replace"));
    follow_plan(&servers[2], &flags);
}

/// Both sides have a leader, so the command must name their servers (RESCUE-6, RESCUE-7).
#[test]
fn keeping_the_old_side_of_a_split_brain_raises_its_revisions_above_the_rescued_side() {
    let mut servers = form::<3>(&[FAST]);
    servers.iter_mut().for_each(Member::kill);
    follow_plan(&servers[0], &[]);
    let [rescued, old @ ..] = &mut servers;
    rescued.restart();
    rescued.wait_ready();
    let highest = rescued.put("side", "rescued");
    // The old members would stop if they reached it before they have a leader.
    rescued.kill();
    old.iter_mut().for_each(Member::restart);
    wait_until("a write", || old[0].ctl(&["put", "side", "old"]).code == Some(0));
    rescued.restart();
    rescued.wait_ready();
    let timeline = format!("--timeline={}", old[0].name);
    let refusal = rescue(&old[0], &["--apply", &timeline]).failure();
    assert!(refusal.contains("would stop a working cluster"), "{refusal}");
    follow_plan(&old[0], &[&timeline]);
    wait_complete(&mut servers);
    assert_eq!(servers[0].get("side").as_deref(), Some("old"));
    assert!(servers[0].revision() > highest);
}

/// HANDSHAKE-5
#[test]
fn old_members_that_return_stop_by_themselves_and_a_rescue_can_keep_their_further_writes() {
    let mut servers = form::<3>(&[FAST]);
    let [rescued, old @ ..] = &mut servers;
    rescued.stop();
    write_range(old, 0..1);
    old.iter_mut().for_each(Member::kill);
    follow_plan(rescued, &[]);
    rescued.restart();
    rescued.wait_ready();
    let highest = rescued.put("side", "rescued");

    // One at a time: on a busy machine, two could elect a leader before their first dials end.
    for server in old.iter_mut() {
        server.restart();
        wait_until("a fence", || server.data_dir().join("fenced").exists());
        wait_for_reason(server, "log entries that the rescue has not seen");
        assert_eq!(moved_directories(server), 0);
    }
    wait_until("the further writes in the status", || {
        let status = rescued.ctl(&["status"]);
        status.code == Some(1) && status.text.contains("stopped, with entries that this one lacks")
    });
    assert_eq!(count_keys(rescued), 0);

    let plan = follow_plan(&old[0], &[&format!("--timeline={}", old[0].name)]);
    assert!(plan.starts_with("LOST") && plan.contains("key \"side\""), "{plan}");
    wait_complete(&mut servers);
    assert_eq!(count_keys(&servers[0]), 1);
    assert!(servers[0].revision() > highest);
}

#[test]
fn a_lost_member_that_returns_without_further_writes_leaves_nothing_to_choose() {
    let mut members = cluster::<3>(&[FAST]);
    members[0].put("key", "value");
    persist_starts(&members);
    members[2].stop();
    wait_until("a write", || members[0].ctl(&["put", "key", "later"]).code == Some(0));
    members[1].kill();
    follow_plan(&members[0], &[]);
    members[2].restart();
    wait_until("the advice", || {
        let advice = rescue(&members[2], &[]).failure();
        advice.contains("needs no rescue") && advice.contains("move-aside")
    });
}

#[test]
fn two_clusters_that_were_rescued_apart_report_a_split_brain() {
    let mut servers = form::<3>(&[FAST]);
    servers.iter_mut().for_each(Member::kill);
    follow_plan(&servers[0], &[]);
    follow_plan(&servers[1], &[]);
    servers[..2].iter_mut().for_each(Member::restart);
    for server in &servers[..2] {
        wait_until("a split brain", || server.ctl(&["status"]).text.contains("Two timelines"));
    }
    assert!(servers[1].revision() > servers[0].revision());
}
