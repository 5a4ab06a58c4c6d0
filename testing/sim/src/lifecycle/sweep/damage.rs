//! Lists and applies the ways in which one directory can be damaged.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use quorate_log::{Disk as _, segment_number};

use super::history::{FileImage, SavedState};
use crate::disk::{BLOCK_BYTES, SimDisk};
use crate::rng::Rng;

const SECTOR_BYTES: usize = 512;

#[derive(Clone, Debug)]
pub(super) enum Damage {
    None,
    /// The block is counted from 0.
    Block {
        file: String,
        block: usize,
        fault: BlockFault,
    },
    Deleted {
        file: String,
    },
    Cut {
        file: String,
        bytes: usize,
    },
    /// The file is as it was at the moment with this position.
    EarlierFile {
        file: String,
        moment: usize,
    },
    /// The files of that moment were copied over the directory.
    EarlierDirectory {
        moment: usize,
    },
}

#[derive(Clone, Debug)]
pub(super) enum BlockFault {
    /// In this sector of the block.
    Noise(usize),
    Zeros,
    /// The disk has lost the last write, or all since the file was reused.
    Previous(Bytes),
    Unreadable,
}

impl Damage {
    pub(super) fn all(state: &SavedState) -> Vec<Self> {
        let mut all = vec![Self::None];
        for (name, file) in &state.image().0 {
            for block in written_blocks(state, file) {
                for fault in BlockFault::all(state, name, block) {
                    all.push(Self::Block { file: name.clone(), block, fault });
                }
            }
            all.push(Self::Deleted { file: name.clone() });
            for bytes in (0..file.content.len()).step_by(BLOCK_BYTES) {
                all.push(Self::Cut { file: name.clone(), bytes });
            }
            for moment in earlier_versions(state, name) {
                all.push(Self::EarlierFile { file: name.clone(), moment });
            }
        }
        all.extend((0..state.moments.len() - 1).map(|moment| Self::EarlierDirectory { moment }));
        all
    }

    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::None => "no damage",
            Self::Block { fault: BlockFault::Noise(_), .. } => "noise",
            Self::Block { fault: BlockFault::Zeros, .. } => "zeros",
            Self::Block { fault: BlockFault::Previous(_), .. } => "previous contents",
            Self::Block { fault: BlockFault::Unreadable, .. } => "unreadable",
            Self::Deleted { .. } => "deleted",
            Self::Cut { .. } => "cut",
            Self::EarlierFile { .. } => "earlier file",
            Self::EarlierDirectory { .. } => "earlier directory",
        }
    }

    /// The name of the damaged file, if there is exactly one.
    pub(super) fn file(&self) -> Option<&str> {
        match self {
            Self::None | Self::EarlierDirectory { .. } => None,
            Self::Block { file, .. }
            | Self::Deleted { file }
            | Self::Cut { file, .. }
            | Self::EarlierFile { file, .. } => Some(file),
        }
    }

    /// Whether it damages the last block that a batch was written to.
    pub(super) fn hits_last_write(&self, state: &SavedState) -> bool {
        let Self::Block { file, block, .. } = self else {
            return false;
        };
        last_write(state) == Some((file, *block))
    }

    /// Whether it begins in a block that has nothing but a part of one long value.
    pub(super) fn is_within_ballast(&self, state: &SavedState) -> bool {
        let (file, block) = match self {
            Self::Block { file, block, .. } => (file, *block),
            Self::Cut { file, bytes } => (file, *bytes / BLOCK_BYTES),
            Self::None
            | Self::Deleted { .. }
            | Self::EarlierFile { .. }
            | Self::EarlierDirectory { .. } => return false,
        };
        // Values are text, and the headers of batches and records are not.
        let bytes = block_of(&state.image().0[file].content, block);
        bytes.iter().all(|byte| byte.is_ascii_graphic() || *byte == b' ')
    }

    /// Whether each file that it changes is exactly as it was at an earlier moment.
    pub(super) fn is_from_earlier_moment(&self, state: &SavedState) -> bool {
        match self {
            Self::EarlierFile { .. } | Self::EarlierDirectory { .. } => true,
            Self::Block { file, fault: BlockFault::Previous(_), .. } => {
                let damaged = self.apply(state).content(file).expect("the file exists");
                let mut versions = state.versions_of(state.image().0[file].inode);
                versions.any(|(name, content)| name == file && *content == damaged)
            }
            Self::None | Self::Block { .. } | Self::Deleted { .. } | Self::Cut { .. } => false,
        }
    }

    /// Whether it damages a checkpoint, and there is no other one.
    pub(super) fn hits_only_checkpoint(&self, state: &SavedState) -> bool {
        let mut checkpoints = state.image().0.keys().filter(|name| name.ends_with(".checkpoint"));
        checkpoints.all(|name| self.file() == Some(name.as_str()))
    }

    /// A new disk with the damaged directory.
    pub(super) fn apply(&self, state: &SavedState) -> SimDisk {
        let disk = state.image().to_disk();
        match self {
            Self::None => {}
            Self::Block { file, block, fault } => fault.apply(&disk, file, *block),
            Self::Deleted { file } => {
                disk.remove(file).and_then(|()| disk.sync_dir()).expect("the file exists");
            }
            Self::Cut { file, bytes } => {
                disk.truncate(file, *bytes as u64).expect("the file exists");
            }
            Self::EarlierFile { file, moment } => {
                disk.put_file(file, state.moments[*moment].image.0[file].content.to_vec());
            }
            Self::EarlierDirectory { moment } => state.moments[*moment].image.copy_to(&disk),
        }
        disk
    }
}

