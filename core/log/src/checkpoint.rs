//! Checkpoints: the state machine at one index, as rows that are opaque to this crate.
//!
//! Written under a temporary name, and synced after every MiB, so that syncs of the journal do not
//! wait for long. Renamed once everything is durable (LOG-5). The two newest are kept. On a full
//! disk it uses the space that is reserved for it.
//!
//! This module defines the format and writes it; `read_checkpoint` reads it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::bytes::{Fields, crc32c, crc32c_of};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError};
use crate::error::{FORMAT_VERSION, LogError};
use crate::identity_file::read_incarnation;
use crate::names::{FileKind, RECEIVED_MARKER, UNFINISHED, checkpoint_index, checkpoint_name};
use crate::position::Position;
use crate::reserve::with_reserve;

pub(crate) const MAGIC: [u8; 8] = *b"QRTCHKP\0";
/// Bytes of the file's header: magic, format, index, directory, checksum.
pub(crate) const FILE_HEAD: usize = 40;
/// Offset of that checksum.
pub(crate) const CRC_AT: usize = 36;
/// Bytes of a block's header: checksum, length, kind.
pub(crate) const BLOCK_HEAD: usize = 12;
const BLOCK_TARGET: usize = 64 << 10;
/// The default for [`CheckpointWriter::set_piece_bytes`].
const PIECE_BYTES: u64 = 1 << 20;

/// The kind of a block.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum BlockKind {
    Head = 1,
    Rows = 2,
    Foot = 3,
}

impl BlockKind {
    pub(crate) fn decode(number: u32) -> Option<Self> {
        [Self::Head, Self::Rows, Self::Foot].into_iter().find(|kind| *kind as u32 == number)
    }
}

/// The description of a checkpoint.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CheckpointHead {
    /// Index of the last entry applied to the state.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// The start of the member that wrote it (LOG-9).
    pub(crate) incarnation: u64,
    /// Where replay of the journal starts.
    pub position: Position,
    /// Metadata of the caller, opaque to this crate.
    pub meta: Bytes,
}

fn marker_name(index: u64) -> String {
    format!("{index:020}{RECEIVED_MARKER}")
}

/// Whether [`CheckpointWriter::finish_received_state`] wrote this checkpoint: replay from older
/// ones does not lead to its state.
pub(crate) fn is_received_state<D: Disk>(disk: &D, index: u64) -> Result<bool, DiskError> {
    Ok(disk.list()?.contains(&marker_name(index)))
}

/// The indexes of all finished checkpoints, newest first.
pub(crate) fn list_checkpoints<D: Disk>(disk: &D) -> Result<Vec<u64>, DiskError> {
    let names = disk.list()?;
    let mut indexes: Vec<_> = names.iter().filter_map(|name| checkpoint_index(name)).collect();
    indexes.sort_unstable_by(|a, b| b.cmp(a));
    Ok(indexes)
}

