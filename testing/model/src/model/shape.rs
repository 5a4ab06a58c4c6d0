//! Structural checks of transactions.

use quorate_store::Refusal;
use quorate_store::command::{Op, Operation, RequestLimits, Txn};

use super::records::contains;

/// Returns the expected result of [`Operation::check`] if only a transaction's structure can be
/// invalid.
///
/// # Errors
/// If a transaction has too many operations, or writes a key twice.
pub fn check_shape(operation: &Operation, limits: RequestLimits) -> Result<(), Refusal> {
    let Operation::Txn(txn) = operation else {
        return Ok(());
    };
    if length(txn) > limits.max_txn_ops {
        return Err(Refusal::TooManyOps);
    }
    let mut writes = Vec::new();
    collect(txn, &mut Vec::new(), &mut writes);
    let mut pairs = writes.iter().enumerate().flat_map(|(at, left)| {
        let later = writes[at + 1..].iter();
        later.map(move |right| (left, right))
    });
    if pairs.any(|(left, right)| left.collides(right)) {
        Err(Refusal::DuplicateKey)
    } else {
        Ok(())
    }
}

/// The maximum number of operations on a path from a transaction to a nested one.
fn length(txn: &Txn) -> usize {
    let top_level = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let nested = txn.success.iter().chain(&txn.failure).filter_map(|op| match op {
        Op::Txn(inner) => Some(length(inner)),
        _ => None,
    });
    top_level + nested.max().unwrap_or(0)
}

/// A write, with the enclosing transactions (by address) and their branches.
struct Write<'a> {
    branches: Vec<(*const Txn, bool)>,
    op: &'a Op,
}

impl Write<'_> {
    /// Whether both writes can be executed, and affect the same key.
    fn collides(&self, other: &Self) -> bool {
        let mut branches = self.branches.iter();
        let are_exclusive = branches.any(|(txn, branch)| other.branches.contains(&(*txn, !branch)));
        !are_exclusive
            && match (self.op, other.op) {
                (Op::Put(left), Op::Put(right)) => left.key == right.key,
                (Op::Put(put), Op::DeleteRange(delete))
                | (Op::DeleteRange(delete), Op::Put(put)) => contains(&delete.range, &put.key),
                _ => false,
            }
    }
}

fn collect<'a>(txn: &'a Txn, branches: &mut Vec<(*const Txn, bool)>, writes: &mut Vec<Write<'a>>) {
    for (branch, ops) in [(true, &txn.success), (false, &txn.failure)] {
        branches.push((txn, branch));
        for op in ops {
            match op {
                Op::Txn(inner) => collect(inner, branches, writes),
                Op::Put(_) | Op::DeleteRange(_) => {
                    writes.push(Write { branches: branches.clone(), op })
                }
                Op::Range(_) => {}
            }
        }
        branches.pop();
    }
}
