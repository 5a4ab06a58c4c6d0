//! Requests that etcd and Quorate do not accept alike.

use quorate_testkit::{Member, base64, etcd_cluster, program, run};
use serde_json::{Value, json};

use super::{Pair, assert_contains, compact, delete_op, keys, put_op, set_alarm};

fn nested(op: Value) -> Value {
    json!({"request_txn": {"success": [op]}})
}

/// Sends transactions that write a key twice, in each order that etcd accepts.
pub(super) fn write_keys_twice(etcd: &Member, lease: i64) {
    let long = "x".repeat(40);
    etcd.put_leased("x", lease, 600);
    etcd.put("y", "old");
    let keep_value = json!({"request_put": {"key": base64("z"), "ignore_value": true}});
    for ops in [
        vec![delete_op("x", "\0"), put_op("x", &long), put_op("z", &long)],
        vec![put_op("y", "1"), delete_op("y", "\0"), put_op("z", "2")],
        vec![nested(put_op("a", "1")), nested(delete_op("a", ""))],
        vec![nested(put_op("a", "2")), nested(delete_op("a", "b")), put_op("b", "1")],
        vec![keep_value, delete_op("zz", "\0"), put_op("zz", "1")],
        vec![delete_op("zz", "\0"), put_op("zz", "2"), delete_op("zz", "\0")],
    ] {
        let never = json!({"key": base64("x"), "target": "VERSION", "version": 99});
        etcd.call("kv/txn", json!({"compare": [never], "failure": ops}));
    }
    etcd.put("x", "last");
}

/// The keys at each revision.
fn history(member: &Member, first: i64) -> Vec<(i64, Value)> {
    (first..=member.revision()).map(|revision| keys(member, revision)).collect()
}

/// Kills etcd, and starts a member from its data directory.
fn import(etcd: &mut Member) -> Member {
    etcd.kill();
    let [mut member] = Member::group();
    let mut import = program("quorate");
    import.args(["util", "import", "--confirm-retention"]).arg(etcd.data_dir());
    assert_contains(&run(import.args(member.identity_flags())).success(), "replayed");
    member.start(&[]);
    member.wait_ready();
    member
}

#[test]
fn import_replays_the_log_as_etcd_has_applied_it() {
    // The database is not written, so the log must be replayed.
    let [mut etcd] = etcd_cluster(&["--backend-batch-interval=1h"]);
    write_keys_twice(&etcd, 1);
    etcd.put_leased("leased", 2, 600);
    set_alarm(&etcd, "ACTIVATE", "CORRUPT");
    etcd.try_call("lease/revoke", json!({"ID": 2})).unwrap_err();
    set_alarm(&etcd, "DEACTIVATE", "CORRUPT");
    let expected = history(&etcd, 1);
    assert_eq!(history(&import(&mut etcd), 1), expected);
}

#[test]
fn migrate_copies_and_follows_revisions_that_write_a_key_twice() {
    let pair = Pair::start(&[], &[]);
    write_keys_twice(&pair.old, 1);
    pair.spawn("", "the copy is complete").wait_for_log("writes \"x\" twice");
    write_keys_twice(&pair.old, 2);
    pair.migrate("--cut-over").success();
    assert_eq!(history(&pair.new, 1), history(&pair.old, 1));
    pair.new.put("x", "new");
    pair.migrate("--back --cut-over").success();

    // The compaction is at a revision that writes a key twice.
    let ops = [delete_op("x", "\0"), put_op("x", "again")];
    pair.old.call("kv/txn", json!({"success": ops}));
    compact(&pair.old);
    pair.migrate("--cut-over").success();
    assert_eq!(keys(&pair.new, 0), keys(&pair.old, 0));
}

#[test]
fn import_replays_transactions_that_only_etcd_can_read() {
    let [mut etcd] = etcd_cluster(&["--backend-batch-interval=1h"]);
    let deep = |depth| (1..depth).fold(put_op(&format!("deep/{depth}"), "1"), |op, _| nested(op));
    let unknown_order = json!({"request_range": {"key": base64("a"), "sort_order": 7}});
    for ops in [vec![deep(60)], vec![deep(128)], vec![unknown_order, put_op("a", "1")]] {
        // The response is too deep for `call`.
        let response = etcd.stream("kv/txn", &json!({"success": ops}).to_string());
        assert_eq!(response.unwrap().status, 200);
    }
    let expected = history(&etcd, 1);
    assert_eq!(history(&import(&mut etcd), 1), expected);
}

#[test]
fn import_skips_writes_that_etcd_has_refused_for_an_outdated_login() {
    let [mut etcd] = Member::group();
    let key = etcd.path("key");
    std::fs::write(&key, "secret").unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    [etcd.server] = quorate_programs::needs::needs([quorate_programs::needs::ETCD]);
    etcd.start(&["--backend-batch-interval=1h", "--bcrypt-cost=4", &jwt]);
    etcd.wait_ready();
    etcd.call("auth/user/add", json!({"name": "root", "password": "secret"}));
    etcd.call("auth/user/grant", json!({"user": "root", "role": "root"}));
    etcd.call("auth/enable", json!({}));
    etcd.log_in("root", "secret");
    etcd.put("a", "1");
    etcd.call("auth/role/add", json!({"name": "other"}));
    let refusal = etcd.try_call("kv/put", json!({"key": base64("refused")}));
    assert_contains(&refusal.unwrap_err(), "is old");
    etcd.log_in("root", "secret");
    etcd.put("a", "2");
    let expected = history(&etcd, 1);
    let mut member = import(&mut etcd);
    member.log_in("root", "secret");
    assert_eq!(history(&member, 1), expected);
}
