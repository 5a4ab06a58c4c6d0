//! Incomplete, repeated and large copies.

use quorate_testkit::{base64, int, program, run};
use serde_json::{Value, json};

use super::{Pair, assert_contains, compact, delete_op, is_writable, keys, put_op};

#[test]
fn watches_are_cancelled_as_compacted_by_a_second_copy() {
    let pair = Pair::start(&[], &[]);
    pair.old.put("a", "1");
    pair.copy("");
    let watch = |key| {
        let request = json!({"create_request": {"key": base64(key)}});
        let mut stream = pair.new.stream("watch", &request.to_string()).unwrap();
        assert_eq!(stream.message().unwrap()["result"]["created"], true);
        stream
    };
    let watches = [watch("/gone"), watch("a")];
    let v2_watch = pair.new.v2("GET", "keys/gone?wait=true", "");
    pair.old.put("/gone", "1");
    pair.old.call("kv/deleterange", json!({"key": base64("/gone")}));
    pair.old.put("a", "2");
    let revision = pair.old.put("a", "3");
    compact(&pair.old);
    pair.migrate("--cut-over").success();
    pair.new.put("/gone", "2");
    for mut watch in watches {
        let response = &watch.message().unwrap()["result"];
        assert_eq!(response["canceled"], true, "{response}");
        assert_eq!(int(&response["compact_revision"]), revision);
    }
    assert_eq!(v2_watch.text(), "");
}

#[test]
fn no_call_and_no_probe_presents_an_incomplete_copy_as_complete() {
    let mut pair = Pair::start(&[], &[]);
    pair.old.put("a", "1");
    run(pair.command("").env("TMPDIR", "/missing")).failure();
    for path in [
        "kv/range",
        "kv/txn",
        "maintenance/hash",
        "maintenance/hashkv",
        "maintenance/snapshot",
        "maintenance/status",
        "inspect/names",
        "inspect/usage",
        "inspect/writes",
        "inspect/range-at",
        "inspect/revisions",
        "inspect/undo",
    ] {
        assert_contains(&pair.new.stream(path, "{}").unwrap().text(), "does not have all keys yet");
    }
    for path in ["/health", "/health?serializable=true", "/readyz", "/v2/keys/"] {
        let response = pair.new.http("GET", path, &[], "");
        assert!(response.status >= 500, "{path}");
        assert_contains(&response.text(), "does not have all keys yet");
    }
    assert_eq!(pair.new.http("GET", "/livez", &[], "").status, 200);
    assert_contains(&pair.new.ctl(&["doctor"]).failure(), "is incomplete");
    pair.new.stop();
    let files = [pair.new.data_dir(), pair.new.path("snapshot")];
    let export = run(program("quorate").args(["util", "export"]).args(files));
    assert_contains(&export.failure(), "has not copied all keys");
}

#[test]
fn a_round_trip_handles_a_hundred_times_each_batch_size() {
    let pair = Pair::start(&[], &["--max-txn-ops=3200"]);
    let migrate = |flags| pair.migrate(&format!("--divide-limits=1000 {flags}")).success();
    let txn = |ops: Vec<Value>| pair.old.call("kv/txn", json!({"success": ops}));
    let value = "x".repeat(900);
    for group in 0..100 {
        txn((0..10).map(|key| put_op(&format!("k/{group:02}/{key}"), &value)).collect::<Vec<_>>());
    }
    pair.copy("--divide-limits=1000");
    // The second copy lists all names to find the deleted keys.
    txn(vec![delete_op("k/00", "k/01"), delete_op("k/99", "l")]);
    pair.old.put("a", "1");
    compact(&pair.old);
    pair.copy("--divide-limits=1000");
    (1..=100).for_each(|id| pair.old.put_leased(&format!("leased/{id}"), id, 600 + id));
    migrate("--cut-over");
    assert_contains(&pair.new.ctl(&["doctor"]).failure(), "and 80 more");
    assert_eq!(keys(&pair.new, 0), keys(&pair.old, 0));
    assert_eq!(int(&pair.new.call("lease/timetolive", json!({"ID": 100}))["grantedTTL"]), 700);

    let puts: Vec<_> = (0..3_200).map(|key| put_op(&format!("n/{key}"), "")).collect();
    pair.new.call("kv/txn", json!({"success": puts}));
    migrate("--back --cut-over");
    assert_eq!(keys(&pair.new, 0), keys(&pair.old, 0));
}

#[test]
fn the_error_names_a_revision_that_is_too_large() {
    let pair = Pair::start(&[], &[]);
    pair.old.put("a", &"x".repeat(700_000));
    let error = pair.migrate("--divide-limits=10000").failure();
    assert_contains(&error, "etcd revision 2 changes 700033 bytes");
}

#[test]
fn a_backlog_that_exceeds_a_request_is_followed_in_batches() {
    let pair = Pair::start(&[], &[]);
    pair.old.put("a", "1");
    pair.copy("");
    let value = "x".repeat(3_000);
    for number in 0..100 {
        let ops = ["a", "b"].map(|prefix| put_op(&format!("{prefix}{number}"), &value));
        pair.old.call("kv/txn", json!({"success": ops}));
    }
    pair.migrate("--divide-limits=10000 --cut-over").success();
    assert_eq!(keys(&pair.new, 0), keys(&pair.old, 0));
}

#[test]
fn back_fails_at_a_revision_that_is_too_large_for_etcd() {
    let pair = Pair::start(&["--max-request-bytes=10000"], &[]);
    pair.migrate("--cut-over").success();
    pair.new.put("a", &"x".repeat(1_000_000));
    assert_contains(&pair.migrate("--back").failure(), "etcd rejected revision 2");
    assert!(is_writable(&pair.new) && !is_writable(&pair.old));
}
