//! A mirror of any store answers like it, also if it was interrupted for so long that the source
//! has compacted changes which it does not have.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use bytes::Bytes;
use quorate_store::command::{Blob, Operation, Range, RequestLimits};
use quorate_store::mirror::{Batch, Change, V2Batch, V2Node, V2Tree, V2Write, Write};
use quorate_store::tree::{Path, View, ancestors};
use quorate_store::{Key, KeyRange, KeyVersion, Revision, Store, key_versions};

use crate::support::generate::Generator;
use crate::support::{FakeLog, Rng, World, print, rows};

const SEEDS: u64 = 100;
const ROUNDS: usize = 12;

#[test]
fn mirror_returns_the_same_reads_as_its_source() {
    let mut gaps = 0;
    for seed in 0..SEEDS {
        let mut rng = Rng(seed);
        let (mut source, mut copy) = (World::default(), World::default());
        for round in 0..ROUNDS {
            for _ in 0..rng.below(20) {
                change(&mut source, &mut rng);
            }
            gaps += usize::from(catch_up(&source, &mut copy, &mut rng));
            copy.state = copy.reloaded(3);
            // MIRROR-1
            let [old, new] = [&source, &copy].map(all_reads);
            assert_eq!(old, new, "seed {seed}, round {round}");
        }
        let revision = source.store().revision();
        let v2 = V2Tree::default();
        mirror(&mut copy, Change::End { revision, v2, attempt: 0 });
        assert_eq!(copy.store().mirror(), None);
    }
    assert!(gaps > 30, "only {gaps} gaps were closed");
}

/// Also batches that no etcd causes, such as a key below a key.
#[test]
fn every_valid_v2_batch_leaves_a_valid_tree() {
    let mut applied = 0;
    for seed in 0..SEEDS {
        let (mut rng, mut copy) = (Rng(seed), World::default());
        let (source, complete_at) = (7, Revision::FIRST);
        mirror(&mut copy, Change::Begin { source, complete_at, attempt: 0 });
        for _ in 0..4 * ROUNDS {
            let change = Change::WriteV2(v2_batch(copy.store().revision(), &mut rng));
            if change.check().is_err() {
                continue;
            }
            mirror(&mut copy, change);
            applied += 1;
            copy.state.purge(rng.below(9) as usize);
            assert_eq!(copy.reloaded(3).digest(), copy.state.digest(), "seed {seed}");
            // TREE-1
            let view = View::new(copy.store(), copy.store().revision());
            let entries: BTreeSet<_> = view.entries_below(b"").map(|(path, _)| &path[..]).collect();
            let mut above = entries.iter().flat_map(|path| ancestors(path));
            assert!(above.all(|path| entries.contains(path)), "seed {seed}");
        }
    }
    assert!(applied > 1_000, "only {applied} batches were valid");
}

fn v2_batch(after: Revision, rng: &mut Rng) -> V2Batch {
    let paths = ["/a", "/a-", "/a/a", "/a/b", "/a/b/c", "/b", "/b/a"];
    let mut writes: Vec<_> = (0..rng.below(6))
        .map(|_| V2Write {
            revision: Revision::new(after.get() + 1 + rng.below(3)),
            create: Revision::new(rng.below(3)),
            node: V2Node {
                path: Path::parse(rng.pick(&paths).into()).expect("a path"),
                is_dir: rng.one_in(2),
                value: Blob::new("v".repeat(rng.below(40) as usize).into()),
                ttl_s: rng.one_in(2).then_some(5),
            },
        })
        .collect();
    writes.sort_by_key(|write| (write.revision, write.node.path.clone()));
    V2Batch { after, revision: Revision::new(after.get() + 3), writes }
}

/// Applies a random v3 request.
fn change(source: &mut World, rng: &mut Rng) {
    let revision = source.store().revision().to_wire();
    let operation = Generator { rng, revision }.operation();
    let operation = match operation {
        Operation::LeaseGrant { id, ttl_s } => Operation::LeaseGrant { id, ttl_s: ttl_s.max(1) },
        Operation::Put(_)
        | Operation::DeleteRange(_)
        | Operation::Txn(_)
        | Operation::Compact { .. }
        | Operation::LeaseRevoke { .. } => operation,
        _ => return,
    };
    let limits = RequestLimits { max_txn_ops: 99 };
    if operation.check(limits).is_ok() {
        // It may be refused.
        let _ = source.apply(&operation);
    }
}

