//! The work of reads.

use bytes::Bytes;
use quorate_store::KeyRange;
use quorate_store::command::{Blob, DeleteRange, Operation, Put, Range};

use crate::support::World;

#[test]
fn a_read_skips_deleted_keys_without_visiting_them() {
    let mut world = World::default();
    for number in 0..10_000 {
        world.apply(&Operation::Put(Put {
            key: format!("k{number}").into(),
            value: Blob::new(Bytes::from("long enough to stay in the log")),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }));
    }
    let range = KeyRange::from_parts("k".into(), "l".into());
    let delete = DeleteRange { range: range.clone(), prev_kv: false };
    let deleted = world.apply(&Operation::DeleteRange(delete)).revision.to_wire();
    let is_short = |revision| {
        let request = Range { revision, ..Range::all(range.clone()) };
        world.store().range_within(&request, &world.log, 1, 0).expect("a kept revision").is_some()
    };
    assert!(is_short(deleted));
    assert!(!is_short(deleted - 1));
}
