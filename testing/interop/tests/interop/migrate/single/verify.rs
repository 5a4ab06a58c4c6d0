//! `quorate migrate --verify`.

use quorate_proto::mirrorpb::mirror_client::MirrorClient;
use quorate_proto::mirrorpb::{Write, WriteRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_testkit::{Member, Output, Port, Process, Signal, base64, grpc, http, wait_until};
use serde_json::json;

use super::history::write_keys_twice;
use super::{Pair, assert_contains, compact, put_op};

const CHECKS: [&str; 3] = ["checksum", "range", "watch"];

/// Runs `--verify` until it has printed all of `texts`.
fn verify_until(pair: &Pair, flags: &str, texts: &[String]) -> Output {
    let process = Process::spawn(&mut pair.command(&format!("--verify {flags}")));
    texts.iter().for_each(|text| process.wait_for_log(text));
    stop(process)
}

fn stop(mut process: Process) -> Output {
    process.signal(Signal::TERM);
    process.wait()
}

fn all_equal() -> [String; 3] {
    CHECKS.map(|check| format!("the first {check} matches"))
}

fn all_different() -> [String; 3] {
    CHECKS.map(|check| format!("Difference ({check})"))
}

/// The first version of a key.
fn created(key: &'static str, value: &'static str, revision: i64) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: 0,
    }
}

/// Gives the copy these versions in place of etcd's next revision.
fn plant(copy: &Member, kvs: Vec<KeyValue>) {
    let after = copy.revision();
    let writes = kvs.into_iter().map(Some).zip(0..);
    let request = WriteRequest {
        after,
        revision: after + 1,
        compacted: -1,
        leases: Vec::new(),
        writes: writes.map(|(kv, sub)| Write { kv, sub }).collect(),
    };
    grpc::runtime().expect("a runtime").block_on(async {
        let channel = grpc::channel(copy.client.number).expect("a channel");
        let response = MirrorClient::new(channel).write(request).await;
        response.expect("the mirror accepts the write");
    });
}

// VERIFY-3.
#[test]
fn each_kind_of_planted_difference_is_reported() {
    let pair = Pair::start(&[], &[]);
    let (old, new) = (&pair.old, &pair.new);
    old.put("deleted", "1");
    pair.copy("");
    plant(new, vec![created("value", "secret-b", old.put("value", "secret-a"))]);
    plant(new, vec![created("extra", "1", old.put("missing", "1"))]);
    old.put_leased("lease", 7, 600);
    plant(new, vec![created("lease", "", 5)]);
    for (key, value) in [("past", "wrong"), ("past", "1")] {
        let mod_revision = old.put(key, "1");
        let version = mod_revision - 5;
        plant(new, vec![KeyValue { mod_revision, version, ..created(key, value, 6) }]);
    }
    old.call("kv/txn", json!({"success": [put_op("a", ""), put_op("b", "")]}));
    plant(new, vec![created("b", "", 8), created("a", "", 8)]);
    old.call("kv/deleterange", json!({"key": base64("deleted")}));
    plant(new, Vec::new());

    let output = verify_until(&pair, "", &all_different()).failure();
    let (_, report) = output.split_once("Report after").expect("a report");
    for (key, revision, problem) in [
        ("value", 3, "the value differs (8 bytes in etcd"),
        ("missing", 4, "missing in the copy"),
        ("extra", 4, "only in the copy"),
        ("lease", 5, "lease is 7 in etcd, 0 in the copy"),
    ] {
        for (check, revision) in CHECKS.into_iter().zip([revision, 9, revision]) {
            let line = format!("({check}): \"{key}\" at revision {revision}: {problem}");
            assert_contains(report, &line);
        }
    }
    for line in [
        "(checksum): \"past\" at revision 6: the value differs",
        "(watch): \"past\" at revision 6: the value differs",
        "(checksum): \"a\" at revision 8: the order",
        "(watch): \"deleted\" at revision 9: not deleted in the copy",
        "(range): \"deleted\" at revision 9: only in the copy",
    ] {
        assert_contains(report, line);
    }
    assert!(!output.contains("secret"), "{output}");
    let values = "\"secret-a\" in etcd, \"secret-b\" in the copy".to_owned();
    verify_until(&pair, "--show-values", &[values]).failure();
}