/// Does what `quorate migrate` does. Returns whether the source had compacted changes that were not
/// copied.
fn catch_up(source: &World, copy: &mut World, rng: &mut Rng) -> bool {
    let (store, after) = (source.store(), copy.store().revision());
    let compacted = store.compacted();
    let has_gap = after.to_wire() < compacted;
    let mut writes = versions(source);
    let retained = writes.iter().filter(|write| write.revision.to_wire() <= compacted);
    let retained: BTreeSet<Bytes> = retained.map(|write| write.key.clone()).collect();
    writes.retain(|write| write.revision > after);
    if has_gap || copy.store().mirror().is_none() {
        let begin = Change::Begin { source: 7, complete_at: store.revision(), attempt: 0 };
        let deleted = live(copy.store()).into_iter();
        mirror(copy, begin);
        let deleted = deleted.filter(|key| !retained.contains(&key[..]));
        let revision = after.next();
        let mut all: Vec<Write> =
            deleted.zip(1000..).map(|(key, sub)| deletion(&key, revision, sub)).collect();
        all.append(&mut writes);
        all.sort_by_key(|write| (write.revision, write.sub));
        writes = all;
    }
    send(source, copy, writes, rng);
    let leases = store.leases().iter();
    let leases = leases.map(|(id, lease)| (*id, lease.ttl_s)).collect();
    mirror(copy, Change::Leases(leases));
    has_gap
}

/// Sends whole revisions, some of them together.
fn send(source: &World, copy: &mut World, mut writes: Vec<Write>, rng: &mut Rng) {
    let latest = source.store().revision();
    loop {
        let end = writes.get(rng.below(5) as usize).map_or(latest, |write| write.revision);
        let later = writes.split_off(writes.partition_point(|write| write.revision <= end));
        let leases = writes.iter().map(|write| write.lease).filter(|id| *id != 0);
        let ttl = |id| source.store().leases().get(&id).map_or(99, |lease| lease.ttl_s);
        mirror(
            copy,
            Change::Write(Batch {
                after: copy.store().revision(),
                revision: end,
                compacted: source.store().compacted(),
                leases: leases.map(|id| (id, ttl(id))).collect(),
                writes,
            }),
        );
        if end == latest {
            return;
        }
        writes = later;
    }
}

fn mirror(copy: &mut World, change: Change) {
    let outcome = copy.apply(&Operation::Mirror(change));
    assert!(outcome.result.is_ok(), "{outcome:?}");
}

fn deletion(key: &Key, revision: Revision, sub: u32) -> Write {
    Write {
        revision,
        sub,
        key: Bytes::copy_from_slice(key),
        create: revision,
        version: 0,
        lease: 0,
        value: Blob::new(Bytes::new()),
    }
}

/// All versions that the source has kept, as in a snapshot.
fn versions(source: &World) -> Vec<Write> {
    let rows = rows(&source.state, 100);
    let keys = rows.iter().filter_map(|row| key_versions(row).expect("a row"));
    let mut writes = Vec::new();
    for (key, versions) in keys {
        writes.extend(versions.into_iter().map(|version| Write {
            revision: version.revision(),
            sub: version.sub(),
            key: Bytes::copy_from_slice(&key),
            create: version.create(),
            version: version.count(),
            lease: version.expiry().lease(),
            value: Blob::new(read(&source.log, &key, &version)),
        }));
    }
    writes.sort_by_key(|write| (write.revision, write.sub));
    writes
}

fn read(log: &FakeLog, key: &Key, version: &KeyVersion) -> Bytes {
    let value = version.read(key, log).expect("the log has every value");
    Bytes::from(value.into_owned())
}

fn live(store: &Store) -> Vec<Key> {
    let found = store.range(&all_keys(0), &FakeLog::default());
    let found = found.expect("a read of the latest revision");
    found.rows.iter().map(|row| row.key.clone()).collect()
}

fn all_keys(revision: i64) -> Range {
    let zero = || Bytes::from_static(b"\0");
    Range { revision, ..Range::all(KeyRange::from_parts(zero(), zero())) }
}

/// All that v3 clients can see, as text.
fn all_reads(world: &World) -> String {
    let (store, log) = (world.store(), &world.log);
    let mut out = format!("{} compacted {}\n", store.revision(), store.compacted());
    for revision in store.oldest().get().max(1)..=store.revision().get() {
        let found = store.range_reply(&all_keys(revision as i64), log);
        let found = found.expect("a kept revision");
        for kv in &found.kvs {
            let _ = writeln!(out, "at {revision}: {}", print::key_value(kv));
        }
    }
    for change in store.changes(store.oldest()) {
        let version = store.version_written_at(change.key, change.revision);
        // When a deleted key was created is not part of etcd's event, and may have been compacted.
        let version = version.filter(|version| version.count() > 0);
        let version = version.map(|version| (version.create(), version.count()));
        let (revision, sub) = (change.revision, change.sub);
        let _ = writeln!(out, "{revision}.{sub} {} {version:?}", print::bytes(change.key));
    }
    for (id, lease) in store.leases() {
        let _ = writeln!(out, "lease {id}: {} s, {:?}", lease.ttl_s, lease.keys);
    }
    out
}
