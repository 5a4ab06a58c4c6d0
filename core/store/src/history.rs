//! All changes since the last compaction, in order.
//!
//! CHANGE-1: changes are ordered by (revision, sub).
//! CHANGE-2: each version written since the last compaction has a change. [`crate::Store::purge`]
//!     removes older changes later.

use alloc::collections::{VecDeque, vec_deque};
use alloc::vec::Vec;

use crate::allocation::{queue_bytes, shrink_queue};
use crate::{Key, Revision, UnixMs};

/// Maximum changes per piece. The list grows by pieces, so it is never copied as a whole.
const PIECE: usize = u128::BITS as usize;

/// The two kinds of entries in the key space.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum KeyKind {
    /// A directory entry, which only v2 sees.
    Dir,
    /// A key.
    Key,
}

/// A new version of an entry.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Change<'a> {
    /// The revision that wrote it.
    pub revision: Revision,
    /// Its position among the changes of that revision, from 0.
    pub sub: u32,
    /// The kind of entry.
    pub kind: KeyKind,
    /// The entry's key or path.
    pub key: &'a Key,
    /// The proposing member's wall clock, to show TTLs.
    pub wall: UnixMs,
}

impl Change<'_> {
    /// Its position in history.
    #[inline]
    pub const fn position(&self) -> Position {
        Position { revision: self.revision, sub: self.sub }
    }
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

/// The stored changes, in order. Each takes 12 bytes: its key, and its distance to the first
/// change of its piece.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// None has only dropped changes.
    pieces: VecDeque<Piece>,
    /// The number of changes that were ever dropped, and ever added.
    dropped: usize,
    added: usize,
}

/// Consecutive changes. A piece ends early if the next change is too far from its first one.
#[derive(Debug)]
struct Piece {
    /// The number of changes that were added before it.
    start: usize,
    first: Position,
    first_wall: UnixMs,
    /// `None` for a dropped change.
    keys: Vec<Option<Key>>,
    offsets: Vec<Offsets>,
    /// A bit for each change, which is set for a directory.
    dirs: u128,
}

/// The distance of a change to the first one of its piece.
#[derive(Clone, Copy, Debug, Default)]
struct Offsets {
    revision: u8,
    /// In a later revision, the distance to that revision's start.
    sub: u8,
    wall_ms: i16,
}

impl Piece {
    /// The offsets of a change; `None` if it needs a new piece.
    #[inline]
    fn offsets_of(&self, at: Position, wall: UnixMs) -> Option<Offsets> {
        if self.keys.len() == PIECE {
            return None;
        }
        let revision = u8::try_from(at.revision.get() - self.first.revision.get()).ok()?;
        let sub = u8::try_from(at.sub - self.first_sub(revision)).ok()?;
        // The clocks of members differ, so the distance may be negative.
        let wall_ms = i16::try_from(wall.0.wrapping_sub(self.first_wall.0) as i64).ok()?;
        Some(Offsets { revision, sub, wall_ms })
    }

    #[inline]
    fn first_sub(&self, revision_offset: u8) -> u32 {
        if revision_offset == 0 { self.first.sub } else { 0 }
    }

    #[inline]
    fn position(&self, offsets: Offsets) -> Position {
        Position {
            revision: Revision::new(self.first.revision.get() + u64::from(offsets.revision)),
            sub: self.first_sub(offsets.revision) + u32::from(offsets.sub),
        }
    }

    #[inline]
    fn change(&self, index: usize) -> Change<'_> {
        let offsets = self.offsets[index];
        let Position { revision, sub } = self.position(offsets);
        Change {
            revision,
            sub,
            kind: if self.dirs >> index & 1 == 1 { KeyKind::Dir } else { KeyKind::Key },
            key: self.keys[index].as_ref().expect("dropped changes are not read"),
            wall: UnixMs(self.first_wall.0.wrapping_add_signed(offsets.wall_ms.into())),
        }
    }

    #[inline]
    fn last_position(&self) -> Position {
        self.position(*self.offsets.last().expect("no piece is empty"))
    }
}

