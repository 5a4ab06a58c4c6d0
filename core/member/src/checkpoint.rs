//! Writes the state as a checkpoint, some keys at a time, while commands are applied.
//!
//! The caller alternates [`CheckpointJob::gather`], which needs the state machine, and
//! [`CheckpointJob::write`], which needs the disk, so the state machine is not locked during disk
//! I/O.

use quorate_log::{CheckpointWriter, DirectoryId, Disk, LogError, Position};
use quorate_planted::planted;
use quorate_store::Cursor;

use crate::hold::{Hold, HoldPurpose, Revoker};
use crate::state_machine::StateMachine;

/// The state at one index, to be read some keys at a time. It has a [`Hold`] on that state.
#[derive(Clone, Debug)]
pub struct Walk {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) meta: Vec<u8>,
    pub(crate) cursor: Cursor,
    pub(crate) hold: Hold,
}

impl Walk {
    /// Starts with the current state. `purpose` must be one that blocks the purge.
    pub fn begin(state_machine: &mut StateMachine, purpose: HoldPurpose) -> Self {
        assert!(purpose.blocks_purge(), "a walk reads old versions");
        let (index, term) = state_machine.applied();
        Self {
            index,
            term,
            meta: state_machine.checkpoint_meta(),
            cursor: state_machine.state().begin_walk(),
            hold: state_machine.hold(purpose),
        }
    }

    /// Index of the last entry in the state.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// A handle that can end the walk's hold, and so make the walk fail.
    pub fn revoker(&self) -> Revoker {
        self.hold.revoker()
    }
}

/// A checkpoint that is being written.
#[derive(Debug)]
pub struct CheckpointJob<D: Disk> {
    index: u64,
    position: Position,
    cursor: Cursor,
    /// `None` once all keys are read, so that a slow disk no longer blocks the purge.
    hold: Option<Hold>,
    /// The gathered rows, one after another, and the end of each.
    rows: Vec<u8>,
    row_ends: Vec<usize>,
    writer: CheckpointWriter<D>,
}

/// A durable checkpoint.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// Index of the last entry in it.
    pub index: u64,
    /// Where replay starts, and the segments that hold its values.
    pub position: Position,
    /// Its length, in bytes.
    pub bytes: u64,
}

impl StateMachine {
    /// Keeps only the segments of a position that hold values of this state. No copies of values
    /// may be in flight to the log meanwhile: see [`StateMachine::moved`].
    pub fn keep_needed(&self, position: &mut Position) {
        if planted!(CheckpointOmitsSegments) {
            position.retain(|_| false);
            return;
        }
        let needed = self.state().bytes_by_segment();
        position.retain(|segment| needed.contains_key(&segment));
    }
}

impl<D: Disk> CheckpointJob<D> {
    /// `position` is the result of [`quorate_log::Journal::position_for`] for the index of `walk`,
    /// after [`StateMachine::keep_needed`].
    ///
    /// # Errors
    /// Those of the disk.
    pub fn begin(
        disk: D,
        directory: DirectoryId,
        walk: Walk,
        position: Position,
    ) -> Result<Self, LogError> {
        let Walk { term, meta, .. } = walk;
        let mut index = walk.index;
        if planted!(CheckpointIndexTooHigh) {
            index += 1;
        }
        let writer = CheckpointWriter::begin(disk, directory, index, term, &position, &meta)?;
        Ok(Self {
            index,
            position,
            cursor: walk.cursor,
            hold: Some(walk.hold),
            rows: Vec::new(),
            row_ends: Vec::new(),
            writer,
        })
    }

    /// Reads the next `keys` keys. Returns whether more are left; `None` if the hold was revoked.
    pub fn gather(&mut self, state_machine: &StateMachine, keys: usize) -> Option<bool> {
        let hold = self.hold.take().filter(|hold| !hold.is_revoked())?;
        let mut take = |row: &[u8]| {
            self.rows.extend_from_slice(row);
            self.row_ends.push(self.rows.len());
        };
        let state = state_machine.state();
        let has_more = state.walk(&mut self.cursor, keys, &mut take);
        self.hold = has_more.then_some(hold);
        Some(has_more)
    }

    /// Writes the gathered keys, with a sync after every `piece_bytes`. Returns the number of bytes
    /// written.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn write(&mut self, piece_bytes: u64) -> Result<u64, LogError> {
        let before = self.writer.written_bytes();
        self.writer.set_piece_bytes(piece_bytes);
        let mut start = 0;
        for end in self.row_ends.drain(..) {
            self.writer.row(&self.rows[start..end])?;
            start = end;
        }
        self.rows.clear();
        Ok(self.writer.written_bytes() - before)
    }

    /// Makes it durable. If it `replaces` the state of this member, older checkpoints are removed.
    ///
    /// # Errors
    /// Those of the disk. The checkpoint then does not exist.
    pub fn finish(self, replaces: bool) -> Result<Checkpoint, LogError> {
        assert!(self.rows.is_empty(), "the last rows are written");
        let bytes = self.writer.written_bytes();
        if replaces {
            self.writer.finish_received_state()?;
        } else {
            self.writer.finish()?;
        }
        Ok(Checkpoint { index: self.index, position: self.position, bytes })
    }
}