pub(crate) fn file_head(directory: DirectoryId, index: u64) -> [u8; FILE_HEAD] {
    let mut head = [0; FILE_HEAD];
    head[..8].copy_from_slice(&MAGIC);
    head[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    head[12..20].copy_from_slice(&index.to_le_bytes());
    head[20..CRC_AT].copy_from_slice(&directory.0);
    let crc = crc32c(&head[..CRC_AT]);
    head[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    head
}

/// The checksum of a block, which is valid only in this directory, checkpoint and order.
pub(crate) fn block_crc(directory: DirectoryId, index: u64, number: u64, checked: &[u8]) -> u32 {
    let index = index.to_le_bytes();
    let number = number.to_le_bytes();
    crc32c_of(&[&directory.0, &index, &number, checked])
}

/// Writes one checkpoint. If it is dropped before [`CheckpointWriter::finish`], no checkpoint is
/// created.
///
/// There may be only one per directory. It may run on another thread than the journal.
#[derive(Debug)]
pub struct CheckpointWriter<D> {
    disk: D,
    directory: DirectoryId,
    index: u64,
    /// The buffered block, including space for its header.
    block: Vec<u8>,
    blocks: u64,
    rows: u64,
    written: u64,
    synced: u64,
    piece_bytes: u64,
}

impl<D: Disk> CheckpointWriter<D> {
    /// Begins the checkpoint of the state at entry `index`, which is of `term`.
    ///
    /// `position` is the result of [`crate::Journal::position_for`] for `index`; `meta` is returned
    /// with the head.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn begin(
        disk: D,
        directory: DirectoryId,
        index: u64,
        term: u64,
        position: &Position,
        meta: &[u8],
    ) -> Result<Self, LogError> {
        assert!(
            position.point.last_index <= index,
            "replay from the position would leave out entries after {index}"
        );
        let incarnation = read_incarnation(&disk)?;
        // One spare segment is left: without it, the journal could not continue.
        with_reserve(&disk, 1, || disk.create(UNFINISHED))?;
        with_reserve(&disk, 1, || disk.write_at(UNFINISHED, 0, &file_head(directory, index)))?;
        let block = alloc::vec![0; BLOCK_HEAD];
        let written = FILE_HEAD as u64;
        let mut writer = Self {
            disk,
            directory,
            index,
            block,
            blocks: 0,
            rows: 0,
            written,
            synced: 0,
            piece_bytes: PIECE_BYTES,
        };
        writer.block.extend_from_slice(&term.to_le_bytes());
        writer.block.extend_from_slice(&incarnation.to_le_bytes());
        position.encode(&mut writer.block);
        writer.block.extend_from_slice(meta);
        writer.write_block(BlockKind::Head)?;
        Ok(writer)
    }

    /// Adds a row of less than 4 GiB.
    ///
    /// # Errors
    /// Those of the disk; then drop the writer.
    pub fn row(&mut self, row: &[u8]) -> Result<(), LogError> {
        let length = u32::try_from(row.len()).expect("a row is smaller than a segment");
        self.block.extend_from_slice(&length.to_le_bytes());
        self.block.extend_from_slice(row);
        self.rows += 1;
        if self.block.len() >= BLOCK_TARGET { self.write_block(BlockKind::Rows) } else { Ok(()) }
    }

    /// Sets how many bytes are written before each sync.
    pub fn set_piece_bytes(&mut self, bytes: u64) {
        self.piece_bytes = bytes;
    }

    /// Bytes written so far.
    pub fn written_bytes(&self) -> u64 {
        self.written
    }

    /// Makes the checkpoint durable and visible, and removes all but the two newest.
    ///
    /// # Errors
    /// Those of the disk; the checkpoint may then exist or not.
    pub fn finish(self) -> Result<(), LogError> {
        self.finish_keeping(2)
    }

    /// As [`Self::finish`], for a state received from another member (see
    /// [`crate::Journal::install`]): removes all other checkpoints, because replay from them does
    /// not lead to this state. If a crash leaves some, the next start removes them.
    ///
    /// # Errors
    /// Those of the disk; the checkpoint may then exist or not, and older ones may be left.
    pub fn finish_received_state(self) -> Result<(), LogError> {
        // The marker is durable before the checkpoint is, so a start never finds this checkpoint
        // without it.
        with_reserve(&self.disk, 1, || self.disk.create(&marker_name(self.index)))?;
        self.disk.sync_dir()?;
        self.finish_keeping(1)
    }

    fn finish_keeping(mut self, keep_count: usize) -> Result<(), LogError> {
        if self.block.len() > BLOCK_HEAD {
            self.write_block(BlockKind::Rows)?;
        }
        // The footer counts the rows, so that a file that was cut at a block boundary is detected.
        self.block.extend_from_slice(&self.rows.to_le_bytes());
        self.write_block(BlockKind::Foot)?;
        // LOG-5: first the bytes, then the name. Old checkpoints are removed only after both.
        self.disk.sync(UNFINISHED)?;
        self.disk.rename(UNFINISHED, &checkpoint_name(self.index))?;
        self.disk.sync_dir()?;
        self.remove_old(keep_count)
    }

    fn remove_old(&self, keep_count: usize) -> Result<(), LogError> {
        let finished = list_checkpoints(&self.disk)?;
        assert!(
            finished.first() == Some(&self.index),
            "the new checkpoint is not removed as an old one"
        );
        let old = finished.iter().skip(keep_count);
        let mut old: Vec<_> = old.map(|index| checkpoint_name(*index)).collect();
        // Corrupt checkpoints are kept for inspection until there are enough valid ones.
        if finished.len() >= keep_count {
            let current_marker = marker_name(self.index);
            let is_old = |name: &String| match FileKind::of(name) {
                Some(FileKind::RejectedCheckpoint) => true,
                Some(FileKind::ReceivedMarker) => *name != current_marker,
                _ => false,
            };
            old.extend(self.disk.list()?.into_iter().filter(is_old));
        }
        if old.is_empty() {
            return Ok(());
        }
        for name in old {
            self.disk.remove(&name)?;
        }
        Ok(self.disk.sync_dir()?)
    }

    fn write_block(&mut self, kind: BlockKind) -> Result<(), LogError> {
        assert!(
            (kind == BlockKind::Head) == (self.blocks == 0),
            "the first block, and no other, is the head"
        );
        let length = u32::try_from(self.block.len() - BLOCK_HEAD).expect("blocks are bounded");
        self.block[4..8].copy_from_slice(&length.to_le_bytes());
        self.block[8..BLOCK_HEAD].copy_from_slice(&(kind as u32).to_le_bytes());
        let crc = block_crc(self.directory, self.index, self.blocks, &self.block[4..]);
        self.block[..4].copy_from_slice(&crc.to_le_bytes());
        with_reserve(&self.disk, 1, || self.disk.write_at(UNFINISHED, self.written, &self.block))?;
        self.written += self.block.len() as u64;
        self.blocks += 1;
        self.block.truncate(BLOCK_HEAD);
        // Small syncs keep the disk's queue short for the journal, whose syncs clients wait for.
        if self.written - self.synced >= self.piece_bytes {
            self.disk.sync(UNFINISHED)?;
            self.synced = self.written;
        }
        Ok(())
    }
}

/// Frees the space of a checkpoint whose writer has failed or was dropped.
///
/// # Errors
/// Those of the disk, also if there is no such file.
pub fn remove_unfinished_checkpoint<D: Disk>(disk: &D) -> Result<(), DiskError> {
    disk.remove(UNFINISHED)
}

/// Removes the files of unfinished writes. A rewind that has begun is finished instead.
pub(crate) fn remove_unfinished<D: Disk>(disk: &D) -> Result<(), DiskError> {
    crate::rewind::finish(disk)?;
    for name in disk.list()? {
        if FileKind::of(&name) == Some(FileKind::Unfinished) {
            disk.remove(&name)?;
        }
    }
    Ok(())
}

/// Decodes the head block that [`CheckpointWriter::begin`] wrote.
pub(crate) fn decode_head(index: u64, block: &Bytes) -> Option<CheckpointHead> {
    let mut fields = Fields(block);
    let term = fields.u64()?;
    let incarnation = fields.u64()?;
    let position = Position::decode(&mut fields)?;
    Some(CheckpointHead { index, term, incarnation, position, meta: block.slice_ref(fields.0) })
}
