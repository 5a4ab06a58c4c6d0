//! New clusters from old data, and members that return with stale data.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_testkit::{Member, base64, cluster, program, run, wait_until};
use serde_json::json;

use crate::rescue::persist_starts;

const FORCE: &str = "--force-new-cluster";
const JOIN: &str = "--initial-cluster-state=existing";
/// Part of the texts of both refusals between clusters.
const MISMATCH: &str = "mismatch: ";

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn save(member: &Member, name: &str) -> PathBuf {
    let file = member.path(name);
    member.ctl(&["snapshot", "save", text(&file)]).success();
    file
}

/// Replaces the data of a stopped member with the result of `quorate ARGS`. Returns the cluster id.
fn rebuild(member: &Member, args: &[&str]) -> String {
    let _ = fs::remove_dir_all(member.data_dir());
    let output = run(program("quorate").args(args).args(member.identity_flags())).success();
    let (_, rest) = output.split_once("(cluster ID ").expect(&output);
    rest.split(')').next().expect("an id").to_owned()
}

fn restore(member: &Member, file: &Path) -> String {
    rebuild(member, &["restore", "--bump-revision=0", "--from", text(file)])
}

fn start_all(members: &mut [Member]) {
    members.iter_mut().for_each(|member| member.start(&[]));
    members.iter_mut().for_each(Member::wait_ready);
}

/// Returns an id from the response header, in hexadecimal.
fn header_id(member: &Member, field: &str) -> String {
    format!("{:x}", member.header_id(field))
}

fn member_count(member: &Member) -> usize {
    let list = member.call("cluster/member/list", json!({}));
    list["members"].as_array().expect("members").len()
}

/// Adds `new` to the cluster of `via`. Does not start it.
fn add(via: &Member, new: &Member) {
    let request = json!({"peerURLs": [new.peer.url()]});
    wait_until("a new member", || {
        let result = via.try_call("cluster/member/add", request.clone());
        result.map_or_else(|error| error.contains("already exists"), |_| true)
    });
}

/// Writes a key, also if an election interferes.
fn put(member: &Member, key: &str, value: &str) {
    let request = json!({"key": base64(key), "value": base64(value)});
    wait_until("a write", || member.try_call("kv/put", request.clone()).is_ok());
}

/// Waits until `member` has called `peer`, and was refused as a member of another cluster.
fn wait_for_refusal(member: &mut Member, peer: &Member) {
    let is_refusal = |line: &str| line.contains(&peer.peer.url()) && line.contains(MISMATCH);
    wait_until("a refusal", || {
        assert!(member.process().is_running(), "{} has exited", member.name);
        member.log().lines().any(is_refusal)
    });
}

/// Asserts that `outsider` and the `working` members refuse each other, and that these still serve.
fn assert_separate(working: &mut [Member], outsider: &mut Member) {
    for member in working.iter_mut() {
        wait_for_refusal(member, outsider);
        wait_for_refusal(outsider, member);
    }
    for member in working {
        put(member, "alive", "yes");
    }
}

/// HANDSHAKE-2
#[test]
fn old_member_does_not_stop_a_restored_cluster() {
    let mut members = cluster::<3>(&[]);
    put(&members[0], "key", "good");
    let file = save(&members[0], "snapshot");
    put(&members[0], "key", "bad");
    members.iter_mut().for_each(Member::kill);
    let [restored @ .., old] = &mut members;
    // It already runs when the others start.
    old.start(&[]);
    let ids = restored.each_ref().map(|member| restore(member, &file));
    start_all(restored);
    assert_separate(restored, old);
    assert_eq!(restored[1].get("key").as_deref(), Some("good"));
    assert_eq!(header_id(&restored[0], "cluster_id"), ids[1]);
    let command = format!("`quorate rescue --data-dir={}`", old.data_dir().display());
    old.process().wait_for_log(&command);

    // With an empty directory and unchanged settings, it joins the restored cluster.
    old.kill();
    fs::remove_dir_all(old.data_dir()).unwrap();
    old.start(&[]);
    old.wait_ready();
    assert_eq!(old.get("key").as_deref(), Some("good"));
}

