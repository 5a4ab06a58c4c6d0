//! Reads a data directory whose files have format version 1 or 2, and writes it in today's format.
//!
//! The members of a cluster convert on their own, and their logs may differ: one is behind, another
//! has entries that were never committed. So the conversion decides nothing. A member keeps all
//! that Raft relies on, and the next leader resolves the differences as after any restart.
//!
//! CONVERT-3: a converted member has the old one's ids, number of starts, term and vote, its state
//!     at the commit index, and each later entry with its index and term.
//! CONVERT-4: reading changes no file, and fails if anything that the member needs is damaged. Only
//!     a torn last batch is discarded.
//!
//! Format: docs/formats/data-dir.md, "Versions".

mod checkpoint;
mod error;
mod header;
mod log;
#[cfg(test)]
mod samples;
mod segment;
#[cfg(test)]
mod tests;

use quorate_log::{
    CopiedValue, Corrupt, Disk, DiskError, Entry, EntryAt, HardState, Identity, Journal, LogError,
    Torn, file_exists, read_file, replace_file, segment_name,
};
use quorate_member::handshake::OUTDATED_MARKER;
use quorate_member::startup::FORCE_MARKER;
use quorate_member::{
    CheckpointJob, Committed, DiskValues, FENCE_FILE, Fence, HoldPurpose, LiveValue, Purged,
    Recipients, RescuedDirectory, StateMachine, Walk,
};
use quorate_store::MemberInfo;
use quorate_store::codec::{Read, Wire as _};

use self::checkpoint::Checkpoint;
pub use self::error::DirectoryError;
pub use self::header::{IDENTITY_FILE, lockout_identity};
use crate::state;

/// The files of an old member that today's members do not have.
pub const OBSOLETE_FILES: [&str; 1] = ["new-cluster"];

/// The side files that a converted member keeps.
const SIDE_FILES: [&str; 4] = [FENCE_FILE, RescuedDirectory::FILE, OUTDATED_MARKER, FORCE_MARKER];
/// The number of versions that are purged, or written to the checkpoint, at a time.
const STEP_VERSIONS: usize = 1_024;
/// The checkpoint is synced after each piece of this length.
const PIECE_BYTES: u64 = 16 << 20;

/// The member in an old directory. Its values stay in the old segments.
#[derive(Debug)]
pub struct OldMember<D> {
    /// Its ids and its number of starts.
    pub identity: Identity,
    /// Its term and vote, and the index of its state.
    pub hard: HardState,
    /// The batch that is discarded. To be reported to the operator.
    pub torn: Option<Torn>,
    /// Corrupt checkpoints that an older one and the log replace. To be reported, too.
    pub rejected: Vec<Corrupt>,
    disk: D,
    /// It is empty, at index 0, if the member has not received a state yet.
    state_machine: StateMachine,
    /// The converted entries after the commit index.
    tail: Vec<Entry>,
}

impl<D: Disk> OldMember<D> {
    /// Reads and checks all that the member needs (CONVERT-4).
    ///
    /// # Errors
    /// [`DirectoryError`].
    pub fn read(disk: D) -> Result<Self, DirectoryError> {
        let identity = header::read_identity(&disk)?;
        let Checkpoint { mut state_machine, position, rejected, min_last_index } =
            checkpoint::read_newest(&disk, identity.directory)?;
        let values = DiskValues(disk.clone());
        let mut apply_entry = |entry, at| apply(&mut state_machine, entry, at, &values);
        let end = log::replay(&disk, identity.directory, position, &mut apply_entry)?;
        end.check_reaches(min_last_index)?;

        // A copy may have replaced a corrupt value.
        state_machine.moved(end.copies);
        let mut tail = Vec::new();
        for (entry, at) in end.uncommitted {
            let expected = state_machine.applied().0 + tail.len() as u64 + 1;
            check_index(&entry, at, expected)?;
            tail.push(convert_entry(entry, at)?);
        }
        let member =
            Self { identity, hard: end.hard, torn: end.torn, rejected, disk, state_machine, tail };
        for value in member.values() {
            member.read_value(&value)?;
        }
        assert!(
            member.hard.commit == member.state_machine.applied().0,
            "CONVERT-3: the state is at the commit index"
        );
        Ok(member)
    }

    /// The other members of its cluster.
    pub fn peers(&self) -> Vec<MemberInfo> {
        let mut members = self.state_machine.members();
        members.retain(|member| member.id != self.identity.member);
        members
    }

    /// The revision of its state.
    pub fn revision(&self) -> u64 {
        self.state_machine.store().revision().get()
    }

    /// The index of its last entry.
    pub fn last_index(&self) -> u64 {
        self.hard.commit + self.tail.len() as u64
    }

    /// Writes the member to the empty `journal` of a new directory, which has the same ids.
    /// Everything is durable when it returns.
    ///
    /// # Errors
    /// [`DirectoryError`]. The caller must discard the new directory.
    pub fn write<N: Disk>(mut self, journal: &mut Journal<N>) -> Result<(), DirectoryError> {
        let target = journal.disk().clone();
        self.write_identity(&target)?;
        self.copy_side_files(&target)?;
        if self.hard.commit > 0 {
            self.copy_values(journal)?;
            self.write_checkpoint(journal)?;
        }
        journal.append(Some(self.hard), &self.tail, self.hard.commit, &mut Vec::new())?;
        Ok(journal.record_end()?)
    }

