//! Answers the v2 listings of both clusters.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Value, json};

/// The cluster id of etcd.
pub(super) const CLUSTER_ID: u64 = 0xe7cd;

/// A v2 key or directory.
pub(super) struct V2Entry {
    /// `None` for a directory.
    pub(super) value: Option<Bytes>,
    pub(super) created: u64,
    pub(super) modified: u64,
    pub(super) expires_at: Option<u64>,
}

/// All v2 nodes of a cluster.
pub(super) struct Listing {
    pub(super) index: u64,
    pub(super) entries: BTreeMap<String, V2Entry>,
}

impl Listing {
    /// The paths and values of the nodes without a TTL.
    pub(super) fn permanent(&self) -> BTreeMap<&str, Option<&Bytes>> {
        let entries = self.entries.iter().filter(|(_, entry)| entry.expires_at.is_none());
        entries.map(|(path, entry)| (&**path, entry.value.as_ref())).collect()
    }

    /// Answers a GET below `/v2/keys`.
    pub(super) fn get(&self, uri: &http::Uri, now: u64) -> http::Response<Bytes> {
        let path = uri.path()["/v2/keys".len()..].trim_end_matches('/').replace("%5F", "_");
        let is_recursive = uri.query().is_some_and(|query| query.contains("recursive=true"));
        let mut response = if path.is_empty() || self.entries.contains_key(&path) {
            let depth = if is_recursive { usize::MAX } else { 1 };
            respond(200, &json!({"node": self.render(&path, depth, now)}))
        } else {
            respond(404, &json!({"errorCode": 100}))
        };
        let cluster_id = format!("{CLUSTER_ID:x}").parse().expect("ASCII");
        response.headers_mut().insert("x-etcd-cluster-id", cluster_id);
        response.headers_mut().insert("x-etcd-index", self.index.into());
        response
    }

    fn render(&self, path: &str, depth: usize, now: u64) -> Value {
        let mut node = json!({"key": path, "dir": true});
        if let Some(entry) = self.entries.get(path) {
            node["createdIndex"] = entry.created.into();
            node["modifiedIndex"] = entry.modified.into();
            node["dir"] = entry.value.is_none().into();
            if let Some(value) = &entry.value {
                node["value"] = String::from_utf8_lossy(value).into();
            }
            if let Some(expires_at) = entry.expires_at {
                node["ttl"] = expires_at.saturating_sub(now).div_ceil(1_000).into();
                node["expiration"] = "some time".into();
            }
        }
        let is_listed = |child: &&String| {
            let (parent, name) = child.rsplit_once('/').expect("a path");
            depth > 0 && parent == path && !name.starts_with('_')
        };
        let children = self.entries.keys().filter(is_listed);
        let children: Vec<_> = children.map(|child| self.render(child, depth - 1, now)).collect();
        if !children.is_empty() {
            node["nodes"] = children.into();
        }
        node
    }
}

pub(super) fn respond(status: u16, operation: &Value) -> http::Response<Bytes> {
    let response = http::Response::builder().status(status);
    response.body(operation.to_string().into()).expect("a valid status")
}
