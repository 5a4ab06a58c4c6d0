//! Leases and alarms in a cluster.

use std::thread;

use quorate_testkit::{Member, base64, cluster, int, wait_for, wait_until};
use serde_json::json;

/// Renews leases on one stream, and returns their TTLs.
fn keep_alive(member: &Member, ids: &[i64]) -> Vec<i64> {
    let body: String = ids.iter().map(|id| json!({"ID": id}).to_string()).collect();
    let mut stream = member.stream("lease/keepalive", &body).expect("a stream");
    let ttls = ids.iter().map(|id| {
        let response = stream.message().expect("a response for each request");
        assert_eq!(int(&response["result"]["ID"]), *id, "{response}");
        int(&response["result"]["TTL"])
    });
    ttls.collect()
}

fn time_to_live(member: &Member, id: i64) -> i64 {
    int(&member.call("lease/timetolive", json!({"ID": id}))["TTL"])
}

#[test]
fn late_renewals_share_log_entries_on_leader_and_followers() {
    const TTL_S: i64 = 30;
    let members = cluster::<3>(&[]);
    let ids: Vec<_> = (1..=600).collect();
    thread::scope(|scope| {
        for (ids, member) in ids.chunks(20).zip(members.iter().cycle()) {
            let grant = |id| drop(member.call("lease/grant", json!({"ID": id, "TTL": TTL_S})));
            scope.spawn(move || ids.iter().for_each(grant));
        }
    });
    members[0].call("lease/grant", json!({"ID": 1_000, "TTL": TTL_S}));
    wait_until("half of the TTL", || time_to_live(&members[0], 1_000) < TTL_S / 2 - 1);
    for (ids, member) in ids.chunks(200).zip(&members) {
        let index = || int(&member.call("maintenance/status", json!({}))["raftIndex"]);
        let before = index();
        let with_unknown = [&[-1], ids, &[-2]].concat();
        let expected = [&[0][..], &[TTL_S; 200], &[0]].concat();
        assert_eq!(keep_alive(member, &with_unknown), expected);
        let entries = index() - before;
        assert!((1..20).contains(&entries), "{entries} log entries");
    }
}

#[test]
fn every_member_sees_a_grant_and_a_revocation_that_another_has_acknowledged() {
    let members = cluster::<3>(&[]);
    for id in 1..=90 {
        let (writer, reader) = (&members[id as usize % 3], &members[id as usize / 3 % 3]);
        let is_alive = || match id % 2 {
            0 => time_to_live(reader, id) > 0,
            _ => keep_alive(reader, &[id])[0] > 0,
        };
        writer.call("lease/grant", json!({"ID": id, "TTL": 600}));
        assert!(is_alive(), "lease {id} is missing after its grant");
        writer.call("lease/revoke", json!({"ID": id}));
        assert!(!is_alive(), "lease {id} is alive after its revocation");
    }
}

#[test]
fn nospace_alarm_of_a_member_that_is_down_clears_after_a_compaction() {
    let [survivor, _other, mut raiser] = cluster::<3>(&["--quota-backend-bytes=1000000"]);
    let put = json!({"key": base64("key"), "value": base64([0; 150_000])});
    wait_until("a refused write", || {
        let result = raiser.try_call("kv/put", put.clone());
        result.is_err_and(|error| error.contains("database space exceeded"))
    });
    let alarms = raiser.call("maintenance/alarm", json!({}));
    assert_eq!(alarms["alarms"][0]["alarm"], "NOSPACE");
    let revision = raiser.revision();
    raiser.kill();
    wait_until("the compaction", || {
        let result = survivor.try_call("kv/compaction", json!({"revision": revision}));
        result.err().is_none_or(|error| error.contains("has been compacted"))
    });
    wait_for("a write", || survivor.try_call("kv/put", put.clone()).ok());
}
