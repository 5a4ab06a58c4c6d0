//! Reads checkpoints, and chooses the one to start from.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};

use crate::bytes::{Fields, crc32c};
use crate::checkpoint::{
    BLOCK_HEAD, BlockKind, CRC_AT, CheckpointHead, FILE_HEAD, MAGIC, block_crc, decode_head,
    file_head, is_received_state, list_checkpoints, remove_unfinished,
};
use crate::directory_id::DirectoryId;
use crate::disk::Disk;
use crate::error::{Corrupt, LogError, check_version};
use crate::names::{REJECTED, checkpoint_name};
use crate::position::Position;
use crate::segment::list_segments;
use crate::window::Window;

/// The checkpoint that a member starts from.
#[derive(Debug)]
pub struct NewestCheckpoint<D> {
    /// The newest valid checkpoint, at its first row. `None`: start from an empty state and the
    /// journal's beginning.
    pub reader: Option<CheckpointReader<D>>,
    /// Newer checkpoints that are corrupt. To be reported to the operator.
    pub rejected: Vec<Corrupt>,
}

/// Finds the newest valid checkpoint. Reads each completely to check it, and changes none: call
/// [`retire_checkpoints`] once the start is certain.
///
/// # Errors
/// [`LogError::Corrupt`] if all are corrupt and the state cannot be rebuilt from the journal
/// either.
pub fn newest_checkpoint<D: Disk>(
    disk: &D,
    directory: DirectoryId,
) -> Result<NewestCheckpoint<D>, LogError> {
    remove_unfinished(disk)?;
    let mut rejected = Vec::new();
    let mut reader = None;
    // Whether a corrupt checkpoint had a received state, which replay of the whole journal does not
    // rebuild.
    let mut was_received_state = false;
    for index in list_checkpoints(disk)? {
        // Verify the whole file before any row is used: a half-loaded state could not fall back to
        // the older checkpoint.
        match verify_checkpoint(disk, directory, index) {
            Ok(_) => {
                reader = Some(CheckpointReader::open(disk.clone(), directory, index)?);
                break;
            }
            Err(LogError::Corrupt(corrupt)) => {
                was_received_state |= is_received_state(disk, index)?;
                rejected.push(corrupt);
            }
            Err(other) => return Err(other),
        }
    }
    // Without a checkpoint, the state can be rebuilt only by replaying the journal from its first
    // segment.
    if reader.is_none()
        && let Some(corrupt) = rejected.first()
        && (list_segments(disk)?.first() != Some(&1) || was_received_state)
    {
        return Err(corrupt.clone().into());
    }
    Ok(NewestCheckpoint { reader, rejected })
}

/// Renames the checkpoints that [`newest_checkpoint`] has `rejected`, and removes those that the
/// newest valid one has made useless. Call it before anything is logged. Returns whether an older
/// checkpoint is left to fall back to.
///
/// # Errors
/// Those of the disk.
pub fn retire_checkpoints<D: Disk>(disk: &D, rejected: &[Corrupt]) -> Result<bool, LogError> {
    // A corrupt file must not count as one of the two checkpoints that are kept.
    set_aside(disk, rejected)?;
    // A crash may have interrupted the removal of the older checkpoints.
    if let Some(&newest) = list_checkpoints(disk)?.first()
        && is_received_state(disk, newest)?
    {
        remove_older(disk, newest)?;
    }
    Ok(list_checkpoints(disk)?.len() > 1)
}

/// Removes the checkpoints before one with a received state. This must be done before anything is
/// logged, because new entries follow only the received state.
fn remove_older<D: Disk>(disk: &D, index: u64) -> Result<(), LogError> {
    for older in list_checkpoints(disk)? {
        if older < index {
            disk.remove(&checkpoint_name(older))?;
        }
    }
    Ok(disk.sync_dir()?)
}

fn set_aside<D: Disk>(disk: &D, rejected: &[Corrupt]) -> Result<(), LogError> {
    for corrupt in rejected {
        disk.rename(&corrupt.file, &(corrupt.file.clone() + REJECTED))?;
    }
    if !rejected.is_empty() {
        disk.sync_dir()?;
    }
    Ok(())
}

/// Reads a whole checkpoint, and returns its head and the number of its rows.
pub(crate) fn verify_checkpoint<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    index: u64,
) -> Result<(CheckpointHead, u64), LogError> {
    let mut reader = CheckpointReader::open(disk.clone(), directory, index)?;
    while reader.row()?.is_some() {}
    Ok((reader.head, reader.rows))
}

/// Reads one checkpoint from its first row to its last.
#[derive(Debug)]
pub struct CheckpointReader<D> {
    window: Window<D>,
    directory: DirectoryId,
    name: String,
    length: u64,
    head: CheckpointHead,
    /// Offset and number of the next block.
    offset: u64,
    blocks: u64,
    /// The unread part of the current block.
    block: Bytes,
    rows: u64,
    finished: bool,
}

