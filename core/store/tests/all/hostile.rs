//! Bytes that nobody wrote: decoded into something valid or refused, without a panic and without
//! taking more memory than they are worth. What a loader accepts is a store that goes on working.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_store::command::{
    Blob, Compare, DecodeError, DeleteRange, FORMAT, Op, Operand, Operation, Proposal, Put, Range,
    Relation, RequestId, RequestLimits, SortTarget, Txn,
};
use quorate_store::{
    BytesError, ClusterTime, Command, KeyRange, Loader, ReadError, Refusal, ReplicatedState,
    Revision, UnixMs, ValueAt, ValueError, Values, mirror, tree,
};

use crate::allocator::measure_peak;
use crate::support::generate::Generator;
use crate::support::{FakeLog, Rng, World, load, rows};

const CASES: u64 = 100_000;
/// What a byte may take when decoded, and what anything may.
const BYTES_A_BYTE: usize = 64;
const BYTES_ANYWAY: usize = 64 << 10;

/// Runs `decode`, and asserts that its memory is proportional to the `len` bytes of input.
fn within_bounds<T>(len: usize, decode: impl FnOnce() -> T) -> T {
    let (decoded, peak_bytes) = measure_peak(decode);
    let max_bytes = len * BYTES_A_BYTE + BYTES_ANYWAY;
    assert!(peak_bytes <= max_bytes, "{len} bytes took {peak_bytes}");
    decoded
}

/// A world with a past, and its entries.
fn lived(seed: u64, commands: usize) -> (World, Vec<Bytes>) {
    let mut rng = Rng(seed);
    let mut world = World::default();
    let mut entries = Vec::new();
    for _ in 0..commands {
        let rng = &mut rng;
        let revision = world.store().revision().to_wire();
        let operation = Generator { rng, revision }.operation();
        if operation.check(RequestLimits { max_txn_ops: 128 }).is_ok() {
            let entry = world.append(&operation);
            crate::support::apply(&mut world.state, &entry, &world.log);
            entries.push(entry.1);
        }
    }
    for path in ["/d/e", "/d/f", "/g"] {
        let path = tree::Path::parse(Bytes::from_static(path.as_bytes())).expect("a path");
        let write = tree::Write { value: Blob::new(Bytes::new()), ttl_s: Some(5), refresh: false };
        let op = tree::Op::Set { dir: true, write };
        let entry = world.append(&Operation::Tree(tree::Request { path, op }));
        crate::support::apply(&mut world.state, &entry, &world.log);
        entries.push(entry.1);
    }
    entries.push(world.append(&mirror_write()).1);
    (world, entries)
}

/// Refused by this store, which is no mirror.
fn mirror_write() -> Operation {
    let (after, revision) = (Revision::FIRST, Revision::new(200));
    let write = mirror::Write {
        revision,
        sub: 1,
        key: Bytes::from_static(b"key"),
        create: revision,
        version: 1,
        lease: 7,
        value: Blob::new(Bytes::from_static(b"value")),
    };
    Operation::Mirror(mirror::Change::Write(mirror::Batch {
        after,
        revision,
        compacted: 2,
        leases: vec![(7, 60)],
        writes: vec![write],
    }))
}

/// Flips bits, cuts, lengthens, or writes a large number somewhere.
fn damage(rng: &mut Rng, bytes: &[u8]) -> Bytes {
    let mut bytes = bytes.to_vec();
    for _ in 0..=rng.below(3) {
        let at = rng.below(bytes.len().max(1) as u64) as usize;
        match rng.below(8) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.next() as u8),
            2 => bytes.push(rng.next() as u8),
            3 => {
                let large = rng.pick(&[0, 1, 33, 0x7fff_ffff, u32::MAX]);
                let there = bytes.iter_mut().skip(at);
                there.zip(large.to_le_bytes()).for_each(|(old, new)| *old = new);
            }
            4 => {
                bytes.get_mut(at).into_iter().for_each(|byte| *byte = 0);
            }
            _ => {
                let bit = 1 << rng.below(8);
                bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= bit);
            }
        }
    }
    bytes.into()
}

fn noise(rng: &mut Rng) -> Bytes {
    let len = rng.below(120);
    (0..len).map(|_| rng.next() as u8).collect()
}

