//! All versions that a cluster has written, and what compaction leaves of them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_proto::mirrorpb::Write;
use quorate_proto::mvccpb::{Event, KeyValue};

use crate::worker::data::{self, SnapshotFile};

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

    pub(super) fn hash(&self, compacted: i64, revision: i64) -> u32 {
        data::hash(&self.versions(compacted, revision))
    }

    pub(super) fn events(&self, revisions: RangeInclusive<i64>) -> Vec<Event> {
        let first = self.up_to(revisions.start() - 1).len();
        let versions = self.up_to(*revisions.end()).iter().skip(first);
        let event = |(kv, _): &(KeyValue, u32)| Event { kv: Some(kv.clone()), ..Event::default() };
        versions.map(event).collect()
    }

    /// `keeps_deletes`: it has the deletions at exactly the compacted revision.
    pub(super) fn snapshot(
        &self,
        compacted: i64,
        revision: i64,
        keeps_deletes: bool,
    ) -> SnapshotFile {
        SnapshotFile::of_keys(
            compacted,
            revision,
            self.retained(compacted, revision, keeps_deletes),
        )
    }
}
