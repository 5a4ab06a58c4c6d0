//! Defragmentation: on request, removes the values of past compactions from this member's files.
//!
//! Reclaiming frees space, and leaves compacted values wherever that gains too little. A
//! defragmentation leaves none:
//!
//! 1. *Inspect.* No file that exists now is reused any more, and the log continues in a new one.
//!    All earlier segments are read. Those with a value that the state lacks are *dirty*. In the
//!    others, only the old contents after the seal are erased.
//! 2. *Copy* the live values out of dirty segments, in rounds of the size that reclaiming uses. Two
//!    forced checkpoints follow each round. They free its segments, and replace the older
//!    checkpoints, which have keys and short values.
//! 3. *Confirm* that the files are gone.
//!
//! Only the request and its end are durable, so a restart begins again with step 1.
//!
//! DEFRAG-1: once a compaction is reported as finished, no file has a value that it has removed.
//! DEFRAG-2: a request without a new compaction writes nothing, and only dirty segments are copied.
//! DEFRAG-3: no checkpoint is forced while the backup, or a follower of this member, lacks entries
//!     in the segments that it would free.
//! DEFRAG-4: a step runs only while the disk has space for it beside the reserve.

use std::collections::BTreeSet;

use quorate_log::{DefragRecord, Position};

use super::{Conditions, Defragged, Member, Reclaimed};
use crate::effect::{DefragStep, Effect, Task};

/// Ticks before a step that could not run is tried again.
const RETRY_TICKS: u32 = 5;

/// What an unfinished defragmentation waits for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DefragWait {
    /// The member's state must be replaced.
    Repair,
    /// See DEFRAG-4.
    Space,
    /// A checkpoint needs a new entry, and so a leader.
    Leader,
    /// The backup lacks entries (DEFRAG-3).
    Backup,
    /// A follower lacks entries (DEFRAG-3).
    Follower,
    /// A dirty segment has a live value that no member can read.
    CorruptValue,
}

