//! The recorded history of a data directory, and the states in which its member can leave it.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use quorate_log::{Disk as _, HardState, segment_number};

use crate::disk::SimDisk;

/// The host whose directory is damaged.
pub(super) const DAMAGED: usize = 0;
/// The host that has all writes, and an intact directory.
pub(super) const INTACT: usize = 1;
/// The host that has missed the last writes.
pub(super) const BEHIND: usize = 2;

/// The files of a directory, by name.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Image(pub(super) BTreeMap<String, FileImage>);

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct FileImage {
    /// Stays the same when the file is renamed, as a segment is for its reuse.
    pub(super) inode: usize,
    pub(super) content: Bytes,
}

/// One version of the directory of [`DAMAGED`].
#[derive(Clone, Debug)]
pub(super) struct Moment {
    pub(super) image: Rc<Image>,
    /// The start of the member that has written it, from 1.
    pub(super) incarnation: u64,
    /// The member was idle, or has stopped cleanly, with these files.
    pub(super) is_idle: bool,
}

/// A put that was acknowledged.
#[derive(Clone, Debug)]
pub(super) struct AcknowledgedWrite {
    pub(super) value: Bytes,
    /// The position of the last moment before the acknowledgement.
    pub(super) moment: usize,
}

/// The last acknowledged write of each key.
pub(super) type Writes = BTreeMap<String, AcknowledgedWrite>;

/// The last entry, the term and the vote in an intact directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogEnd {
    pub(super) last_index: u64,
    pub(super) hard: HardState,
}

/// A cluster whose members have all stopped, or were killed, at the same time.
pub(super) struct SavedState {
    pub(super) name: &'static str,
    pub(super) now_ms: u64,
    /// The directory of each host.
    pub(super) images: Vec<Image>,
    /// What a start finds in each of them.
    pub(super) log_ends: Vec<LogEnd>,
    /// The history of [`DAMAGED`], up to and including this state.
    pub(super) moments: Vec<Moment>,
    pub(super) writes: Writes,
}

impl Image {
    pub(super) fn of(disk: &SimDisk) -> Self {
        let mut files = BTreeMap::new();
        for name in disk.list().expect("a disk with power") {
            let content = disk.content(&name).expect("it is listed").into();
            files.insert(name.clone(), FileImage { inode: disk.inode(&name), content });
        }
        Self(files)
    }

    /// Shares the memory of the files that have not changed since `previous`.
    pub(super) fn share_with(&mut self, previous: &Self) {
        for (name, file) in &mut self.0 {
            if previous.0.get(name) == Some(file) {
                *file = previous.0[name].clone();
            }
        }
    }

    pub(super) fn to_disk(&self) -> SimDisk {
        let disk = SimDisk::new();
        self.copy_to(&disk);
        disk
    }

    /// As `cp`: the other files of `disk` stay.
    pub(super) fn copy_to(&self, disk: &SimDisk) {
        for (name, file) in &self.0 {
            disk.put_file(name, file.content.to_vec());
        }
    }

    /// Only the segments and checkpoints.
    pub(super) fn data_files(mut self) -> Self {
        self.0.retain(|name, _| segment_number(name).is_some() || name.ends_with(".checkpoint"));
        self
    }
}

impl SavedState {
    /// The number of members.
    pub(super) fn size(&self) -> usize {
        self.images.len()
    }

    /// The directory of [`DAMAGED`], before the damage.
    pub(super) fn image(&self) -> &Image {
        &self.images[DAMAGED]
    }

    /// The contents that the file with this inode has had, newest first, each with its name then.
    pub(super) fn versions_of(&self, inode: usize) -> impl Iterator<Item = (&String, &Bytes)> {
        let files = self.moments.iter().rev().flat_map(|moment| &moment.image.0);
        files.filter(move |(_, file)| file.inode == inode).map(|(name, file)| (name, &file.content))
    }
}
