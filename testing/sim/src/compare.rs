//! Compares a member's store with the model.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_store::command::Range;
use quorate_store::tree::View;
use quorate_store::{
    ClusterTime, KeyRange, ReadError, Refusal, ReplicatedState, Revision, Store, Values,
};

use crate::rng::Rng;
use crate::workload::{DIRS, PAIR};
use quorate_model::{Dir, File, Model, is_below, key_value};

/// The minimum number of revisions at which [`check_state`] reads everything.
pub(crate) const READS: u64 = 5;

pub(crate) fn everything() -> KeyRange {
    KeyRange::from_parts(Bytes::from_static(b"\0"), Bytes::from_static(b"\0"))
}

/// Compares reads at the current and some past revisions with the model.
pub(crate) fn check_state(model: &Model, store: &Store, values: &dyn Values, rng: &mut Rng) {
    assert_eq!(store.revision().get(), model.revision, "the revision");
    assert_eq!(store.compacted(), model.compacted, "the last compaction");
    let oldest = model.oldest().max(1);
    let span = model.revision - oldest + 1;
    let past = [0; 3].map(|_| oldest + rng.below(span));
    for revision in [oldest, model.revision].into_iter().chain(past) {
        check_revision(model, store, values, revision);
    }
    if oldest > 1 {
        let reply = range(store, values, oldest - 1);
        let compacted = matches!(reply, Err(ReadError::Refused(Refusal::Compacted { .. })));
        assert!(compacted, "P3: a compacted revision is refused: {reply:?}");
    }
    assert_eq!(*store.alarms(), model.alarms, "alarms");
    let leases = store.leases().iter();
    let leases = leases.map(|(id, lease)| (*id, lease.ttl_s, lease.ends.map(|ends| ends.0)));
    let expected = model.leases.iter();
    let expected = expected.map(|(id, lease)| (*id, lease.ttl_s, lease.logged));
    assert!(leases.eq(expected), "leases: {:?}", model.leases);
    for (id, lease) in store.leases() {
        let keys: Vec<&[u8]> = lease.keys.iter().map(|key| &key[..]).collect();
        let files = model.files.iter().filter(|(_, file)| file.lease == *id);
        let expected: Vec<&[u8]> = files.map(|(key, _)| &key[..]).collect();
        assert_eq!(keys, expected, "keys of lease {id}");
    }
    let next = model.dues().into_keys().next();
    let next = next.map(|(at, ..)| ClusterTime(at));
    assert_eq!(store.next_deadline(), next, "the next deadline");
}

pub(crate) fn rows(state: &ReplicatedState) -> Vec<Vec<u8>> {
    let mut rows = Vec::new();
    let mut cursor = state.begin_walk();
    while state.walk(&mut cursor, usize::MAX, &mut |row| rows.push(row.to_vec())) {}
    rows
}

fn range(
    store: &Store,
    values: &dyn Values,
    revision: u64,
) -> Result<quorate_store::RangeReply, ReadError> {
    let mut request = Range::all(everything());
    request.revision = i64::try_from(revision).expect("small");
    store.range_reply(&request, values)
}

pub(crate) fn check_revision(model: &Model, store: &Store, values: &dyn Values, revision: u64) {
    let reply = range(store, values, revision)
        .unwrap_or_else(|error| panic!("P3: a read at revision {revision}: {error}"));
    let (files, dirs) = (model.files_at(revision), model.dirs_at(revision));
    assert_eq!(reply.kvs.len(), files.len(), "keys at revision {revision}");
    let count = store.count_keys(&everything(), Revision::new(revision), usize::MAX);
    assert_eq!(count, (files.len() as u64, None), "MAP-4: at revision {revision}");
    for (found, (key, file)) in reply.kvs.iter().zip(&files) {
        assert_eq!(*found, key_value(key, file), "P3: at revision {revision}");
        let version = store.version_at(key, Revision::new(revision));
        let due = version.and_then(|version| version.expiry().deadline());
        let found = due.map(|due| (due.at.0, due.expiration.0));
        let expected = file.due.map(|due| (due.at, due.expiration_ms));
        assert_eq!(found, expected, "P3: the deadline at revision {revision}");
    }
    let pair = PAIR.map(|key| files.get(key.as_bytes()).map(|file| &file.value));
    assert_eq!(pair[0], pair[1], "a txn is whole at revision {revision}");
    let view = View::new(store, Revision::new(revision));
    for path in DIRS {
        let found = view.dir(path.as_bytes()).map(|image| {
            let due = image.deadline.map(|due| (due.at.0, due.expiration.0));
            (image.created.get(), image.modified.get(), due)
        });
        let expected = image(&files, &dirs, path.as_bytes());
        assert_eq!(found, expected, "{path} at revision {revision}");
    }
}

/// A directory in a v2 response: created index, modified index, deadline (in cluster time, and as
/// displayed).
type Image = (u64, u64, Option<(u64, u64)>);

fn image(
    files: &BTreeMap<&[u8], &File>,
    dirs: &BTreeMap<&[u8], &Dir>,
    path: &[u8],
) -> Option<Image> {
    if let Some(dir) = dirs.get(path) {
        let due = dir.due.map(|due| (due.at, due.expiration_ms));
        return Some((dir.created, dir.modified, due));
    }
    let (_, first) = files.iter().find(|(key, _)| is_below(key, path))?;
    Some((first.create, first.create, None))
}
