//! The measured operations, with their numbers of clients.

use prost::Message;
use quorate_load::{DIGITS, FILLER, Spread, Template};
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, RangeRequest, TxnRequest};

use quorate_testkit::grpc;

/// The clients of most cases, which also fill a server.
pub(super) const HUNDRED: Spread = Spread::single_clients(100);
/// Keys that are written and read, in each API version.
pub(super) const KEYS: u32 = 100_000;
pub(super) const VALUE_BYTES: usize = 256;
/// Keys in a listing.
const LISTED: u32 = 1_000;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// The servers that measure a case. Cases of one set share their data.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Set {
    V3,
    V2,
    Lease,
    /// Three-member clusters.
    Three,
    /// The same with slow syncs.
    Slow,
    /// Only Quorate, with a thread for clients: its main thread then only runs Raft.
    Raft,
}

/// A measured operation.
pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) set: Set,
    pub(super) spread: Spread,
    /// Request templates with their weights.
    pub(super) templates: fn() -> Vec<(u32, Template)>,
}

const fn case(
    name: &'static str,
    about: &'static str,
    set: Set,
    spread: Spread,
    templates: fn() -> Vec<(u32, Template)>,
) -> Case {
    Case { name, about, set, spread, templates }
}

const ONE: Spread = Spread::single_clients(1);
const THOUSAND: Spread = Spread { connections: 100, clients: 10 };

/// Cases of one set are adjacent.
#[rustfmt::skip]
pub(super) const CASES: &[Case] = &[
    case("put-1", "put, 1 client", Set::V3, ONE, || one(put())),
    case("put-100", "put, 100 clients", Set::V3, HUNDRED, || one(put())),
    case("put-1000", "put, 1,000 clients on 100 connections", Set::V3, THOUSAND, || one(put())),
    case("range", "range of one key, linearizable", Set::V3, HUNDRED, || one(range(false))),
    case("srange", "range of one key, serializable", Set::V3, HUNDRED, || one(range(true))),
    case("list", "range of 1,000 keys", Set::V3, HUNDRED, || one(list())),
    case("txn", "txn: compare, put", Set::V3, HUNDRED, || one(txn())),
    case("mixed", "4 ranges of one key to 1 put", Set::V3, HUNDRED, || vec![(4, range(false)), (1, put())]),
    case("v2-put", "v2 put", Set::V2, HUNDRED, || one(v2_put())),
    case("v2-get", "v2 get", Set::V2, HUNDRED, || one(v2_get(""))),
    case("v2-quorum", "v2 get with quorum=true", Set::V2, HUNDRED, || one(v2_get("?quorum=true"))),
    case("lease", "lease grant", Set::Lease, HUNDRED, || one(grant())),
    case("three-put-1", "3 members: put, 1 client", Set::Three, ONE, || one(put())),
    case("three-put-100", "3 members: put, 100 clients", Set::Three, HUNDRED, || one(put())),
    case("three-range", "3 members: range of one key, linearizable", Set::Three, HUNDRED, || one(range(false))),
    case("slow-put-1", "3 members, syncs take 2 ms longer: put, 1 client", Set::Slow, ONE, || one(put())),
    case("slow-put-100", "3 members, syncs take 2 ms longer: put, 100 clients", Set::Slow, HUNDRED, || one(put())),
    case("raft-put", "put, 1,000 clients, Raft on its own thread", Set::Raft, THOUSAND, || one(put())),
    case("raft-range", "range of one key, 1,000 clients, Raft on its own thread", Set::Raft, THOUSAND, || one(range(false))),
];

fn one(template: Template) -> Vec<(u32, Template)> {
    vec![(1, template)]
}

/// The key of a template, 24 bytes. Each request fills in its number.
pub(super) fn key() -> String {
    format!("/bench/{DIGITS}")
}

pub(super) fn put() -> Template {
    put_of(vec![b'v'; VALUE_BYTES])
}

/// Puts of random values.
pub(super) fn put_random(value_bytes: usize) -> Template {
    put_of(vec![FILLER; value_bytes])
}

/// Puts of text that all values share, with a tenth of random bytes, as for ids and times.
pub(super) fn put_object(value_bytes: usize) -> Template {
    let field = |number| {
        let name =
            format!("\"f:spec.containers.env.{number:03}\":{{\"f:name\":{{}},\"f:value\":{{}}}},");
        [name.repeat(3).as_bytes(), &[FILLER; 18]].concat()
    };
    put_of((0..).flat_map(field).take(value_bytes).collect())
}

pub(super) fn put_of(value: Vec<u8>) -> Template {
    let message = grpc::put(key(), value).encode_to_vec();
    Template::grpc("/etcdserverpb.KV/Put", &message, 2)
}

/// A range of one existing key.
pub(super) fn range(serializable: bool) -> Template {
    let message = RangeRequest { serializable, ..grpc::range(key()) };
    Template::grpc(RANGE, &message.encode_to_vec(), VALUE_BYTES)
}

/// A range of the first keys, all of which must exist.
pub(super) fn list() -> Template {
    let name = |number: u32| format!("/bench/{number:017}").into_bytes();
    let message = grpc::range_between(name(0), name(LISTED));
    let min_bytes = LISTED as usize * VALUE_BYTES;
    Template::grpc(RANGE, &message.encode_to_vec(), min_bytes)
}

/// A put on the condition that the key exists.
fn txn() -> Template {
    let put = grpc::put(key(), vec![b'v'; VALUE_BYTES]);
    let compare = grpc::compare(key(), CompareResult::Greater, TargetUnion::CreateRevision(0));
    let message = TxnRequest { compare: vec![compare], ..grpc::txn([Request::RequestPut(put)]) };
    Template::grpc("/etcdserverpb.KV/Txn", &message.encode_to_vec(), 0)
}

fn grant() -> Template {
    let message = LeaseGrantRequest { ttl: 3600, id: 0 }.encode_to_vec();
    Template::grpc("/etcdserverpb.Lease/LeaseGrant", &message, 8)
}

pub(super) fn v2_put() -> Template {
    let form = format!("value={}", "v".repeat(VALUE_BYTES));
    Template::http("PUT", &format!("/v2/keys{}", key()), &form, VALUE_BYTES)
}

fn v2_get(query: &str) -> Template {
    Template::http("GET", &format!("/v2/keys{}{query}", key()), "", VALUE_BYTES)
}
