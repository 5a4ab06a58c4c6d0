//! Compares a store with the model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_model::{File, Model, Name, key_value};
use quorate_store::command::Range;
use quorate_store::{ClusterTime, KeyRange, ReadError, Revision, Store};

use super::Segments;
use crate::support::generate::Generator;
use crate::support::{Rng, World};

/// What is cheap to compare after every command.
pub(crate) fn latest(world: &World, model: &Model) {
    let store = world.store();
    assert_eq!(store.revision().get(), model.revision);
    assert_eq!(store.compacted(), model.compacted);
    at(world, model, 0);
    let leases = store.leases().iter();
    let leases = leases.map(|(id, lease)| (*id, lease.ttl_s, lease.ends.map(|ends| ends.0)));
    let expected = model.leases.iter();
    assert!(leases.eq(expected.map(|(id, lease)| (*id, lease.ttl_s, lease.logged))));
    for (id, lease) in store.leases() {
        let attached = model.files.iter().filter(|(_, file)| file.lease == *id);
        assert!(lease.keys.iter().map(|key| &key[..]).eq(attached.map(|(key, _)| &key[..])));
    }
    let next = model.dues().into_keys().next();
    assert_eq!(store.next_deadline(), next.map(|(at, ..)| ClusterTime(at)));
    // MEMBERSHIP-2, MEMBERSHIP-3
    assert_eq!(*world.state.members(), model.members);
    assert_eq!(*world.state.membership().removed(), model.removed);
    assert_eq!(world.state.membership().cluster_size(), model.size.as_ref());
}

/// All revisions that are kept, history, and what is counted.
pub(crate) fn everything(world: &World, model: &Model, segments: &Segments, purged_to: i64) {
    latest(world, model);
    for revision in model.oldest().max(1)..=model.revision {
        at(world, model, revision as i64);
    }
    history(world, model);
    // The store has at least what must be kept, and at most what is not purged. After a purge they
    // are equal.
    let min = retained(model, segments, model.compacted);
    let max = retained(model, segments, purged_to);
    let store = world.store();
    let leases = 28 * model.leases.len() as u64;
    assert!((min.bytes..=max.bytes).contains(&(store.live_bytes() - leases)));
    assert!(store.live_bytes_after_purge() - leases <= min.bytes + 4096);
    assert!((min.keys..=max.keys).contains(&store.key_count()));
    for segment in world.log.numbers() {
        let needed = world.state.bytes_by_segment().contains_key(&segment);
        assert!(needed || !min.segments.contains(&segment));
        assert!(!needed || max.segments.contains(&segment));
    }
}

fn at(world: &World, model: &Model, revision: i64) {
    let all = KeyRange::from_parts(Bytes::new(), Bytes::from_static(b"\0"));
    let request = Range { revision, ..Range::all(all) };
    let found = world.store().range_reply(&request, &world.log);
    assert_eq!(found, Ok(model.range(&request).expect("it is kept")), "at {revision}");
}

/// Ranges of all kinds at all revisions.
pub(crate) fn reads(world: &World, model: &Model, rng: &mut Rng) {
    for _ in 0..50 {
        let revision = model.revision as i64;
        let request = Generator { rng, revision }.range();
        let found = world.store().range_reply(&request, &world.log);
        assert_eq!(found, model.range(&request).map_err(ReadError::Refused), "{request:?}");
    }
}

fn history(world: &World, model: &Model) {
    let (store, log) = (world.store(), &world.log);
    let oldest = model.oldest();
    let mut changes = store.changes(Revision::new(oldest));
    let mut last = (0, 0);
    for (revision, key, file) in model.file_log.iter().filter(|(at, ..)| *at >= oldest) {
        last = if last.0 == *revision { (last.0, last.1 + 1) } else { (*revision, 0) };
        let change = changes.next().expect("a change for each of the model");
        assert_eq!((change.revision.get(), change.sub), last);
        assert_eq!(change.key[..], key[..]);
        let version = store.version_written_at(key, change.revision).expect("its version");
        match file {
            None => assert_eq!(version.count(), 0),
            Some(file) => {
                let found = Store::key_value(change.key, version, log);
                assert_eq!(found, Ok(key_value(key, file)));
            }
        }
    }
    assert_eq!(changes.next(), None);
}

/// What a store contains that was purged up to a compaction.
#[derive(Default)]
struct Retained {
    bytes: u64,
    keys: usize,
    segments: BTreeSet<u32>,
}

fn retained(model: &Model, segments: &Segments, compacted: i64) -> Retained {
    let mut versions: BTreeMap<&Name, Vec<(i64, Option<&File>)>> = BTreeMap::new();
    for (revision, key, file) in model.file_log.iter() {
        let versions = versions.entry(key).or_default();
        versions.push((*revision as i64, file.as_ref()));
    }
    let mut retained = Retained::default();
    for (key, versions) in versions {
        let newest = versions.iter().rposition(|(revision, _)| *revision <= compacted);
        let mut versions = versions.split_at(newest.unwrap_or(0)).1;
        if let [(revision, None), later @ ..] = versions
            && *revision < compacted
        {
            versions = later;
        }
        retained.keys += usize::from(!versions.is_empty());
        for (_, file) in versions {
            retained.bytes +=
                36 + key.len() as u64 + file.map_or(0, |file| file.value.len() as u64);
            // Longer values are in the log only.
            let logged = file.filter(|file| file.value.len() > 22);
            retained.segments.extend(logged.map(|file| segments[&file.value_from]));
        }
    }
    retained
}
