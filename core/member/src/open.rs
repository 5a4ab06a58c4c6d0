//! Reads a data directory into the state that the consensus layer starts with.
//!
//! First the newest checkpoint is loaded, then the journal after it is replayed, and entries known
//! to be committed are applied. Later entries are applied once a leader has committed them.

use bytes::Bytes;
use quorate_log::{
    CheckpointHead, CheckpointReader, CheckpointWriter, Config, Corrupt, DefragRecord, DirectoryId,
    Disk, Entry, EntryAt, EntryKind, FoundEntry, HardState, Identity, Journal, LogError, Position,
    Recovered, has_entries, newest_checkpoint, retire_checkpoints, scan, segment_name,
};
use quorate_store::command::FIRST_FORMAT;
use quorate_store::{
    ClusterTime, Cursor, Head, Loader, MemberInfo, ReplicatedState, ValueAt, ValueError, Values,
};

use crate::Halt;
use crate::boot::Boot;
use crate::boot::Settings;
use crate::effect::Committed;
use crate::leases::LeaseClocks;
use crate::logged::{fingerprint_at, fingerprint_of};
use crate::progress::others_are_quorum;
use crate::quarantine::{Quarantine, ReadableEntry};
use crate::recipients::Recipients;
use crate::schedule::{CheckpointSchedule, log_bytes};
use crate::state_machine::{Purged, RESTORED_INDEX, StateMachine};
use crate::storage::RaftStorage;

/// Why a data directory cannot be opened.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum OpenError {
    /// The data on disk cannot be trusted.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The data on disk is not the state of a member.
    #[error(transparent)]
    Halt(#[from] Halt),
    /// The log cannot be applied, and other members cannot send their state.
    #[error(
        "{0}; it cannot be repaired, because there is no quorum without this member, or its vote \
         is unknown"
    )]
    Corrupt(Corrupt),
    /// Entries are missing between the state and the log.
    #[error(
        "the log continues at entry {first}, but no valid checkpoint covers the earlier \
         entries{reason}"
    )]
    Gap {
        /// Index of the first entry in the log after the state.
        first: u64,
        /// What is wrong with the newest checkpoint, if there is one.
        reason: String,
    },
}

/// A member's durable state, as read at the start.
#[derive(Debug)]
pub struct Opened<D> {
    /// Continues after the last batch.
    pub journal: Journal<D>,
    /// Has applied everything that is known to be committed.
    pub state_machine: StateMachine,
    /// The contents of the journal after the checkpoint.
    pub recovered: Recovered,
    /// Newer checkpoints that are corrupt, and why another state is needed. To be reported to the
    /// operator.
    pub rejected: Vec<Corrupt>,
    /// Whether another member's state must replace this one.
    pub quarantine: Option<Quarantine>,
    /// The log that other members may need.
    storage: RaftStorage,
    /// Index of the checkpoint.
    checkpoint: u64,
    /// Growth of the log since then, in bytes.
    replayed_bytes: u64,
    /// Where the journal continues after the checkpoint; `None` if there is no checkpoint.
    position: Option<Position>,
    /// There is a second checkpoint.
    has_older_checkpoint: bool,
}

/// Whether a directory never held a state, not even a corrupt or a deleted one.
///
/// # Errors
/// Those of the disk.
pub fn has_no_state<D: Disk>(disk: &D) -> Result<bool, LogError> {
    let names = disk.list()?;
    // A member logs entries only after it has a state, also if it joins.
    Ok(!names.iter().any(|name| name.contains(".checkpoint")) && !has_entries(disk)?)
}

/// Writes the state of a new cluster, as if a snapshot had been taken at its first entry. All
/// initial members write the same; a member that joins later is sent the state instead.
///
/// # Errors
/// Those of the disk.
pub fn write_genesis<D: Disk>(
    disk: D,
    directory: DirectoryId,
    members: impl IntoIterator<Item = MemberInfo>,
) -> Result<(), LogError> {
    let state_machine = StateMachine::genesis(members);
    let (index, term) = state_machine.applied();
    let position = Position::after(index, committed_up_to(index, term));
    let meta = StateMachine::meta(state_machine.format(), state_machine.time());
    let writer = CheckpointWriter::begin(disk, directory, index, term, &position, &meta)?;
    let state = state_machine.state();
    let head = state.head();
    let versions = Cursor::of_versions(&head);
    write_rows(writer, &head, state, versions)
}