impl DefragWait {
    /// Its name for operators.
    pub fn name(self) -> &'static str {
        match self {
            Self::Repair => "the repair of its state",
            Self::Space => "free disk space",
            Self::Leader => "a leader",
            Self::Backup => "the backup to catch up",
            Self::Follower => "another member to catch up",
            Self::CorruptValue => "a corrupt value to be deleted and compacted",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Defrag {
    record: DefragRecord,
    /// The record that was last passed to the disk.
    saved: DefragRecord,
    /// The compaction that the last inspection is for.
    revision: u64,
    /// `None` until that inspection has ended.
    run: Option<Run>,
    wait: Option<DefragWait>,
    retry_ticks: u32,
}

/// A defragmentation after its inspection.
#[derive(Debug)]
struct Run {
    dirty: BTreeSet<u32>,
    /// The dirty segments that are not freed yet.
    remaining: BTreeSet<u32>,
    /// The log's last index after the last step. Older checkpoints do not count.
    index: u64,
    /// Whether the backup and all followers have the entries up to `index`.
    is_replicated: bool,
    /// The indexes of the checkpoints since the last step.
    checkpoints: BTreeSet<u64>,
    has_copied: bool,
}

impl Defrag {
    pub(super) fn new(record: DefragRecord) -> Self {
        Self { record, saved: record, ..Self::default() }
    }

    /// The entries up to this index need not be kept for other members.
    pub(super) fn replicated_index(&self) -> Option<u64> {
        self.run.as_ref().filter(|run| run.is_replicated).map(|run| run.index)
    }

    /// Notes a durable checkpoint.
    pub(super) fn note_checkpoint(&mut self, index: u64) {
        if let Some(run) = &mut self.run
            && index > run.index
        {
            run.checkpoints.insert(index);
        }
    }

    /// Notes that all segments are freed that these checkpoints do not need.
    pub(super) fn note_freed(&mut self, checkpoints: &[Position]) {
        if let Some(run) = &mut self.run
            && let [older, newer] = checkpoints
        {
            run.remaining.retain(|segment| older.needs(*segment) || newer.needs(*segment));
        }
    }

    /// A received state may have values that its sender has not purged yet.
    pub(super) fn restart(&mut self) {
        self.run = None;
        self.record.finished = 0;
    }
}

impl Member {
    /// Requests the removal of all values up to the compaction at revision `compacted`, which this
    /// member has applied.
    pub fn request_defrag(&mut self, compacted: u64) {
        let requested = &mut self.defrag.record.requested;
        *requested = compacted.max(*requested);
    }

    /// How far defragmentation has come, and what keeps it from continuing.
    pub fn defrag_status(&self) -> (DefragRecord, Option<DefragWait>) {
        (self.defrag.record, self.defrag.wait)
    }

    /// Saves a changed record. Called in each turn.
    pub(super) fn save_defrag(&mut self, out: &mut Vec<Effect>) {
        if self.defrag.saved != self.defrag.record {
            self.defrag.saved = self.defrag.record;
            out.push(Effect::SaveDefrag(self.defrag.record));
        }
    }

    /// Starts the next step, if there is one. Called once per tick.
    pub(super) fn maybe_defrag(&mut self, conditions: Conditions, out: &mut Vec<Effect>) {
        if self.defrag.record.finished >= self.defrag.record.requested {
            return;
        }
        if self.consensus.quarantine().is_some() {
            self.defrag.wait = Some(DefragWait::Repair);
            return;
        }
        if self.is_low_on_space {
            self.defrag.wait = Some(DefragWait::Space);
            return;
        }
        self.defrag.retry_ticks = self.defrag.retry_ticks.saturating_sub(1);
        if self.is_reclaiming {
            self.defrag.wait = None;
            return;
        }
        let is_pausing = self.retry_ticks > 0 || self.defrag.retry_ticks > 0;
        if is_pausing || self.is_checkpointing {
            return;
        }
        if self.forced_checkpoints > 0 {
            self.defrag.wait = self.consensus.status().lacks_leader().then_some(DefragWait::Leader);
            return;
        }
        let Some(step) = self.next_defrag_step(conditions, out) else {
            return;
        };
        let segment_bytes = u64::from(self.sizes.segment_bytes) / self.schedule.divisor;
        // The next segment is prepared in advance, and a new checkpoint is a third one at first.
        let margin_bytes = 2 * segment_bytes + self.checkpoint_reserve();
        self.is_reclaiming = true;
        out.push(Effect::Start(Task::Defrag { step, segment_bytes, margin_bytes }));
    }

    /// Returns the next step, or else forces the checkpoint that must come before it.
    fn next_defrag_step(
        &mut self,
        conditions: Conditions,
        out: &mut Vec<Effect>,
    ) -> Option<DefragStep> {
        let Some(run) = &self.defrag.run else {
            self.defrag.revision = self.defrag.record.requested;
            return Some(DefragStep::Inspect { revision: self.defrag.revision });
        };
        let has_two_checkpoints = run.checkpoints.len() >= 2;
        if run.remaining.is_empty() && has_two_checkpoints {
            return Some(DefragStep::Confirm(run.dirty.clone()));
        }
        // The space of one round is freed before the next one takes more.
        if has_two_checkpoints || !run.has_copied {
            let mut segments: Vec<u32> = self.schedule.value_segments().collect();
            segments.retain(|segment| run.remaining.contains(segment));
            let count = segments.len();
            segments.retain(|segment| !self.unreadable.contains(segment));
            if !segments.is_empty() {
                return Some(DefragStep::Copy { segments, max_bytes: self.round_bytes() });
            }
            if count > 0 && count == run.remaining.len() {
                self.defrag.wait = Some(DefragWait::CorruptValue);
                return None;
            }
        }
        self.force_defrag_checkpoint(run.index, conditions, out);
        None
    }

    /// Forces a checkpoint without the log up to `index`, unless that is needed (DEFRAG-3).
    fn force_defrag_checkpoint(
        &mut self,
        index: u64,
        conditions: Conditions,
        out: &mut Vec<Effect>,
    ) {
        self.defrag.wait = None;
        if self.consensus.status().lacks_leader() {
            self.defrag.wait = Some(DefragWait::Leader);
            return;
        }
        if self.applied <= index {
            // The backup keeps its last entry in the log, so an idle cluster needs another one.
            out.push(Effect::ProposeTick);
            return;
        }
        if conditions.uploaded.is_some() && self.consensus.backed_up() <= index {
            self.defrag.wait = Some(DefragWait::Backup);
            return;
        }
        if self.consensus.needs_log() || self.has_follower_before(index) {
            self.defrag.wait = Some(DefragWait::Follower);
            return;
        }
        self.defrag.run.as_mut().expect("the inspection has ended").is_replicated = true;
        self.forced_checkpoints = 1;
    }

    /// Whether a follower lacks entries up to `index`. One without a vote does not count while it
    /// is down (MAINTENANCE-3).
    fn has_follower_before(&self, index: u64) -> bool {
        for peer in self.consensus.progress() {
            let is_voter = self.consensus.voters().any(|id| id == peer.member);
            if peer.matched <= index && (is_voter || !self.consensus.is_down(peer.member)) {
                return true;
            }
        }
        false
    }

    /// Takes the result of a step.
    pub(super) fn defrag_done(&mut self, result: Defragged) {
        assert!(self.is_reclaiming, "a task ends once");
        self.is_reclaiming = false;
        let index = self.consensus.last_index();
        let defrag = &mut self.defrag;
        defrag.wait = None;
        match result {
            Defragged::Inspected(dirty) => {
                defrag.run = Some(Run {
                    remaining: dirty.clone(),
                    dirty,
                    index,
                    is_replicated: false,
                    checkpoints: BTreeSet::new(),
                    has_copied: false,
                });
            }
            Defragged::Copied(Reclaimed::Unreadable(segment)) => {
                self.unreadable.insert(segment);
            }
            Defragged::Copied(Reclaimed::Emptied | Reclaimed::Nothing) => {
                let run = defrag.run.as_mut().expect("the inspection has ended");
                run.index = index;
                run.is_replicated = false;
                run.checkpoints.clear();
                run.has_copied = true;
            }
            Defragged::Confirmed => {
                defrag.run = None;
                defrag.record.finished = defrag.revision;
            }
            Defragged::NoSpace => {
                defrag.wait = Some(DefragWait::Space);
                defrag.retry_ticks = RETRY_TICKS;
            }
            Defragged::Postponed => defrag.retry_ticks = RETRY_TICKS,
        }
    }
}