impl BlockFault {
    fn all(state: &SavedState, name: &str, block: usize) -> Vec<Self> {
        let file = &state.image().0[name];
        let current = block_of(&file.content, block);
        let last_byte = current.iter().rposition(|byte| *byte != 0);
        let last_sector = last_byte.unwrap_or(0) / SECTOR_BYTES;
        let mut all = vec![Self::Unreadable];
        for sector in 0..current.len().div_ceil(SECTOR_BYTES) {
            // The cases of a cluster take much longer.
            if state.size() == 1 || sector == 0 || sector == last_sector {
                all.push(Self::Noise(sector));
            }
        }
        if last_byte.is_some() {
            all.push(Self::Zeros);
        }
        let mut previous = Vec::new();
        for (earlier_name, content) in state.versions_of(file.inode) {
            let earlier = block_of(content, block);
            let is_reused = earlier_name != name;
            let is_new = earlier != current && !previous.contains(&earlier);
            if is_new && (previous.is_empty() || is_reused) {
                previous.push(earlier);
                if is_reused {
                    break;
                }
            }
        }
        all.extend(previous.into_iter().map(Self::Previous));
        all
    }

    fn apply(&self, disk: &SimDisk, name: &str, block: usize) {
        let mut content = disk.content(name).expect("the file exists");
        let range = block_range(content.len(), block);
        let bytes = &mut content[range];
        match self {
            Self::Unreadable => return disk.make_unreadable(name, block * BLOCK_BYTES),
            Self::Zeros => bytes.fill(0),
            Self::Noise(sector) => {
                let mut noise = Rng::new(block as u64);
                let sector = bytes.chunks_mut(SECTOR_BYTES).nth(*sector);
                sector.expect("it is in the file").fill_with(|| noise.next() as u8);
            }
            Self::Previous(previous) => {
                // The file may have been shorter or longer.
                let count = previous.len().min(bytes.len());
                bytes.fill(0);
                bytes[..count].copy_from_slice(&previous[..count]);
            }
        }
        disk.put_file(name, content);
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind();
        match self {
            Self::None => f.write_str(kind),
            Self::Block { file, block, fault: BlockFault::Noise(sector) } => {
                write!(f, "{kind}: {file}, block {block}, sector {sector}")
            }
            Self::Block { file, block, .. } => write!(f, "{kind}: {file}, block {block}"),
            Self::Deleted { file } => write!(f, "{kind}: {file}"),
            Self::Cut { file, bytes } => write!(f, "{kind}: {file}, at {bytes}"),
            Self::EarlierFile { file, moment } => write!(f, "{kind}: {file}, moment {moment}"),
            Self::EarlierDirectory { moment } => write!(f, "{kind}: moment {moment}"),
        }
    }
}

fn block_range(file_bytes: usize, block: usize) -> Range<usize> {
    file_bytes.min(block * BLOCK_BYTES)..file_bytes.min((block + 1) * BLOCK_BYTES)
}

fn block_of(content: &Bytes, block: usize) -> Bytes {
    content.slice(block_range(content.len(), block))
}

/// The blocks up to the last one that ever had data, and the one after it.
fn written_blocks(state: &SavedState, file: &FileImage) -> Range<usize> {
    let mut versions: Vec<_> = state.versions_of(file.inode).map(|(_, content)| content).collect();
    versions.dedup();
    let last_bytes = versions.iter().map(|content| content.iter().rposition(|byte| *byte != 0));
    let written = last_bytes.max().flatten().map_or(0, |last| last / BLOCK_BYTES + 1);
    0..file.content.len().div_ceil(BLOCK_BYTES).min(written + 1)
}

/// One moment for each other content that a file of this name has had.
fn earlier_versions(state: &SavedState, name: &str) -> Vec<usize> {
    let mut contents = vec![&state.image().0[name].content];
    let mut positions = Vec::new();
    for (position, moment) in state.moments.iter().enumerate() {
        if let Some(file) = moment.image.0.get(name)
            && !contents.contains(&&file.content)
        {
            contents.push(&file.content);
            positions.push(position);
        }
    }
    positions
}

/// The segment and the block that have changed last.
fn last_write(state: &SavedState) -> Option<(&String, usize)> {
    for pair in state.moments.windows(2).rev() {
        for (name, after) in pair[1].image.0.iter().rev() {
            let Some(before) = pair[0].image.0.get(name) else { continue };
            // Unchanged files share their memory.
            if segment_number(name).is_none() || before.content.as_ptr() == after.content.as_ptr() {
                continue;
            }
            let blocks = 0..after.content.len().div_ceil(BLOCK_BYTES);
            let changed = blocks.rev().find(|block| {
                block_of(&before.content, *block) != block_of(&after.content, *block)
            });
            return changed.map(|block| (name, block));
        }
    }
    None
}
