//! One member: runs Raft, and decides when to write a checkpoint, reclaim segments, purge history,
//! install a received state, or stop.
//!
//! Synchronous, without clocks, files or threads. Its owner passes inputs to [`Member::step`] and
//! results of tasks to [`Member::done`], calls [`Member::schedule`] at the end of each turn, and
//! performs the [`Effect`]s in the order in which they were given.
//!
//! MEMBER-1: once the log continues after a received state, only terms and votes are appended until
//!     that state is installed.
//! MEMBER-2: no checkpoint begins while a state is being received: no state refers to its values in
//!     the log yet, so their segments would be freed.
//! MEMBER-3: a member whose log cannot be applied takes no checkpoints: the log it needs to start
//! would be freed.

mod backup_log;
mod defrag;
mod install;

use std::collections::BTreeSet;

use quorate_log::{LogError, ReserveState};
use quorate_planted::{planted, test_assert};
use quorate_store::MemberInfo;

use self::backup_log::BackupLog;
use self::defrag::Defrag;
pub use self::defrag::DefragWait;
use self::install::Install;
use crate::Halt;
use crate::boot::Boot;
use crate::boot::Settings;
use crate::checkpoint::Checkpoint;
use crate::clocks::{Monotonic, Now};
use crate::consensus::Consensus;
use crate::effect::Effect;
use crate::effect::Task;
use crate::input::Input;
use crate::log_writer::OlderLog;
use crate::progress::others_are_quorum;
use crate::quarantine::Quarantine;
use crate::schedule::{CheckpointSchedule, last_freed_segment};
use crate::state_machine::{Purged, StateMachine};

/// How long a removed member keeps running, so that the others learn of its removal, in
/// milliseconds.
const REMOVED_STOPS_AFTER_MS: u64 = 1000;

/// Pause before a failed checkpoint is retried, in milliseconds. It doubles up to
/// [`MAX_RETRY_MS`].
const FIRST_RETRY_MS: u64 = 1_000;
const MAX_RETRY_MS: u64 = 60_000;

/// Sizes that decide how often work is done. While segments are shorter than their full length, the
/// sizes in bytes shrink in proportion.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The full length of a segment, in bytes.
    pub segment_bytes: u32,
    /// Disk space reserved for the next checkpoint, in addition to the length of the last one, in
    /// bytes.
    pub checkpoint_growth: u64,
    /// The minimum space that reclaiming segments must free, in bytes.
    pub reclaim_bytes: u64,
    /// Changes purged in one turn; more if the turn made many changes.
    pub purge_changes: usize,
}

/// How a task ended.
#[derive(Debug)]
pub enum Done {
    /// [`Task::Checkpoint`].
    Checkpoint(Result<Checkpoint, LogError>),
    /// [`Task::Reclaim`].
    Reclaim(Reclaimed),
    /// [`Task::Defrag`].
    Defrag(Defragged),
    /// [`Task::Purge`].
    Purge(Purged),
    /// [`Task::SaveState`].
    SaveState(Result<Checkpoint, LogError>),
}

/// The result of a [`Task::Reclaim`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Reclaimed {
    /// Some segments no longer hold live values.
    Emptied,
    /// This segment holds a value that no member can read.
    Unreadable(u32),
    /// Nothing was worth copying, or the task was cancelled.
    Nothing,
}

/// The result of a [`Task::Defrag`].
#[derive(Debug)]
pub enum Defragged {
    /// These segments are dirty.
    Inspected(BTreeSet<u32>),
    /// A round of copying has ended.
    Copied(Reclaimed),
    /// The files are removed.
    Confirmed,
    /// The disk has too little free space (DEFRAG-4).
    NoSpace,
    /// The step was cancelled, came too early, or has met an error of the disk.
    Postponed,
}

/// Conditions outside the `Member`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// Disk space kept in reserve.
    pub reserve: ReserveState,
    /// Another member's state is being received.
    pub is_receiving: bool,
    /// Several attempts to receive one have failed.
    pub cannot_receive: bool,
    /// The last index that this member has uploaded to the continuous backup, or 0. `None` without
    /// a backup.
    pub uploaded: Option<u64>,
    /// The first entry that this member could still upload; 0 without a backup.
    pub backlog_start: u64,
    /// What the writer of its backup has last published.
    pub backup_notice: crate::BackupNotice,
}

