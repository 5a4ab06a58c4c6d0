//! The kinds of attack, each with the requests that cost a member most.

use std::ops::Range;

use prost::Message;
use quorate_proto::Unary;
use quorate_proto::etcdserverpb::{request_op::Request as Op, *};
use quorate_proto::method::{Method, StreamMethod};

use super::calls::Until::{Answered, Connected, Sent, Unfinished};
use super::calls::{Burst, Call};
use super::methods::{Generator, LEASES};
use crate::grpc;

/// The connections on which an attacker sends nothing.
const SILENT_CONNECTIONS: usize = 32;
/// The keys that a mass deletion removes at once.
const KEYS_PER_DELETION: u32 = 10_000;
/// Long keys and deep directories have this many prefixes, so that one write can delete a prefix.
const PREFIXES: u32 = 16;

/// A kind of hostile traffic, with its name.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Attack(&'static str);

type Plan = fn(&mut Generator) -> Vec<Burst>;

/// The name of each attack, its preparation, and the part that is repeated.
const ATTACKS: [(&str, Option<Plan>, Plan); 16] = [
    ("methods", Some(named_leases), all_methods),
    ("v2", None, all_of_v2),
    ("long-keys", None, long_keys),
    ("directories", None, deep_directories),
    ("empty-deletions", None, empty_deletions),
    ("txns", Some(named_leases), nested_txns),
    ("old-revisions", Some(wide_txns), old_revisions),
    ("watches", Some(filtered_watches), wide_txns),
    ("unread", Some(long_values), unread_responses),
    ("unfinished", None, unfinished_requests),
    ("idle", None, idle_connections),
    ("passwords", None, wrong_passwords),
    ("locks", Some(named_leases), leases_and_locks),
    ("sorts", None, sorted_ranges),
    ("deletion", Some(refill), mass_deletion),
    ("compaction", Some(delete_large_keys), compaction),
];

impl Attack {
    fn all() -> impl Iterator<Item = Self> {
        ATTACKS.iter().map(|(name, ..)| Self(name))
    }

    fn plans(self) -> (Option<Plan>, Plan) {
        let row = ATTACKS.into_iter().find(|(name, ..)| *name == self.0);
        let (_, preparation, repetition) = row.expect("the name of an attack");
        (preparation, repetition)
    }
}

impl Generator {
    pub(super) fn preparation(&mut self, attack: Attack) -> Vec<Burst> {
        attack.plans().0.map_or_else(Vec::new, |plan| plan(self))
    }

    pub(super) fn bursts(&mut self, attack: Attack) -> Vec<Burst> {
        attack.plans().1(self)
    }

    pub(super) fn mix(&mut self) -> Vec<Attack> {
        // Most writes of a full store are refused cheaply, so make room more often.
        let mut attacks: Vec<_> = Attack::all().chain([Attack("compaction"); 3]).collect();
        self.rng.shuffle(&mut attacks);
        // End with buffers and connections that stay open while a test measures the member.
        attacks.extend([Attack("unread"), Attack("idle")]);
        attacks
    }

    /// Makes `count` random requests for each method with one of these names.
    fn calls_of(&mut self, names: &[&str], count: usize) -> Vec<Call> {
        let mut methods = Method::ALL.repeat(count);
        methods.retain(|method| names.contains(&method.name()));
        let calls = methods.into_iter().flat_map(|method| self.calls(method));
        calls.collect()
    }
}

fn all_methods(generator: &mut Generator) -> Vec<Burst> {
    let mut calls = Method::ALL.map(|method| generator.calls(method)).concat();
    generator.rng.shuffle(&mut calls);
    vec![Burst(Answered, calls)]
}

fn all_of_v2(generator: &mut Generator) -> Vec<Burst> {
    // JSON needs six bytes for each control character.
    let form = format!("ttl=2&value={}", "%01".repeat(generator.value().len()));
    let writes = [
        v2("PUT keys/v2/key", &form),
        v2("PUT keys/v2/key?prevExist=true", &form),
        v2("POST keys/v2/queue", &form),
    ];
    let others = [
        "GET keys/v2?wait=true&recursive=true",
        "GET keys/?wait=true&recursive=true&waitIndex=1",
        "GET keys/?recursive=true&sorted=true&quorum=true",
        "HEAD keys/v2/key",
        "PUT keys/v2/key?refresh=true&ttl=1",
        "PUT keys/v2/directory?dir=true&ttl=1",
        "DELETE keys/v2/key?prevIndex=1",
        "DELETE keys/v2/queue?recursive=true",
        "GET members",
        "POST members",
        "GET stats/self",
        "GET stats/store",
        "GET stats/leader",
        "GET auth/roles",
    ];
    let calls = others.map(|line| v2(line, "")).into_iter().chain(writes);
    answered(calls.cycle().take(64))
}