impl History {
    pub(crate) fn len(&self) -> usize {
        self.added - self.dropped
    }

    /// Its approximate memory without the keys, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let change_bytes = size_of::<Option<Key>>() + size_of::<Offsets>();
        (self.len() * change_bytes) as u64 + queue_bytes(&self.pieces)
    }

    /// The position of the newest change.
    #[inline]
    pub(crate) fn last(&self) -> Option<Position> {
        self.pieces.back().map(Piece::last_position)
    }

    /// Adds the newest change.
    #[inline]
    pub(crate) fn push(&mut self, at: Position, kind: KeyKind, key: Key, wall: UnixMs) {
        assert!(self.last() <= Some(at), "CHANGE-1: changes are ordered");
        let offsets = self.pieces.back().and_then(|last| last.offsets_of(at, wall));
        if offsets.is_none() {
            self.begin_piece(at, wall);
        }
        let piece = self.pieces.back_mut().expect("there is a piece with room");
        piece.dirs |= u128::from(kind == KeyKind::Dir) << piece.keys.len();
        piece.keys.push(Some(key));
        piece.offsets.push(offsets.unwrap_or_default());
        self.added += 1;
    }

    fn begin_piece(&mut self, first: Position, first_wall: UnixMs) {
        // It will probably be as long as the last one.
        let mut capacity = 0;
        if let Some(last) = self.pieces.back_mut() {
            capacity = last.keys.len().next_power_of_two();
            last.keys.shrink_to_fit();
            last.offsets.shrink_to_fit();
        }
        self.pieces.push_back(Piece {
            start: self.added,
            first,
            first_wall,
            keys: Vec::with_capacity(capacity),
            offsets: Vec::with_capacity(capacity),
            dirs: 0,
        });
    }

    /// Replaces the key of the newest change by an equal one, unless both are one allocation.
    pub(crate) fn share_last_key(&mut self, key: &Key) {
        let last = self.pieces.back_mut().and_then(|piece| piece.keys.last_mut()?.as_mut());
        if let Some(last) = last.filter(|last| last.as_ptr() != key.as_ptr()) {
            assert!(last == key, "CHANGE-2: the change is that of the key");
            *last = key.clone();
        }
    }

    /// Drops the oldest change, if it is before `oldest`. Returns its revision, kind and key.
    pub(crate) fn pop_before(&mut self, oldest: Revision) -> Option<(Revision, KeyKind, Key)> {
        let piece = self.pieces.front_mut()?;
        let index = self.dropped - piece.start;
        let Change { revision, kind, .. } = piece.change(index);
        if revision >= oldest {
            return None;
        }
        let key = piece.keys[index].take().expect("it was just read");
        self.dropped += 1;
        if index + 1 == piece.keys.len() {
            self.pieces.pop_front();
            shrink_queue(&mut self.pieces);
        }
        assert_eq!(self.len() == 0, self.pieces.is_empty(), "no piece has only dropped changes");
        Some((revision, kind, key))
    }

    /// The index of the last piece for which `is_before` holds, or 0 if there is none.
    #[inline]
    fn last_piece(&self, is_before: impl Fn(&Piece) -> bool) -> usize {
        // Most watchers have caught up, and read the newest changes.
        if self.pieces.back().is_some_and(&is_before) {
            return self.pieces.len() - 1;
        }
        self.pieces.partition_point(is_before).saturating_sub(1)
    }

    /// The index of the first change at or after `at`.
    pub(crate) fn index_of(&self, at: Position) -> usize {
        // Two binary searches: for the piece, then within it. Dropped changes are still in order.
        let Some(piece) = self.pieces.get(self.last_piece(|piece| piece.first < at)) else {
            return 0;
        };
        let within = piece.offsets.partition_point(|offsets| piece.position(*offsets) < at);
        (piece.start + within).saturating_sub(self.dropped)
    }

    /// The changes from index `index` on.
    pub(crate) fn range(&self, index: usize) -> Changes<'_> {
        assert!(index <= self.len(), "no change has index {index}");
        let number = index + self.dropped;
        let mut pieces = self.pieces.range(self.last_piece(|piece| piece.start <= number)..);
        let piece = pieces.next();
        let within = piece.map_or(0, |piece| number - piece.start);
        Changes { piece, within, pieces }
    }
}

