//! The whole state of a cluster as text, read only through etcd's APIs.
//!
//! Samples contain this text, so its form is frozen with them. A new kind of state needs a new
//! function and a new file in later samples.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::v2_as_root;
use super::writes::USER_PASSWORD;
use crate::{Member, base64, bytes, int};

/// Reads all revisions, events, leases, v2 nodes, users and roles. The member must be logged in as
/// root, and the latest revision must be a write of a key that v2 and v3 see.
#[track_caller]
pub fn read_state(member: &Member) -> String {
    let latest = member.revision();
    let oldest = oldest_revision(member);
    let mut lines = vec![format!("revisions {oldest} to {latest}")];
    lines.extend(revisions(member, oldest, latest));
    lines.extend(events(member, oldest, latest));
    lines.extend(leases(member));
    let tree = v2_as_root(member, "GET", "keys/?recursive=true&sorted=true", "");
    v2_nodes(&tree["node"], &mut lines);
    lines.extend(v2_events(member, oldest, latest));
    lines.extend(users(member));
    lines.extend(roles(member));
    let alarms = member.call("maintenance/alarm", json!({"action": "GET"}));
    lines.push(format!("alarms: {}", list(&alarms["alarms"]).len()));
    lines.join("\n") + "\n"
}

/// Reads the cluster's id and its members, without their client URLs.
#[track_caller]
pub fn read_members(member: &Member) -> String {
    let mut lines = BTreeSet::from([format!("cluster {}\n", member.header_id("cluster_id"))]);
    for peer in list(&member.call("cluster/member/list", json!({}))["members"]) {
        let role = if peer["isLearner"] == true { "learner" } else { "voter" };
        lines.insert(format!("{role} {} {} {}\n", peer["name"], peer["ID"], peer["peerURLs"]));
    }
    lines.into_iter().collect()
}

/// Asserts that two texts are equal, and prints only the lines that differ.
#[track_caller]
pub fn assert_same(actual: &str, expected: &str, subject: &str) {
    let lines_only_in = |text: &str, other: &str| {
        let others: BTreeSet<_> = other.lines().collect();
        text.lines().filter(|line| !others.contains(line)).collect::<Vec<_>>().join("\n")
    };
    assert!(
        actual == expected,
        "{subject} differs.\nmissing:\n{}\nunexpected:\n{}",
        lines_only_in(expected, actual),
        lines_only_in(actual, expected)
    );
}

fn range_at(member: &Member, revision: i64) -> Result<Value, String> {
    let all = base64("\0");
    member.try_call("kv/range", json!({"key": all, "range_end": all, "revision": revision}))
}

fn oldest_revision(member: &Member) -> i64 {
    let mut revision = 1;
    while let Err(error) = range_at(member, revision) {
        assert!(error.contains("compacted"), "{error}");
        revision += 1;
    }
    revision
}

/// Lists all keys at each revision, as the difference from the previous one.
fn revisions(member: &Member, oldest: i64, latest: i64) -> Vec<String> {
    let mut lines = Vec::new();
    let mut previous = BTreeSet::new();
    for revision in oldest..=latest {
        let response = range_at(member, revision).expect("a revision of the history");
        let keys: BTreeSet<_> = list(&response["kvs"]).iter().map(key_value).collect();
        lines.extend(previous.difference(&keys).map(|key| format!("at {revision} - {key}")));
        lines.extend(keys.difference(&previous).map(|key| format!("at {revision} + {key}")));
        previous = keys;
    }
    lines
}

fn events(member: &Member, oldest: i64, latest: i64) -> Vec<String> {
    let all = base64("\0");
    let create = json!({"key": all, "range_end": all, "start_revision": oldest, "prev_kv": true});
    let request = json!({"create_request": create}).to_string();
    let mut stream = member.stream("watch", &request).expect("a watch");
    let mut lines = Vec::new();
    let mut revision = 0;
    while revision < latest {
        let message = stream.message().expect("more events");
        assert!(
            message["result"].is_object() && message["result"]["canceled"] != true,
            "{message}"
        );
        for event in list(&message["result"]["events"]) {
            revision = int(&event["kv"]["mod_revision"]);
            let kind = event["type"].as_str().unwrap_or("PUT");
            let previous = int(&event["prev_kv"]["mod_revision"]);
            lines.push(format!("event {kind} {} previous {previous}", key_value(&event["kv"])));
        }
    }
    lines
}