fn long_keys(generator: &mut Generator) -> Vec<Burst> {
    answered((0..2 * PREFIXES).map(|number| {
        let prefix = format!("/long/{:x}/", number % PREFIXES);
        puts((0..128).map(|_| prefix.clone() + &generator.text(4_000)))
    }))
}

fn deep_directories(generator: &mut Generator) -> Vec<Burst> {
    answered((0..4 * PREFIXES).map(|number| {
        let (prefix, path) = (number % PREFIXES, generator.text(3_800) + &"/a".repeat(120));
        v2(&format!("PUT keys/deep{prefix}/{path}"), "dir=true")
    }))
}

fn empty_deletions(generator: &mut Generator) -> Vec<Burst> {
    answered(vec![unary(grpc::delete(generator.text(1_400_000))); 16])
}

fn nested_txns(generator: &mut Generator) -> Vec<Burst> {
    let calls = generator.calls_of(&["Txn"], 4);
    answered(calls.into_iter().cycle().take(32))
}

fn wide_txns(_: &mut Generator) -> Vec<Burst> {
    answered(vec![puts((0..128).map(|number| format!("/x{number}"))); 32])
}

fn old_revisions(generator: &mut Generator) -> Vec<Burst> {
    answered((0..24).map(|_| {
        // A range visits the keys of later revisions, too.
        let end = small_key(1_000 << generator.rng.u32(..8));
        let range = message!(RangeRequest; key: small_key(0), range_end: end, count_only: true,
            revision: generator.compacted);
        let mut ops = vec![Op::RequestRange(range); 1 << generator.rng.u32(..4)];
        // The write moves the reads to the apply thread.
        ops.push(Op::RequestPut(grpc::put("/x0", "")));
        unary(grpc::txn(ops))
    }))
}

/// Each watch has another range, which contains all keys of [`wide_txns`].
fn filtered_watches(_: &mut Generator) -> Vec<Burst> {
    let messages = (0..9_999).flat_map(|number| {
        let watch = message!(WatchCreateRequest; key: format!("/w{number}"),
            range_end: format!("/y{number}"),
            filters: [watch_create_request::FilterType::Noput.into()]);
        grpc::framed(&grpc::watch(watch).encode_to_vec())
    });
    let method = Method::Stream(StreamMethod::Watch);
    answered([Call::Grpc(method, messages.collect())])
}

fn long_values(generator: &mut Generator) -> Vec<Burst> {
    let put = |number| grpc::put(format!("/long/{number}/"), generator.text(1 << 20));
    answered((0..8).map(put).map(unary))
}

fn unread_responses(generator: &mut Generator) -> Vec<Burst> {
    let mut calls = generator.calls_of(&["Range", "RangeStream", "Watch", "Snapshot"], 8);
    let values = message!(RangeRequest; key: "/long/", range_end: "/long0", limit: 1_000);
    calls.extend(vec![unary(grpc::txn([Op::RequestRange(values)])); 32]);
    for query in ["", "&wait=true&stream=true"].repeat(4) {
        calls.push(v2(&format!("GET keys/?recursive=true{query}"), ""));
    }
    let events = generator.calls_of(&["Put"], 4);
    vec![Burst(Sent, calls), Burst(Answered, events)]
}