/// Completes a journal that has only the values of an imported or restored state, and begins its
/// checkpoint. `format` is the state's data format, and `time` its cluster time.
///
/// # Errors
/// Those of the disk.
pub fn begin_restored<D: Disk>(
    journal: &mut Journal<D>,
    format: u8,
    time: ClusterTime,
) -> Result<CheckpointWriter<D>, LogError> {
    if format > FIRST_FORMAT {
        Identity::upgrade_version(journal.disk(), format)?;
    }
    let index = RESTORED_INDEX;
    let term = 1;
    let entry = Entry { index, term, kind: EntryKind::Normal, data: Bytes::new() };
    let hard = committed_up_to(index, term);
    journal.append(Some(hard), &[entry], index, &mut Vec::new())?;
    journal.record_end()?;
    let position = journal.position_for(index, 0);
    let meta = StateMachine::meta(format, time);
    let disk = journal.disk().clone();
    CheckpointWriter::begin(disk, journal.directory(), index, term, &position, &meta)
}

/// Writes `head` and the `versions` of a state, and finishes the checkpoint.
///
/// # Errors
/// Those of the disk.
pub fn write_rows<D: Disk>(
    mut writer: CheckpointWriter<D>,
    head: &Head,
    state: &ReplicatedState,
    mut versions: Cursor,
) -> Result<(), LogError> {
    let mut written = Ok(());
    let mut row = |row: &[u8]| {
        if written.is_ok() {
            written = writer.row(row);
        }
    };
    head.rows(&mut row);
    while state.walk(&mut versions, 1_024, &mut row) {}
    written?;
    writer.finish()
}

impl<D: Disk> Opened<D> {
    /// Reads the member in `directory`. Everything that it returns is durable.
    ///
    /// If the log is corrupt but other members can send their state, this member's state is used
    /// only to find these members.
    ///
    /// Applied entries are kept in memory up to `recent_bytes`, if there are other members.
    /// `values` reads the journal's segments; `seen` is called with all applied entries that are
    /// read, also those that the checkpoint has.
    ///
    /// # Errors
    /// [`OpenError`]: the data on disk cannot be trusted, or is not the state of a member.
    pub fn read(
        disk: D,
        directory: DirectoryId,
        config: Config,
        recent_bytes: usize,
        values: &dyn Values,
        seen: &mut dyn FnMut(&[Committed]),
    ) -> Result<Self, OpenError> {
        let newest = newest_checkpoint(&disk, directory)?;
        let head = newest.reader.as_ref().map(|reader| reader.head().clone());
        // Without a checkpoint there is no state yet: the others will send the first one.
        let mut state_machine =
            newest.reader.map_or(Ok(StateMachine::default()), load_checkpoint)?;
        let checkpoint = state_machine.applied().0;
        let last_value_segment = state_machine.state().bytes_by_segment().keys().max().copied();
        let mut storage = RaftStorage::after(state_machine.log_start(), recent_bytes);
        let mut replayed_bytes = 0;
        // The callback cannot fail the replay. It keeps its first error here, and then applies
        // nothing.
        let mut applied = Ok(());
        let mut rejected = newest.rejected;
        // Entries are applied while the journal is read, so that a long log is never in memory at
        // once.
        let mut take = |entries: Vec<(Entry, EntryAt)>| {
            // The checkpoint already contains some: those are kept for other members and backups.
            let (applied_index, _) = state_machine.applied();
            let applied_count = entries.partition_point(|(entry, _)| entry.index <= applied_index);
            let (older, unapplied) = entries.split_at(applied_count);
            seen(&older.iter().cloned().map(Committed::from).collect::<Vec<_>>());
            let bytes = unapplied.iter().map(|(entry, _)| log_bytes(entry));
            replayed_bytes += bytes.sum::<u64>();
            if applied.is_ok() {
                applied = check_no_gap(&state_machine, unapplied, &rejected)
                    .and_then(|()| Ok(apply(&mut state_machine, unapplied, values, seen)?));
                // The history of the whole log may not fit into the memory.
                while state_machine.purge(100_000) == Purged::Part {}
            }
            if applied.is_ok() {
                for (entry, at) in entries {
                    storage.recover(entry, at);
                }
                // Keep only the newest entries in memory, as a running member does.
                let is_alone = state_machine.membership().members().len() <= 1;
                storage.trim(state_machine.applied().0, is_alone);
            }
        };
        let replayed =
            Journal::open_with(disk.clone(), directory, config, head.as_ref(), Some(&mut take));
        let replayed = replayed.map(|(journal, mut recovered)| {
            // Also apply the committed entries that were not passed to `take` during the replay.
            let commit = recovered.hard.commit;
            let count = recovered.entries.partition_point(|(entry, _)| entry.index <= commit);
            take(recovered.entries.drain(..count).collect());
            (journal, recovered)
        });
        let mut quarantine = None;
        let mut log_corruption = None;
        // Corruption need not be fatal: the member can start in quarantine, and get another's
        // state.
        let (mut journal, recovered) = match corruption(&replayed, &applied) {
            None => {
                let replayed = replayed?;
                applied?;
                replayed
            }
            Some(corrupt) => {
                let opened = open_lost(disk, directory, config, head.as_ref(), &state_machine)?;
                let Some((journal, recovered, reason)) = opened else {
                    return Err(OpenError::Corrupt(corrupt));
                };
                log_corruption = Some(corrupt);
                quarantine = Some(reason);
                // The entries after the state are not used.
                storage = RaftStorage::after(state_machine.log_start(), recent_bytes);
                (journal, recovered)
            }
        };
        check_no_gap(&state_machine, &recovered.entries, &rejected)?;
        // Not earlier: a start that is refused leaves the checkpoints as they are.
        let has_older_checkpoint = retire_checkpoints(journal.disk(), &rejected)?;
        rejected.extend(log_corruption);
        // The last run may have ended while it received a state.
        journal.keep_received(last_value_segment.unwrap_or(0));
        journal.discard_received()?;
        // A value is copied after its entry was applied.
        state_machine.replay_moved(&recovered.moved);
        // Nothing is served yet, so the purge need not be spread over turns.
        while state_machine.purge(100_000) == Purged::Part {}
        let unapplied = recovered.entries.iter().map(|(entry, _)| log_bytes(entry));
        Ok(Self {
            replayed_bytes: replayed_bytes + unapplied.sum::<u64>(),
            storage,
            journal,
            state_machine,
            recovered,
            position: head.map(|head| head.position),
            has_older_checkpoint,
            rejected,
            quarantine,
            checkpoint,
        })
    }
}

