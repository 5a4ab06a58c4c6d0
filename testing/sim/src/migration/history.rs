//! All versions that a cluster has written, and what compaction leaves of them.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_migrate::{Chunk, Snapshot};
use quorate_proto::mirrorpb::Write;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_store::Auth;

use super::plan::Plan;

/// Versions in the order of writing, with their positions in their revisions. Never compacted.
#[derive(Default)]
pub(super) struct History(Vec<(KeyValue, u32)>);

impl History {
    pub(super) fn push(&mut self, kv: KeyValue, sub: u32) {
        self.0.push((kv, sub));
    }

    /// Adds a version after the others of its revision.
    pub(super) fn append(&mut self, kv: KeyValue) {
        let last = self.0.last().filter(|(last, _)| last.mod_revision == kv.mod_revision);
        let sub = last.map_or(0, |(_, sub)| sub + 1);
        self.push(kv, sub);
    }

    fn up_to(&self, revision: i64) -> &[(KeyValue, u32)] {
        &self.0[..self.0.partition_point(|(kv, _)| kv.mod_revision <= revision)]
    }

    /// The keys that existed at `revision`, in order.
    pub(super) fn keys_at(&self, revision: i64) -> Vec<&KeyValue> {
        let mut keys = BTreeMap::new();
        for (kv, _) in self.up_to(revision) {
            keys.insert(&kv.key, kv);
        }
        keys.into_values().filter(|kv| kv.version > 0).collect()
    }

    /// The keys at `compacted`, and all later versions up to `revision`.
    pub(super) fn versions(&self, compacted: i64, revision: i64) -> Vec<Write> {
        self.retained(compacted, revision, false)
    }

    fn retained(&self, compacted: i64, revision: i64, keeps_deletes: bool) -> Vec<Write> {
        let live = self.keys_at(compacted);
        let versions = self.up_to(revision).iter().filter(|(kv, _)| {
            kv.mod_revision > compacted - i64::from(keeps_deletes)
                || live.iter().any(|live| std::ptr::eq(*live, kv))
        });
        let write = |(kv, sub): &(KeyValue, u32)| Write { kv: Some(kv.clone()), sub: *sub };
        versions.map(write).collect()
    }

    /// Replaces HashKV, and depends on the same data.
    pub(super) fn hash(&self, compacted: i64, revision: i64) -> u32 {
        let versions = self.versions(compacted, revision);
        BuildHasherDefault::<DefaultHasher>::default().hash_one(versions) as u32
    }

    pub(super) fn events(&self, revisions: RangeInclusive<i64>) -> Vec<Event> {
        let first = self.up_to(revisions.start() - 1).len();
        let versions = self.up_to(*revisions.end()).iter().skip(first);
        let event = |(kv, _): &(KeyValue, u32)| Event { kv: Some(kv.clone()), ..Event::default() };
        versions.map(event).collect()
    }

    /// A snapshot without users, whose chunks have the size that `plan` has chosen.
    pub(super) fn snapshot(&self, compacted: i64, revision: i64, plan: &Plan) -> Snapshot {
        let versions = self.retained(compacted, revision, plan.keeps_deletes_at_compaction);
        let chunk_versions = plan.chunk_versions;
        let read = move || {
            let chunks = versions.chunks(chunk_versions);
            let chunks = chunks.map(|writes| Chunk { writes: writes.to_vec(), latest: 0 });
            let last = Chunk { writes: Vec::new(), latest: revision };
            stream::iter(chunks.chain([last]).map(Ok).collect::<Vec<_>>()).boxed_local()
        };
        Snapshot { compacted, auth: Auth::default(), read: Box::new(read) }
    }
}

/// The message for a version that exists.
pub(super) fn key_value(kv: &quorate_store::KeyValue) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(&kv.key),
        create_revision: kv.create.to_wire(),
        mod_revision: kv.modified.to_wire(),
        version: kv.version.cast_signed(),
        value: kv.value.clone(),
        lease: kv.lease,
    }
}

pub(super) fn deletion(key: &[u8], revision: u64) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(key),
        mod_revision: revision.cast_signed(),
        ..KeyValue::default()
    }
}