/// HANDSHAKE-2, and P7.
#[test]
fn member_of_an_earlier_restore_of_the_same_file_does_not_stop_the_cluster() {
    let [source] = cluster(&[]);
    let file = save(&source, "snapshot");
    let mut members = Member::group::<3>();
    let first_ids = members.each_ref().map(|member| restore(member, &file));
    start_all(&mut members);
    wait_until("the names of all members", || {
        let list = members[2].call("cluster/member/list", json!({}));
        (0..3).all(|position| list["members"][position]["name"].is_string())
    });
    members.iter().for_each(|member| put(member, "key", "bad"));
    members.iter_mut().for_each(Member::kill);
    let [restored @ .., old] = &mut members;
    for member in restored.iter() {
        assert_eq!(restore(member, &file), first_ids[0]);
    }
    // It runs before the others have a quorum, and then takes them for wiped members.
    old.start(&[]);
    restored[0].start(&[]);
    let first = restored[0].process();
    first.wait_for_log("another data directory");
    first.wait_for_log("rejected peer connection");
    restored[1].start(&[]);
    restored.iter_mut().for_each(Member::wait_ready);
    assert_separate(restored, old);

    // The refused directory has left no trace that would lock out its replacement.
    old.kill();
    restore(old, &file);
    old.start(&[]);
    old.wait_ready();
    assert_eq!(old.get("key"), None);

    // Now the cluster knows this member, so another restore is a wiped directory.
    restored.iter().for_each(|member| put(member, "key", "new"));
    old.kill();
    restore(old, &file);
    old.start(&[]);
    let output = old.process().wait().failure();
    assert!(output.contains("another data directory"), "{output}");
    assert_advises_moving_aside(old, &output);
}

#[test]
fn members_restored_from_different_snapshots_refuse_each_other() {
    let [source] = cluster(&[]);
    source.put("key", "old");
    let old = save(&source, "old");
    source.put("key", "new");
    let new = save(&source, "new");
    let mut members = Member::group::<3>();
    for (member, file) in members.iter().zip([&old, &old, &new]) {
        restore(member, file);
    }
    let [majority @ .., other] = &mut members;
    other.start(&[]);
    start_all(majority);
    assert_separate(majority, other);
    other.process().wait_for_log("from different files");
    other.kill();
    let export = other.path("export");
    let args = ["util", "export", text(&other.path("data")), text(&export)].map(str::to_owned);
    let output = run(program("quorate").args(args)).success();
    assert!(output.contains("holds revision 3 "), "{output}");
}

#[test]
fn restored_cluster_id_depends_on_state_members_and_bump() {
    let [source] = cluster(&[]);
    source.put("key", "1");
    source.put("key", "2");
    let file = save(&source, "snapshot");
    source.ctl(&["compact", "3"]).success();
    let compacted = save(&source, "compacted");
    let [member, partner] = Member::group();
    let [unlisted, _] = Member::group();
    let id = restore(&member, &file);
    assert_eq!(restore(&partner, &file), id);
    assert_eq!(rebuild(&partner, &["util", "import", text(&file)]), id);
    let bumped = |bump| {
        let args = ["util", "import", text(&file), "--mark-compacted", bump];
        rebuild(&member, &args)
    };
    let ids = [
        id,
        restore(&member, &compacted),
        restore(&unlisted, &file),
        bumped("--bump-revision=0"),
        bumped("--bump-revision=10"),
        bumped("--bump-revision=11"),
    ];
    let distinct: std::collections::BTreeSet<_> = ids.iter().collect();
    assert_eq!(distinct.len(), ids.len(), "{ids:?}");
}