/// What decides how much disk space a member needs beside its values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskUse {
    pub(crate) segment_bytes: u64,
    /// Bytes of log between two checkpoints; at least the length of one.
    pub(crate) checkpoint_interval: u64,
    pub(crate) is_low_on_space: bool,
}

/// One member: its consensus layer and its background work.
pub struct Member {
    consensus: Consensus,
    settings: Settings,
    sizes: Sizes,
    schedule: CheckpointSchedule,
    /// Index of the last applied entry.
    applied: u64,
    /// Some applied entries are not in the log yet.
    has_unsynced: bool,
    /// Batches that are not durable yet.
    persisting: u64,
    is_checkpointing: bool,
    /// Another cluster is being copied into this one.
    is_incomplete: bool,
    /// Number of checkpoints to take although they are not due.
    forced_checkpoints: u32,
    /// Number of checkpoints after which reclaimed segments are freed. They are forced as soon as
    /// this member is not busy.
    awaited_checkpoints: u32,
    /// The pause after the last checkpoint, in milliseconds; 0 if it has succeeded.
    retry_pause_ms: u64,
    /// What is left of that pause, in ticks.
    retry_ticks: u64,
    /// A [`Task::Reclaim`] or a [`Task::Defrag`] is running.
    is_reclaiming: bool,
    defrag: Defrag,
    backup_log: BackupLog,
    /// Segments that hold a value that no member can read.
    unreadable: BTreeSet<u32>,
    is_purged: bool,
    /// There is more to purge since the last purge began.
    has_compacted: bool,
    /// Changes made since the last purge.
    changes: usize,
    install: Install,
    /// The applied index at which the files were last copied for an unproven state (FORK-3).
    copied_index: Option<u64>,
    /// As last reported to the owner. The owner reads the initial value from
    /// [`Consensus::quarantine`].
    quarantine: Option<Quarantine>,
    is_low_on_space: bool,
    has_ticked: bool,
    /// When a removed member stops.
    stops: Option<Monotonic>,
}

impl Member {
    /// Starts a member from the recovered state of its data directory.
    ///
    /// # Errors
    /// As [`Consensus::new`].
    pub fn new(boot: Boot, sizes: Sizes, schedule: CheckpointSchedule) -> Result<Self, Halt> {
        let applied = boot.applied;
        let settings = boot.settings;
        let defrag = Defrag::new(boot.defrag);
        let consensus = Consensus::new(boot)?;
        Ok(Self {
            applied,
            quarantine: consensus.quarantine(),
            consensus,
            settings,
            sizes,
            schedule,
            has_unsynced: false,
            persisting: 0,
            is_checkpointing: false,
            is_incomplete: false,
            forced_checkpoints: 0,
            awaited_checkpoints: 0,
            retry_pause_ms: 0,
            retry_ticks: 0,
            is_reclaiming: false,
            defrag,
            backup_log: BackupLog::default(),
            unreadable: BTreeSet::new(),
            is_purged: false,
            has_compacted: false,
            changes: 0,
            install: Install::None,
            copied_index: None,
            is_low_on_space: false,
            has_ticked: false,
            stops: None,
        })
    }

    /// The consensus layer: leader, term, leases, other members.
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// The consensus layer, to renew leases.
    pub fn consensus_mut(&mut self) -> &mut Consensus {
        &mut self.consensus
    }

    /// Whether all compacted changes are purged.
    pub fn is_purged(&self) -> bool {
        self.is_purged
    }

    /// Begins a checkpoint that was put off because the disk has room, so that the next start need
    /// not replay a long log. Returns whether there is one to wait for.
    pub fn prepare_restart(&mut self) -> bool {
        if self.quarantine.is_some() {
            return false;
        }
        let is_postponed = self.schedule.is_postponed();
        self.forced_checkpoints = self.forced_checkpoints.max(is_postponed.into());
        is_postponed || self.is_checkpointing
    }

