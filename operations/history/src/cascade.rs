//! Names the objects that were deleted with a namespace or a definition, but get no manifest.
//!
//! Either they are not selected, or they were gone already at the moment that is read.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_store::Revision;

use crate::selection::Selection;

/// The number of objects that a note names.
const MAX_NAMES: usize = 3;

/// The deletions that a recovery has seen, but does not undo.
#[derive(Debug, Default)]
pub(crate) struct Cascade {
    deletions: BTreeMap<Bytes, Revision>,
    /// The size of their keys.
    pub(crate) bytes: usize,
}

impl Cascade {
    pub(crate) fn insert(&mut self, key: &[u8], revision: Revision) {
        if self.deletions.insert(Bytes::copy_from_slice(key), revision).is_none() {
            self.bytes += key.len();
        }
    }

    /// Forgets an object that was created again.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        if self.deletions.remove(key).is_some() {
            self.bytes -= key.len();
        }
    }

    /// Counts and names, for each namespace and definition, the objects that were deleted from its
    /// `beginning` on. That is `None` if it was not deleted.
    pub(crate) fn lists(
        &self,
        selection: &Selection,
        beginning: impl Fn(&Bytes) -> Option<Revision>,
    ) -> BTreeMap<Bytes, String> {
        let mut groups = BTreeMap::<Bytes, Vec<&Bytes>>::new();
        for (key, revision) in &self.deletions {
            for dependency in selection.dependencies(key) {
                if beginning(&dependency).is_some_and(|beginning| beginning <= *revision) {
                    groups.entry(dependency).or_default().push(key);
                }
            }
        }
        let lists = groups.into_iter().map(|(key, group)| (key, list(&group)));
        lists.collect()
    }
}

fn list(keys: &[&Bytes]) -> String {
    let names = keys.iter().take(MAX_NAMES);
    let names = names.map(|key| key.escape_ascii().to_string()).collect::<Vec<_>>().join(", ");
    let rest = if keys.len() > MAX_NAMES { ", …" } else { "" };
    format!("{} ({names}{rest})", keys.len())
}
