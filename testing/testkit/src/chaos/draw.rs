//! Draws the clients' requests from the seed.
//!
//! Every value is written by one request only, so that the checker can identify an unanswered write
//! by it.

use bytes::Bytes;
use fastrand::Rng;
use quorate_model::history::{Outcome, Request};
use quorate_store::command::{
    Blob, Compare, DeleteRange, Op, Operand, Operation, Put, Range, Relation, Txn,
};
use quorate_store::{KeyRange, tree};

use super::shared::{PREFIX, PREFIX_END, Shared};

/// Few keys, so that clients conflict.
const KEYS: usize = 10;
/// Directories that v2 clients create and delete.
pub(super) const DIRECTORIES: &str = "/chaos/dirs";
/// A directory that is only deleted recursively.
const TREE: &str = "/chaos/dirs/tree";
/// Files and other directories.
const NODES: usize = 3;
/// One TTL that exceeds a round, and one that does not.
const TTLS_S: [i64; 2] = [60, 2];

/// State of one client's draws.
pub(super) struct Drawn {
    name: String,
    values: u64,
    leases: Vec<(i64, i64)>,
    longest_value: usize,
}

impl Drawn {
    pub(super) fn new(name: &str, longest_value: usize) -> Self {
        Self { name: name.to_owned(), values: 0, leases: Vec::new(), longest_value }
    }

    fn value(&mut self) -> Blob {
        self.long_value(0)
    }

    fn long_value(&mut self, padding: usize) -> Blob {
        self.values += 1;
        let value = format!("{}-{}{}", self.name, self.values, "x".repeat(padding));
        Blob::new(value.into())
    }

    /// Sometimes a write of a long value, if enabled: these fill segments, which triggers
    /// checkpoints.
    fn long_write(&mut self, rng: &mut Rng) -> Option<(String, Blob)> {
        let is_long = self.longest_value > 0 && rng.u8(..4) == 0;
        is_long.then(|| {
            let key = format!("{PREFIX}long{}", rng.usize(..KEYS));
            (key, self.long_value(rng.usize(..self.longest_value)))
        })
    }

    /// Records granted leases, and forgets ended ones.
    pub(super) fn learn(&mut self, request: &Request, outcome: &Outcome) {
        match (request, outcome) {
            (Request::Command(Operation::LeaseGrant { id, ttl_s }), Outcome::Ok(_)) => {
                self.leases.push((*id, *ttl_s));
            }
            (Request::Command(Operation::LeaseRevoke { id: lease }), _)
            | (Request::KeepAlive { lease, .. }, Outcome::NotDone(_)) => {
                self.leases.retain(|(known, _)| known != lease);
            }
            _ => {}
        }
    }
}

fn key(rng: &mut Rng) -> String {
    format!("{PREFIX}k{}", rng.usize(..KEYS))
}

/// A put that returns the previous value.
pub(super) fn put(key: &str, value: Blob, lease: i64) -> Put {
    Put {
        key: key.to_owned().into(),
        value,
        lease,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
    }
}

/// A put of a short value, as a request.
pub(super) fn put_text(key: &str, value: String) -> Request {
    Request::Command(Operation::Put(put(key, Blob::new(value.into()), 0)))
}

fn point(key: &str) -> KeyRange {
    KeyRange::point(key.to_owned().into())
}

/// A delete that returns the previous value.
pub(super) fn delete(key: &str) -> DeleteRange {
    let range = point(key);
    DeleteRange { range, prev_kv: true }
}

/// A read of the short values at a revision; 0 for the latest.
fn all(revision: i64) -> Range {
    let range = KeyRange::from_parts("/chaos/k".into(), "/chaos/l".into());
    Range { revision, ..Range::all(range) }
}

/// A v3 read of all keys of the test.
pub(super) fn read_all(is_local: bool) -> Request {
    let range = Range::all(KeyRange::from_parts(PREFIX.into(), PREFIX_END.into()));
    Request::Range { range, is_local }
}

/// A v2 read of all keys and directories of the test.
pub(super) fn list_all(is_local: bool) -> Request {
    let path = PREFIX.trim_end_matches('/').into();
    Request::List { path, is_local }
}

pub(super) fn v3(drawn: &mut Drawn, shared: &Shared, rng: &mut Rng) -> Request {
    if let Some((key, value)) = drawn.long_write(rng) {
        return Request::Command(Operation::Put(put(&key, value, 0)));
    }
    let (key, now) = (key(rng), all(0));
    match rng.u8(..100) {
        0..25 => {
            let lease = rng.choice(&drawn.leases).map_or(0, |(lease, _)| *lease);
            let lease = if rng.bool() { lease } else { 0 };
            Request::Command(Operation::Put(put(&key, drawn.value(), lease)))
        }
        25..33 => Request::Command(Operation::DeleteRange(delete(&key))),
        33..55 => {
            let txn = transaction(drawn, shared, &key, rng);
            Request::Command(Operation::Txn(Box::new(txn)))
        }
        55..62 => {
            let (range, is_local) = (Range::all(point(&key)), false);
            Request::Range { range, is_local }
        }
        62..82 => Request::Range { range: now, is_local: rng.bool() },
        82..92 => {
            let newest = shared.newest();
            let from = shared.base_revision.max(newest.saturating_sub(200));
            let range = all(rng.u64(from..=newest).cast_signed());
            let is_local = rng.bool();
            Request::Range { range, is_local }
        }
        _ => lease(drawn, rng),
    }
}