impl<D: Disk> CheckpointReader<D> {
    /// Opens the checkpoint at `index` and reads its head.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the head is corrupt.
    pub fn open(disk: D, directory: DirectoryId, index: u64) -> Result<Self, LogError> {
        let name = checkpoint_name(index);
        check_file_head(&disk, directory, index, &name)?;
        let length = disk.len(&name)?;
        // A placeholder until the head is read.
        let position = Position::beginning();
        let head = CheckpointHead { index, term: 0, incarnation: 0, position, meta: Bytes::new() };
        let mut reader = Self {
            window: Window::new(disk, &name, length),
            directory,
            name,
            length,
            head,
            offset: FILE_HEAD as u64,
            blocks: 0,
            block: Bytes::new(),
            rows: 0,
            finished: false,
        };
        let (kind, block) = reader.next_block()?;
        let head = (kind == BlockKind::Head && index < crate::record::MAX_NUMBER)
            .then(|| decode_head(index, &block))
            .flatten();
        reader.head = head.ok_or_else(|| reader.corrupt("the head is malformed"))?;
        Ok(reader)
    }

    /// The description of the checkpoint.
    pub fn head(&self) -> &CheckpointHead {
        &self.head
    }

    /// The next row; `None` after the last.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the file is corrupt or incomplete.
    pub fn row(&mut self) -> Result<Option<Bytes>, LogError> {
        // A loop, because the footer yields no row.
        while self.block.is_empty() {
            if self.finished {
                return Ok(None);
            }
            match self.next_block()? {
                (BlockKind::Rows, block) => self.block = block,
                (BlockKind::Foot, block) => self.check_foot(&block)?,
                (BlockKind::Head, _) => return Err(self.corrupt("duplicate head")),
            }
        }
        let mut fields = Fields(&self.block);
        let row = fields.u32().and_then(|length| fields.take(length as usize));
        let Some(length) = row.map(<[u8]>::len) else {
            return Err(self.corrupt("a row is malformed"));
        };
        // Skip the length prefix. The row shares the memory of the block.
        self.block.advance(self.block.len() - fields.0.len() - length);
        self.rows += 1;
        Ok(Some(self.block.split_to(length)))
    }

    fn check_foot(&mut self, block: &Bytes) -> Result<(), LogError> {
        if Fields(block).u64() != Some(self.rows) {
            return Err(self.corrupt("the footer's row count is wrong"));
        }
        if self.offset != self.length {
            return Err(self.corrupt("trailing bytes after the footer"));
        }
        self.finished = true;
        Ok(())
    }

    fn next_block(&mut self) -> Result<(BlockKind, Bytes), LogError> {
        let start = self.next_bytes(BLOCK_HEAD)?;
        let mut fields = Fields(&start);
        let truncated = || self.corrupt("the file ends before its footer");
        let crc = fields.u32().ok_or_else(truncated)?;
        let length = fields.u32().ok_or_else(truncated)?;
        let kind = fields.u32().ok_or_else(truncated)?;
        let bytes = BLOCK_HEAD + length as usize;
        // The length is not verified yet. Check it before it decides how much is read.
        if self.offset + bytes as u64 > self.length {
            return Err(self.corrupt("a block is longer than the file"));
        }
        let block = self.next_bytes(bytes)?;
        let is_intact = block.len() == bytes
            && block_crc(self.directory, self.head.index, self.blocks, &block[4..]) == crc;
        let kind = match BlockKind::decode(kind) {
            Some(kind) if is_intact => kind,
            _ => return Err(self.corrupt("block checksum mismatch")),
        };
        self.offset += bytes as u64;
        self.blocks += 1;
        Ok((kind, block.slice(BLOCK_HEAD..)))
    }

    fn next_bytes(&mut self, count: usize) -> Result<Bytes, LogError> {
        let bytes = self.window.get(self.offset, count);
        bytes.map_err(|error| LogError::of_read(error, self.offset))
    }

    fn corrupt(&self, what: &str) -> LogError {
        Corrupt::new(&self.name[..], self.offset, what).into()
    }
}

fn check_file_head<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    index: u64,
    name: &str,
) -> Result<(), LogError> {
    let mut found = [0; FILE_HEAD];
    let read = disk.read_at(name, 0, &mut found);
    let read = read.map_err(|error| LogError::of_read(error, 0))?;
    let corrupt = |what: &str| LogError::Corrupt(Corrupt::new(name, 0, what));
    if read < FILE_HEAD || found[..8] != MAGIC {
        return Err(corrupt("the file is not a checkpoint"));
    }
    if crc32c(&found[..CRC_AT]).to_le_bytes() != found[CRC_AT..] {
        return Err(corrupt("header checksum mismatch"));
    }
    check_version(name, Fields(&found[8..]).u32().unwrap_or_default())?;
    // Everything else in the header follows from the directory and the index.
    if found != file_head(directory, index) {
        return Err(corrupt("the checkpoint belongs to another directory or index"));
    }
    Ok(())
}