#[test]
fn the_report_of_many_differences_is_bounded() {
    let pair = Pair::start(&[], &[]);
    pair.copy("");
    let revision = pair.old.put(&"a".repeat(100_000), "");
    let extra = (0..3_000).map(|number| KeyValue {
        key: format!("extra-{number}").into(),
        ..created("", "", revision)
    });
    plant(&pair.new, extra.collect());
    let output = verify_until(&pair, "", &all_different()).failure();
    assert_eq!(output.matches("only the first 100 are shown").count(), 3);
    assert!(output.len() < 60_000, "{output}");
}

// VERIFY-1, VERIFY-2.
#[test]
fn verification_leaves_the_log_of_etcd_unchanged_and_reports_limits() {
    let pair = Pair::start(&["--enable-v2"], &["--max-request-bytes=50000"]);
    write_keys_twice(&pair.old, 1);
    pair.old.put("large", &"x".repeat(60_000));
    let log_index = || pair.old.call("maintenance/status", json!({}))["raftIndex"].take();
    let before = log_index();
    let report = verify_until(&pair, "", &all_equal()).success();
    assert_eq!(log_index(), before);
    assert_contains(&report, "\"large\" is 60005 bytes, but --max-request-bytes is 50000");
    assert_contains(&report, "Not tested: client writes, leases, failover");
    assert!(!report.contains("disk unknown"), "{report}");

    let output = pair.migrate("--cut-over").success();
    assert_contains(&output, "etcd still serves reads from its stale data");
    assert_eq!(pair.old.get("x").as_deref(), Some("last"));
}

#[test]
fn an_etcd_without_history_is_verified() {
    let pair = Pair::start(&[], &[]);
    pair.old.put("key", "");
    compact(&pair.old);
    let report = verify_until(&pair, "", &all_equal()[..2]).success();
    assert_contains(&report, "Limits: none exceeded");
}

#[test]
fn a_copy_beyond_the_quota_is_not_verified() {
    let pair = Pair::start(&[], &["--quota-backend-bytes=100000"]);
    pair.old.put("large", &"x".repeat(500_000));
    let output = verify_until(&pair, "", &["waiting 2 s".to_owned()]).failure();
    let (_, report) = output.split_once("Report after").expect("a report");
    assert_contains(report, "the data does not fit into the new cluster");
    assert_contains(report, "needs a quota of at most");
    assert_contains(report, "--quota-backend-bytes");
}

#[test]
fn verification_continues_after_restarts_of_both_clusters() {
    let (mut pair, port) = (Pair::start(&[], &[]), Port::reserve());
    let flags = format!("--verify --listen-metrics=127.0.0.1:{}", port.number);
    let process = pair.spawn(&flags, "the first checksum matches");
    for member in [&mut pair.old, &mut pair.new] {
        member.restart();
        member.wait_ready();
    }
    let revision = pair.old.put("key", "value");
    wait_until("the copy", || pair.new.revision() == revision);
    let passes = || http::metric(port.number, "quorate_verify_passes_total").expect("a metric");
    let before = passes();
    // The first one may have begun before the copy caught up.
    wait_until("two more passes", || passes() > before + 1.0);
    assert_contains(&stop(process).success(), "no differences");
}

#[test]
fn a_copy_that_gets_stuck_is_no_longer_verified() {
    let pair = Pair::start(&[], &["--quota-backend-bytes=100000"]);
    let process = pair.spawn("--verify", "the first checksum matches");
    pair.old.put("large", &"x".repeat(500_000));
    process.wait_for_log("--quota-backend-bytes");
    let report = stop(process).failure();
    assert_contains(&report, "min: the data does not fit");
    assert_contains(&report, "Limit: etcd's v3 data needs");
}

#[test]
fn an_etcd_that_loses_revisions_ends_the_verification() {
    let mut pair = Pair::start(&[], &[]);
    pair.old.put("key", "");
    compact(&pair.old);
    let mut process = pair.spawn("--verify", "the first checksum matches");
    pair.old.kill();
    std::fs::remove_dir_all(pair.old.data_dir()).expect("the directory is deleted");
    pair.old.start(&[]);
    let report = process.wait().failure();
    assert_contains(&report, "restored from a backup");
    assert!(!report.contains("no differences"), "{report}");
}
