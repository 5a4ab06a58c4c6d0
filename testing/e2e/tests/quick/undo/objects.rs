//! Which keys an undo, a bulk write and a search take for Kubernetes objects.

use std::collections::BTreeMap;

use quorate_testkit::{Member, base64, cluster, int};
use serde_json::{Value, json};

use super::{compact, ctl, delete_prefix, start_with_backup};
use crate::backup::wait_for_backup;

/// Keys, and their values in base64, as kube-apiserver 1.34.3 has stored them: a Deployment in
/// protobuf, a custom resource in JSON, and a Secret that is encrypted with aescbc.
const OBJECTS: &str = include_str!("../../../../../testdata/kubernetes-objects.json");
const DASHBOARD: &str = r#"{"apiVersion":"v1","kind":"Dashboard","title":"quarterly-sales"}"#;

/// Writes the objects as an API server with this `--etcd-prefix` would.
fn put_objects(member: &Member, root: &str) {
    let objects: BTreeMap<String, String> = serde_json::from_str(OBJECTS).unwrap();
    for (key, value) in objects {
        member.call(
            "kv/put",
            json!({"key": base64(key.replace("/registry/", root)), "value": value}),
        );
    }
}

fn values(member: &Member) -> Vec<Value> {
    let all = member.call("kv/range", json!({"key": "AA==", "range_end": "AA=="}));
    all["kvs"].as_array().into_iter().flatten().map(|pair| pair["value"].clone()).collect()
}

fn search(member: &Member, text: &str) -> Value {
    member.call("inspect/names", json!({"contains": text, "search_values": true}))["names"].clone()
}

/// UNDO-3, DETAILS-1.
#[test]
fn stored_objects_are_protected_under_any_prefix() {
    let [member] = cluster(&[]);
    for root in ["/registry/", "/other/"] {
        put_objects(&member, root);
        assert!(search(&member, "web:1").is_null() && search(&member, "grey").is_null());
        let preview = member.call("inspect/bulk-write", json!({"delete_prefix": base64(root)}));
        assert_eq!((int(&preview["left_out"]), int(&preview["deleted"])), (3, 0));

        let mistake = delete_prefix(&member, root);
        let text = ctl(&member, &format!("undo --revision {mistake} --yes")).failure();
        for part in ["3 keys belong to Kubernetes", "+kind: Deployment", "+kind: Cat", "aescbc"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(values(&member).is_empty());
    }
}

#[test]
fn objects_return_from_the_backup_byte_for_byte_with_the_override() {
    let member = start_with_backup("--enable-v2");
    put_objects(&member, "/registry/");
    let before = values(&member);
    let mistake = delete_prefix(&member, "/registry/");
    wait_for_backup(&member);
    compact(&member);
    let undo = format!("undo --revision {mistake} --yes");
    assert!(ctl(&member, &undo).failure().contains("3 keys belong to Kubernetes"));
    let text = ctl(&member, &format!("{undo} --bypass-kubernetes")).success();
    assert!(text.contains("source: the backup"), "{text}");
    assert_eq!(values(&member), before);
}

#[test]
fn the_json_of_an_application_is_searched_imported_and_undone() {
    let [member] = cluster(&[]);
    let key = base64("/cfg/dashboard");
    let puts = json!([{"key": key, "value": base64(DASHBOARD)}]);
    member.call("inspect/bulk-write", json!({"puts": puts, "shown_revision": member.revision()}));
    assert_eq!(search(&member, "quarterly-sales"), json!([key]));
    let decoded = member.call("inspect/decode", json!({"key": key, "value": base64(DASHBOARD)}));
    assert!(decoded["is_object"].is_null(), "{decoded}");

    let mistake = delete_prefix(&member, "/cfg/");
    ctl(&member, &format!("undo --revision {mistake} --yes")).success();
    assert_eq!(member.get("/cfg/dashboard").as_deref(), Some(DASHBOARD));
}
