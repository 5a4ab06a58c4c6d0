//! What members compare, and what they send to each other.

use quorate_store::command::{Blob, Operation, Put};
use quorate_store::tree;

use crate::support::{World, rows};

fn put(value: &'static str) -> Operation {
    Operation::Put(Put {
        key: "k".into(),
        value: Blob::new(value.into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn mkdir(path: &'static str) -> Operation {
    let path = tree::Path::parse(path.into()).expect("a path");
    let write = tree::Write { value: Blob::new("".into()), ttl_s: None, refresh: false };
    Operation::Tree(tree::Request { path, op: tree::Op::Set { dir: true, write } })
}

fn world_after(operations: &[Operation]) -> World {
    let mut world = World::default();
    for operation in operations {
        world.apply(operation).result.expect("it is not refused");
    }
    world
}

#[test]
fn the_digest_covers_directories() {
    let one = world_after(&[mkdir("/a")]);
    let other = world_after(&[mkdir("/b")]);
    assert_ne!(one.state.digest(), other.state.digest());
}

/// Otherwise a member would keep a wrong history if the key is written before the next comparison.
#[test]
fn the_digest_covers_overwritten_versions() {
    let one = world_after(&[put("right"), put("latest")]);
    let other = world_after(&[put("wrong"), put("latest")]);
    assert_ne!(one.state.digest(), other.state.digest());
}

/// If such a value is corrupt, no other member may have a copy, and the state could never be sent.
#[test]
fn a_walk_omits_compacted_versions_before_they_are_purged() {
    let mut world = world_after(&[put("old"), put("latest")]);
    let has_old = |world: &World| {
        let bytes = rows(&world.state, 100).concat();
        bytes.windows(3).any(|window| window == b"old")
    };
    assert!(has_old(&world));
    world.apply(&Operation::Compact { revision: 3 });
    assert!(!has_old(&world));
}
