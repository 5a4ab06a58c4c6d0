//! Members return to rest, whatever their past (P10).

use anyhow::Result;
use quorate_testkit::{Member, int, wait_for_rest, wait_until};
use serde_json::json;

#[test]
fn a_member_that_has_received_a_state_purges_like_the_others() -> Result<()> {
    let [mut first, mut second] = Member::group();
    first.start(&[&format!("--initial-cluster={}={}", first.name, first.peer.url())]);
    first.wait_ready();
    first.add_learner(&second.peer.url());
    second.start(&["--initial-cluster-state=existing"]);
    second.process().wait_for_log("installed the state");

    let value = "v".repeat(10_000);
    let revision = (0..20).map(|_| first.put("key", &value)).max();
    first.call("kv/compaction", json!({"revision": revision}));
    wait_until("the purge", || {
        let status = second.try_call("maintenance/status", json!({}));
        status.is_ok_and(|status| {
            Some(int(&status["header"]["revision"])) == revision && int(&status["dbSize"]) < 100_000
        })
    });
    wait_for_rest([&first, &second])
}