fn unfinished_requests(generator: &mut Generator) -> Vec<Burst> {
    let value = generator.text(1_000_000);
    let json = format!(r#"{{"value": "{value}"}}"#);
    let mut calls = vec![v2("PUT keys/key", &format!("value={value}")); 8];
    calls.extend(vec![Call::Http("POST /v3/kv/put".into(), json.into()); 8]);
    calls.extend(vec![unary(grpc::put("key", value)); 32]);
    generator.rng.shuffle(&mut calls);
    // Sometimes stay below the member's limit, so that the other attacks are still served.
    calls.truncate(48 >> generator.rng.u32(..4));
    vec![Burst(Unfinished, calls)]
}

fn idle_connections(generator: &mut Generator) -> Vec<Burst> {
    let call = v2("GET keys/key", "");
    let idle = vec![call.clone(); generator.rng.usize(50..500)];
    let silent = vec![call; SILENT_CONNECTIONS];
    vec![Burst(Connected, silent), Burst(Sent, idle)]
}

fn wrong_passwords(generator: &mut Generator) -> Vec<Burst> {
    let calls = generator.calls_of(&["Authenticate"], 16);
    // The path is also the password, so the member cannot cache the result.
    let guesses = (0..16).map(|_| v2(&format!("GET auth/users/{}", generator.text(16)), ""));
    answered(guesses.chain(calls))
}

fn named_leases(_: &mut Generator) -> Vec<Burst> {
    answered((1..=LEASES).map(|id| unary(LeaseGrantRequest { id, ttl: 20 })))
}

fn leases_and_locks(generator: &mut Generator) -> Vec<Burst> {
    let mut calls = generator.calls_of(&["Lock", "Campaign", "Observe", "LeaseKeepAlive"], 8);
    calls.extend(generator.calls_of(&["LeaseRevoke", "LeaseLeases"], 2));
    calls.extend(vec![unary(LeaseGrantRequest { id: 0, ttl: 2 }); 400]);
    answered(calls)
}

fn sorted_ranges(generator: &mut Generator) -> Vec<Burst> {
    answered((0..16).map(|_| {
        let range = message!(RangeRequest; key: "\0", range_end: "\0",
            sort_order: range_request::SortOrder::Descend, sort_target: generator.rng.i32(0..5),
            limit: generator.rng.i64(0..4));
        unary(range)
    }))
}

/// Replaces the keys that earlier deletions of a mix have removed.
fn refill(generator: &mut Generator) -> Vec<Burst> {
    let first = generator.keys;
    generator.keys = first.max(3 * KEYS_PER_DELETION);
    vec![small_keys(first..generator.keys)]
}

fn mass_deletion(generator: &mut Generator) -> Vec<Burst> {
    let end = small_key(generator.keys);
    generator.keys = generator.keys.saturating_sub(KEYS_PER_DELETION);
    let delete = message!(DeleteRangeRequest; key: small_key(generator.keys), range_end: end);
    answered([unary(delete)])
}

fn delete_large_keys(_: &mut Generator) -> Vec<Burst> {
    answered((0..PREFIXES).flat_map(|prefix| {
        let keys = message!(DeleteRangeRequest; key: format!("/long/{prefix:x}/"),
            range_end: format!("/long/{prefix:x}0"));
        let directory = format!("DELETE keys/deep{prefix}?recursive=true");
        [unary(keys), v2(&directory, "")]
    }))
}

fn compaction(generator: &mut Generator) -> Vec<Burst> {
    generator.compacted = generator.revision;
    let mut bursts = answered([unary(grpc::compaction(generator.revision))]);
    bursts.extend(wide_txns(generator));
    bursts
}

pub(super) fn small_keys(numbers: Range<u32>) -> Burst {
    let txn = |first| puts((first..first + 125).map(small_key));
    Burst(Answered, numbers.step_by(125).map(txn).collect())
}

fn small_key(number: u32) -> String {
    format!("/small/{number:08}")
}

fn answered(calls: impl IntoIterator<Item = Call>) -> Vec<Burst> {
    vec![Burst(Answered, calls.into_iter().collect())]
}

fn puts(keys: impl Iterator<Item = String>) -> Call {
    let ops = keys.map(|key| Op::RequestPut(grpc::put(key, "value")));
    unary(grpc::txn(ops))
}

fn unary<T: Unary>(request: T) -> Call {
    let method = Method::find(T::PATH).expect("every path has a method");
    Call::Grpc(method, grpc::framed(&request.encode_to_vec()).into())
}

/// `line` is a verb, and a path below `/v2/`.
fn v2(line: &str, form: &str) -> Call {
    Call::Http(line.replacen(' ', " /v2/", 1), form.to_owned().into())
}