#[test]
fn commands_are_decoded_or_refused() {
    let mut rng = Rng(1);
    let (_, entries) = lived(1, 2000);
    let mut decoded = 0;
    for case in 0..CASES {
        let valid = &entries[rng.below(entries.len() as u64) as usize];
        let bytes = match case % 4 {
            0 => noise(&mut rng),
            // A right envelope around anything.
            1 => [&valid[..56], &noise(&mut rng)].concat().into(),
            _ => damage(&mut rng, valid),
        };
        let Ok(command) = within_bounds(bytes.len(), || Command::decode(&bytes)) else {
            continue;
        };
        decoded += 1;
        let encode = |command: &Command| {
            Proposal::new(command.id, command.wall, &command.operation).stamp(command.time)
        };
        let written = encode(&command);
        let again = Command::decode(&written).expect("what was decoded can be written");
        assert_eq!(encode(&again), written);
    }
    assert!((1000..CASES).contains(&decoded), "{decoded} were decoded");
}

#[test]
fn rows_are_loaded_or_refused() {
    let mut rng = Rng(2);
    let (world, _) = lived(2, 300);
    let rows = rows(&world.state, 10);
    let mut loaded = 0;
    for case in 0..CASES {
        let valid = &rows[rng.below(rows.len() as u64) as usize];
        let bytes = match case % 4 {
            0 => noise(&mut rng),
            1 => [&[1 + case as u8 % 5], &noise(&mut rng)[..]].concat().into(),
            _ => damage(&mut rng, valid),
        };
        let mut loader = Loader::default();
        loader.row(rows[0].clone()).expect("the head");
        loaded += u64::from(within_bounds(bytes.len(), || loader.row(bytes)).is_ok());
    }
    assert!((1000..CASES).contains(&loaded), "{loaded} were loaded");
}

#[test]
fn state_loaded_from_mutated_rows_still_applies_commands() {
    let mut rng = Rng(3);
    let mut loaded = 0;
    for case in 0..3000 {
        let (mut world, _) = lived(case % 50, 10 + case as usize % 60);
        let mut rows = rows(&world.state, 10);
        for _ in 0..=rng.below(2) {
            let at = rng.below(rows.len() as u64) as usize;
            let other = rng.below(rows.len() as u64) as usize;
            match rng.below(8) {
                0 => rows.swap(at, other),
                1 => rows.insert(at, rows[other].clone()),
                2 if rows.len() > 1 => drop(rows.remove(at)),
                _ => rows[at] = damage(&mut rng, &rows[at]),
            }
        }
        if let Ok(store) = load(&rows) {
            loaded += 1;
            world.state = store;
            use_up(world);
        }
    }
    assert!((100..3000).contains(&loaded), "{loaded} were loaded");
}

/// Does to a store all that touches what its rows said.
fn use_up(mut world: World) {
    let leases: Vec<i64> = world.store().leases().keys().copied().collect();
    let all = || KeyRange::from_parts(Bytes::new(), Bytes::from_static(b"\0"));
    world.time = ClusterTime(u64::MAX);
    let mut operations = vec![
        Operation::Put(put("/d/e/k")),
        Operation::Put(put("a")),
        Operation::Tree(tree::Request {
            path: tree::Path::parse(Bytes::from_static(b"/d")).expect("a path"),
            op: tree::Op::Delete { dir: true, recursive: true },
        }),
    ];
    operations.extend(leases.into_iter().map(|id| Operation::LeaseRevoke { id }));
    operations.push(Operation::Expire);
    operations.push(Operation::DeleteRange(DeleteRange { range: all(), prev_kv: false }));
    for operation in &operations {
        let (position, entry) = world.append(operation);
        let command = Command::decode(&entry).expect("a command");
        // A reference may be bad: that is told, not read.
        let _ = world.state.apply(command, position, &world.log);
    }
    let again = load(&rows(&world.state, 3)).expect("a walk's rows");
    assert_eq!(again.store().live_bytes() > 0, again.store().key_count() > 0);
    compact(&mut world);
    while world.state.purge(1) {}
    assert_eq!(world.store().changes(world.store().revision().next()).count(), 0);
}

fn compact(world: &mut World) {
    let revision = world.store().revision().to_wire();
    world.apply(&Operation::Compact { revision });
}