    /// Whether a checkpoint is running, or begins as soon as it can.
    pub fn has_pending_checkpoint(&self) -> bool {
        self.is_checkpointing || self.forced_checkpoints > 0
    }

    /// The length of all entries that it has logged since its start, in bytes.
    pub fn entry_bytes(&self) -> u64 {
        self.schedule.entry_bytes
    }

    pub(crate) fn disk_use(&self) -> DiskUse {
        DiskUse {
            segment_bytes: self.sizes.segment_bytes.into(),
            checkpoint_interval: self.schedule.min_threshold(),
            is_low_on_space: self.is_low_on_space,
        }
    }

    /// Whether a command is partly applied, or waits for values. Each turn continues it, so the
    /// next one is due at once, or when the values are loaded.
    pub fn is_paused(&self) -> bool {
        self.consensus.is_paused()
    }

    /// Processes an input, and appends what the owner must do to `out`.
    ///
    /// # Errors
    /// [`Halt`]: this member must stop.
    pub fn step(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) -> Result<(), Halt> {
        let first = out.len();
        let is_removed = self.note(now, &input);
        self.consensus.step(now, input, out)?;
        if is_removed {
            // A removed leader hands over at once, so that clients need not wait for an election.
            self.consensus.step(now, Input::HandOver, out)?;
        }
        // Count the writes that this step has requested. A state is replaced only if none is in
        // flight.
        for effect in &out[first..] {
            if let Effect::Persist(persist) = effect {
                let is_between = matches!(self.install, Install::Saving | Install::Saved(_));
                assert!(!is_between || persist.entries.is_empty(), "MEMBER-1");
                self.persisting += 1;
                self.schedule.grew(&persist.entries);
            }
        }
        if self.quarantine != self.consensus.quarantine() {
            self.quarantine = self.consensus.quarantine();
            // Before the step's other effects, so that none of them exposes a wrong state to
            // clients.
            out.insert(first, Effect::Quarantine(self.quarantine));
        }
        if self.stops.is_some_and(|stops| stops <= now.monotonic) {
            return Err(Halt::Removed);
        }
        Ok(())
    }

    /// Handles an entry that could not be applied. Returns the input for the next step if other
    /// members can send their state.
    ///
    /// # Errors
    /// `halt`, if this member must stop.
    pub fn failed(&self, halt: Halt) -> Result<Input, Halt> {
        let voters = self.consensus.voters();
        match halt {
            // The fault is local: the others can apply the entry, and then replace this state.
            Halt::Value { .. } if others_are_quorum(voters, self.settings.member) => {
                Ok(Input::Stuck)
            }
            halt => Err(halt),
        }
    }

    /// Returns whether the cluster has removed this member.
    fn note(&mut self, now: Now, input: &Input) -> bool {
        let mut is_removed = false;
        match input {
            Input::Tick => {
                self.has_ticked = true;
                if self.retry_ticks == 1 {
                    self.forced_checkpoints = self.forced_checkpoints.max(1);
                }
                self.retry_ticks = self.retry_ticks.saturating_sub(1);
            }
            Input::Persisted(_) => {
                assert!(self.persisting > 0, "a batch becomes durable once");
                self.persisting -= 1;
            }
            Input::Applied(notice) => {
                self.applied = notice.index;
                self.has_unsynced = notice.unsynced > 0;
                self.changes += notice.changes;
                self.is_incomplete = notice.is_incomplete;
                if notice.has_compacted {
                    self.has_compacted = true;
                    self.is_purged = false;
                }
                let local_id = self.settings.member;
                let is_member =
                    |members: &[MemberInfo]| members.iter().any(|member| member.id == local_id);
                // The consensus layer has not seen this input yet, so it still has the previous
                // members. A member that is joining, and was never among them, is not removed.
                if let Some(members) = &notice.members {
                    is_removed = !is_member(members) && is_member(self.consensus.members());
                }
                if is_removed {
                    let stops = now.monotonic.0 + REMOVED_STOPS_AFTER_MS;
                    self.stops = Some(Monotonic(stops));
                }
            }
            _ => {}
        }
        is_removed
    }

