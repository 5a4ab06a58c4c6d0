//! Checks the metadata of every v3 call.
//!
//! Source: docs/spec/v3-api.md §1.3, §2.13.

use http::HeaderMap;
use tonic::Status;

use super::status;
use quorate_node::Node;

/// Status calls, which are answered even while this member's state is not trusted.
const ALWAYS: [&str; 2] = [
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.v1.Health/Check",
];

/// Calls answered by a learner. [`super::kv`] refuses ranges that are not serializable.
const LEARNERS: [&str; 3] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Snapshot",
];

/// Calls of the Inspect service are answered by a learner, too. These need no state that is trusted.
const INSPECT: &str = "/quorate.Inspect/";
const INSPECT_ALWAYS: [&str; 4] = ["Members", "Clients", "CloseClient", "Watches"];

/// Beginnings of the paths of calls that read keys. `Names` has a check of its own.
const READERS: [&str; 10] = [
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/Snapshot",
    "/quorate.Inspect/History",
    "/quorate.Inspect/Undo",
    "/quorate.Inspect/Usage",
    "/quorate.Inspect/Writes",
    "/etcdserverpb.KV/",
    "/etcdserverpb.Watch/",
    "/v3lockpb.Lock/",
    "/v3electionpb.Election/",
];

/// Metadata key. If it is `true`, the call ends when there is no leader.
const NEEDS_LEADER: &str = "hasleader";

/// Whether a call must end when there is no leader.
pub(super) fn needs_leader(headers: &HeaderMap) -> bool {
    headers
        .get(NEEDS_LEADER)
        .is_some_and(|value| value == "true")
}

/// Checks a call's method and metadata.
pub(super) fn check<'a>(
    path: &str,
    header: impl Fn(&str) -> Option<&'a [u8]>,
    node: &Node,
) -> Result<(), Status> {
    if node.is_learner() && !LEARNERS.contains(&path) && !path.starts_with(INSPECT) {
        return Err(status::not_for_learner());
    }
    if let Err(why) = node.admit()
        && !ALWAYS.contains(&path)
        && !path
            .strip_prefix(INSPECT)
            .is_some_and(|method| INSPECT_ALWAYS.contains(&method))
    {
        return Err(status::unavailable(why));
    }
    if let Err(why) = node.admit_reader()
        && READERS.iter().any(|service| path.starts_with(service))
    {
        return Err(status::unavailable(why));
    }
    if header("client-api-version").is_some_and(|version| std::str::from_utf8(version).is_err()) {
        let why = "etcdserver: invalid client api version";
        return Err(Status::invalid_argument(why));
    }
    if header(NEEDS_LEADER) == Some(b"true") && node.status().leader.is_none() {
        return Err(status::no_leader());
    }
    Ok(())
}
