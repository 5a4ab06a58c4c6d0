//! The requests that get the largest and the most numerous responses from the fixture.

use prost::Message;
use quorate_proto::etcdserverpb::{request_op::Request as Op, *};
use quorate_proto::method::*;
use quorate_proto::{inspect, v3electionpb as election};

use super::case::{Case, Request, http_case};
use super::fixture::{self, Fixture, LARGE_VALUES, LEASE, SMALL_KEYS, end_of};
use super::requests::LONG_BYTES;
use crate::grpc;

/// The least length of the keys below a prefix `…/small/`, and of the values below `…/large/`.
const SMALL_BYTES: usize = 10 * SMALL_KEYS;
const LARGE_BYTES: usize = LARGE_VALUES * LONG_BYTES;

fn request(label: &str, min_bytes: usize, message: &impl Message) -> Request {
    Request { label: label.to_owned(), message: message.encode_to_vec(), min_bytes }
}

fn below(prefix: &str) -> RangeRequest {
    grpc::range_between(prefix, end_of(prefix))
}

/// A request that changes keys gets those of `copy`.
pub(super) fn of(method: Method, fixture: &Fixture, copy: usize) -> Vec<Request> {
    use {StreamMethod as S, UnaryMethod as U};
    let leader = message!(election::LeaderRequest; name: "/election");
    match method {
        Method::Unary(U::Kv(method)) => kv(method, copy),
        Method::Unary(U::Inspect(method)) => inspect(method, fixture, copy),
        Method::Unary(U::Lease(LeaseMethod::LeaseTimeToLive)) => {
            vec![request(
                "many keys",
                SMALL_BYTES,
                &LeaseTimeToLiveRequest { id: LEASE, keys: true },
            )]
        }
        Method::Unary(U::Election(ElectionMethod::Leader)) | Method::Stream(S::ElectionObserve) => {
            vec![request("a long value", LONG_BYTES, &leader)]
        }
        Method::Stream(S::KvRangeStream) => ranges(),
        Method::Stream(S::Watch) => watches(fixture),
        Method::Stream(S::MaintenanceSnapshot) if copy == 0 => {
            vec![request("all keys", LARGE_BYTES, &())]
        }
        // Their responses do not depend on the keys. Those of users and roles repeat the long names
        // of earlier requests.
        Method::Unary(U::Lease(_) | U::Cluster(_) | U::Maintenance(_) | U::Auth(_))
        | Method::Unary(U::Lock(_) | U::Election(_) | U::Health(_) | U::Mirror(_))
        | Method::Stream(S::LeaseKeepAlive | S::HealthWatch | S::MaintenanceSnapshot) => Vec::new(),
    }
}

fn ranges() -> Vec<Request> {
    vec![
        request("many keys", SMALL_BYTES, &below("/small/")),
        request("long values", LARGE_BYTES, &below("/large/")),
        request("a long value", LONG_BYTES, &grpc::range("/large/0")),
        request("a long key", LONG_BYTES, &below("/long/")),
    ]
}

fn kv(method: KvMethod, copy: usize) -> Vec<Request> {
    let sorted = |prefix| RangeRequest { sort_order: 2, sort_target: 4, ..below(prefix) };
    let read = |prefix| Op::RequestRange(below(prefix));
    let write = || Op::RequestPut(grpc::put("/written", "v"));
    let delete = |name: &str| {
        let prefix = format!("/doomed/{copy}/{name}/");
        DeleteRangeRequest { prev_kv: true, ..grpc::delete_between(&prefix, end_of(&prefix)) }
    };
    match method {
        KvMethod::Range => {
            let mut requests = ranges();
            requests.push(request("many sorted keys", SMALL_BYTES, &sorted("/small/")));
            requests.push(request("sorted values", LARGE_BYTES, &sorted("/large/")));
            requests
        }
        KvMethod::Put => {
            let put = grpc::put("/large/0", vec![b'w'; LONG_BYTES]);
            vec![request("previous value", LONG_BYTES, &PutRequest { prev_kv: true, ..put })]
        }
        KvMethod::DeleteRange => vec![
            request("many keys", SMALL_BYTES, &delete("small")),
            request("long values", LARGE_BYTES, &delete("large")),
        ],
        KvMethod::Txn => vec![
            request("reads many keys", SMALL_BYTES, &grpc::txn([read("/small/")])),
            request("reads long values", LARGE_BYTES, &grpc::txn([read("/large/")])),
            request("writes, many keys", SMALL_BYTES, &grpc::txn([write(), read("/small/")])),
            request("writes, long values", LARGE_BYTES, &grpc::txn([write(), read("/large/")])),
        ],
        KvMethod::Compact => Vec::new(),
    }
}

