//! Estimates the size of the response to a command. Each member builds the whole response when it
//! applies the command, so a command whose response would be too large must not be logged.

use crate::command::{DeleteRange, Op, Operation, Range, Sort, Txn};
use crate::work::{ROW_BYTES, Writes};
use crate::{KeyRange, Revision, Row, Store};

impl Store {
    /// Approximate size of the response to a command in the current state, in bytes. Counting stops
    /// above `max`.
    pub fn response_bytes(&self, operation: &Operation, max: u64) -> u64 {
        match operation {
            Operation::Txn(txn) => self.txn_response_bytes(txn, max),
            Operation::DeleteRange(delete) => self.deleted_bytes(delete, max),
            // The response has at most one value.
            Operation::Put(_) | Operation::Tree(_) => 0,
            Operation::Compact { .. }
            | Operation::LeaseGrant { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Expire
            | Operation::Tick
            | Operation::Tenant(_)
            | Operation::Member { .. }
            | Operation::Auth(_)
            | Operation::Mirror(_) => 0,
        }
    }

    /// The same for a txn: the maximum of both branches.
    pub fn txn_response_bytes(&self, txn: &Txn, max: u64) -> u64 {
        self.branch_bytes(txn, &Writes::of(txn), max)
    }

    fn branch_bytes(&self, txn: &Txn, writes: &Writes<'_>, max: u64) -> u64 {
        let branch = |ops: &[Op]| {
            let mut bytes = 0;
            for op in ops {
                bytes += match op {
                    Op::Range(range) => self.range_bytes(range, writes, max),
                    Op::DeleteRange(delete) => self.deleted_bytes(delete, max),
                    Op::Txn(inner) => self.branch_bytes(inner, writes, max),
                    Op::Put(put) if put.prev_kv => {
                        let key = KeyRange::point(put.key.clone());
                        self.bytes_at(&key, self.revision(), 1, false, max)
                    }
                    Op::Put(_) => 0,
                };
                // The exact size above the limit does not matter, and counting it costs time.
                if bytes > max {
                    break;
                }
            }
            bytes
        };
        // The comparisons may have another result when the txn is applied.
        branch(&txn.success).max(branch(&txn.failure))
    }

    fn range_bytes(&self, request: &Range, writes: &Writes<'_>, max: u64) -> u64 {
        // A refused range and a count return no keys.
        let (Ok(revision), false) = (self.resolve_revision(request.revision), request.count_only)
        else {
            return 0;
        };
        let limit = usize::try_from(request.limit)
            .ok()
            .filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(usize::MAX);
        let bytes = |limit| self.bytes_at(&request.range, revision, limit, request.keys_only, max);
        let filters = [
            request.min_mod,
            request.max_mod,
            request.min_create,
            request.max_create,
        ];
        let returns_first =
            request.sort == Sort::default() && filters == [0; 4] && !writes.has_deletion;
        let stored = if returns_first || limit == usize::MAX {
            bytes(limit)
        } else {
            // Any rows may be returned, so assume the largest.
            let rows = self.scan(&request.range, revision);
            let largest = rows.map(|row| row_bytes(&row, request.keys_only)).max();
            bytes(usize::MAX).min(largest.unwrap_or(0).saturating_mul(limit as u64))
        };
        // The range also sees the keys that the txn itself puts.
        stored + writes.bytes_in(&request.range)
    }

    fn deleted_bytes(&self, delete: &DeleteRange, max: u64) -> u64 {
        if !delete.prev_kv {
            return 0;
        }
        // A delete has no limit, and returns the values of all its keys.
        self.bytes_at(&delete.range, self.revision(), usize::MAX, false, max)
    }

    fn bytes_at(
        &self,
        range: &KeyRange,
        revision: Revision,
        limit: usize,
        keys_only: bool,
        max: u64,
    ) -> u64 {
        let mut bytes = 0;
        for row in self.scan(range, revision).take(limit) {
            bytes += row_bytes(&row, keys_only);
            if bytes > max {
                break;
            }
        }
        bytes
    }
}

fn row_bytes(row: &Row<'_>, keys_only: bool) -> u64 {
    let value_bytes = if keys_only {
        0
    } else {
        row.version.value.len()
    };
    ROW_BYTES + (row.key.len() + value_bytes) as u64
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;
    use alloc::vec;

    use bytes::Bytes;

    use super::*;
    use crate::tree::tests::put;

    #[test]
    fn estimate_uses_the_larger_branch_and_stops_at_the_limit() {
        let mut store = Store::default();
        let _ = ["/a", "/b", "/c"].map(|key| put(&mut store, key));
        let range = KeyRange::from_parts(Bytes::from_static(b"/a"), Bytes::from_static(b"/z"));
        let all = Range::all(range.clone());
        let one = Range {
            limit: 1,
            keys_only: true,
            ..all.clone()
        };
        let delete = DeleteRange {
            range,
            prev_kv: true,
        };
        let txn = Txn {
            success: vec![Op::Range(one.clone()), Op::Range(one)],
            failure: vec![Op::Range(all)],
            ..Txn::default()
        };
        let row = ROW_BYTES + 2;
        let total = store.txn_response_bytes(&txn, u64::MAX);
        assert_eq!(total, 3 * row);
        let deleted = Operation::DeleteRange(delete.clone());
        assert_eq!(store.response_bytes(&deleted, u64::MAX), total);
        let shorter = Txn {
            failure: vec![],
            ..txn.clone()
        };
        assert_eq!(store.txn_response_bytes(&shorter, u64::MAX), 2 * row);
        let nested = Txn {
            success: vec![Op::Txn(Box::new(txn)), Op::DeleteRange(delete)],
            ..Txn::default()
        };
        let nested = Operation::Txn(Box::new(nested));
        assert_eq!(store.response_bytes(&nested, u64::MAX), 2 * total);
        assert!((row..total).contains(&store.response_bytes(&nested, 1)));
    }
}