fn leases(member: &Member) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for lease in list(&member.call("lease/leases", json!({}))["leases"]) {
        let lease = member.call("lease/timetolive", json!({"ID": lease["ID"], "keys": true}));
        let id = int(&lease["ID"]);
        let granted = int(&lease["grantedTTL"]);
        let keys: BTreeSet<_> = list(&lease["keys"]).iter().map(escaped).collect();
        assert!(int(&lease["TTL"]) > granted / 2, "a lease has lost its time: {lease}");
        lines.insert(format!("lease {id} ttl {granted} keys {keys:?}"));
    }
    lines
}

fn v2_nodes(node: &Value, lines: &mut Vec<String>) {
    lines.push(format!("v2 {}", v2_node(node)));
    for child in list(&node["nodes"]) {
        v2_nodes(child, lines);
    }
}

fn v2_events(member: &Member, oldest: i64, latest: i64) -> Vec<String> {
    let mut lines = Vec::new();
    let mut index = oldest;
    while index < latest {
        let path = format!("keys/?wait=true&recursive=true&waitIndex={}", index + 1);
        let event = v2_as_root(member, "GET", &path, "");
        index = event["node"]["modifiedIndex"].as_i64().expect("an index");
        let previous = &event["prevNode"]["modifiedIndex"];
        let node = v2_node(&event["node"]);
        lines.push(format!("v2 event {} {node} previous {previous}", event["action"]));
    }
    lines
}

/// Leaves out the remaining TTL. A node with a lease has no fixed expiration time either.
fn v2_node(node: &Value) -> String {
    let is_leased = node["key"].as_str().is_some_and(|key| key.starts_with("/leased/"));
    let mut fields = Vec::new();
    for name in ["key", "dir", "value", "createdIndex", "modifiedIndex", "expiration"] {
        if !node[name].is_null() && !(is_leased && name == "expiration") {
            fields.push(format!("{name}={}", node[name]));
        }
    }
    fields.join(" ")
}

/// Lists each user's roles, and what a login with [`USER_PASSWORD`] permits.
fn users(member: &Member) -> Vec<String> {
    let status = member.call("auth/status", json!({}));
    let revision = int(&status["authRevision"]);
    let mut lines = vec![format!("auth enabled {} revision {revision}", status["enabled"])];
    for name in list(&member.call("auth/user/list", json!({}))["users"]) {
        let user = member.call("auth/user/get", json!({"name": name}));
        let credentials = json!({"name": name, "password": USER_PASSWORD});
        let access = match member.try_call("auth/authenticate", credentials) {
            Ok(login) => format!("reads {:?}", readable_keys(member, &login["token"])),
            Err(error) => {
                assert!(error.contains("password"), "{error}");
                "login refused".to_owned()
            }
        };
        lines.push(format!("user {name} roles {} {access}", json!(list(&user["roles"]))));
    }
    lines
}

fn readable_keys(member: &Member, token: &Value) -> Vec<&'static str> {
    let headers = [("Authorization", token.as_str().expect("a token"))];
    let mut keys = Vec::new();
    for key in ["/app/1/inline", "/app/2/inline", "/app/3/inline", "/last"] {
        let request = json!({"key": base64(key)});
        match crate::http::call(member.client.number, &headers, "kv/range", &request) {
            Ok(_) => keys.push(key),
            Err(error) => assert!(error.contains("permission denied"), "{error}"),
        }
    }
    keys
}

fn roles(member: &Member) -> Vec<String> {
    let mut lines = Vec::new();
    for name in list(&member.call("auth/role/list", json!({}))["roles"]) {
        lines.push(format!("role {name}"));
        for permission in list(&member.call("auth/role/get", json!({"role": name}))["perm"]) {
            let kind = permission["permType"].as_str().unwrap_or("READ");
            let start = escaped(&permission["key"]);
            let end = escaped(&permission["range_end"]);
            lines.push(format!("role {name} {kind} '{start}' to '{end}'"));
        }
    }
    lines
}

fn key_value(pair: &Value) -> String {
    format!(
        "'{}'='{}' created {} modified {} version {} lease {}",
        escaped(&pair["key"]),
        escaped(&pair["value"]),
        int(&pair["create_revision"]),
        int(&pair["mod_revision"]),
        int(&pair["version"]),
        int(&pair["lease"]),
    )
}

fn escaped(field: &Value) -> String {
    bytes(field).escape_ascii().to_string()
}

/// The gateway omits an empty list.
fn list(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}
