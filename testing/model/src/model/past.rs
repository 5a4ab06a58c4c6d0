//! The complete history, and the state at any revision.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use super::Name;

/// A change: its revision, the name, and the new content; `None` for a deletion.
type Change<T> = (u64, Name, Option<T>);

/// Number of changes between two entries of [`Log::snapshots`].
const SNAPSHOT_EVERY: usize = 100;

/// All changes of one kind, in order.
#[derive(Clone, Debug)]
pub struct Log<T> {
    changes: Vec<Change<T>>,
    /// The existing names after every `SNAPSHOT_EVERY` changes, each with the index of its last
    /// change.
    snapshots: Vec<Arc<BTreeMap<Name, usize>>>,
}

impl<T> Default for Log<T> {
    fn default() -> Self {
        Self { changes: Vec::new(), snapshots: Vec::new() }
    }
}

impl<T> Deref for Log<T> {
    type Target = [Change<T>];

    fn deref(&self) -> &[Change<T>] {
        &self.changes
    }
}

impl<T> Log<T> {
    pub(super) fn push(&mut self, revision: u64, name: &[u8], value: Option<T>) {
        self.changes.push((revision, name.to_vec(), value));
    }

    pub(super) fn last_revision(&self) -> u64 {
        self.changes.last().map_or(0, |(revision, ..)| *revision)
    }

    /// The content at `revision`.
    pub(super) fn at(&self, revision: u64) -> BTreeMap<&[u8], &T> {
        let end = self.changes.partition_point(|(at, ..)| *at <= revision);
        let snapshot = (end / SNAPSHOT_EVERY).checked_sub(1).map(|nth| self.snapshots[nth].iter());
        let value =
            |nth: usize| self.changes[nth].2.as_ref().expect("a snapshot has no deleted names");
        let mut found: BTreeMap<_, _> =
            snapshot.into_iter().flatten().map(|(name, nth)| (&name[..], value(*nth))).collect();
        for (_, name, value) in &self.changes[end / SNAPSHOT_EVERY * SNAPSHOT_EVERY..end] {
            match value {
                Some(value) => found.insert(&name[..], value),
                None => found.remove(&name[..]),
            };
        }
        found
    }

    /// Adds missing snapshots after a command is complete.
    pub(super) fn index(&mut self) {
        while (self.snapshots.len() + 1) * SNAPSHOT_EVERY <= self.changes.len() {
            let from = self.snapshots.len() * SNAPSHOT_EVERY;
            let mut names = self.snapshots.last().map(|last| (**last).clone()).unwrap_or_default();
            for (nth, (_, name, value)) in
                self.changes.iter().enumerate().skip(from).take(SNAPSHOT_EVERY)
            {
                match value {
                    Some(_) => names.insert(name.clone(), nth),
                    None => names.remove(name),
                };
            }
            self.snapshots.push(Arc::new(names));
        }
    }
}
