//! Keeps the log that the continuous backup lacks, so that an outage of its location leaves no gap.
//!
//! Each checkpoint decides how much older log stays. Its segments are freed only two checkpoints
//! later, so a member takes those early if the disk fills up meanwhile, or the outage has ended.
//!
//! MEMBER-4: a member keeps the log that the backup lacks while that is at most half as large as
//!     the free disk space, and the backup can still continue from it.
//! MEMBER-5: it releases that log before the disk is low on space, unless another program takes the
//!     space faster than two checkpoints are written.

use super::{Conditions, Member};
use crate::effect::Effect;
use crate::log_writer::OlderLog;

/// This many segments of full length are always kept, because uploads lag on a busy cluster.
const MIN_SEGMENTS: u64 = 2;
/// How often the free space is measured while log is kept, in milliseconds. Otherwise only a new
/// segment causes that, and an idle member would not notice that its disk fills up.
const MEASURE_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct BackupLog {
    /// The free disk space when the last checkpoint began, or at the start, in bytes.
    free_bytes: u64,
    /// The index of that checkpoint, if the backup lacked its last entry.
    pending_index: Option<u64>,
    /// The backup has stayed behind for a whole interval between checkpoints.
    has_outage: bool,
    ticks: u64,
}

impl Member {
    /// Adds the log for the backup to what a new checkpoint keeps. `is_due`: the log has grown by a
    /// whole interval since the last one.
    pub(super) fn keep_backup_log(
        &mut self,
        older: &mut OlderLog,
        conditions: Conditions,
        is_due: bool,
    ) {
        let backed_up = self.consensus.backed_up();
        let free_bytes = conditions.reserve.free_bytes;
        let log = &mut self.backup_log;
        log.has_outage |= is_due && log.pending_index.is_some_and(|index| backed_up < index);
        log.pending_index = (backed_up < self.applied).then_some(self.applied);
        log.free_bytes = free_bytes;

        older.backed_up = backed_up.max(conditions.backlog_start);
        older.backup_bytes = self.min_backup_bytes();
        // After a start, a member does not know where the backup ends.
        let has_gap = backed_up > 0 && backed_up < conditions.backlog_start;
        if !has_gap {
            older.backup_bytes = older.backup_bytes.max(free_bytes / 2);
        }
    }

    /// Called once per tick. Starts the checkpoints that free the kept log.
    pub(super) fn maybe_release_backup_log(
        &mut self,
        conditions: Conditions,
        out: &mut Vec<Effect>,
    ) {
        let backed_up = self.consensus.backed_up();
        let free_bytes = conditions.reserve.free_bytes;
        let min_bytes = self.min_backup_bytes();
        let log = &mut self.backup_log;
        if log.free_bytes == 0 {
            log.free_bytes = free_bytes;
        }
        let is_behind = log.pending_index.is_some_and(|index| backed_up < index);
        if log.has_outage && !is_behind {
            log.has_outage = false;
            self.awaited_checkpoints = 2;
        }
        log.ticks += 1;
        let is_measure_due = log.ticks.is_multiple_of(MEASURE_MS.div_ceil(self.settings.tick_ms));
        if is_measure_due && (is_behind || backed_up == 0) {
            out.push(Effect::Reserve(0));
        }
        // The kept log may now be as large as the free space. The file of a running checkpoint
        // takes space only briefly.
        let max_kept_bytes = log.free_bytes / 2;
        if free_bytes < max_kept_bytes && max_kept_bytes > min_bytes && !self.is_checkpointing {
            log.free_bytes = free_bytes;
            self.free_early();
        }
    }

    fn min_backup_bytes(&self) -> u64 {
        MIN_SEGMENTS * u64::from(self.sizes.segment_bytes)
    }
}