/// HANDSHAKE-2
#[test]
fn force_is_refused_while_the_others_have_a_leader_and_never_stops_them() {
    let mut members = cluster::<3>(&[]);
    persist_starts(&members);
    let [healthy @ .., stale] = &mut members;
    let old_id = header_id(stale, "cluster_id");
    put(stale, "key", "old");
    stale.kill();
    put(&healthy[0], "key", "new");
    for _ in 0..2 {
        stale.start(&[FORCE]);
        let output = stale.process().wait();
        assert_eq!(output.code, Some(3), "{output:?}");
        assert!(output.text.contains("has a leader"));
        assert!(output.text.contains("add --force-new-cluster-despite-leader"));
    }
    stale.start(&[]);
    stale.wait_ready();
    assert_eq!(stale.get("key").as_deref(), Some("new"));

    stale.kill();
    stale.start(&[FORCE, "--force-new-cluster-despite-leader"]);
    stale.wait_ready();
    assert_eq!(member_count(stale), 1);
    assert_ne!(header_id(stale, "cluster_id"), old_id);
    for member in healthy {
        wait_for_refusal(member, stale);
        put(member, "key", "newer");
    }
    assert_eq!(stale.get("key").as_deref(), Some("new"));
}

/// Only a later batch of the log shows that an entry is committed.
#[test]
fn force_leaves_a_voter_whose_addition_is_the_last_entry() {
    let [mut member] = cluster(&[]);
    put(&member, "key", "value");
    member.call("cluster/member/add", json!({"peerURLs": ["http://127.0.0.1:1"]}));
    member.start(&[FORCE]);
    member.wait_ready();
    assert_eq!((member_count(&member), member.get("key").as_deref()), (1, Some("value")));
}

/// FORCE-1
#[test]
fn force_acts_only_at_the_first_of_consecutive_starts() {
    let [mut first, mut second] = cluster(&[]);
    put(&first, "key", "value");
    first.kill();
    second.kill();
    first.start(&[FORCE]);
    first.wait_ready();
    assert_eq!(member_count(&first), 1);
    let id = header_id(&first, "cluster_id");

    fs::remove_dir_all(second.data_dir()).unwrap();
    add(&first, &second);
    // A new member may have inherited the flag.
    second.start(&[JOIN, FORCE]);
    second.wait_ready();
    for member in [&mut first, &mut second] {
        member.kill();
        member.start(&[FORCE]);
        member.wait_ready();
        assert_eq!(member_count(member), 2);
        assert_eq!(header_id(member, "cluster_id"), id);
    }

    first.kill();
    first.start(&[]);
    first.wait_ready();
    second.kill();
    first.kill();
    first.start(&[FORCE]);
    first.wait_ready();
    assert_eq!(member_count(&first), 1);
    assert_eq!(first.get("key").as_deref(), Some("value"));
}

#[test]
fn nospace_alarm_in_a_snapshot_clears_in_a_cluster_with_space() {
    let [source] = cluster(&["--quota-backend-bytes=1000000"]);
    let request = json!({"key": base64("key"), "value": base64("v".repeat(200_000))});
    wait_until("an alarm", || {
        let _ = source.try_call("kv/put", request.clone());
        source.ctl(&["alarm", "list"]).text.contains("NOSPACE")
    });
    let [mut restored] = Member::group();
    restore(&restored, &save(&source, "snapshot"));
    restored.start(&[]);
    put(&restored, "key", "value");
}

fn assert_advises_moving_aside(member: &Member, log: &str) {
    let command = format!("`quorate util move-aside --data-dir={}`", member.data_dir().display());
    let last_line = log.lines().last().unwrap_or_default();
    assert!(last_line.contains(&command), "{log}");
}

#[test]
fn removed_member_names_the_directory_to_move_aside() {
    let [mut first, mut second, mut third] = cluster(&[]);
    let remove = |via: &Member, id: &str| {
        let count = member_count(via);
        wait_until("a removal", || {
            let output = via.ctl(&["member", "remove", id]).text;
            assert!(!output.contains("join secret"), "a static cluster has none: {output}");
            member_count(via) < count
        });
    };
    let id = header_id(&third, "member_id");
    third.kill();
    remove(&first, &id);
    third.start(&[JOIN]);
    let output = third.process().wait().success();
    assert_advises_moving_aside(&third, &output);

    // Without its data, the server is not the removed member: it fails to start.
    fs::remove_dir_all(third.data_dir()).unwrap();
    third.start(&[]);
    let output = third.process().wait().failure();
    assert!(output.contains("was removed from its cluster"), "{output}");

    remove(&first, &header_id(&second, "member_id"));
    let output = second.process().wait().success();
    assert_advises_moving_aside(&second, &output);
    first.stop().success();
}