    /// Takes the result of a task.
    ///
    /// # Errors
    /// [`Halt`]: this member must stop.
    pub fn done(&mut self, done: Done, out: &mut Vec<Effect>) -> Result<(), Halt> {
        match done {
            Done::Checkpoint(taken) => {
                assert!(self.is_checkpointing, "a checkpoint ends once");
                test_assert!(
                    !matches!(self.install, Install::Saving | Install::Saved(_)),
                    "MEMBER-2: an installation waits for the running checkpoint"
                );
                self.is_checkpointing = false;
                let bytes = match taken {
                    Ok(taken) => {
                        assert!(
                            taken.index <= self.applied,
                            "a checkpoint has only applied entries"
                        );
                        self.retry_pause_ms = 0;
                        self.retry_ticks = 0;
                        self.defrag.note_checkpoint(taken.index);
                        let checkpoints = self.schedule.taken(taken.position, taken.bytes);
                        // While other members need the log, its segments are kept until a later
                        // checkpoint.
                        if self.is_low_on_space || !self.consensus.needs_log() {
                            (self.consensus).forget_segment(last_freed_segment(&checkpoints));
                            self.defrag.note_freed(&checkpoints);
                            out.push(Effect::Free(checkpoints));
                        }
                        self.checkpoint_reserve()
                    }
                    // The log is still complete. A partial checkpoint may have used the space
                    // reserved for it.
                    Err(_) => {
                        let pause_ms =
                            (2 * self.retry_pause_ms).clamp(FIRST_RETRY_MS, MAX_RETRY_MS);
                        self.retry_pause_ms = pause_ms;
                        self.retry_ticks = pause_ms.div_ceil(self.settings.tick_ms);
                        0
                    }
                };
                out.push(Effect::Reserve(bytes));
            }
            Done::Reclaim(reclaimed) => {
                assert!(self.is_reclaiming, "a task ends once");
                self.is_reclaiming = false;
                match reclaimed {
                    Reclaimed::Emptied if self.is_low_on_space => self.free_early(),
                    Reclaimed::Emptied => self.awaited_checkpoints = 2,
                    Reclaimed::Unreadable(segment) => {
                        self.unreadable.insert(segment);
                    }
                    Reclaimed::Nothing => {}
                }
            }
            Done::Defrag(result) => self.defrag_done(result),
            Done::Purge(purged) => {
                // Another compaction may have been applied since the purge ran.
                self.is_purged = purged == Purged::All && !self.has_compacted;
                if self.is_purged && self.is_low_on_space {
                    // The purged versions may have been the last ones in some segments.
                    self.free_early();
                }
            }
            // A failure is fatal: the log no longer matches the old state.
            Done::SaveState(saved) => {
                test_assert!(matches!(self.install, Install::Saving), "a state is being saved");
                self.install = Install::Saved(saved.map_err(Halt::SaveState)?);
            }
        }
        Ok(())
    }

