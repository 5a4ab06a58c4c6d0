//! Lookup tables for the calls of a history.

use std::collections::{BTreeMap, HashMap, HashSet};

use quorate_store::command::{Op, Operation, Put, Range};
use quorate_store::tree;

use super::watches::Log;
use crate::history::{Call, History, Nanos, Request};

#[derive(Default)]
pub(super) struct Index<'a> {
    /// Calls by the revision in their response.
    pub(super) acknowledged: BTreeMap<u64, Vec<usize>>,
    /// Reads that requested a revision, by this revision: the call, the range, and its position in
    /// the results.
    pub(super) past: HashMap<u64, Vec<(usize, &'a Range, usize)>>,
    /// Writes by their values.
    pub(super) values: HashMap<&'a [u8], Vec<usize>>,
    /// Unanswered writes without a value, by key.
    pub(super) keys: HashMap<&'a [u8], Vec<usize>>,
    /// The earliest time at which each lease may expire.
    pub(super) leases: HashMap<i64, Nanos>,
    /// Leases that a client tried to revoke.
    pub(super) revoked: HashSet<i64>,
    /// When each revision, or a later one, was first seen.
    pub(super) seen: BTreeMap<u64, Nanos>,
}

impl<'a> Index<'a> {
    pub(super) fn new(history: &'a History, log: &Log<'_>) -> Self {
        let mut index = Self::default();
        for (at, call) in history.calls.iter().enumerate() {
            index.add(at, call);
        }
        for event in history.watches.iter().flat_map(|watch| &watch.events) {
            index.note_seen(event.revision, event.at);
        }
        let mut first = Nanos::MAX;
        let revisions: Vec<u64> = log.revisions().collect();
        for revision in revisions.iter().rev().chain([&history.base.revision]) {
            let seen = index.seen.entry(*revision).or_insert(Nanos::MAX);
            first = first.min(*seen);
            *seen = first;
        }
        index
    }

    fn note_seen(&mut self, revision: u64, at: Nanos) {
        let seen = self.seen.entry(revision).or_insert(Nanos::MAX);
        *seen = at.min(*seen);
    }

    fn add(&mut self, at: usize, call: &'a Call) {
        let response = call.response();
        let keep_alive = matches!(call.request, Request::KeepAlive { .. });
        if let Some(response) = response.filter(|_| !keep_alive) {
            self.acknowledged.entry(response.revision).or_default().push(at);
            self.note_seen(response.revision, call.returned);
        }
        match &call.request {
            Request::Command(Operation::LeaseGrant { id: lease, ttl_s })
            | Request::KeepAlive { lease, ttl_s } => {
                if response.is_some() {
                    let until = call.invoked + ttl_s.unsigned_abs() * 1_000_000_000;
                    let granted = self.leases.entry(*lease).or_default();
                    *granted = until.max(*granted);
                }
            }
            Request::Command(Operation::LeaseRevoke { id }) => {
                self.revoked.insert(*id);
            }
            Request::Command(operation) => {
                let values = values(operation);
                let key = key(operation).filter(|_| values.is_empty() && response.is_none());
                key.into_iter().for_each(|key| self.keys.entry(key).or_default().push(at));
                values.into_iter().for_each(|value| self.values.entry(value).or_default().push(at));
            }
            Request::Range { .. } | Request::List { .. } => {}
        }
        if let Some(response) = response {
            for (op_at, range) in ranges(&call.request, response.succeeded) {
                if let Ok(revision @ 1..) = u64::try_from(range.revision) {
                    self.past.entry(revision).or_default().push((at, range, op_at));
                }
            }
        }
    }
}

fn values(operation: &Operation) -> Vec<&[u8]> {
    if let Operation::Tree(request) = operation {
        return match &request.op {
            tree::Op::Set { dir: false, write }
            | tree::Op::Create { dir: false, write, .. }
            | tree::Op::Update { write }
            | tree::Op::CompareAndSwap { write, .. } => vec![&write.value.bytes],
            _ => Vec::new(),
        };
    }
    let values = puts(operation).into_iter().map(|put| &put.value.bytes[..]);
    values.collect()
}

/// The puts in a v3 request, in either branch.
pub(super) fn puts(operation: &Operation) -> Vec<&Put> {
    match operation {
        Operation::Put(put) => vec![put],
        Operation::Txn(txn) => {
            let ops = txn.success.iter().chain(&txn.failure);
            let puts = ops.filter_map(|op| match op {
                Op::Put(put) => Some(put),
                _ => None,
            });
            puts.collect()
        }
        _ => Vec::new(),
    }
}

fn key(operation: &Operation) -> Option<&[u8]> {
    match operation {
        Operation::DeleteRange(delete) => Some(&delete.range.start),
        Operation::Tree(request) => Some(request.path.as_bytes()),
        _ => None,
    }
}

/// The reads in a request, with their positions in the results.
pub(super) fn ranges(request: &Request, succeeded: bool) -> Vec<(usize, &Range)> {
    match request {
        Request::Range { range, .. } => vec![(0, range)],
        Request::Command(Operation::Txn(txn)) => {
            let ops = txn.branch(succeeded).iter().enumerate();
            let ranges = ops.filter_map(|(at, op)| match op {
                Op::Range(range) => Some((at, range)),
                _ => None,
            });
            ranges.collect()
        }
        _ => Vec::new(),
    }
}
