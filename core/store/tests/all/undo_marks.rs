//! The marks of undos last as long as the history (UNDOMARK-1).

use quorate_store::command::{Blob, Op, Put, Txn, UNDO_ID_FORMAT, UndoMark, UndoTarget};
use quorate_store::{Operation, Revision};

use crate::support::{World, load, rows};

fn mark(operation_id: u32) -> UndoMark {
    UndoMark { target: UndoTarget::Bulk, shown: Revision::FIRST, operation_id, is_for_v2: false }
}

/// A marked txn that writes `count` keys.
fn step(operation_id: u32, count: usize) -> Operation {
    let success = (0..count).map(|number| {
        Op::Put(Put {
            key: number.to_string().into(),
            value: Blob::new("v".into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    });
    let undo = Some(mark(operation_id));
    Operation::Txn(Box::new(Txn { success: success.collect(), undo, ..Txn::default() }))
}

#[test]
fn no_number_of_keys_or_steps_displaces_a_mark() {
    let mut world = World::default();
    let first = world.apply(&step(1, 1)).revision;
    world.apply(&step(2, 17_000));
    for _ in 0..17_000 {
        world.apply(&step(3, 1));
    }
    assert_eq!(world.store().undo_mark(first), Some(mark(1)));
    assert_eq!(world.reloaded(1_000).store().undo_mark(first), Some(mark(1)));
}

#[test]
fn a_checkpoint_has_the_marks_with_an_id_until_they_are_compacted() {
    assert!(step(0, 1).format() < UNDO_ID_FORMAT);
    assert_eq!(step(1, 1).format(), UNDO_ID_FORMAT);
    let mut world = World::default();
    let [compacted, without_id, with_id] = [1, 0, 2].map(|id| world.apply(&step(id, 2)).revision);
    world.apply(&Operation::Compact { revision: without_id.to_wire() });
    let loaded = world.reloaded(1);
    assert_eq!(loaded.store().undo_mark(compacted), None);
    assert_eq!(loaded.store().undo_mark(without_id), None);
    assert_eq!(loaded.store().undo_mark(with_id), Some(mark(2)));
    assert!(world.store().has_applied(without_id) && !loaded.store().has_applied(without_id));

    world.state.purge(usize::MAX);
    assert_eq!(world.store().undo_mark(compacted), None);
    assert_eq!(world.store().undo_mark(without_id), Some(mark(0)));
    assert_eq!(rows(&world.state, 100), rows(&loaded, 100));
}

#[test]
fn a_repeated_row_of_a_mark_is_refused() {
    let mut world = World::default();
    world.apply(&step(1, 1));
    let mut rows = rows(&world.state, 100);
    let position = rows.iter().position(|row| row[0] == 19).unwrap();
    rows.insert(position, rows[position].clone());
    assert!(load(&rows).is_err());
}
