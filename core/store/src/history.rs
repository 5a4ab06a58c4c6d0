//! All changes since the last compaction, in order.
//!
//! CHANGE-1: changes are ordered by (revision, sub).
//! CHANGE-2: each version written since the last compaction has a change. [`crate::Store::purge`]
//!     removes older changes later.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::{Key, Revision, UnixMs};

/// Changes per piece. The list grows by pieces, so it is never copied as a whole.
pub(crate) const PIECE: usize = 1024;
/// A dropped change releases a longer key at once, which costs an allocation.
const MAX_DROPPED_KEY_BYTES: usize = 256;

/// The two kinds of entries in the key space.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum KeyKind {
    /// A directory entry, which only v2 sees.
    Dir,
    /// A key.
    Key,
}

/// A new version of an entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Change {
    /// The revision that wrote it.
    pub revision: Revision,
    /// Its position among the changes of that revision, from 0.
    pub sub: u32,
    /// The kind of entry.
    pub kind: KeyKind,
    /// The entry's key or path.
    pub key: Key,
    /// The proposing member's wall clock, to show TTLs.
    pub wall: UnixMs,
}

/// A position in history: the next change to read.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Position {
    /// Its revision.
    pub revision: Revision,
    /// Its position within the revision.
    pub sub: u32,
}

impl Position {
    /// The first change of `revision`.
    pub const fn start_of(revision: Revision) -> Self {
        Self { revision, sub: 0 }
    }
}

/// The stored changes, in order.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Only the last piece may be partly filled, and none is empty. The first piece starts with
    /// `dropped` dropped changes.
    pieces: VecDeque<Vec<Change>>,
    /// Dropped changes in the first piece.
    dropped: usize,
    len: usize,
}

impl History {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The newest change.
    pub(crate) fn last(&self) -> Option<&Change> {
        self.pieces.back()?.last()
    }

    /// Adds the newest change.
    pub(crate) fn push(&mut self, change: Change) {
        if let Some(last) = self.last() {
            let is_in_order = (last.revision, last.sub) <= (change.revision, change.sub);
            assert!(is_in_order, "CHANGE-1: changes are ordered");
        }
        let last = self.pieces.back_mut().filter(|last| last.len() < PIECE);
        match last {
            Some(last) => last.push(change),
            None => {
                // The full capacity at once, so that a piece is never reallocated. Only the first
                // one grows, so that a store with few changes stays small.
                let mut piece = Vec::with_capacity(if self.len == 0 { 1 } else { PIECE });
                piece.push(change);
                self.pieces.push_back(piece);
            }
        }
        self.len += 1;
    }

    /// Replaces the key of the newest change by an equal one, unless both are one allocation.
    pub(crate) fn share_last_key(&mut self, key: &Key) {
        let last = self.pieces.back_mut().and_then(|piece| piece.last_mut());
        if let Some(last) = last.filter(|last| last.key.as_ptr() != key.as_ptr()) {
            assert!(last.key == *key, "CHANGE-2: the change is that of the key");
            last.key = key.clone();
        }
    }

    /// Drops the oldest change, if it is before `oldest`.
    pub(crate) fn pop_before(&mut self, oldest: Revision) -> Option<Change> {
        let first = self.pieces.front_mut()?.get_mut(self.dropped)?;
        if first.revision >= oldest {
            return None;
        }
        // The dropped change stays in the piece until the whole piece is freed.
        let change = first.clone();
        if change.key.len() > MAX_DROPPED_KEY_BYTES {
            first.key = Key::from(&[][..]);
        }
        self.dropped += 1;
        self.len -= 1;
        if self.pieces.front().is_some_and(|piece| piece.len() == self.dropped) {
            self.pieces.pop_front();
            self.dropped = 0;
        }
        assert_eq!(self.len == 0, self.pieces.is_empty(), "no piece is empty");
        Some(change)
    }

    /// The index of the first change for which `before` is false.
    pub(crate) fn partition_point(&self, before: impl Fn(&Change) -> bool) -> usize {
        // Two binary searches: for the piece, then within it. Dropped changes are still in order.
        let piece = self.pieces.partition_point(|piece| piece.last().is_some_and(&before));
        let within = self.pieces.get(piece).map_or(0, |piece| piece.partition_point(&before));
        // The last piece may not be full, so the index can exceed `len`.
        (piece * PIECE + within).saturating_sub(self.dropped).min(self.len)
    }

    /// The changes from index `index` on.
    pub(crate) fn range(&self, index: usize) -> impl Iterator<Item = &Change> {
        assert!(index <= self.len, "no change has index {index}");
        // All pieces but the last are full, so the index alone gives the piece.
        let index = index + self.dropped;
        let piece = index / PIECE;
        let within = index % PIECE;
        let first = self.pieces.get(piece).and_then(|piece| piece.get(within..));
        let rest = self.pieces.range((piece + 1).min(self.pieces.len())..);
        first.into_iter().chain(rest.map(Vec::as_slice)).flatten()
    }
}

impl FromIterator<Change> for History {
    fn from_iter<I: IntoIterator<Item = Change>>(changes: I) -> Self {
        let mut history = Self::default();
        changes.into_iter().for_each(|change| history.push(change));
        history
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec::Vec;

    fn change(revision: u64) -> Change {
        Change {
            revision: Revision::new(revision),
            sub: 0,
            kind: KeyKind::Key,
            key: Key::from(&b"k"[..]),
            wall: UnixMs(0),
        }
    }

    #[test]
    fn a_dropped_change_does_not_keep_a_long_key() {
        let key = Key::from(std::vec![b'k'; 1_000 * MAX_DROPPED_KEY_BYTES]);
        let long = Change { key: key.clone(), ..change(1) };
        let mut history: History = [long, change(2)].into_iter().collect();
        let dropped = history.pop_before(Revision::new(2));
        assert!(dropped.is_some_and(|change| change.key == key));
        assert!(history.pieces[0][0].key.is_empty());
    }

    #[test]
    fn changes_are_found_by_revision_until_they_are_dropped() {
        let mut history = History::default();
        let mut oldest = 1;
        for revision in 1..=5000 {
            history.push(change(revision));
            if revision % 3 > 0 {
                let dropped = history.pop_before(Revision::new(revision)).map(|c| c.revision);
                assert_eq!(dropped, (oldest < revision).then(|| Revision::new(oldest)));
                oldest += u64::from(dropped.is_some());
            }
            assert_eq!(history.len() as u64, revision + 1 - oldest);
            for target in [0, 1, oldest, oldest + 1000, revision, revision + 1] {
                let index = history.partition_point(|c| c.revision < Revision::new(target));
                assert_eq!(index as u64, target.clamp(oldest, revision + 1) - oldest);
                let rest: Vec<u64> = history.range(index).map(|c| c.revision.get()).collect();
                assert!(rest.iter().copied().eq(target.max(oldest)..=revision));
            }
        }
    }
}
