//! Random writes of keys and leases, through v3 and v2.

use bytes::Bytes;
use quorate_store::command::{
    Blob, Compare, DeleteRange, Op, Operand, Operation, Put, Range, Relation, Sort, SortTarget,
    Txn, UndoMark, UndoTarget,
};
use quorate_store::{ClusterTime, KeyRange, Revision, tree};

use super::Commands;

const PATHS: [&str; 6] = ["/a", "/a/b", "/a/b/c", "/a/_hidden", "/d", "/e"];
/// Around the longest inline value, and the first length with a longer varint.
const VALUE_BYTES: [usize; 7] = [0, 1, 1, 22, 23, 40, 128];

impl Commands {
    pub(super) fn key(&mut self) -> Bytes {
        let key = if self.one_in(4) { self.pick(&["k", "/a/", "\0"]) } else { self.pick(&PATHS) };
        key.into()
    }

    pub(super) fn path(&mut self) -> tree::Path {
        let path = if self.one_in(30) { "" } else { self.pick(&PATHS) };
        tree::Path::parse(path.into()).expect("a clean path")
    }

    pub(super) fn value(&mut self) -> Bytes {
        vec![self.pick(b"xy"); self.pick(&VALUE_BYTES)].into()
    }

    pub(super) fn range(&mut self) -> KeyRange {
        let start = self.key();
        KeyRange::from_parts(start, self.pick(&["", "", "", "/a0", "/e", "\0"]).into())
    }

    pub(super) fn lease(&mut self) -> i64 {
        self.pick(&[1, 2, -3])
    }

    pub(super) fn ttl_s(&mut self) -> Option<u64> {
        self.pick(&[None, None, Some(1), Some(30), Some(1000)])
    }

    pub(super) fn put(&mut self) -> Put {
        Put {
            key: self.key(),
            value: Blob::new(self.value()),
            lease: if self.one_in(4) { self.lease() } else { 0 },
            prev_kv: self.one_in(3),
            ignore_value: self.one_in(4),
            ignore_lease: self.one_in(8),
        }
    }

    pub(super) fn delete(&mut self) -> DeleteRange {
        DeleteRange { range: self.range(), prev_kv: self.one_in(3) }
    }

    pub(super) fn marked_txn(&mut self) -> Txn {
        let txn = self.txn(2);
        let revision = Revision::new(self.revision);
        let target = match self.below(20) {
            0 => UndoTarget::Before(revision),
            1 => UndoTarget::At(revision),
            2 => UndoTarget::Bulk,
            _ => return txn,
        };
        let is_for_v2 = self.one_in(2);
        let operation_id = if self.format >= 8 { self.below(3) as u32 } else { 0 };
        let mark = UndoMark { target, shown: revision.next(), operation_id, is_for_v2 };
        Txn { undo: Some(mark), ..txn }
    }

    fn txn(&mut self, max_depth: u32) -> Txn {
        let compare = self.list(2, Self::compare);
        let compared_key = compare.first().map(|compare| compare.range.start.clone());
        let success = self.list(3, |this| this.op(compared_key.clone(), max_depth));
        let failure = self.list(2, |this| this.op(compared_key.clone(), max_depth));
        Txn { compare, success, failure, undo: None }
    }

    fn compare(&mut self) -> Compare {
        use Relation::{Equal, Greater, Less, NotEqual};
        let operand = match self.below(5) {
            0 => Operand::Version(self.pick(&[0, 1, 2])),
            1 => Operand::Create(self.pick(&[0, 1, 10])),
            2 => Operand::Mod(self.recent_revision()),
            3 => Operand::Value(self.value()),
            _ => Operand::Lease(self.pick(&[0, 1])),
        };
        let relation = self.pick(&[Equal, Greater, Less, NotEqual]);
        Compare { range: self.range(), relation, operand }
    }

    /// As with real clients, many operations have the key that their txn compares.
    fn op(&mut self, compared_key: Option<Bytes>, max_depth: u32) -> Op {
        let key = compared_key.unwrap_or_else(|| self.key());
        match self.below(10) {
            0 | 1 => Op::Put(Put { key, ..self.put() }),
            2 => Op::Range(Range::all(KeyRange::point(key))),
            3 => Op::DeleteRange(DeleteRange { range: KeyRange::point(key), ..self.delete() }),
            4 => Op::DeleteRange(self.delete()),
            5 => Op::Range(self.read()),
            6 if max_depth > 0 => Op::Txn(Box::new(self.txn(max_depth - 1))),
            _ => Op::Put(self.put()),
        }
    }

    fn read(&mut self) -> Range {
        use SortTarget::{Create, Key, Mod, Value, Version};
        let target = self.pick(&[Key, Version, Create, Mod, Value]);
        Range {
            range: self.range(),
            limit: self.pick(&[0, 0, 2]),
            revision: if self.one_in(3) { self.recent_revision() } else { 0 },
            sort: Sort { target, descending: self.one_in(3) },
            keys_only: self.one_in(4),
            count_only: self.one_in(4),
            min_mod: self.pick(&[0, 0, 3]),
            max_mod: self.pick(&[0, 0, 400]),
            min_create: self.pick(&[0, 0, 5]),
            max_create: self.pick(&[0, 0, 600]),
        }
    }

    pub(super) fn lease_operation(&mut self) -> Operation {
        let id = self.lease();
        match self.below(8) {
            0 => Operation::LeaseRevoke { id },
            1 => Operation::LeaseRenew { id },
            2 => Operation::LeaseRenewBatch { ids: self.list(3, Self::lease) },
            3 | 4 => {
                let ends = ClusterTime(self.time.0 + self.below(60_000));
                Operation::LeaseEnds { leases: self.list(2, |this| (this.lease(), ends)) }
            }
            _ => Operation::LeaseGrant { id, ttl_s: self.pick(&[5, 60]) },
        }
    }

    pub(super) fn v2_write(&mut self) -> tree::Request {
        let dir = self.one_in(5);
        let refresh = self.one_in(6);
        let value = if dir || refresh { Bytes::new() } else { self.value() };
        let write = tree::Write { value: Blob::new(value), ttl_s: self.ttl_s(), refresh };
        let op = match self.below(10) {
            0 => tree::Op::Create { dir, in_order: self.one_in(2), write },
            1 | 2 => tree::Op::Update { write },
            3 => tree::Op::CompareAndSwap { condition: self.condition(), write },
            4 => tree::Op::Delete { dir, recursive: self.one_in(2) },
            5 => tree::Op::CompareAndDelete { condition: self.condition() },
            _ => tree::Op::Set { dir, write },
        };
        tree::Request { path: self.path(), op }
    }

    fn condition(&mut self) -> tree::Condition {
        let value = self.pick(&[None, Some("x"), Some("y")]).map(Bytes::from);
        let index = if self.one_in(2) { self.revision } else { 0 };
        tree::Condition { value, index }
    }
}