    /// Starts the work that is due. Called at the end of each turn.
    ///
    /// # Errors
    /// [`Halt`]: this member must stop.
    pub fn schedule(
        &mut self,
        now: Now,
        conditions: Conditions,
        out: &mut Vec<Effect>,
    ) -> Result<(), Halt> {
        self.advance_install(now, out)?;
        self.consensus.note_receiving(conditions.is_receiving);
        let divisor = self.sizes.segment_bytes.checked_div(conditions.reserve.segment_bytes);
        let divisor = u64::from(divisor.unwrap_or(1));
        if std::mem::replace(&mut self.schedule.divisor, divisor) > divisor {
            out.push(Effect::Reserve(self.checkpoint_reserve()));
        }
        // The disk has just filled up. Only checkpoints allow segments to be freed.
        let was_low_on_space = self.is_low_on_space;
        self.is_low_on_space = conditions.reserve.is_low_on_space;
        if self.is_low_on_space && !was_low_on_space {
            self.free_early();
        }
        self.schedule.free_bytes =
            if self.is_low_on_space { 0 } else { conditions.reserve.free_bytes };
        let changes = std::mem::take(&mut self.changes);
        if !self.is_purged {
            // Purge faster than changes are added, or history would grow under a steady load.
            let max_changes = self.sizes.purge_changes.max(2 * changes);
            self.has_compacted = false;
            out.push(Effect::Start(Task::Purge(max_changes)));
        }
        let has_ticked = std::mem::take(&mut self.has_ticked);
        if has_ticked && let Some(uploaded) = conditions.uploaded {
            self.consensus.share_backed_up(now, uploaded, conditions.backup_notice, out);
            self.maybe_release_backup_log(conditions, out);
        }
        if has_ticked && !self.schedule.end_tick(self.settings.tick_ms) {
            let awaited = std::mem::take(&mut self.awaited_checkpoints);
            self.forced_checkpoints = self.forced_checkpoints.max(awaited);
        }
        self.save_defrag(out);
        self.consensus.awaits_sync = false;
        // Checkpoints would free the values of a state that is being received (MEMBER-2).
        if self.install.is_none() && !conditions.is_receiving {
            if has_ticked {
                self.maybe_defrag(conditions, out);
                self.maybe_reclaim(conditions, out);
            }
            self.maybe_checkpoint(has_ticked, conditions, out);
        }
        // Last, so that a checkpoint begins at the index that was decided above.
        if self.is_paused() {
            out.push(Effect::Apply(Vec::new()));
        }
        Ok(())
    }

    /// The disk space for the next checkpoint, in bytes.
    fn checkpoint_reserve(&self) -> u64 {
        self.schedule.checkpoint_bytes + self.sizes.checkpoint_growth / self.schedule.divisor
    }

    /// Two checkpoints are kept, so both must be replaced before the segments that they need are
    /// freed.
    fn free_early(&mut self) {
        self.forced_checkpoints = 2;
    }

    fn maybe_checkpoint(
        &mut self,
        has_ticked: bool,
        conditions: Conditions,
        out: &mut Vec<Effect>,
    ) {
        // Checkpoints would slow down the copy, and no client waits for a restart yet.
        let is_due =
            if self.is_incomplete { self.schedule.is_overdue() } else { self.schedule.is_due() };
        // If its only checkpoint is damaged, a member no longer knows whom to ask for a state.
        let needs_fallback = !self.schedule.has_fallback && self.consensus.members().len() > 1;
        let is_needed = is_due || needs_fallback || self.forced_checkpoints > 0;
        let quarantine = self.consensus.quarantine();
        let has_lost_log = matches!(quarantine, Some(Quarantine::Lost { .. }));
        let mut is_useful = match quarantine {
            None => true,
            // The log that this member needs to start would be freed (MEMBER-3).
            Some(Quarantine::Lost { .. }) => false,
            // Write a checkpoint of a wrong state only if the log would otherwise grow without
            // limit, or fill the disk.
            Some(Quarantine::Differs { .. } | Quarantine::Rebuilt { .. }) => {
                self.schedule.is_overdue() || self.is_low_on_space
            }
        };
        if planted!(CheckpointsLostLog) && has_lost_log {
            is_useful = true;
        }
        // On a full disk, only a checkpoint lets writes resume.
        let is_pausing = self.retry_ticks > 0 && !self.is_low_on_space;
        if self.is_checkpointing || is_pausing || !is_needed || !is_useful {
            return;
        }
        // A checkpoint has only durable entries (CONSENSUS-4). Under a steady load of reads, some
        // entries would always be unsynced, so no more are applied before their sync.
        let mut awaits_sync = self.has_unsynced;
        if planted!(CheckpointsUnsynced) {
            awaits_sync = false;
        }
        if awaits_sync {
            self.consensus.awaits_sync = true;
            return;
        }
        // A member that needs a state gets no further entry, and so no second checkpoint. Its old
        // log is worth less than the room for that state.
        let may_repeat = self.is_low_on_space && conditions.cannot_receive;
        if !self.schedule.begin(self.applied, may_repeat && self.consensus.is_behind()) {
            // The newest checkpoint has this entry already. An idle cluster needs another entry
            // before it can take the next one and free segments.
            if self.forced_checkpoints > 0 && has_ticked && !conditions.cannot_receive {
                out.push(Effect::ProposeTick);
            }
            return;
        }
        assert!(self.install.is_none(), "MEMBER-2: no checkpoint begins during an installation");
        test_assert!(!has_lost_log, "MEMBER-3: no checkpoint begins after the log is lost");
        self.forced_checkpoints = self.forced_checkpoints.saturating_sub(1);
        self.awaited_checkpoints = self.awaited_checkpoints.saturating_sub(1);
        self.is_checkpointing = true;
        out.push(Effect::Start(Task::Checkpoint(self.older_log(conditions, is_due))));
    }

