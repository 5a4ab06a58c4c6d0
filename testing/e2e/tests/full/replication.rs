//! States and logs that are far larger than the pieces in which members store and send them.

use quorate_testkit::{Member, Process, base64, int, program, wait_for, wait_for_rest, wait_until};
use serde_json::{Value, json};

const KEYS: usize = 120_000;
const KEYS_PER_TXN: usize = 2_000;
/// Values of 1 MiB.
const LARGE_VALUES: usize = 110;

fn put_large_values(member: &Member, prefix: &str) {
    let value = "v".repeat(1 << 20);
    for number in 0..LARGE_VALUES {
        let mut command = program("quoratectl");
        command.args(["--command-timeout=60s", "--endpoints", &member.url()]);
        let mut put = Process::spawn(command.args(["put", &format!("{prefix}{number}")]));
        put.write(&value);
        put.wait().success();
    }
}

/// Waits until a member has a revision, and returns the checksum of its keys and their history.
fn hash(member: &Member, revision: i64) -> Value {
    let request = json!({"revision": revision});
    let hash = || member.try_call("maintenance/hashkv", request.clone()).ok();
    wait_for("the revision", hash)["hash"].take()
}

#[test]
fn large_state_is_sent_replicated_reloaded_and_purged() {
    let [mut first, mut second] = Member::group();
    let only_first = format!("--initial-cluster={}={}", first.name, first.peer.url());
    let flags = [&only_first, "--max-txn-ops=2000"];
    first.start(&flags);
    first.wait_ready();
    for start in (0..KEYS).step_by(KEYS_PER_TXN) {
        let put = |key| json!({"request_put": {"key": base64(format!("key/{key}"))}});
        let puts: Vec<_> = (start..start + KEYS_PER_TXN).map(put).collect();
        first.call("kv/txn", json!({"success": puts}));
    }
    put_large_values(&first, "state/");
    first.call("cluster/member/add", json!({"peerURLs": [second.peer.url()]}));
    let joining = ["--initial-cluster-state=existing"];
    second.start(&joining);
    second.process().wait_for_log("installed the state");
    second.wait_ready();

    // The follower forwards these, and receives them again as entries.
    put_large_values(&second, "log/");
    let revision = first.revision();
    let expected = hash(&first, revision);
    assert_eq!(hash(&second, revision), expected);
    second.kill();
    second.start(&joining);
    assert_eq!(hash(&second, revision), expected);

    let all = json!({"key": base64([0]), "range_end": base64([0])});
    wait_until("the deletion", || first.try_call("kv/deleterange", all.clone()).is_ok());
    let compaction = json!({"revision": first.put("last", ""), "physical": true});
    first.call("kv/compaction", compaction);
    let status = first.call("maintenance/status", json!({}));
    assert!(int(&status["dbSize"]) < 100_000, "{status}");
    wait_for_rest([&first, &second]).unwrap();
}
