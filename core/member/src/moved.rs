//! Decides whether a directory that was moved aside has the last copy of a client's write.
//!
//! It reads the directory without applying its log, so it needs little memory. Entries that may be
//! uncommitted count like all others, because a rescue would keep them.
//!
//! MOVED-1: a directory is safe to delete only if it is intact, and has no client's write that is
//!     not also in the past of the running member, or in one that the backup can restore.

use bytes::Bytes;
use quorate_log::{CheckpointReader, Disk, FoundEntry, LogError, Remains, scan};
use quorate_store::command::CONVERTED_FORMAT;
use quorate_store::{
    Ancestry, Command, Comparison, Loader, Operation, Timeline, ValueAt, Values as _,
};

use crate::open::{OpenError, has_no_state, load_rows};
use crate::state_machine::StateMachine;
use crate::values::DiskValues;

/// The clients' writes in a directory.
#[derive(Clone, Debug, Default)]
pub struct MovedWrites {
    /// One for each checkpoint, unless neither it nor the log after it has a client's write.
    logs: Vec<CheckpointWrites>,
}

/// A checkpoint, and the entries after it up to the last one that may be a client's write.
#[derive(Clone, Debug)]
struct CheckpointWrites {
    past: Ancestry,
    /// Writes follow the checkpoint, which [`Ancestry::client_writes`] does not count.
    has_uncounted_writes: bool,
}

/// Why the writes of a directory are unknown.
#[derive(Debug, thiserror::Error)]
pub enum UnreadableDirectory {
    /// A file is corrupt or missing.
    #[error("it is damaged")]
    Damaged,
    /// The disk has failed, or the files have another format.
    #[error("it cannot be read: {0}")]
    Log(#[from] LogError),
    /// A checkpoint has no valid state.
    #[error("it cannot be read: {0}")]
    State(#[from] OpenError),
}

impl MovedWrites {
    /// Reads all checkpoints of a directory, and the log after them.
    ///
    /// # Errors
    /// [`UnreadableDirectory`].
    pub fn read<D: Disk>(disk: &D) -> Result<Self, UnreadableDirectory> {
        let remains = scan(disk)?.ok_or(UnreadableDirectory::Damaged)?;
        if !remains.damage.is_empty() || remains.identity.is_none() {
            return Err(UnreadableDirectory::Damaged);
        }
        if remains.checkpoints.is_empty() && !has_no_state(disk)? {
            return Err(UnreadableDirectory::Damaged);
        }
        let mut writes = Self::default();
        // A received state may have replaced writes that only an older checkpoint still has.
        for head in remains.checkpoints.iter().rev() {
            let state = load_without_keys(disk, &remains, head.index)?;
            writes.logs.extend(read_log(disk, &remains, &state)?);
        }
        Ok(writes)
    }

    /// Whether no client has written to it.
    pub fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    /// Whether the writes may be in the log of this timeline.
    pub fn may_be_in(&self, timeline: &Timeline) -> bool {
        let start = Ancestry { timeline: Some(timeline.clone()), ..Ancestry::default() };
        self.logs.iter().all(|log| log.past.compare(&start) != Comparison::Separate)
    }

    /// Whether `past` is proven to have all the writes (MOVED-1).
    ///
    /// Its count of writes may be too low.
    pub fn are_in(&self, past: &Ancestry) -> bool {
        self.logs.iter().all(|log| match log.past.compare(past) {
            Comparison::Equal | Comparison::Prefix => true,
            // The checkpoint may end with commands that are no client's.
            Comparison::Extends => {
                !log.has_uncounted_writes && log.past.client_writes <= past.client_writes
            }
            Comparison::DivergesAt(_) | Comparison::Separate | Comparison::Unknown => false,
        })
    }
}

/// Adds the next entry of a log to its past, without applying it.
pub fn extend_past(past: &mut Ancestry, index: u64, term: u64, entry: &[u8]) {
    if Command::format_of(entry).is_some_and(|format| format != CONVERTED_FORMAT) {
        past.epochs.append(index, term, entry);
    }
}

fn load_without_keys<D: Disk>(
    disk: &D,
    remains: &Remains,
    index: u64,
) -> Result<StateMachine, OpenError> {
    let reader = CheckpointReader::open(disk.clone(), remains.directory, index)?;
    load_rows(reader, Loader::digest_only())
}

/// Returns `None` if neither `state` nor the entries after it have a client's write.
fn read_log<D: Disk>(
    disk: &D,
    remains: &Remains,
    state: &StateMachine,
) -> Result<Option<CheckpointWrites>, UnreadableDirectory> {
    let values = DiskValues(disk.clone());
    let mut past = state.ancestry().clone();
    let mut log = None;
    if !state.store().is_unused() || past.client_writes > 0 {
        log = Some(CheckpointWrites { past: past.clone(), has_uncounted_writes: false });
    }
    let (first, _) = state.applied();
    let entries = remains.runs.iter().flat_map(|run| &run.entries);
    for (expected, entry) in (first + 1..).zip(entries.filter(|entry| entry.index > first)) {
        let FoundEntry { index, term, at, len, crc } = *entry;
        if index != expected {
            // Only a received state may precede a gap.
            let has_checkpoint = remains.checkpoints.iter().any(|head| head.index + 1 == index);
            return if has_checkpoint { Ok(log) } else { Err(UnreadableDirectory::Damaged) };
        }
        let data = values.read(&ValueAt { segment: at.segment, offset: at.offset, len, crc });
        let data = Bytes::from(data.map_err(|_| UnreadableDirectory::Damaged)?.into_owned());
        extend_past(&mut past, index, term, &data);
        if may_be_write(&data) {
            log = Some(CheckpointWrites { past: past.clone(), has_uncounted_writes: true });
        }
    }
    Ok(log)
}

fn may_be_write(entry: &Bytes) -> bool {
    if entry.is_empty() {
        return false;
    }
    let Ok(command) = Command::decode(entry) else { return true };
    match command.operation {
        Operation::Put(_)
        | Operation::DeleteRange(_)
        | Operation::Txn(_)
        | Operation::Tree(_)
        | Operation::Auth(_)
        | Operation::Mirror(_)
        | Operation::LeaseGrant { .. }
        | Operation::LeaseRevoke { .. } => true,
        Operation::Compact { .. }
        | Operation::LeaseRenew { .. }
        | Operation::LeaseRenewBatch { .. }
        | Operation::LeaseEnds { .. }
        | Operation::Alarm { .. }
        | Operation::Expire
        | Operation::Tick
        | Operation::Member { .. }
        | Operation::UpgradeFormat => false,
    }
}
