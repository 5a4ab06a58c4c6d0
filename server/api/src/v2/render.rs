//! Encodes nodes and events as JSON.
//!
//! Source: docs/spec/v2-api.md §1.2.

use quorate_store::auth::OwnedRights;
use quorate_store::tree::{Event, EventNode, FileOrDir};
use quorate_store::{
    Action, ClusterTime, Deadline, KeyRange, Revision, UnixMs, ValueError, Values,
};

use crate::web::json;

/// Writes nested nodes as they are opened and closed.
#[derive(Clone, Debug)]
pub(super) struct Nodes {
    /// Used to compute the remaining TTLs.
    now: ClusterTime,
    /// Rights that decide which values are shown below the first node; `None` shows all.
    child_rights: Option<OwnedRights>,
    open: Vec<Open>,
}

#[derive(Clone, Debug)]
struct Open {
    has_children: bool,
    modified: Revision,
    created: Revision,
}

impl Nodes {
    pub(super) fn new(now: ClusterTime, child_rights: Option<OwnedRights>) -> Self {
        Self { now, child_rights, open: Vec::new() }
    }

    /// Begins a node inside the current one.
    pub(super) fn open(
        &mut self,
        out: &mut Vec<u8>,
        path: &[u8],
        found: FileOrDir<'_>,
        values: &dyn Values,
    ) -> Result<(), ValueError> {
        // The first child opens the array, since etcd omits `nodes` for an empty directory.
        if let Some(parent) = self.open.last_mut() {
            let separator: &[u8] = if parent.has_children { b"," } else { b",\"nodes\":[" };
            out.extend_from_slice(separator);
            parent.has_children = true;
        }
        let (modified, created) = match found {
            FileOrDir::File(version) => {
                // The requested node has already been checked. A child that the user may not read
                // is listed without its value.
                let is_requested_node = self.open.is_empty();
                let key = || KeyRange::point(path.to_vec().into());
                let is_readable = is_requested_node
                    || self
                        .child_rights
                        .as_ref()
                        .is_none_or(|rights| rights.get().may_read(&key()));
                let value = is_readable.then(|| version.read(path, values)).transpose()?;
                let expiry = self.expiry(version.expiry().deadline());
                fields(out, path, value.as_deref(), false, expiry);
                (version.revision(), version.create())
            }
            FileOrDir::Dir(image) => {
                fields(out, path, None, true, self.expiry(image.deadline));
                (image.modified, image.created)
            }
        };
        // etcd writes the indexes after the children, so they are kept until `close`.
        self.open.push(Open { has_children: false, modified, created });
        Ok(())
    }

    /// Ends the current node.
    pub(super) fn close(&mut self, out: &mut Vec<u8>) {
        let node = self.open.pop().expect("a walk closes what it opened");
        if node.has_children {
            out.push(b']');
        }
        indexes(out, node.modified, node.created);
    }

    fn expiry(&self, deadline: Option<&Deadline>) -> Option<(UnixMs, i64)> {
        deadline.map(|deadline| {
            let left_ms = i128::from(deadline.at.0) - i128::from(self.now.0);
            (deadline.expiration, json::seconds(left_ms))
        })
    }
}

/// Appends an event, without a newline. `siblings` is the number of further events with the same
/// index that match the watch.
pub(super) fn event(out: &mut Vec<u8>, event: &Event, siblings: usize) {
    out.extend_from_slice(b"{\"action\":");
    json::string(out, action_name(event.action).as_bytes());
    out.extend_from_slice(b",\"node\":");
    let left = |deadline: &Deadline| (deadline.expiration, json::seconds(event.left_ms(deadline)));
    event_node(out, &event.node, event.node.deadline.as_ref().map(left));
    if let Some(previous) = &event.previous {
        out.extend_from_slice(b",\"prevNode\":");
        // The key expired by cluster time, so the remaining TTL is 0, even if the wall clocks
        // differ.
        let has_expired = event.action == Action::Expire;
        let expiry = previous
            .deadline
            .as_ref()
            .map(|deadline| if has_expired { (deadline.expiration, 0) } else { left(deadline) });
        event_node(out, previous, expiry);
    }
    if siblings > 0 {
        out.extend_from_slice(b",\"siblings\":");
        json::number(out, siblings);
    }
    out.push(b'}');
}

/// Returns v2's name of an action.
pub(super) fn action_name(action: Action) -> &'static str {
    match action {
        Action::Set => "set",
        Action::Create => "create",
        Action::Update => "update",
        Action::CompareAndSwap => "compareAndSwap",
        Action::Delete => "delete",
        Action::CompareAndDelete => "compareAndDelete",
        Action::Expire => "expire",
    }
}

fn event_node(out: &mut Vec<u8>, node: &EventNode, expiry: Option<(UnixMs, i64)>) {
    fields(out, &node.path, node.value.as_deref(), node.dir, expiry);
    indexes(out, node.modified, node.created);
}

/// Begins an object with the fields that come before `nodes`.
fn fields(
    out: &mut Vec<u8>,
    path: &[u8],
    value: Option<&[u8]>,
    dir: bool,
    expiry: Option<(UnixMs, i64)>,
) {
    let mut separator = b'{';
    let mut field = |out: &mut Vec<u8>, name: &str| {
        out.push(separator);
        separator = b',';
        out.extend_from_slice(name.as_bytes());
    };
    // The root has no `key` field.
    if !path.is_empty() {
        field(out, "\"key\":");
        json::string(out, path);
    }
    if let Some(value) = value {
        field(out, "\"value\":");
        json::string(out, value);
    }
    if dir {
        field(out, "\"dir\":true");
    }
    if let Some((expiration, ttl)) = expiry {
        field(out, "\"expiration\":\"");
        out.extend_from_slice(json::rfc3339(expiration).as_bytes());
        out.push(b'"');
        // etcd omits a TTL of zero.
        if ttl != 0 {
            field(out, "\"ttl\":");
            json::number(out, ttl);
        }
    }
}

/// Ends an object with its indexes. The root has none.
fn indexes(out: &mut Vec<u8>, modified: Revision, created: Revision) {
    if modified > Revision::ZERO {
        out.extend_from_slice(b",\"modifiedIndex\":");
        json::number(out, modified);
        out.extend_from_slice(b",\"createdIndex\":");
        json::number(out, created);
    }
    out.push(b'}');
}
