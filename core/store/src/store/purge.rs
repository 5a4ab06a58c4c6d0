//! Frees the versions that a compaction has made unreadable, in small steps.

use alloc::vec::Vec;

use quorate_planted::planted;

use super::Store;
use crate::memory::{dir_entry_bytes, key_entry_bytes};
use crate::quota::dir_bytes;
use crate::{Key, KeyKind, Revision};

impl Store {
    /// No versions are left that a compaction at this revision removes.
    pub fn purged(&self) -> Revision {
        self.purged
    }

    /// Whether no compacted versions are left.
    pub fn is_purged(&self) -> bool {
        self.purged == self.oldest()
    }

    /// Removes up to `max` compacted changes, and versions that can no longer be read.
    ///
    /// Not part of the replicated state: reads return the same. Returns whether more is left.
    pub fn purge(&mut self, max: usize) -> bool {
        let oldest = self.oldest();
        // From now on, reads that began before the compaction cannot continue.
        if core::mem::replace(&mut self.unpurged, oldest) != oldest {
            self.purged_changes = 0;
            self.undo_marks.purge(oldest);
        }
        let mut history_start = oldest;
        if planted!(CompactsWatched) {
            history_start = oldest.next();
        }
        // The history lists the keys that have old versions, so unchanged keys are never visited.
        for done in 0..max {
            if done.is_multiple_of(Self::PREFETCH_KEYS) {
                self.prefetch_history(0);
            }
            let Some((revision, kind, key)) = self.history.pop_before(history_start) else {
                return self.purge_at(oldest, max - done);
            };
            // Remove only the versions before this change. Its own version is removed with the
            // key's next change. This spreads the work for a key with very many versions.
            self.compact_chain(kind, &key, revision.next());
        }
        true
    }

    /// Removes unreadable versions of up to `max` keys that changed at `oldest`. Returns whether
    /// more are left. The changes themselves stay, because a watch may start there.
    fn purge_at(&mut self, oldest: Revision, max: usize) -> bool {
        if self.purged == oldest {
            return false;
        }
        assert!(self.purged < oldest, "compactions only advance");
        // All earlier changes are gone, so those at `oldest` are the first.
        let changes = self.history.range(self.purged_changes);
        let mut changes = changes.take_while(|change| change.revision == oldest);
        let keys = changes.by_ref().take(max);
        let keys: Vec<_> = keys.map(|change| (change.kind, change.key.clone())).collect();
        let has_more = keys.len() == max && changes.next().is_some();
        self.purged_changes += keys.len();
        for (kind, key) in keys {
            self.compact_chain(kind, &key, oldest);
        }
        if !has_more {
            self.purged = oldest;
        }
        has_more
    }

    fn compact_chain(&mut self, kind: KeyKind, key: &Key, oldest: Revision) {
        match kind {
            KeyKind::Key => {
                // An earlier step of the purge may have removed the whole key.
                let Some(chain) = self.keys.get_mut(key) else {
                    return;
                };
                // `uncount` needs the whole store, so it runs after the chain is released.
                let mut dropped = Vec::new();
                let compacted = chain.compact(oldest, |version| dropped.push(version.clone()));
                self.memory -= compacted.freed_bytes;
                if compacted.is_empty {
                    self.keys.remove(key);
                    self.memory -= key_entry_bytes(key);
                }
                dropped.iter().for_each(|version| self.uncount(key, version));
            }
            KeyKind::Dir => {
                let Some(chain) = self.dirs.get_mut(key) else {
                    return;
                };
                let mut dropped = 0;
                let compacted = chain.compact(oldest, |version| {
                    dropped += 1;
                    self.memory -= version.boxed_bytes();
                });
                self.memory -= compacted.freed_bytes;
                if compacted.is_empty {
                    self.dirs.remove(key);
                    self.memory -= dir_entry_bytes(key);
                }
                self.subtract_bytes(dropped * dir_bytes(key));
                self.obsolete.remove(dropped * dir_bytes(key));
            }
        }
        let is_empty = self.keys.len() + self.dirs.len() + self.leases.len() == 0;
        assert_eq!(is_empty, self.live_bytes == 0, "all bytes are counted");
        assert!(!is_empty || self.memory + self.live_memory == 0, "all memory is counted");
        assert!(!is_empty || self.digest == 0, "an empty store has digest 0");
    }
}