impl<D: Disk> Opened<D> {
    /// Schedules checkpoints at least `min_growth` bytes of log apart. Call it before
    /// [`Self::boot`].
    pub fn schedule(&self, min_growth: u64) -> CheckpointSchedule {
        // Replayed bytes count: otherwise a member that restarts often would never take a
        // checkpoint.
        let newest = self.checkpoint;
        let replayed = self.replayed_bytes;
        let mut schedule =
            CheckpointSchedule::new(min_growth, newest, self.position.clone(), replayed);
        schedule.has_fallback = self.has_older_checkpoint;
        schedule
    }

    /// The initial state for [`crate::Consensus::new`]. Moves the recovered entries out of `self`.
    pub fn boot(&mut self, settings: Settings) -> Boot {
        let mut boot = Boot::after(&self.state_machine, self.recovered.hard, settings);
        boot.quarantine = self.quarantine;
        boot.defrag = DefragRecord::load(self.journal.disk(), self.journal.directory());
        // Use the storage that has the replayed entries, for members that are behind.
        std::mem::swap(&mut boot.storage, &mut self.storage);
        // These entries are not known to be committed. A leader will commit or replace them.
        for (entry, at) in std::mem::take(&mut self.recovered.entries) {
            boot.storage.recover(entry, at);
        }
        boot
    }
}

impl Boot {
    /// The start from a state without log entries after it, for example a received one.
    pub fn after(state_machine: &StateMachine, mut hard: HardState, settings: Settings) -> Self {
        let (applied, term) = state_machine.applied();
        // A received state may be of a later term, in which this member has not voted.
        if hard.term < term {
            hard = committed_up_to(applied, term);
        }
        // A received state is ahead of the log.
        hard.commit = hard.commit.max(applied);
        let state = state_machine.state();
        Self {
            settings,
            voters: state.membership().voters().collect(),
            learners: state.membership().learners().collect(),
            members: state_machine.members(),
            size: state.membership().cluster_size().map(|size| size.voters),
            hard,
            storage: RaftStorage::after(state_machine.log_start(), settings.recent_bytes),
            applied,
            digest: state.digest(),
            time: state_machine.time(),
            format: state_machine.format(),
            is_new: state_machine.is_new(),
            leases: LeaseClocks::new(state.store().running_leases(), state_machine.time()),
            next_deadline: state.store().next_deadline(),
            quarantine: None,
            defrag: DefragRecord::default(),
        }
    }
}

/// Reads the state of a checkpoint.
///
/// # Errors
/// Those of the disk, and if the state is invalid.
pub fn load_checkpoint<D: Disk>(reader: CheckpointReader<D>) -> Result<StateMachine, OpenError> {
    load_rows(reader, Loader::default())
}

pub(crate) fn load_rows<D: Disk>(
    mut reader: CheckpointReader<D>,
    mut loader: Loader,
) -> Result<StateMachine, OpenError> {
    let head = reader.head().clone();
    while let Some(row) = reader.row()? {
        loader.row(row).map_err(Halt::State)?;
    }
    let applied = (head.index, head.term);
    Ok(StateMachine::load(applied, &head.meta, loader)?)
}

