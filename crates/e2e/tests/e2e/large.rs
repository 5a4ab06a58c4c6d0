//! Responses that are split into many messages.

use quorate_testkit::{base64, cluster, int};
use serde_json::json;

/// WATCHER-2
#[test]
fn replay_headers_do_not_run_ahead_of_their_events() {
    let [member] = cluster(&[]);
    let value = "x".repeat(20_000);
    let latest = (0..200).map(|_| member.put("k", &value)).last().unwrap();

    let request = json!({"create_request": {"key": base64("k"), "start_revision": 2}});
    let mut watch = member.stream("watch", &request.to_string()).unwrap();
    assert_eq!(watch.message().unwrap()["result"]["created"], true);
    let (mut revision, mut responses) = (1, 0);
    while revision < latest {
        let response = &watch.message().unwrap()["result"];
        for event in response["events"].as_array().unwrap() {
            revision += 1;
            assert_eq!(int(&event["kv"]["mod_revision"]), revision);
        }
        assert_eq!(int(&response["header"]["revision"]), revision);
        responses += 1;
    }
    assert!(responses > 100, "only {responses} responses");
}
