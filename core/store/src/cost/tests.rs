use alloc::boxed::Box;
use alloc::{format, vec};

use bytes::Bytes;

use super::*;
use crate::command::{Blob, Relation};
use crate::tree::tests::put;

fn exceeds_work(store: &Store, txn: &Txn, steps: u64) -> bool {
    let limits = CostLimits { steps, ..CostLimits::DEFAULT };
    store.txn_cost(txn, limits).is_too_much_work
}

fn response_bytes(store: &Store, operation: &Operation, response_bytes: u64) -> u64 {
    let limits = CostLimits { response_bytes, ..CostLimits::DEFAULT };
    store.cost(operation, limits).response_bytes
}

fn put_op(key: &'static str, value_bytes: usize) -> Op {
    Op::Put(Put {
        key: Bytes::from_static(key.as_bytes()),
        value: Blob::new(vec![0; value_bytes].into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn range(start: &'static str, end: &'static str) -> KeyRange {
    KeyRange::from_parts(start.into(), end.into())
}

fn txn(success: Vec<Op>) -> Txn {
    Txn { success, ..Txn::default() }
}

#[test]
fn every_kind_of_scan_counts_beyond_one_pass_over_the_store() {
    let mut store = Store::default();
    for number in 0..100 {
        put(&mut store, &format!("/{number}"));
    }
    let compare = Compare {
        range: range("/", "0"),
        relation: Relation::Greater,
        operand: Operand::Version(0),
    };
    let comparing = Txn { compare: vec![compare], ..Txn::default() };
    let delete = DeleteRange { range: range("/", "0"), prev_kv: false };
    for op in [
        Op::Range(Range::all(range("/", "0"))),
        Op::DeleteRange(delete),
        Op::Txn(Box::new(comparing)),
    ] {
        let exceeds = |count, max| exceeds_work(&store, &txn(vec![op.clone(); count]), max);
        assert!(!exceeds(UNMEASURED_SCANS, 0));
        assert!(!exceeds(11, 1_000) && exceeds(12, 1_000) && exceeds(1_200, 1_000));
    }
    let point = Op::Range(Range::all(range("/1", "")));
    assert!(!exceeds_work(&store, &txn(vec![point; 1_200]), 0));
}

#[test]
fn the_work_of_a_future_revision_is_measured() {
    let mut store = Store::default();
    for number in 0..100 {
        put(&mut store, &format!("/{number}"));
    }
    let revision = store.revision().to_wire() + 1;
    let read = Op::Range(Range { revision, ..Range::all(range("/", "0")) });
    assert!(exceeds_work(&store, &txn(vec![read; 12]), 1_000));
}

#[test]
fn ranges_see_the_puts_of_their_own_txn() {
    let mut ops = vec![put_op("c", 999), put_op("a", 999), put_op("b", 999)];
    ops.extend(vec![Op::Range(Range::all(range("b", "z"))); 100]);
    let store = Store::default();
    let txn = txn(ops);
    let row = ROW_BYTES + 1_000;
    let writes = Writes::of(&txn);
    let ranges = [("a", ""), ("b", "\0"), ("a", "c"), ("c", "a"), ("d", "")];
    let rows = ranges.map(|(start, end)| writes.bytes_in(&range(start, end)) / row);
    assert_eq!(rows, [1, 2, 2, 0, 0]);
    assert_eq!(store.txn_cost(&txn, CostLimits::DEFAULT).response_bytes, 200 * row);
    assert!(exceeds_work(&store, &txn, 100));
}

#[test]
fn estimate_uses_the_larger_branch_and_stops_at_the_limit() {
    let mut store = Store::default();
    let _ = ["/a", "/b", "/c"].map(|key| put(&mut store, key));
    let range = KeyRange::from_parts(Bytes::from_static(b"/a"), Bytes::from_static(b"/z"));
    let all = Range::all(range.clone());
    let one = Range { limit: 1, keys_only: true, ..all.clone() };
    let delete = DeleteRange { range, prev_kv: true };
    let txn = Txn {
        success: vec![Op::Range(one.clone()), Op::Range(one)],
        failure: vec![Op::Range(all)],
        ..Txn::default()
    };
    let row = ROW_BYTES + 2;
    let total = store.txn_cost(&txn, CostLimits::DEFAULT).response_bytes;
    assert_eq!(total, 3 * row);
    let deleted = Operation::DeleteRange(delete.clone());
    assert_eq!(response_bytes(&store, &deleted, u64::MAX), total);
    let shorter = Txn { failure: vec![], ..txn.clone() };
    assert_eq!(store.txn_cost(&shorter, CostLimits::DEFAULT).response_bytes, 2 * row);
    let nested =
        Txn { success: vec![Op::Txn(Box::new(txn)), Op::DeleteRange(delete)], ..Txn::default() };
    let nested = Operation::Txn(Box::new(nested));
    assert_eq!(response_bytes(&store, &nested, u64::MAX), 2 * total);
    assert!((row..total).contains(&response_bytes(&store, &nested, 1)));
}