fn watches(fixture: &Fixture) -> Vec<Request> {
    let mut requests = Vec::new();
    let deletions = [
        ("small", fixture.small_deletions[0], SMALL_BYTES),
        ("large", fixture.large_deletions[0], LARGE_BYTES),
    ];
    for (name, start_revision, min_bytes) in deletions {
        let prefix = format!("/gone/0/{name}/");
        for fragment in [false, true] {
            let watcher = grpc::watcher_between(&prefix, end_of(&prefix));
            let watcher = WatchCreateRequest { start_revision, fragment, prev_kv: true, ..watcher };
            let label = format!("{name} keys, fragment: {fragment}");
            requests.push(request(&label, min_bytes, &grpc::watch(watcher)));
        }
    }
    requests
}

fn inspect(method: InspectMethod, fixture: &Fixture, copy: usize) -> Vec<Request> {
    use {InspectMethod as I, inspect::*};
    let decode = |items| {
        let value = fixture::dense_object(items);
        message!(DecodeRequest; value: value.clone(), previous: value.replace('0', "1"))
    };
    let recover = message!(RecoverRequest; keys: ["/registry/".into()], is_prefix: true);
    let versions = |key: &'static str| message!(RevisionsRequest; prefix: key, is_single_key: true, key_limit: 1_u32);
    let undo = |revision: i64, shown_revision: i64| {
        message!(UndoRequest; revision: revision, shown_revision: shown_revision, limit: 10_000,
            in_steps: true)
    };
    let small = fixture.small_deletions[copy];
    let large = fixture.large_deletions[copy];
    let by_key = Grouping::ByKey as i32;
    let one = |label: &str, message: Vec<u8>| {
        vec![Request { label: label.to_owned(), message, min_bytes: 1 }]
    };
    match method {
        I::Names => vec![
            request(
                "many names",
                100_000,
                &message!(NamesRequest; prefix: "/small/", limit: 10_000),
            ),
            request("a long name", LONG_BYTES, &message!(NamesRequest; prefix: "/long/")),
            request(
                "a search",
                LONG_BYTES,
                &message!(NamesRequest; contains: "kk", prefix: "/long/"),
            ),
            request("details", 1, &message!(NamesRequest; prefix: "/large/", with_details: true)),
            request("values", 1, &message!(NamesRequest; contains: "?", search_values: true)),
        ],
        I::Usage => one("all keys", encode!(UsageRequest; grouping: by_key, limit: 10_000)),
        I::Writes => one(
            "all keys",
            encode!(WritesRequest; grouping: by_key, limit: 10_000, since_revision: 1),
        ),
        I::Leases => one("all leases", encode!(LeasesRequest; limit: 10_000)),
        I::Locks => one("all locks", encode!(LocksRequest; limit: 10_000)),
        I::Decode => vec![
            request("nearly too many items", 1, &decode(30_000)),
            request("the most items", 1, &decode(250_000)),
        ],
        I::Revisions => vec![
            request("all keys", 1, &message!(RevisionsRequest; key_limit: 1_000_u32)),
            request("a long value", LONG_BYTES, &versions("/large/1")),
            request("objects", 1, &versions(fixture::OBJECT_KEY)),
        ],
        I::Deletions => one("objects", Vec::new()),
        I::Recover => vec![
            request("objects", 1, &recover),
            request(
                "raw writes",
                1,
                &RecoverRequest { raw: Some(RawSearch::default()), ..recover },
            ),
        ],
        I::Undo => vec![
            request("preview of many keys", 100_000, &undo(small, 0)),
            request("preview of long values", LONG_BYTES, &undo(large, 0)),
            request("many keys", 1, &undo(small, fixture.revision)),
            request("long values", 1, &undo(large, fixture.revision)),
        ],
        I::BulkWrite => {
            one("preview", encode!(BulkWriteRequest; delete_prefix: "/", limit: 10_000))
        }
        // Their responses do not depend on the keys.
        I::Members | I::Resize | I::FinishUpgrade | I::Activity | I::Backups | I::BackupPeriods => {
            Vec::new()
        }
        I::Clients | I::CloseClient | I::Watches | I::Logout => Vec::new(),
        // Only a range from the backup has keys.
        I::RangeAt => Vec::new(),
    }
}

