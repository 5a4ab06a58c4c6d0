//! `--unsafe-no-fsync`. A preloaded library records which files the server syncs.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;

use quorate_testkit::{Member, Port, server, start_all};
use serde_json::json;

use crate::preload::preload;

const FLAG: &str = "--unsafe-no-fsync";

fn record_syncs(member: &mut Member) {
    preload(member, include_str!("no_fsync.c"));
    let path = member.path("syncs").display().to_string();
    member.variables.insert("SYNC_LOG", path);
}

/// The inodes that were synced since the last call.
fn take_syncs(member: &Member) -> BTreeSet<u64> {
    let text = fs::read_to_string(member.path("syncs")).unwrap_or_default();
    fs::write(member.path("syncs"), "").expect("a writable directory");
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn files(member: &Member) -> impl Iterator<Item = (String, Metadata)> {
    let entries = fs::read_dir(member.data_dir()).expect("a data directory");
    entries
        .flatten()
        .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.metadata().ok()?)))
}

fn is_put_synced(member: &Member) -> bool {
    take_syncs(member);
    member.put("key", "value");
    !take_syncs(member).is_empty()
}

fn start_unsynced() -> Member {
    let mut member = Member::new(&server(), "alone");
    record_syncs(&mut member);
    member.start(&[FLAG]);
    member.wait_ready();
    assert!(!is_put_synced(&member));
    member
}

#[track_caller]
fn assert_all_synced(member: &Member) {
    // Spares and checkpoints are created in the background. The marker for etcd is checked at each
    // start.
    let has_data = |name: &str| {
        ![".spare", ".tmp", ".socket"].iter().any(|end| name.ends_with(end)) && name != "member"
    };
    // List first: a checkpoint may be completed at any time, and gets its name after its sync.
    let files: Vec<_> = files(member).filter(|(name, _)| has_data(name)).collect();
    let synced = take_syncs(member);
    assert!(synced.contains(&member.data_dir().metadata().expect("it exists").ino()));
    for (name, file) in files {
        assert!(synced.contains(&file.ino()), "{name} was not synced");
        assert_ne!(name, "unsynced");
    }
    assert!(is_put_synced(member));
}

/// NOFSYNC-2
#[test]
fn unsynced_writes_take_little_space_survive_kills_and_are_synced_without_the_flag() {
    let mut member = start_unsynced();
    member.process().wait_for_log("writes are not synced");
    // Longer than the first segment.
    let value = "v".repeat(1_200_000);
    member.put("long", &value);
    member.restart();
    member.wait_ready();
    assert!(!is_put_synced(&member));
    let bytes: u64 = files(&member).map(|(_, file)| file.blocks() * 512).sum();
    assert!(bytes < 5 << 20, "{bytes}");

    member.start(&[]);
    member.wait_ready();
    assert_all_synced(&member);
    assert!(member.get("long") == Some(value));
}

/// NOFSYNC-1
#[test]
fn all_files_are_synced_before_a_member_is_added() {
    let peer = Port::reserve();
    for (path, is_learner) in [
        ("/v3/cluster/member/add", false),
        ("/v3/cluster/member/add", true),
        ("/v2/members", false),
    ] {
        let mut member = start_unsynced();
        let request = json!({"peerURLs": [peer.url()], "isLearner": is_learner}).to_string();
        let headers = [("Content-Type", "application/json")];
        assert!(member.http("POST", path, &headers, &request).status < 300);
        assert_all_synced(&member);
        member.restart();
        member.wait_ready();
        assert!(is_put_synced(&member));
        member.kill();
    }
}

/// NOFSYNC-1
#[test]
fn all_files_are_synced_before_a_replica_joins() {
    let [mut voter, mut replica] = crate::join::servers(&[FLAG, "--cluster-size=1"]);
    record_syncs(&mut voter);
    voter.restart();
    voter.process().wait_for_log("ready to serve");
    assert!(!is_put_synced(&voter));
    replica.flags.push("--replica".to_owned());
    replica.restart();
    replica.process().wait_for_log("--unsafe-no-fsync is ignored");
    assert_all_synced(&voter);
    replica.kill();
    voter.kill();
}

#[test]
fn a_new_cluster_of_two_ignores_the_flag() {
    let mut members = Member::group::<2>();
    record_syncs(&mut members[0]);
    let mut members = start_all(members, &[FLAG]);
    members[0].process().wait_for_log("--unsafe-no-fsync is ignored");
    assert!(is_put_synced(&members[0]));
}
