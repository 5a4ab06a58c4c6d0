//! Puts extreme values into the integer fields of requests.

use quorate_store::command::{Op, Operand, Operation, Txn};
use quorate_store::tree;

use crate::rng::Rng;

const SIGNED: [i64; 6] = [i64::MIN, i64::MIN + 1, -1, 1 << 32, i64::MAX - 1, i64::MAX];
const UNSIGNED: [u64; 6] = [0, 9_000_000_000, u64::MAX / 1_000, i64::MAX as u64, 1 << 63, u64::MAX];
/// A grant with a higher TTL is refused before it becomes a command.
const LEASE_TTLS_S: [i64; 5] = [i64::MIN, -1, 0, 1 << 32, 9_000_000_000];

/// Replaces about half of the integers of a request.
pub(super) fn insert(rng: &mut Rng, operation: &mut Operation) {
    match operation {
        Operation::Put(put) if !put.ignore_lease => replace(rng, &mut put.lease, &SIGNED),
        Operation::Txn(txn) => insert_into_txn(rng, txn),
        Operation::Compact { revision } => replace(rng, revision, &SIGNED),
        Operation::LeaseGrant { id, ttl_s } => {
            replace(rng, id, &SIGNED);
            replace(rng, ttl_s, &LEASE_TTLS_S);
        }
        Operation::LeaseRevoke { id } => {
            replace(rng, id, &SIGNED);
            if rng.one_in(2) {
                let ids = vec![*id, *rng.pick(&SIGNED), *id];
                *operation = Operation::LeaseRenewBatch { ids };
            }
        }
        Operation::Alarm { alarm, .. } => replace(rng, &mut alarm.member, &UNSIGNED),
        Operation::Tree(request) => insert_into_tree(rng, &mut request.op),
        _ => {}
    }
}

fn insert_into_txn(rng: &mut Rng, txn: &mut Txn) {
    for compare in &mut txn.compare {
        match &mut compare.operand {
            Operand::Version(number)
            | Operand::Create(number)
            | Operand::Mod(number)
            | Operand::Lease(number) => replace(rng, number, &SIGNED),
            Operand::Value(_) => {}
        }
    }
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            Op::Range(range) => {
                let numbers = [
                    &mut range.limit,
                    &mut range.revision,
                    &mut range.min_mod,
                    &mut range.max_mod,
                    &mut range.min_create,
                    &mut range.max_create,
                ];
                for number in numbers {
                    replace(rng, number, &SIGNED);
                }
            }
            // The keys of the pair must not expire separately.
            Op::Put(put) if put.lease != 0 => replace(rng, &mut put.lease, &SIGNED),
            Op::Txn(txn) => insert_into_txn(rng, txn),
            Op::Put(_) | Op::DeleteRange(_) => {}
        }
    }
}

fn insert_into_tree(rng: &mut Rng, op: &mut tree::Op) {
    use tree::Op::{CompareAndDelete, CompareAndSwap, Create, Set, Update};
    if let CompareAndSwap { condition, .. } | CompareAndDelete { condition } = op {
        replace(rng, &mut condition.index, &UNSIGNED[1..]);
    }
    if let Set { write, .. }
    | Create { write, .. }
    | Update { write }
    | CompareAndSwap { write, .. } = op
    {
        replace(rng, &mut write.ttl_s, &UNSIGNED.map(Some));
    }
}

fn replace<T: Copy>(rng: &mut Rng, field: &mut T, values: &[T]) {
    if rng.one_in(2) {
        *field = *rng.pick(values);
    }
}
