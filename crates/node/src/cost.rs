//! Estimates how long the command of a tenant keeps others waiting.

use bytes::Bytes;
use quorate_store::auth::{self, Change};
use quorate_store::command::{DeleteRange, Op, Txn};
use quorate_store::{KeyEnd, KeyRange, Operation, Requester, Store, tree};

use crate::error::{MAX_TENANT_TXN_KEYS, Unavailable};

/// What a key whose value is returned counts. Its size may change until the command is applied, so
/// this bounds the responses in a lane's window to 128 values.
const RETURNED_POINT_KEYS: u64 = 16;
/// The least that a range counts: a window has at most four. Any range may take a pass over the
/// store when it is applied, because no limit counts the deleted keys in it.
const RANGE_KEYS: u64 = 500;
/// Ranges of one write that may contain the same key. This bounds the passes of one command.
const MAX_OVERLAPPING_RANGES: usize = 8;

/// Refuses a command whose permission check or ranges could take long in some state: writes before
/// it may change the one that it is checked in. Returns the work of that check, in keys.
pub(crate) fn check(
    store: &Store,
    requester: &Requester,
    operation: &Operation,
) -> Result<u64, Unavailable> {
    let lease_checks = store.lease_checks(requester, operation);
    match operation {
        _ if lease_checks > MAX_TENANT_TXN_KEYS => Err(Unavailable::TooMuchWork),
        Operation::Txn(txn) if txn.overlapping_ranges() > MAX_OVERLAPPING_RANGES => {
            Err(Unavailable::TooMuchWork)
        }
        _ => Ok(lease_checks),
    }
}

/// The number of keys that a command deletes or examines; `u64::MAX` if it may take long for
/// another reason.
pub(crate) fn keys(store: &Store, operation: &Operation) -> u64 {
    match operation {
        Operation::DeleteRange(delete) => keys_of_deletion(store, delete),
        Operation::Txn(txn) => keys_of_txn(store, txn),
        Operation::LeaseRevoke { id } => {
            let lease = store.leases().get(id);
            lease.map_or(0, |lease| lease.keys.len() as u64)
        }
        Operation::Tree(tree::Request {
            path,
            op: tree::Op::Delete { recursive, .. },
            ..
        }) => {
            let key = KeyRange::point(Bytes::copy_from_slice(path.as_bytes()));
            let is_file = store.scan(&key, store.revision()).next().is_some();
            // v3 can write keys below a file, and a recursive deletion includes them.
            match is_file && !recursive {
                true => 1,
                false => keys_in(store, &auth::tree::below(path.as_bytes())),
            }
        }
        Operation::Auth(Change::Login(_)) => 0,
        Operation::Auth(_) => u64::MAX,
        Operation::Put(_)
        | Operation::Tree(_)
        | Operation::Compact { .. }
        | Operation::LeaseGrant { .. }
        | Operation::LeaseRenew { .. }
        | Operation::LeaseRenewBatch { .. }
        | Operation::LeaseEnds { .. }
        | Operation::Alarm { .. }
        | Operation::Expire
        | Operation::Tick
        | Operation::Mirror(_)
        | Operation::Member { .. }
        | Operation::Tenant(_) => 0,
    }
}

fn keys_in(store: &Store, range: &KeyRange) -> u64 {
    match range.end == KeyEnd::Point {
        true => 1,
        false => RANGE_KEYS.max(store.count_keys(range, store.revision(), usize::MAX).0),
    }
}

fn returned_keys(store: &Store, range: &KeyRange) -> u64 {
    match range.end == KeyEnd::Point {
        true => RETURNED_POINT_KEYS,
        false => keys_in(store, range),
    }
}

fn keys_of_deletion(store: &Store, delete: &DeleteRange) -> u64 {
    match delete.prev_kv {
        true => returned_keys(store, &delete.range),
        false => keys_in(store, &delete.range),
    }
}

fn keys_of_txn(store: &Store, txn: &Txn) -> u64 {
    let compared = txn.compare.iter().map(|it| keys_in(store, &it.range));
    let visited = txn.success.iter().chain(&txn.failure).map(|op| match op {
        Op::Put(put) if put.prev_kv => RETURNED_POINT_KEYS,
        Op::Put(_) => 1,
        Op::Range(range) => returned_keys(store, &range.range),
        Op::DeleteRange(delete) => keys_of_deletion(store, delete),
        Op::Txn(inner) => keys_of_txn(store, inner),
    });
    compared.chain(visited).sum()
}