#[test]
fn delete_at_the_compacted_revision_survives_every_copy() {
    let [mut source, mut copy] = Member::group();
    let both = source.initial_cluster.clone();
    for member in [&mut source, &mut copy] {
        member.initial_cluster = format!("{}={}", member.name, member.peer.url());
    }
    source.start(&[]);
    source.wait_ready();
    source.put("deleted", "1");
    source.ctl(&["del", "deleted"]).success();
    source.put("other", "1");
    source.ctl(&["compact", "3", "--physical"]).success();
    let check = |member: &mut Member, flags: &[&str]| {
        member.start(flags);
        member.wait_ready();
        let request = json!({"create_request": {
            "key": base64("a"), "range_end": base64("z"), "start_revision": 3,
        }});
        let mut watch = member.stream("watch", &request.to_string()).unwrap();
        let mut events = std::iter::from_fn(|| watch.message());
        let first = events.find_map(|message| message["result"]["events"].get(0).cloned());
        let first = first.expect("an event");
        assert_eq!(first["type"], "DELETE", "{first}");
        assert_eq!(first["kv"]["key"], base64("deleted"));
        member.call("maintenance/hashkv", json!({}))["hash"].clone()
    };

    let backup = source.path("backup");
    let hash = check(&mut source, &[&format!("--backup-to={}", text(&backup))]);
    restore(&copy, &save(&source, "snapshot"));
    assert_eq!(check(&mut copy, &[]), hash, "snapshot");

    copy.kill();
    let export = copy.path("export");
    let mut command = program("quorate");
    command.args(["util", "export"]);
    run(command.arg(copy.data_dir()).arg(&export)).success();
    rebuild(&copy, &["util", "import", text(&export)]);
    assert_eq!(check(&mut copy, &[]), hash, "export and import");

    copy.kill();
    let from = ["restore", "--bump-revision=0", "--from", text(&backup)];
    wait_until("a backup", || {
        let list = run(program("quorate").args(from).arg("--list"));
        list.text.contains("to revision 4 ")
    });
    rebuild(&copy, &from);
    assert_eq!(check(&mut copy, &[]), hash, "continuous backup");

    copy.kill();
    fs::remove_dir_all(copy.data_dir()).unwrap();
    copy.initial_cluster = both;
    add(&source, &copy);
    assert_eq!(check(&mut copy, &[JOIN]), hash, "state transfer");
}

/// Each start counts, so without a marker the copy would catch up with the recorded number.
#[test]
fn a_refused_copy_stays_refused_when_it_is_restarted() {
    let [_first, _second, mut third] = quorate_testkit::cluster(&[]);
    // The copy may not know that its directory is recorded: only a later entry stores that commit.
    third.stop();
    let (data, copy) = (third.data_dir(), third.path("copy"));
    quorate_testkit::run(std::process::Command::new("cp").arg("-a").args([&data, &copy])).success();
    for _ in 0..3 {
        third.restart();
        third.process().wait_for_log("published local member");
        third.put("key", "acknowledged");
    }
    third.stop();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(copy, data).unwrap();
    third.restart();
    assert_eq!(third.process().wait().code, Some(1));
    for _ in 0..3 {
        third.restart();
        let output = third.process().wait();
        assert_eq!(output.code, Some(3), "{output:?}");
    }
}

/// `member add` prints `=URL` for a member that has not published its name yet.
#[test]
fn a_member_joins_while_others_have_no_name_yet() {
    let mut members = Member::group::<4>();
    Member::connect(&mut members[..1]);
    let [first, second, third, last] = &mut members;
    first.start(&["--max-learners=3"]);
    first.wait_ready();
    for url in [second.peer.url(), third.peer.url(), last.peer.url()] {
        first.add_learner(&url);
    }
    last.initial_cluster = last.initial_cluster.replace("m1=", "=").replace("m2=", "=");
    last.start(&[JOIN, "--max-learners=3"]);
    last.process().wait_for_log("published local member");
}