/// The changes of a [`History`], in order.
pub(crate) struct Changes<'a> {
    piece: Option<&'a Piece>,
    /// The index of the next change in `piece`.
    within: usize,
    pieces: vec_deque::Iter<'a, Piece>,
}

impl<'a> Iterator for Changes<'a> {
    type Item = Change<'a>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.within == self.piece?.keys.len() {
            self.piece = Some(self.pieces.next()?);
            self.within = 0;
        }
        self.within += 1;
        Some(self.piece?.change(self.within - 1))
    }
}

#[cfg(test)]
mod tests {
    use std::format;
    use std::vec::Vec;

    use super::*;
    use crate::CHANGE_MEMORY_BYTES;
    use crate::tree::tests::Draw;

    /// A step that is usually 1, and sometimes near or far beyond what an offset can hold.
    fn step(draw: &mut Draw) -> u32 {
        if draw.below(100) > 0 {
            return 1;
        }
        *draw.of(&[2, 127, 254, 255, 256, 32_767, 32_768, 32_769, 10_000_000])
    }

    #[test]
    fn changes_are_returned_as_they_were_added_until_they_are_dropped() {
        let mut draw = Draw(1);
        let keys: Vec<Key> = (0..20_000).map(|key| format!("{key}").into_bytes().into()).collect();
        let mut history = History::default();
        let mut model = VecDeque::new();
        let mut at = Position::start_of(Revision::FIRST);
        let mut wall = 0_u64;
        for (number, key) in keys.iter().enumerate() {
            // Some revisions have far more changes than a piece.
            if number % 3_000 < 1_000 || draw.below(3) == 0 {
                at.sub += step(&mut draw);
            } else {
                at.revision = Revision::new(at.revision.get() + u64::from(step(&mut draw)));
                at.sub = step(&mut draw) - 1;
            }
            wall = wall.wrapping_add_signed(i64::from(step(&mut draw)) * *draw.of(&[-1, 1]));
            let kind = *draw.of(&[KeyKind::Key, KeyKind::Dir]);
            let wall = UnixMs(wall);
            history.push(at, kind, key.clone(), wall);
            model.push_back(Change { revision: at.revision, sub: at.sub, kind, key, wall });
            if draw.below(3) > 0 {
                let dropped = model.pop_front_if(|first| first.revision < at.revision);
                let dropped = dropped.map(|first| (first.revision, first.kind, first.key.clone()));
                assert_eq!(history.pop_before(at.revision), dropped);
            }
            assert_eq!((history.len(), history.last()), (model.len(), Some(at)));
            let index = draw.below(model.len());
            let found = model[index].position();
            assert_eq!(history.index_of(found), index);
            assert_eq!(history.index_of(Position { sub: found.sub + 1, ..found }), index + 1);
            assert_eq!(history.index_of(Position::start_of(Revision::ZERO)), 0);
            assert!(history.range(index).take(300).eq(model.range(index..).take(300).copied()));
        }
        assert!(history.range(0).eq(model));
        assert_eq!(history.range(history.len()).count(), 0);
    }

    #[test]
    fn a_change_of_a_busy_cluster_takes_no_more_memory_than_is_estimated() {
        let key = Key::from(&b"k"[..]);
        let mut history = History::default();
        for number in 0..100_000 {
            let at = Position::start_of(Revision::new(number));
            history.push(at, KeyKind::Key, key.clone(), UnixMs(100 * number));
        }
        assert!(history.memory_bytes() <= 100_000 * CHANGE_MEMORY_BYTES);
    }
}
