//! Collects the newest versions of a key from the states that a replay of a backup passes through.

use std::collections::BTreeMap;

use quorate_proto::inspect::Version;
use quorate_store::{Key, Revision, ValueError};

use crate::source::{Source, version};

/// The newest versions of a key before a revision.
#[derive(Debug)]
pub struct Versions {
    key: Key,
    before: Revision,
    limit: usize,
    max_bytes: usize,
    bytes: usize,
    versions: BTreeMap<Revision, Version>,
    /// The newest version that was left out because of a limit.
    omitted: Option<Revision>,
}

impl Versions {
    /// Keeps up to `limit` versions. Keeps more than two only if their values have at most
    /// `max_bytes`.
    pub fn new(key: Key, before: Revision, limit: usize, max_bytes: usize) -> Self {
        Self { key, before, limit, max_bytes, bytes: 0, versions: BTreeMap::new(), omitted: None }
    }

    /// Adds the versions in a state, including compacted ones that are not purged yet.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn add(&mut self, Source { store, values, .. }: Source<'_>) -> Result<(), ValueError> {
        for found in store.unpurged_versions(&self.key, self.before) {
            if Some(found.revision()) <= self.omitted {
                break;
            }
            // A copy has the value of a compacted write, but not its time.
            let known = self.versions.get(&found.revision());
            if known.is_none_or(|known| known.written_at == 0) {
                self.bytes += if known.is_none() { found.value_len() } else { 0 };
                self.versions.insert(found.revision(), version(store, &self.key, found, values)?);
            }
            while self.versions.len() > if self.bytes > self.max_bytes { 2 } else { self.limit }
                && let Some((revision, oldest)) = self.versions.pop_first()
            {
                self.omitted = Some(revision);
                self.bytes -= oldest.value.len();
            }
        }
        Ok(())
    }

    /// The revision of the oldest version so far.
    pub fn oldest(&self) -> Option<Revision> {
        self.versions.keys().next().copied()
    }

    /// Whether older versions would be left out.
    pub fn is_full(&self) -> bool {
        self.omitted.is_some() || self.versions.len() == self.limit
    }

    /// Returns the versions, the newest first.
    pub fn finish(self) -> Vec<Version> {
        self.versions.into_values().rev().collect()
    }
}