fn put(key: &'static str) -> Put {
    Put {
        key: Bytes::from_static(key.as_bytes()),
        value: Blob::new(Bytes::from_static(b"value")),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

/// `depth` txns within the outermost.
fn nested(depth: usize) -> Operation {
    let compare = Compare {
        range: KeyRange::point(Bytes::from_static(b"k")),
        relation: Relation::Equal,
        operand: Operand::Mod(0),
    };
    let mut txn = Txn {
        compare: vec![compare.clone()],
        success: vec![Op::Put(put("k"))],
        failure: Vec::new(),
        undo: None,
    };
    for _ in 0..depth {
        txn = Txn {
            compare: vec![compare.clone()],
            success: vec![Op::Txn(Box::new(txn))],
            failure: Vec::new(),
            undo: None,
        };
    }
    Operation::Txn(Box::new(txn))
}

/// A log whose values came back with a bit flipped, or too short.
struct CorruptValue<'a> {
    log: &'a FakeLog,
    is_truncated: bool,
}

impl Values for CorruptValue<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let mut bytes = self.log.read(at)?.into_owned();
        if self.is_truncated {
            bytes.pop();
        } else {
            bytes[7] ^= 0x10;
        }
        Ok(bytes.into())
    }
}

#[test]
fn corrupt_values_are_never_returned() {
    let value = Bytes::from(vec![b'v'; 100]);
    let mut large = put("k");
    large.value = Blob::new(value.clone());
    let mut world = World::default();
    world.apply(&Operation::Put(large));
    let all = || KeyRange::from_parts(Bytes::new(), Bytes::from_static(b"\0"));
    let mut sorted = Range::all(all());
    sorted.sort.target = SortTarget::Value;
    let needs_it = [
        Operation::Put(Put { prev_kv: true, ..put("k") }),
        Operation::DeleteRange(DeleteRange { range: all(), prev_kv: true }),
        Operation::Txn(Box::new(Txn {
            compare: vec![Compare {
                range: all(),
                relation: Relation::Equal,
                operand: Operand::Value(value),
            }],
            ..Txn::default()
        })),
        Operation::Txn(Box::new(Txn {
            success: vec![Op::Range(Range::all(all()))],
            ..Txn::default()
        })),
    ];
    for operation in &needs_it {
        let (position, entry) = world.append(operation);
        for is_truncated in [false, true] {
            let log = &world.log;
            let corrupt = CorruptValue { log, is_truncated };
            let command = Command::decode(&entry).expect("a command");
            let mut store = world.reloaded(1);
            let refused = store.apply(command, position, &corrupt);
            assert!(matches!(refused, Err(ValueError::Corrupt(_))), "{operation:?}");
            let refused = world.store().range(&sorted, &corrupt).map(drop);
            assert!(matches!(refused, Err(ReadError::Value(_))), "{refused:?}");
        }
    }
}

#[test]
fn deepest_txn_fits_a_thread_and_deeper_ones_are_refused() {
    let mut world = World::default();
    let deepest = nested(128);
    let limits = RequestLimits { max_txn_ops: 2000 };
    assert_eq!(deepest.check(limits), Ok(()));
    let outcome = world.apply(&deepest);
    assert_eq!(outcome.revision.get(), 2);
    outcome.result.expect("it was done");
    let deeper = nested(129);
    assert_eq!(deeper.check(limits), Err(Refusal::TooManyOps));
    let deeper = Proposal::new(RequestId::default(), UnixMs(0), &deeper);
    let refused = Command::decode(&deeper.stamp(ClusterTime(0)));
    assert_eq!(refused, Err(DecodeError::Bad("depth of nested txns")));
}

#[test]
fn newer_formats_are_refused_as_needing_an_upgrade() {
    let entry =
        Proposal::new(RequestId::default(), UnixMs(0), &Operation::Tick).stamp(ClusterTime(0));
    for (at, newer) in [(0, FORMAT + 1), (2, 1), (3, 1)] {
        let mut bytes = entry.to_vec();
        bytes[at] = newer;
        let refused = Command::decode(&bytes.into());
        assert!(matches!(refused, Err(DecodeError::Newer(_))), "{refused:?}");
    }
    let empty: Result<ReplicatedState, DecodeError> = load(&[]);
    assert!(empty.is_err());
}
