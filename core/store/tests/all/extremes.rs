//! No integer in a command or a state makes the store panic, at once or in a later write.
//!
//! The tests write each extreme value at every offset of the golden samples, so they cover every
//! field of every kind, including future ones.

use bytes::Bytes;
use quorate_store::codec::Write as _;
use quorate_store::command::{Blob, DeleteRange, Operation, Proposal, Put, RequestId};
use quorate_store::{ClusterTime, Command, KeyRange, Requester, Revision, UnixMs, auth, mirror};

use crate::support::{World, load, rows};

const EXTREMES: [u64; 12] = [
    0,
    1,
    u32::MAX as u64 - 1,
    u32::MAX as u64,
    u64::MAX / 1_000,
    Revision::MAX_ASSIGNED.get(),
    Revision::MAX_LOADED.get(),
    i64::MAX as u64 - 2,
    i64::MAX as u64 - 1,
    i64::MAX as u64,
    i64::MIN as u64,
    u64::MAX,
];

/// The named byte strings of a golden file.
pub(crate) fn golden(name: &str) -> Vec<(String, Bytes)> {
    let path = format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).expect("a golden file");
    let lines = text.lines().map(|line| {
        let (name, hex) = line.rsplit_once(": ").expect("a name and hex");
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
        (name.to_owned(), (0..hex.len()).step_by(2).map(byte).collect())
    });
    lines.collect()
}

/// `bytes` with an extreme value at some offset: in place of 8 or 4 bytes, or of a short varint.
fn variants(bytes: &[u8]) -> Vec<Bytes> {
    let mut variants = Vec::new();
    for number in EXTREMES {
        let (fixed, mut varint) = (number.to_le_bytes(), Vec::new());
        varint.varint(number);
        for (new, old_len) in [(&fixed[..], 8), (&fixed[..4], 4), (&varint, 1), (&varint, 2)] {
            let replace = |at| [&bytes[..at], new, &bytes[at + old_len..]].concat().into();
            variants.extend((0..(bytes.len() + 1).saturating_sub(old_len)).map(replace));
        }
    }
    variants
}

fn put(key: &'static str) -> Operation {
    Operation::Put(Put {
        key: key.into(),
        value: Blob::new("value".into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

/// A store with a key and a lease.
fn ordinary_world() -> World {
    let mut world = World::default();
    world.apply(&Operation::LeaseGrant { id: -7, ttl_s: 60 });
    world.apply(&put("key"));
    world
}

/// A mirror at a revision from which a golden command continues.
fn mirror_at(revision: u64) -> World {
    let mut world = World::default();
    let (source, complete_at) = (1, Revision::FIRST);
    let begin = mirror::Change::Begin { source, complete_at, attempt: 0 };
    let write = mirror::Change::Write(mirror::Batch {
        after: Revision::FIRST,
        revision: Revision::new(revision),
        compacted: -1,
        leases: Vec::new(),
        writes: Vec::new(),
    });
    for change in [begin, write] {
        world.apply(&Operation::Mirror(change)).result.expect("no refusal");
    }
    world
}

/// Does what a cluster will do with the state: writes, expirations, a compaction.
fn keep_working(world: &mut World) {
    let (revision, v2) = (world.store().revision(), mirror::V2Tree::default());
    let attempt = world.store().mirror().map_or(0, |mirror| mirror.attempt);
    let end = Operation::Mirror(mirror::Change::End { revision, v2, attempt });
    let name = "new role".to_owned();
    let (range, prev_kv) = (KeyRange::from_parts("".into(), "\0".into()), false);
    let mut operations = vec![end, put("key"), put("key"), put("key"), Operation::Expire];
    operations.push(Operation::Auth(auth::Change::AddRole { name }));
    let leases = world.store().leases().keys();
    operations.extend(leases.map(|id| Operation::LeaseRevoke { id: *id }));
    operations.push(Operation::DeleteRange(DeleteRange { range, prev_kv }));
    let revision = revision.to_wire();
    operations.push(Operation::Compact { revision });
    for change in world.store().changes(Revision::ZERO) {
        assert!(change.sub < u32::MAX, "no position follows {change:?}");
    }
    for operation in operations {
        let proposal =
            Proposal::requested_by(&Requester::Member, RequestId::default(), UnixMs(0), &operation);
        apply(world, &proposal.stamp(ClusterTime(u64::MAX)));
    }
    while world.state.purge(100) {}
}

/// Returns whether the entry is a command that succeeds.
fn apply(world: &mut World, entry: &Bytes) -> bool {
    let Ok(command) = Command::decode(entry) else {
        return false;
    };
    let position = world.log.append(entry);
    world.store().cost(&command.operation, quorate_store::CostLimits::DEFAULT);
    let outcome = world.state.apply(command, position, &world.log);
    outcome.is_ok_and(|outcome| outcome.result.is_ok())
}

#[test]
fn extreme_integers_in_commands_are_applied_or_refused() {
    let mut applied = 0;
    for format in ["golden_v1", "golden_v2", "golden_v3", "golden_v6"] {
        for (name, bytes) in golden(&format!("{format}/commands")) {
            let mut entries = variants(&bytes);
            entries.retain(|entry| Command::decode(entry).is_ok());
            for entry in entries {
                let worlds = if name.contains("mirror") {
                    vec![mirror_at(2), mirror_at(300)]
                } else {
                    vec![ordinary_world()]
                };
                for mut world in worlds {
                    if apply(&mut world, &entry) {
                        applied += 1;
                        keep_working(&mut world);
                        let loaded = load(&rows(&world.state, 100));
                        assert!(loaded.is_ok(), "{name}: no restart after {entry:?}");
                    }
                }
            }
        }
    }
    assert!(applied > 10_000, "only {applied} commands succeeded");
}

#[test]
fn extreme_integers_in_a_state_are_loaded_or_refused() {
    let mut loaded = 0;
    for file in ["golden_v6/keys", "golden_v2/users"] {
        let valid: Vec<_> = golden(file).into_iter().map(|(_, row)| row).collect();
        for (position, row) in valid.iter().enumerate() {
            let mut changed = valid.clone();
            for variant in variants(row) {
                changed[position] = variant;
                if let Ok(store) = load(&changed) {
                    loaded += 1;
                    let mut world = World::default();
                    world.state = store;
                    keep_working(&mut world);
                }
            }
        }
    }
    assert!(loaded > 1_000, "only {loaded} states were loaded");
}