    fn write_identity(&self, target: &impl Disk) -> Result<(), LogError> {
        // The cluster recognizes an outdated copy by this number, so a conversion is not a start.
        let incarnation = self.identity.incarnation - 1;
        Identity { incarnation, ..self.identity.clone() }.increase_incarnation(target)
    }

    fn copy_side_files(&self, target: &impl Disk) -> Result<(), DiskError> {
        for name in SIDE_FILES {
            if !file_exists(&self.disk, name)? {
                continue;
            }
            let mut content = read_file(&self.disk, name)?;
            if name == FENCE_FILE {
                content = convert_fence(content);
            }
            replace_file(target, name, &content)?;
        }
        Ok(())
    }

    /// The values that the state refers to, in the order of the log.
    fn values(&self) -> Vec<LiveValue> {
        let mut values = Vec::new();
        let store = self.state_machine.store();
        store.logged_versions(&mut None, usize::MAX, &mut |key, revision, at| {
            values.push(LiveValue { key: key.clone(), revision, at });
            true
        });
        values.sort_unstable_by_key(|value| value.at);
        values
    }

    fn read_value(&self, value: &LiveValue) -> Result<CopiedValue, Corrupt> {
        value.read(&self.disk).ok_or_else(|| {
            let what = format!("the value of revision {} is unreadable", value.revision.get());
            Corrupt::new(segment_name(value.at.segment), value.at.offset.into(), what)
        })
    }

    fn copy_values<N: Disk>(&mut self, journal: &mut Journal<N>) -> Result<(), DirectoryError> {
        let limit = journal.config().longest_entry() as u64;
        let mut locations = Vec::new();
        for value in self.values() {
            let bytes = value.at.copy_bytes(&value.key);
            if bytes > limit {
                return Err(LogError::TooLarge { bytes, limit }.into());
            }
            journal.append_copies(&[self.read_value(&value)?], &mut locations)?;
            self.state_machine.moved(locations.pop().map(|at| (value, at)));
        }
        Ok(())
    }

    /// Writes the state like one that another member has sent: no log leads to it.
    fn write_checkpoint<N: Disk>(&mut self, journal: &mut Journal<N>) -> Result<(), LogError> {
        let target = journal.disk().clone();
        Identity::upgrade_version(&target, crate::state::DATA_FORMAT)?;
        let position = journal.install(self.hard.commit, self.hard)?;
        let walk = Walk::begin(&mut self.state_machine, HoldPurpose::Checkpoint);
        let mut job = CheckpointJob::begin(target, journal.directory(), walk, position)?;
        let mut has_more = true;
        while has_more {
            let gathered = job.gather(&self.state_machine, STEP_VERSIONS);
            has_more = gathered.expect("nothing revokes the hold");
            job.write(PIECE_BYTES)?;
        }
        job.finish(true).map(drop)
    }
}

/// An old fence may lack its two optional fields. A corrupt one still stops the member.
fn convert_fence(mut old: Vec<u8>) -> Vec<u8> {
    old.extend([0, 0]);
    let mut new = Vec::new();
    Fence::decode(&mut Read::new(old.into())).unwrap_or_default().encode(&mut new);
    new
}

/// Applies a committed entry, unless the checkpoint has it.
fn apply<D: Disk>(
    state_machine: &mut StateMachine,
    entry: Entry,
    at: EntryAt,
    values: &DiskValues<D>,
) -> Result<(), DirectoryError> {
    let (applied, _) = state_machine.applied();
    if entry.index <= applied {
        return Ok(());
    }
    check_index(&entry, at, applied + 1)?;
    let entry = Committed::from((convert_entry(entry, at)?, at));
    let result = state_machine.apply_slice(vec![entry], values, usize::MAX, Recipients::Nobody);
    result.map_err(|halt| corrupt_entry(at, halt.to_string()))?;
    // The history of the whole log may not fit into the memory.
    while state_machine.purge(STEP_VERSIONS) == Purged::Part {}
    Ok(())
}

/// Refuses an entry that does not follow the state. Entry 1 is only ever in a checkpoint.
fn check_index(entry: &Entry, at: EntryAt, expected: u64) -> Result<(), Corrupt> {
    if entry.index == expected && expected > 1 {
        return Ok(());
    }
    let what = format!("no checkpoint has the entries before entry {}", entry.index);
    Err(corrupt_entry(at, what))
}

fn convert_entry(entry: Entry, at: EntryAt) -> Result<Entry, DirectoryError> {
    let data = state::command(entry.data);
    let data = data.map_err(|error| {
        DirectoryError::of_state(error, &segment_name(at.segment), at.offset.into())
    })?;
    Ok(Entry { data, ..entry })
}

fn corrupt_entry(at: EntryAt, what: String) -> Corrupt {
    Corrupt::new(segment_name(at.segment), at.offset.into(), what)
}
