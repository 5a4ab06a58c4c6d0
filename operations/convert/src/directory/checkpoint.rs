//! Reads checkpoints of version 1.
//!
//! Their blocks are those of docs/formats/log.md. Their head has no incarnation, and no offsets of
//! seals.

use bytes::Bytes;
use quorate_log::{Corrupt, DirectoryId, Disk, EntryAt, FileKind, MAX_NUMBER, file_exists};
use quorate_member::StateMachine;
use quorate_store::codec::{DecodeError, Read};

use super::DirectoryError;
use super::header::{Layout, crc32c, directory_id, malformed, read_exact};
use super::log::{Position, decode_hard_state};
use super::segment::Link;
use crate::state::OldState;

const HEADER: Layout = Layout { magic: b"QRTCHKP\0", bytes: 40, max_version: 1 };
const BLOCK_HEAD_BYTES: usize = 12;
/// Kinds of blocks.
const HEAD: u32 = 1;
const ROWS: u32 = 2;
const FOOT: u32 = 3;

/// The state that replay starts from.
#[derive(Default)]
pub(super) struct Checkpoint {
    pub(super) state_machine: StateMachine,
    pub(super) position: Position,
    /// Newer checkpoints, which are corrupt.
    pub(super) rejected: Vec<Corrupt>,
    /// The index of the newest checkpoint, even if that is corrupt. The log must reach it.
    pub(super) min_last_index: u64,
}

/// Reads the newest valid checkpoint. A member that has not received a state has none at all.
pub(super) fn read_newest(
    disk: &impl Disk,
    directory: DirectoryId,
) -> Result<Checkpoint, DirectoryError> {
    let mut indexes = Vec::new();
    for name in disk.list()? {
        if FileKind::of(&name) == Some(FileKind::Checkpoint) {
            indexes.extend(name.split('.').next().and_then(|index| index.parse::<u64>().ok()));
        }
    }
    indexes.sort_unstable();
    let min_last_index = indexes.last().copied().unwrap_or(0);
    let mut rejected = Vec::new();
    for index in indexes.into_iter().rev() {
        match Reader::new(disk, directory, index).read() {
            Ok((state_machine, position)) => {
                return Ok(Checkpoint { state_machine, position, rejected, min_last_index });
            }
            Err(DirectoryError::Damaged(corrupt)) => rejected.push(corrupt),
            Err(error) => return Err(error),
        }
        // The log does not lead from an older checkpoint to a state that another member has sent.
        if file_exists(disk, &format!("{index:020}.alone"))? {
            break;
        }
    }
    match rejected.into_iter().next() {
        Some(corrupt) => Err(corrupt.into()),
        None => Ok(Checkpoint::default()),
    }
}

struct Reader<'a, D> {
    disk: &'a D,
    directory: DirectoryId,
    index: u64,
    name: String,
    /// The offset and the number of the next block.
    offset: u64,
    block_number: u64,
}

/// The first block.
struct Head {
    term: u64,
    position: Position,
    meta: Bytes,
}

impl<'a, D: Disk> Reader<'a, D> {
    fn new(disk: &'a D, directory: DirectoryId, index: u64) -> Self {
        let name = format!("{index:020}.checkpoint");
        Self { disk, directory, index, name, offset: 0, block_number: 0 }
    }

    fn read(mut self) -> Result<(StateMachine, Position), DirectoryError> {
        self.check_header()?;
        let (HEAD, block) = self.next_block()? else {
            return Err(self.corrupt("the head is missing"));
        };
        let head = decode_head(self.index, block).map_err(malformed(&self.name, self.offset))?;
        let mut state = OldState::new(&head.meta).map_err(|error| self.invalid(error))?;
        let mut row_count = 0;
        loop {
            match self.next_block()? {
                (ROWS, mut block) => {
                    while !block.is_empty() {
                        let row = block.bytes().map_err(malformed(&self.name, self.offset))?;
                        state.row(row).map_err(|error| self.invalid(error))?;
                        row_count += 1;
                    }
                }
                (FOOT, mut block) => {
                    if block.u64() != Ok(row_count) {
                        return Err(self.corrupt("the number of rows is wrong"));
                    }
                    break;
                }
                _ => return Err(self.corrupt("unknown kind of block")),
            }
        }
        let state_machine = state.finish((self.index, head.term));
        Ok((state_machine.map_err(|error| self.invalid(error))?, head.position))
    }

    fn check_header(&mut self) -> Result<(), DirectoryError> {
        let (_, mut fields) = HEADER.read(self.disk, &self.name)?;
        if fields.u64() != Ok(self.index) || directory_id(&mut fields) != Ok(self.directory) {
            return Err(self.corrupt("the checkpoint belongs to another directory or index"));
        }
        self.offset = HEADER.bytes as u64;
        Ok(())
    }

    /// Returns the kind and the body of the next block.
    fn next_block(&mut self) -> Result<(u32, Read), DirectoryError> {
        let head = read_exact(self.disk, &self.name, self.offset, BLOCK_HEAD_BYTES)?;
        let (fields, _) = head.as_chunks();
        let [crc, length, kind] = [0, 1, 2].map(|field| u32::from_le_bytes(fields[field]));
        let body_offset = self.offset + BLOCK_HEAD_BYTES as u64;
        let body = read_exact(self.disk, &self.name, body_offset, length as usize)?;
        let index = self.index.to_le_bytes();
        let number = self.block_number.to_le_bytes();
        if crc != crc32c(&[&self.directory.0, &index, &number, &head[4..], &body]) {
            return Err(self.corrupt("block checksum mismatch"));
        }
        self.offset = body_offset + u64::from(length);
        self.block_number += 1;
        Ok((kind, Read::new(body)))
    }

    fn corrupt(&self, what: &str) -> DirectoryError {
        Corrupt::new(&self.name, self.offset, what).into()
    }

    fn invalid(&self, error: crate::state::StateError) -> DirectoryError {
        DirectoryError::of_state(error, &self.name, self.offset)
    }
}

fn decode_head(index: u64, mut block: Read) -> Result<Head, DecodeError> {
    let term = block.u64()?;
    let at = EntryAt { segment: block.u32()?, offset: block.u32()? };
    let checksum = block.u32()?;
    let _previous_segment = block.u32()?;
    let link = Link { at, checksum, previous_end: block.u32()? };
    let last_index = block.u64()?;
    let mut hard = decode_hard_state(&mut block)?;
    // The list of required segments adds nothing, because every value is read.
    for _ in 0..block.u32()? {
        block.u32()?;
    }
    if !(1..MAX_NUMBER).contains(&index) || term >= MAX_NUMBER || last_index > index {
        return Err(DecodeError::Bad("head of a checkpoint"));
    }
    hard.commit = hard.commit.max(index);
    Ok(Head { term, position: Position { link, last_index, hard }, meta: block.rest() })
}
