//! The record that a rescue has replaced a member's cluster, and the memory of that in the new one.
//!
//! A rescue fences the members that it reaches. One that returns later fences itself, once a former
//! peer has proved the rescue (`handshake::rescued`). For that proof, each member of the new
//! cluster keeps the ids of the fenced directories that its server has had.
//!
//! FENCE-1: a fenced directory never runs as a member again.
//! FENCE-2: a fence is replaced only by a rescue that has seen it.

use std::collections::BTreeSet;
use std::fmt;

use quorate_log::{Disk, Identity, LogError, directory_id, file_exists, read_file, replace_file};
use quorate_store::codec::{Read, Wire};
use quorate_store::wire;

use crate::has_no_state;

/// The file with the [`Fence`].
pub const FENCE_FILE: &str = "fenced";
/// The file with the [`RescuedDirectory`]s of a member.
const RESCUED_FILE: &str = "predecessors";

/// The position of a log entry. The order is that of Raft's elections.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct EntryId {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

/// The record that a rescue has taken over from this member's cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Fence {
    /// The id of the new cluster; 0 if the file is corrupt.
    pub successor: u64,
    /// The name of the server that runs the rescue, or has proved it.
    pub server: String,
    /// A revision that the new cluster has reached: its first one, or a later one.
    pub revision: u64,
    /// The rescue has read this cluster's log at least up to here. `None` if it has left the
    /// cluster running, so that other members must not stop.
    pub last_entry: Option<EntryId>,
    /// Only if the directory has later entries: the peer URL at which the server reports that.
    pub report_url: Option<String>,
}

/// An earlier directory of a member's server, whose cluster a rescue has replaced by the member's.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct RescuedDirectory {
    pub(crate) id: u128,
    /// See [`Fence::last_entry`].
    pub(crate) last_entry: EntryId,
}

wire! { struct EntryId { term, index } }
wire! { struct Fence { successor, server, revision, last_entry, report_url } }
wire! { struct RescuedDirectory { id, last_entry } }

impl EntryId {
    /// Whether a log that ends here may have entries that one up to `other` lacks. A longer log of
    /// an earlier term counts, because the later leader's disk may have been rolled back.
    pub fn exceeds(self, other: Self) -> bool {
        self.term > other.term || self.index > other.index
    }
}

impl Fence {
    /// Reads the fence of a directory, if it has one.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn load(disk: &impl Disk) -> Result<Option<Self>, LogError> {
        read(disk, FENCE_FILE)
    }

    /// Writes this fence durably, if the directory has it already, or has the `expected` one
    /// (FENCE-2). Returns whether it has this one now.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn replace(&self, disk: &impl Disk, expected: Option<&Self>) -> Result<bool, LogError> {
        let current = Self::load(disk)?;
        if current.as_ref() != expected && current.as_ref() != Some(self) {
            return Ok(false);
        }
        write(disk, FENCE_FILE, self)?;
        Ok(true)
    }

    /// Whether both are of one rescue, with the same plan for its first revision.
    pub fn is_same_rescue(&self, other: &Self) -> bool {
        self.successor == other.successor && self.revision == other.revision
    }

    /// Whether the directory has entries that the rescue has not seen.
    pub fn has_later_entries(&self) -> bool {
        self.report_url.is_some()
    }

    /// Whether the rescue with this fence may replace the directory: it has fenced it, or there is
    /// no member.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn holds(&self, disk: &impl Disk) -> Result<bool, LogError> {
        Ok(match Self::load(disk)? {
            Some(current) => current.is_same_rescue(self),
            None => Identity::load(disk) == Ok(None) && has_no_state(disk)?,
        })
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { server, successor, .. } = self;
        write!(out, "a rescue on {server} is replacing its cluster with cluster {successor:x}")?;
        if self.has_later_entries() {
            out.write_str(
                ". It has log entries that the rescue has not seen, which may be acknowledged \
                 writes. To give them up, run `quorate util move-aside --data-dir=DIR`, which \
                 keeps the files",
            )?;
        } else {
            // A fence does not say which command has written it.
            write!(
                out,
                ". Wait while that runs. If it is a restore and was interrupted, repeat its \
                 command on {server}"
            )?;
        }
        Ok(())
    }
}

impl RescuedDirectory {
    /// The name of the file that lists these directories.
    pub const FILE: &str = RESCUED_FILE;

    /// Those of the member in `disk`, which belongs to the cluster `cluster`. Learns new ones from
    /// the directories that its server has `moved` aside, which the operator may delete later.
    ///
    /// Errors are ignored: without this memory, old members only do not stop by themselves.
    pub fn update<D: Disk>(
        disk: &D,
        cluster: u64,
        moved: impl IntoIterator<Item = D>,
    ) -> BTreeSet<Self> {
        let load = |disk: &D| -> BTreeSet<Self> {
            read(disk, RESCUED_FILE).ok().flatten().unwrap_or_default()
        };
        let mut rescued = load(disk);
        let count = rescued.len();
        for old in moved {
            let fence = Fence::load(&old).ok().flatten().filter(|fence| fence.successor == cluster);
            let Some(last_entry) = fence.and_then(|fence| fence.last_entry) else { continue };
            let id = directory_id(&old).ok().flatten();
            rescued.extend(id.map(|id| Self { id: u128::from_be_bytes(id.0), last_entry }));
            rescued.extend(load(&old));
        }
        if rescued.len() > count {
            let _ = write(disk, RESCUED_FILE, &rescued);
        }
        rescued
    }
}

/// Returns `None` if the file does not exist, and the default value if it is corrupt.
fn read<T: Wire + Default>(disk: &impl Disk, name: &str) -> Result<Option<T>, LogError> {
    if !file_exists(disk, name)? {
        return Ok(None);
    }
    let bytes = read_file(disk, name)?;
    Ok(Some(T::decode(&mut Read::new(bytes.into())).unwrap_or_default()))
}

fn write(disk: &impl Disk, name: &str, content: &impl Wire) -> Result<(), LogError> {
    let mut bytes = Vec::new();
    content.encode(&mut bytes);
    Ok(replace_file(disk, name, &bytes)?)
}

#[cfg(test)]
mod tests {
    use quorate_log::{FORMAT_VERSION, MemoryDisk};

    use super::*;

    #[test]
    fn the_list_of_rescued_directories_keeps_its_bytes() {
        let disk = MemoryDisk::default();
        let rescued = RescuedDirectory { id: 1, last_entry: EntryId { term: 2, index: 3 } };
        write(&disk, RESCUED_FILE, &BTreeSet::from([rescued])).unwrap();
        quorate_encodings::check(&format!("directory {FORMAT_VERSION}"), "rescue", |section| {
            section.bytes(RESCUED_FILE, &read_file(&disk, RESCUED_FILE).unwrap());
        });
    }
}