/// The corruption that prevented the log from being replayed or applied, if any.
fn corruption<T>(
    replayed: &Result<T, LogError>,
    applied: &Result<(), OpenError>,
) -> Option<Corrupt> {
    match (replayed, applied) {
        (Err(LogError::Corrupt(corrupt)), _) => Some(corrupt.clone()),
        (Ok(_), Err(OpenError::Halt(Halt::Value { index, reason }))) => {
            let ValueError::Corrupt(value) = reason else {
                return None;
            };
            let what = format!("entry {index} needs {value}");
            Some(Corrupt::new(segment_name(value.at.segment), value.at.offset.into(), what))
        }
        _ => None,
    }
}

/// Opens a corrupt log, if its term and vote are known and others can send their state.
fn open_lost<D: Disk>(
    disk: D,
    directory: DirectoryId,
    config: Config,
    head: Option<&CheckpointHead>,
    state_machine: &StateMachine,
) -> Result<Option<(Journal<D>, Recovered, Quarantine)>, LogError> {
    let identity = Identity::load(&disk)?;
    // If the others have no quorum without this member, no leader could send it a state.
    let voters = state_machine.membership().voters();
    if !identity.is_some_and(|identity| others_are_quorum(voters, identity.member)) {
        return Ok(None);
    }
    let opened = Journal::open_corrupt(disk, directory, config, head)?;
    let Some((journal, mut recovered)) = opened else {
        return Ok(None);
    };
    // The member may have acknowledged everything up to its last entry (REPAIR-2).
    let reason = match recovered.entries.pop() {
        Some((Entry { term, index, data, .. }, _)) => {
            let readable = ReadableEntry { term, index, fingerprint: fingerprint_of(&data) };
            Quarantine::Lost { term, index, readable }
        }
        None => Quarantine::Lost {
            // The checkpoint of a received state is durable before the end record has its term.
            term: recovered.hard.term.max(state_machine.applied().1),
            index: Quarantine::UNKNOWN_INDEX,
            readable: last_readable_command(journal.disk(), head.map_or(0, |head| head.index))?,
        },
    };
    // The entries after the state are not used, so none of them counts as committed here.
    recovered.hard.commit = state_machine.applied().0;
    Ok(Some((journal, recovered, reason)))
}

/// The newest entry with a command that is left of a log whose end is lost. It is unknown if the
/// checkpoint at `checkpoint_index` may have later writes.
fn last_readable_command<D: Disk>(
    disk: &D,
    checkpoint_index: u64,
) -> Result<ReadableEntry, LogError> {
    let runs = scan(disk)?.map_or(Vec::new(), |remains| remains.runs);
    let mut entries = runs.iter().flat_map(|run| &run.entries);
    let command = entries.rfind(|entry| entry.len > 0);
    let Some(&FoundEntry { index, term, at, len, crc }) =
        command.filter(|entry| entry.index >= checkpoint_index)
    else {
        return Ok(ReadableEntry::default());
    };
    let data = ValueAt { segment: at.segment, offset: at.offset, len, crc };
    Ok(ReadableEntry { term, index, fingerprint: fingerprint_at(data) })
}

/// Refuses entries that do not follow the state. An imported log does not begin with the first
/// entry: without its checkpoint, it must not be applied to an empty state.
fn check_no_gap(
    state_machine: &StateMachine,
    entries: &[(Entry, EntryAt)],
    rejected: &[Corrupt],
) -> Result<(), OpenError> {
    let first = entries.first().map(|(entry, _)| entry.index);
    let Some(first) = first.filter(|first| *first > state_machine.applied().0 + 1) else {
        return Ok(());
    };
    let reason = rejected.first();
    let reason = reason.map_or(String::new(), |corrupt| format!(" ({corrupt})"));
    Err(OpenError::Gap { first, reason })
}

fn apply(
    state_machine: &mut StateMachine,
    entries: &[(Entry, EntryAt)],
    values: &dyn Values,
    seen: &mut dyn FnMut(&[Committed]),
) -> Result<(), Halt> {
    let committed: Vec<Committed> = entries.iter().cloned().map(Committed::from).collect();
    state_machine.apply_slice(committed.clone(), values, usize::MAX, Recipients::Nobody)?;
    seen(&committed);
    Ok(())
}

/// The hard state of a member that knows entry `commit` to be committed, and has not voted.
fn committed_up_to(commit: u64, term: u64) -> HardState {
    HardState { term, vote: 0, commit }
}
