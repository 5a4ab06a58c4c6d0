//! Validates requests before they become commands.
//!
//! Source: docs/spec/v3-api.md §2.2 to §2.5.

use super::writes::Writes;
use super::{Op, Operation, Put, Txn};
use crate::Refusal;

/// Maximum time to live of a lease, in seconds.
///
/// Source: etcd, `MaxLeaseTTL`.
const MAX_TTL_S: i64 = 9_000_000_000;
/// Maximum depth of nested txns, so that recursion cannot overflow the stack. [`Operation::check`]
/// refuses deeper ones.
pub(super) const MAX_DEPTH: usize = 128;

/// Configured limits on a request.
#[derive(Clone, Copy, Debug)]
pub struct RequestLimits {
    /// Maximum operations in one txn: `--max-txn-ops`.
    pub max_txn_ops: usize,
}

impl Operation {
    /// Checks everything that does not depend on the state of the store.
    ///
    /// # Errors
    /// The first error that etcd's API layer would return.
    pub fn check(&self, limits: RequestLimits) -> Result<(), Refusal> {
        match self {
            Self::Put(put) => put.check(),
            Self::Txn(txn) => txn.check(limits),
            Self::LeaseGrant { ttl_s, .. } if *ttl_s > MAX_TTL_S => {
                Err(Refusal::LeaseTtlTooLarge { ttl_s: *ttl_s })
            }
            Self::Mirror(change) => Ok(change.check()?),
            Self::DeleteRange(_)
            | Self::Compact { .. }
            | Self::LeaseGrant { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseRenew { .. }
            | Self::LeaseRenewBatch { .. }
            | Self::LeaseEnds { .. }
            | Self::Alarm { .. }
            | Self::Tree(_)
            | Self::Expire
            | Self::Tick
            | Self::UpgradeFormat
            | Self::Member { .. }
            | Self::Auth(_) => Ok(()),
        }
    }
}

impl Put {
    /// Checks what does not depend on the state of the store.
    ///
    /// # Errors
    /// As [`Operation::check`].
    pub fn check(&self) -> Result<(), Refusal> {
        if self.key.is_empty() {
            return Err(Refusal::EmptyKey);
        }
        if self.ignore_value && !self.value.bytes.is_empty() {
            return Err(Refusal::ValueProvided);
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(Refusal::LeaseProvided);
        }
        Ok(())
    }
}

impl Txn {
    /// Checks what does not depend on the state of the store.
    ///
    /// # Errors
    /// As [`Operation::check`].
    pub fn check(&self, limits: RequestLimits) -> Result<(), Refusal> {
        // The order decides which error a txn with several faults gets, and is the same as in etcd.
        self.check_ops(limits.max_txn_ops, MAX_DEPTH)?;
        // Only one branch runs, so the two may write the same key.
        for branch in [&self.success, &self.failure] {
            // A single operation writes no key twice, unless it is a txn.
            if !matches!(branch[..], [] | [Op::Put(_) | Op::Range(_) | Op::DeleteRange(_)]) {
                Writes::of(branch)?;
            }
        }
        Ok(())
    }

    /// Checks a txn that may have `budget` operations and `depth` levels of nested txns.
    fn check_ops(&self, budget: usize, depth: usize) -> Result<(), Refusal> {
        // As in etcd, the longest list counts, and nested txns get what is left of the budget.
        let ops = self.compare.len().max(self.success.len()).max(self.failure.len());
        let left = budget.checked_sub(ops).ok_or(Refusal::TooManyOps)?;
        for op in self.success.iter().chain(&self.failure) {
            match op {
                Op::Put(put) => put.check()?,
                Op::Txn(txn) => {
                    // Deep nesting gets the same error as too many operations.
                    let depth = depth.checked_sub(1).ok_or(Refusal::TooManyOps)?;
                    txn.check_ops(left, depth)?;
                }
                Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
        Ok(())
    }
}
