//! Which revisions of the history were written by an undo or a bulk write.
//!
//! A mark with an operation ID is a row of the state. One without is from an earlier data format,
//! so a store knows it only if it has applied that command itself.
//!
//! UNDOMARK-1: a mark with an operation ID is kept as long as its revision is in the history, also
//!     in a checkpoint, a state transfer and a full copy of the backup.
//!
//! Source: docs/decisions/027-undo.md.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use crate::Revision;
use crate::allocation::{queue_bytes, shrink_queue};
use crate::codec::row::UNDO_MARK;
use crate::codec::{DecodeError, Read, Wire as _};
use crate::command::UndoMark;

/// Has at most one mark for each revision, so the history bounds its size.
#[derive(Debug, Default)]
pub(crate) struct UndoMarks {
    /// Ordered by revision.
    marks: VecDeque<(Revision, UndoMark)>,
    /// The revision of the first command that this store has applied itself.
    first_applied: Option<Revision>,
}

impl UndoMarks {
    /// Notes a command that may write `revision`.
    #[inline]
    pub(crate) fn note_command(&mut self, revision: Revision) {
        self.first_applied.get_or_insert(revision);
    }

    /// Notes that a marked txn has written `revision`. Each of its operations repeats this.
    pub(crate) fn add(&mut self, revision: Revision, mark: UndoMark) {
        if self.last_revision() < revision {
            self.marks.push_back((revision, mark));
        }
    }

    pub(crate) fn get(&self, revision: Revision) -> Option<UndoMark> {
        let position = self.marks.binary_search_by_key(&revision, |(written, _)| *written).ok()?;
        Some(self.marks[position].1)
    }

    /// Whether this store would also know a mark of `revision` that has no operation ID.
    pub(crate) fn has_applied(&self, revision: Revision) -> bool {
        self.first_applied.is_some_and(|first| first <= revision)
    }

    /// Approximate memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        queue_bytes(&self.marks)
    }

    /// Drops the marks of compacted revisions.
    pub(crate) fn purge(&mut self, oldest: Revision) {
        self.marks.drain(..self.position_of(oldest));
        shrink_queue(&mut self.marks);
    }

    /// Emits the rows of up to `max` marks in `revisions`. Returns the last revision, if any.
    pub(crate) fn rows(
        &self,
        revisions: RangeInclusive<Revision>,
        max: usize,
        out: &mut dyn FnMut(&[u8]),
    ) -> Option<Revision> {
        let marks = self.marks.range(self.position_of(*revisions.start())..);
        let marks = marks.take_while(|(revision, _)| revisions.contains(revision));
        let mut last = None;
        for (revision, mark) in marks.filter(|(_, mark)| mark.operation_id != 0).take(max) {
            let mut row = Vec::from([UNDO_MARK]);
            revision.encode(&mut row);
            mark.encode(&mut row);
            out(&row);
            last = Some(*revision);
        }
        last
    }

    /// Reads a row of a state whose revision is `latest`.
    pub(crate) fn take_row(
        &mut self,
        read: &mut Read,
        latest: Revision,
    ) -> Result<(), DecodeError> {
        let revision = read.revision()?;
        let mark = UndoMark::decode(read)?;
        if revision <= self.last_revision() || revision > latest || mark.operation_id == 0 {
            return Err(DecodeError::Bad("undo mark"));
        }
        self.marks.push_back((revision, mark));
        Ok(())
    }

    fn last_revision(&self) -> Revision {
        self.marks.back().map_or(Revision::ZERO, |(revision, _)| *revision)
    }

    /// The position of the first mark at or after `revision`.
    fn position_of(&self, revision: Revision) -> usize {
        self.marks.partition_point(|(written, _)| *written < revision)
    }
}
