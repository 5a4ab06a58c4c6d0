//! Responses that are split into many messages.

use quorate_testkit::{base64, cluster, int};
use serde_json::{Value, json};

/// WATCHER-2
#[test]
fn replay_headers_do_not_run_ahead_of_their_events() {
    let [member] = cluster(&[]);
    let value = "x".repeat(40_000);
    let last_event = (0..200).fold(0, |_, _| member.put("k", &value));
    let latest = member.put("not watched", "");

    let request = json!({"create_request": {"key": base64("k"), "start_revision": 2}});
    let mut watch = member.stream("watch", &request.to_string()).unwrap();
    assert_eq!(watch.message().unwrap()["result"]["created"], true);
    let (mut revision, mut responses) = (1, 0);
    while revision < last_event {
        let response = &watch.message().unwrap()["result"];
        for event in response["events"].as_array().unwrap() {
            revision += 1;
            assert_eq!(int(&event["kv"]["mod_revision"]), revision);
        }
        // As in etcd, the response that ends the replay has the latest revision.
        let expected = if revision < last_event { revision } else { latest };
        assert_eq!(int(&response["header"]["revision"]), expected);
        responses += 1;
    }
    assert!(responses > 100, "only {responses} responses");
}

#[test]
fn json_listings_finish_after_a_compaction() {
    let [member] = cluster(&[]);
    // More than the sockets buffer.
    let (keys, value) = (150, "x".repeat(200_000));
    for number in 0..keys {
        member.put(&format!("/d/{number:03}"), &value);
    }
    let range = json!({"key": base64("/d/"), "range_end": base64("/d0")});
    let v3 = member.stream("kv/range", &range.to_string()).unwrap();
    let v2 = member.v2("GET", "keys/d?recursive=true", "");

    let revision = int(&member.call("kv/deleterange", range)["header"]["revision"]);
    member.call("kv/compaction", json!({"revision": revision}));
    member.put("turn", "in which the member could purge");

    let v2 = std::thread::spawn(|| v2.text());
    let (v3, v2) = (v3.text(), v2.join().unwrap());
    let [v3, v2] = [v3, v2].map(|text| serde_json::from_str::<Value>(&text).unwrap());
    assert_eq!(v3["kvs"].as_array().unwrap().len(), keys);
    assert_eq!(v2["node"]["nodes"].as_array().unwrap().len(), keys);
}