/// A txn on two or three keys, with or without a condition.
fn transaction(drawn: &mut Drawn, shared: &Shared, key: &str, rng: &mut Rng) -> Txn {
    let other = loop {
        let other = self::key(rng);
        if other != key {
            break other;
        }
    };
    let operand = match (rng.u8(..4), shared.value(key)) {
        (0, _) => None,
        (1, _) => Some(Operand::Mod(0)),
        (_, Some(value)) => Some(Operand::Value(value)),
        (_, None) => Some(Operand::Version(0)),
    };
    let (range, relation) = (point(key), Relation::Equal);
    let compare = operand.map(|operand| Compare { range, relation, operand });
    let second = if rng.u8(..3) == 0 {
        Op::DeleteRange(delete(&other))
    } else {
        Op::Put(put(&other, drawn.value(), 0))
    };
    let first = Op::Put(put(key, drawn.value(), 0));
    let failure = match rng.u8(..3) {
        0 => vec![Op::Put(put(key, drawn.value(), 0))],
        1 => vec![Op::Range(all(0))],
        _ => Vec::new(),
    };
    let last = Op::Range(Range::all(point(key)));
    Txn {
        compare: compare.into_iter().collect(),
        success: vec![Op::Range(all(0)), first, second, last],
        failure,
        undo: None,
    }
}

fn lease(drawn: &mut Drawn, rng: &mut Rng) -> Request {
    match rng.choice(&drawn.leases).copied() {
        Some((lease, ttl_s)) if drawn.leases.len() > 2 || rng.bool() => match rng.u8(..3) {
            0 => Request::Command(Operation::LeaseRevoke { id: lease }),
            _ => Request::KeepAlive { lease, ttl_s },
        },
        _ => Request::Command(Operation::LeaseGrant {
            id: rng.i64(1..i64::MAX),
            ttl_s: TTLS_S[rng.usize(..TTLS_S.len())],
        }),
    }
}

pub(super) fn v2(drawn: &mut Drawn, shared: &Shared, rng: &mut Rng) -> Request {
    let (dir, in_order, recursive) = (false, false, false);
    let write = |value| tree::Write { value, ttl_s: None, refresh: false };
    if let Some((key, value)) = drawn.long_write(rng) {
        let write = write(value);
        return node(&key, tree::Op::Set { dir, write });
    }
    let (key, write) = (key(rng), write(drawn.value()));
    let op = match (rng.u8(..100), shared.value(&key)) {
        (0..25, _) => tree::Op::Set { dir, write },
        (25..35, _) => tree::Op::Create { dir, in_order, write },
        (35..45, Some(old)) if !old.is_empty() => {
            let value = Some(old);
            let condition = tree::Condition { value, index: 0 };
            tree::Op::CompareAndSwap { condition, write }
        }
        (35..50, _) => tree::Op::Update { write },
        (50..57, _) => tree::Op::Delete { dir, recursive },
        (57..70, _) => return directory(write, rng),
        (70..90, _) => {
            let (path, is_local) = (key.into(), rng.u8(..3) == 0);
            return Request::List { path, is_local };
        }
        _ => {
            let (path, is_local) = (DIRECTORIES.into(), rng.bool());
            return Request::List { path, is_local };
        }
    };
    node(&key, op)
}

/// Creates or deletes a directory, or writes a file into the one that is deleted recursively.
fn directory(write: tree::Write, rng: &mut Rng) -> Request {
    let (name, in_order) = (rng.usize(..NODES), false);
    match rng.u8(..8) {
        0..2 => {
            let (dir, value) = (true, Blob::new(Bytes::new()));
            let write = tree::Write { value, ..write };
            node(&format!("{DIRECTORIES}/{name}"), tree::Op::Create { dir, in_order, write })
        }
        2..4 => delete_directory(&format!("{DIRECTORIES}/{name}"), false),
        4..7 => node(&format!("{TREE}/{name}"), tree::Op::Set { dir: false, write }),
        _ => delete_directory(TREE, true),
    }
}

/// Deletes a directory, with its content if `recursive`.
pub(super) fn delete_directory(path: &str, recursive: bool) -> Request {
    node(path, tree::Op::Delete { dir: true, recursive })
}

fn node(path: &str, op: tree::Op) -> Request {
    let path = tree::Path::parse(path.to_owned().into()).expect("a clean path");
    Request::Command(Operation::Tree(tree::Request { path, op }))
}