/// The cases of v2, and of the endpoints for operators.
pub(super) fn without_method(fixture: &Fixture) -> Vec<Case> {
    let escaped_bytes = 6 * LONG_BYTES;
    let watch = format!("/v2/keys/escaped?wait=true&waitIndex={}", fixture.escaped);
    let form = |character: &str| format!("value={}", character.repeat(LONG_BYTES));
    let list = format!(r#"{{"peerURLs":[{}""],"roles":[]}}"#, r#""","#.repeat(400_000));
    let cases = [
        ("GET", "/v2/keys/small?recursive=true", String::new(), SMALL_BYTES),
        ("GET", "/v2/keys/large", String::new(), LARGE_BYTES),
        ("GET", "/v2/keys/escaped?quorum=true", String::new(), escaped_bytes),
        ("GET", &watch, String::new(), 2 * escaped_bytes),
        ("PUT", "/v2/keys/v2/plain", form("v"), LONG_BYTES),
        ("PUT", "/v2/keys/v2/escaped", form("%01"), escaped_bytes),
        ("PUT", "/v2/keys/v2/escaped", form("<"), 2 * escaped_bytes),
        ("PUT", "/v2/keys/v2/escaped?refresh=true&ttl=86400", String::new(), 2 * escaped_bytes),
        ("PUT", "/v2/keys/v2/escaped?prevValue=other", "value=v".to_owned(), 0),
        ("POST", "/v2/keys/v2/queue", form("v"), LONG_BYTES),
        ("DELETE", "/v2/keys/v2/escaped", String::new(), escaped_bytes),
        ("DELETE", "/v2/keys/v2?recursive=true", String::new(), 1),
        ("PUT", "/v2/keys/v2/parameters", "a=&".repeat(LONG_BYTES), 0),
        ("POST", "/v2/members", list.clone(), 0),
        ("PUT", "/v2/auth/users/user", list.clone(), 0),
        ("PUT", "/v2/auth/roles/role", list, 0),
        ("GET", "/v2/members", String::new(), 1),
        ("GET", "/v2/machines", String::new(), 1),
        ("GET", "/v2/stats/store", String::new(), 1),
        ("GET", "/metrics", String::new(), 100_000),
        ("GET", "/health", String::new(), 1),
        ("GET", "/readyz", String::new(), 1),
        ("GET", "/version", String::new(), 1),
        ("GET", "/diagnosis", String::new(), 0),
        ("GET", "/debug/vars", String::new(), 0),
        ("GET", "/ui/", String::new(), 1),
        ("PUT", "/config/local/log", form("v"), 0),
    ];
    cases.map(|(verb, path, body, min_bytes)| http_case(verb, path, &body, min_bytes)).into()
}
