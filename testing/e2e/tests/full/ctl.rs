//! `quoratectl`: the output of etcdctl 3.7.1, members by name, and sizes far beyond its batches.
//!
//! The recorded scripts in `testdata/clients/etcdctl` cover the other commands and formats.

use std::ops::Range;

use quorate_testkit::{Member, Process, base64, cluster, int, program, run, wait_until};
use serde_json::{Value, json};

/// A limit that only ends tests that fail.
const TIMEOUT: &str = "--command-timeout=80s";

/// Writes a key for each number, in large transactions. The member needs `--max-txn-ops=1000`.
fn put_many(member: &Member, numbers: Range<usize>, key: impl Fn(usize) -> String) {
    for chunk in numbers.into_iter().collect::<Vec<_>>().chunks(1000) {
        let put = |&number| json!({"request_put": {"key": base64(key(number)), "value": "dg=="}});
        let puts: Vec<_> = chunk.iter().map(put).collect();
        member.call("kv/txn", json!({"success": puts}));
    }
}

fn count(member: &Member, prefix: &str) -> i64 {
    let (key, end) = (base64(prefix), base64(format!("{prefix}~")));
    let request = json!({"key": key, "range_end": end, "count_only": true});
    int(&member.call("kv/range", request)["count"])
}

/// Starts to mirror `from/` to `to/` within one cluster.
fn mirror(member: &Member, flags: &[&str]) -> Process {
    let mut command = program("quoratectl");
    command.args(["--endpoints", &member.url(), TIMEOUT, "make-mirror", &member.url()]);
    Process::spawn(command.args(["--prefix=from/", "--dest-prefix=to/"]).args(flags))
}

#[test]
fn endpoint_status_has_the_columns_and_fields_of_etcdctl_3_7() {
    let [member] = cluster(&["--quota-backend-bytes=100000000"]);
    let line = member.ctl(&["endpoint", "status"]).success();
    let cells: Vec<_> = line.trim_end().split(", ").collect();
    assert_eq!(cells.len(), 16, "{line}");
    assert_eq!(cells[6..10], ["0%", "100 MB", "true", "false"]);

    let fields = member.ctl(&["endpoint", "status", "-w", "fields", "--hex"]).success();
    assert!(fields.contains(&format!("\"MemberID\" : {}\n", cells[1])), "{fields}");
    assert!(fields.contains("\"DBSizeInUse\" : ") && fields.contains("\"DBSizeQuota\" : 1000"));

    let table = member.ctl(&["endpoint", "status", "-w", "table"]).success();
    assert!(table.starts_with("┌─") && table.contains("│ PERCENTAGE NOT IN USE │"), "{table}");
}

#[test]
fn members_can_be_selected_by_name() {
    let members: [Member; 3] = cluster(&[]);
    let endpoints = members.each_ref().map(Member::url).join(",");
    let ctl = |args: &[&str]| {
        run(program("quoratectl").args(["--endpoints", &endpoints, TIMEOUT]).args(args))
    };
    wait_until("m0 leads", || {
        ctl(&["move-leader", "m0"]).code == Some(0) && members[0].is_leader()
    });
    let urls = format!("--peer-urls={}", members[1].peer.url());
    assert!(ctl(&["member", "update", "m1", &urls]).success().contains(" updated in "));
    let error = ctl(&["member", "promote", "m1"]).failure();
    assert!(error.contains("can only promote a learner"), "{error}");
    assert_eq!(ctl(&["member", "remove", "m9"]).code, Some(128));

    // A removal is refused until the members have been connected for a while.
    wait_until("m2 is removed", || ctl(&["member", "remove", "m2"]).code == Some(0));
    let list = members[0].ctl(&["member", "list"]).success();
    assert!(list.contains(" m1,") && !list.contains(" m2,"), "{list}");
}

#[test]
fn message_size_flags_limit_requests_and_responses() {
    let [member] = cluster(&[]);
    let value = "v".repeat(10_000);
    let error = member.ctl(&["put", "k", &value, "--max-request-bytes=100"]).failure();
    assert!(error.contains("raise --max-request-bytes"), "{error}");
    assert_eq!(member.get("k"), None);

    member.put("k", &value);
    for command in [&["get", "k"][..], &["get", "k", "--stream"], &["watch", "k", "--rev=1"]] {
        let error = member.ctl(&[command, &["--max-recv-bytes=100"]].concat()).failure();
        assert!(error.contains("raise --max-recv-bytes"), "{error}");
    }
    let error = member.ctl(&["del", "k", "--prev-kv", "--max-recv-bytes=100"]).failure();
    assert!(error.contains("may have been executed"), "{error}");
}