    /// Older entries are useful only to other members and to the backup, and cost disk space.
    fn older_log(&mut self, conditions: Conditions, is_due: bool) -> OlderLog {
        let mut older = OlderLog::default();
        if self.is_low_on_space {
            return older;
        }
        let divisor = self.schedule.divisor;
        if self.consensus.members().len() > 1 {
            older.peer_bytes = self.settings.replay_bytes / divisor;
            older.replicated = self.defrag.replicated_index();
        }
        if conditions.uploaded.is_some() {
            self.keep_backup_log(&mut older, conditions, is_due);
        }
        older
    }

    /// How many bytes a round of copying may write if the disk has space.
    fn round_bytes(&self) -> u64 {
        self.schedule.threshold().max(self.sizes.reclaim_bytes / self.schedule.divisor)
    }

    fn maybe_reclaim(&mut self, conditions: Conditions, out: &mut Vec<Effect>) {
        let is_busy =
            self.has_pending_checkpoint() || self.awaited_checkpoints > 0 || self.is_reclaiming;
        // Until the purge has finished, compacted values still count as live.
        if is_busy || !self.is_purged {
            return;
        }
        // Segments are freed only after two more checkpoints, so reclaiming must free enough space.
        // If the disk is low on space, the copies (at most `min_bytes` bytes) must fit into a
        // reserved segment, or into the rest of the last one.
        let divisor = self.schedule.divisor;
        let segment_bytes = u64::from(self.sizes.segment_bytes) / divisor;
        let min_bytes = match (self.is_low_on_space, conditions.reserve.segments) {
            (true, 0) => segment_bytes / 2,
            (true, _) => segment_bytes,
            (false, _) => self.round_bytes(),
        };
        let value_segments = self.schedule.value_segments();
        // A segment with an unreadable value cannot be emptied, and would be chosen again and
        // again.
        let value_segments = value_segments.filter(|segment| !self.unreadable.contains(segment));
        let value_segments: Vec<u32> = value_segments.collect();
        if !value_segments.is_empty() {
            self.is_reclaiming = true;
            out.push(Effect::Start(Task::Reclaim { value_segments, min_bytes }));
        }
    }

    /// Continues from a received state that replaces this member's, for [`Effect::ReplaceState`].
    ///
    /// # Errors
    /// As [`Consensus::install`].
    pub fn replace_state(&mut self, now: Now, state_machine: &StateMachine) -> Result<(), Halt> {
        assert!(self.persisting == 0, "the new consensus layer does not expect earlier writes");
        test_assert!(
            !self.is_checkpointing && !self.is_reclaiming,
            "MEMBER-2: no task uses the state that is replaced"
        );
        let settings = Settings {
            now,
            // There is a leader already.
            early_election: false,
            ..self.settings
        };
        self.consensus.install(state_machine, settings)?;
        self.applied = state_machine.applied().0;
        self.has_unsynced = false;
        // The received state has its own compaction point, and its values are at new locations.
        self.has_compacted = true;
        self.is_purged = false;
        self.unreadable.clear();
        self.defrag.restart();
        match std::mem::take(&mut self.install) {
            Install::Saved(saved) => {
                self.schedule.installed(saved.index, saved.position, saved.bytes);
                // It is the only one now, and an idle cluster would not cause another.
                self.forced_checkpoints = 1;
                self.retry_pause_ms = 0;
                self.retry_ticks = 0;
            }
            // The older checkpoints may contain the wrong state.
            _ => self.free_early(),
        }
        Ok(())
    }
}