#[test]
fn make_mirror_copies_a_hundred_pages_and_a_revision_of_a_hundred_batches() {
    let [member] = cluster(&["--max-txn-ops=1000"]);
    put_many(&member, 0..100_001, |number| format!("from/{number:06}"));
    let _mirror = mirror(&member, &[]);
    wait_until("the last key", || member.get("to/100000").is_some());
    assert_eq!(count(&member, "to/"), 100_001);

    member.ctl(&["del", "from/000000", "from/013000", "--range", TIMEOUT]).success();
    wait_until("the last delete", || member.get("to/012999").is_none());
    assert_eq!(count(&member, "to/"), 100_001 - 13_000);
}

/// A page of all keys exceeds the receive limit, and a batch of all keys the server's limit.
#[test]
fn make_mirror_splits_pages_and_batches_of_large_values() {
    let [member] = cluster(&[]);
    let value = "v".repeat(900_000);
    for number in 0..117 {
        let mut put = program("quoratectl");
        put.args(["--endpoints", &member.url(), TIMEOUT, "put", &format!("from/{number:03}")]);
        let mut put = Process::spawn(&mut put);
        put.write(&value);
        put.wait().success();
    }
    let mut mirror = mirror(&member, &["--max-recv-bytes=20000000"]);
    wait_until("the copy", || {
        assert!(mirror.is_running());
        count(&member, "to/") == 117
    });
    assert_eq!(member.get("to/116"), Some(value));
}

#[test]
fn snapshot_and_stream_of_a_hundred_messages_arrive_complete() {
    let [member] = cluster(&[]);
    let value = "v".repeat(70_000);
    for number in 0..100 {
        member.put(&format!("k{number}"), &value);
    }
    let file = member.path("snapshot.db");
    let text = member.ctl(&["snapshot", "save", file.to_str().unwrap(), TIMEOUT]).success();
    assert!(text.ends_with("\nServer version 3.7.0\n"), "{text}");
    assert!(file.metadata().unwrap().len() > 100 * (64 << 10));
    let status = run(program("quoratectl").args(["snapshot", "status"]).arg(&file)).success();
    assert_eq!(status.split(", ").nth(1), Some("101"));

    for format in ["simple", "json"] {
        let get = ["get", "k", "--prefix", TIMEOUT, "-w", format];
        let streamed = member.ctl(&[&get[..], &["--stream"]].concat()).success();
        assert!(streamed == member.ctl(&get).success(), "{format}");
    }
}

#[test]
fn history_reads_a_thousand_versions_from_several_responses() {
    let [member] = cluster(&[]);
    let padding = "v".repeat(3_000);
    for number in 0..1_001 {
        member.put("k", &format!("{number}{padding}"));
    }
    let revisions = |flags: &[&str]| {
        let text = member.ctl(&[&["history", "k", TIMEOUT, "-w", "json"], flags].concat());
        let response: Value = serde_json::from_str(&text.success()).unwrap();
        assert!(response["next_revision"].as_i64() > Some(0), "older versions remain");
        let versions = response["revisions"].as_array().unwrap().iter();
        versions.map(|version| version["revision"].as_i64().unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(revisions(&[]), (993..=1002).rev().collect::<Vec<_>>());
    assert_eq!(revisions(&["--limit=1000"]), (3..=1002).rev().collect::<Vec<_>>());
}

#[test]
fn du_prints_two_thousand_groups_and_a_very_long_name() {
    let [member] = cluster(&["--max-txn-ops=1000"]);
    put_many(&member, 0..2_000, |number| format!("{number}/k"));
    let total_keys = |text: &str| {
        let cells = text.lines().last().unwrap().split_whitespace();
        cells.rev().nth(1).unwrap().to_owned()
    };
    // The heading and the total are additional lines.
    let text = member.ctl(&["du", TIMEOUT]).success();
    assert_eq!((text.lines().count(), total_keys(&text)), (22, "2000".into()));
    let text = member.ctl(&["du", TIMEOUT, "--limit=2000"]).success();
    assert_eq!(text.lines().count(), 2_002);

    let key = "k".repeat(100_000);
    member.put(&key, "v");
    assert!(member.ctl(&["du", TIMEOUT]).success().contains(&key));
}
