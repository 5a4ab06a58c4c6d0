//! When a checkpoint is due, and which two are kept.

use std::collections::BTreeSet;

use quorate_log::{Entry, Position};

/// Approximate size of a log record without its data, in bytes.
const RECORD_BYTES: u64 = 32;

/// If the disk has room, the log grows by this many times the length of a checkpoint before the
/// next one. Its replay then takes about as long as loading the checkpoint.
const ROOMY_FACTOR: u64 = 4;
/// The disk has room if this many such intervals are free. The log keeps up to three.
const ROOMY_INTERVALS: u64 = 8;
/// A member is busy if it logs a whole interval within this time, in milliseconds.
const BUSY_MS: u64 = 60_000;

/// Decides when a checkpoint is due.
///
/// It is due when the log has grown by the length of the last checkpoint, and by at least a
/// minimum. So checkpoints write at most about as many bytes as the log, and a quarter of that
/// if the disk has room for a longer log.
#[derive(Debug)]
pub struct CheckpointSchedule {
    min_growth: u64,
    /// How many times shorter than their full length the segments are. It divides `min_growth`.
    pub(crate) divisor: u64,
    /// The free space of the disk, in bytes; 0 if it is unknown or low.
    pub(crate) free_bytes: u64,
    grown: u64,
    /// [`Self::entry_bytes`] at the last tick.
    entry_bytes_at_tick: u64,
    /// The bytes of all entries since the start.
    pub(crate) entry_bytes: u64,
    /// The length of the last checkpoint since the start, in bytes.
    pub(crate) checkpoint_bytes: u64,
    /// Index of the newest checkpoint, finished or not.
    newest: u64,
    /// Positions of the two newest checkpoints, older first.
    checkpoints: Vec<Position>,
    /// There are two checkpoints on the disk, or a second one has begun.
    pub(crate) has_fallback: bool,
}

impl CheckpointSchedule {
    /// `min_growth` is in bytes. `newest` and `position` belong to the checkpoint that the member
    /// started from; `replayed` is the length of the log after it, in bytes.
    pub(crate) fn new(
        min_growth: u64,
        newest: u64,
        position: Option<Position>,
        replayed: u64,
    ) -> Self {
        Self {
            min_growth,
            free_bytes: 0,
            grown: replayed,
            entry_bytes_at_tick: 0,
            entry_bytes: 0,
            divisor: 1,
            checkpoint_bytes: 0,
            newest,
            checkpoints: position.into_iter().collect(),
            has_fallback: false,
        }
    }

    /// Restarts with the checkpoint of an installed state.
    pub fn installed(&mut self, index: u64, position: Position, bytes: u64) {
        self.grown = 0;
        self.checkpoint_bytes = bytes;
        self.newest = index;
        self.checkpoints = vec![position];
    }

    /// Counts entries that are written to the log.
    pub fn grew(&mut self, entries: &[Entry]) {
        let bytes = entries.iter().map(log_bytes).sum::<u64>();
        self.grown += bytes;
        self.entry_bytes += bytes;
    }

    /// Counts other bytes in the log that only checkpoints can free.
    pub(crate) fn grew_by(&mut self, bytes: u64) {
        self.grown += bytes;
    }

    /// Whether a checkpoint is due.
    pub fn is_due(&self) -> bool {
        self.grown >= self.threshold()
    }

    /// Whether the log has grown so far beyond the threshold that even a quarantined state needs a
    /// checkpoint: otherwise the log would grow without limit.
    pub fn is_overdue(&self) -> bool {
        self.grown >= 8 * self.min_threshold()
    }

    /// Begins a checkpoint of the state at `index`. Returns false if there is one already, unless
    /// the caller `may_repeat` it. It also refuses an index before the newest checkpoint, to which
    /// a repair may have taken the state back.
    ///
    /// Two checkpoints at one index are the same file but count as two, so the segments that only
    /// the previous checkpoint needs are freed: the member gives up its fallback.
    pub fn begin(&mut self, index: u64, may_repeat: bool) -> bool {
        let is_repeat = may_repeat && index == self.newest && index > 0;
        if index <= self.newest && !is_repeat {
            return false;
        }
        // Reset now, not when it is durable: a failed checkpoint is retried after a pause.
        self.grown = 0;
        self.newest = index;
        self.has_fallback = true;
        true
    }

    /// The segments that the newest checkpoint needs only for their values.
    pub fn value_segments(&self) -> impl Iterator<Item = u32> + '_ {
        let newest = self.checkpoints.last().into_iter();
        newest.flat_map(Position::value_segments)
    }

    /// Growth of the log after which a checkpoint is due, in bytes.
    pub fn threshold(&self) -> u64 {
        let roomy_bytes = if self.has_room() { ROOMY_FACTOR * self.checkpoint_bytes } else { 0 };
        self.min_threshold().max(roomy_bytes)
    }

    /// The same on a disk without room.
    pub(crate) fn min_threshold(&self) -> u64 {
        (self.min_growth / self.divisor).max(self.checkpoint_bytes)
    }

    fn has_room(&self) -> bool {
        self.free_bytes >= ROOMY_INTERVALS * ROOMY_FACTOR * self.min_threshold()
    }

    /// Whether a checkpoint would be due on a disk without room.
    pub(crate) fn is_postponed(&self) -> bool {
        self.grown >= self.min_threshold()
    }

    /// Ends a tick of `tick_ms`. Returns whether the disk has room, and the log grows so fast that
    /// the next checkpoints will soon be due anyway.
    pub(crate) fn end_tick(&mut self, tick_ms: u64) -> bool {
        let bytes =
            self.entry_bytes - std::mem::replace(&mut self.entry_bytes_at_tick, self.entry_bytes);
        self.has_room() && bytes * BUSY_MS / tick_ms >= self.threshold()
    }

    /// Notes that the checkpoint is durable and has `bytes` bytes. Returns the positions for
    /// [`quorate_log::Journal::free`].
    pub fn taken(&mut self, position: Position, bytes: u64) -> Vec<Position> {
        // A larger state takes checkpoints less often.
        self.checkpoint_bytes = bytes;
        self.checkpoints.push(position);
        if self.checkpoints.len() > 2 {
            self.checkpoints.remove(0);
        }
        self.checkpoints.clone()
    }
}

/// The newest segment that neither of two kept checkpoints needs; 0 if there is none. No member or
/// backup can continue from an entry in it, or from an older one.
pub fn last_freed_segment(checkpoints: &[Position]) -> u32 {
    let [older, newer] = checkpoints else {
        return 0;
    };
    let value_segments: BTreeSet<u32> =
        older.value_segments().chain(newer.value_segments()).collect();
    let mut candidates = (1..older.segment().min(newer.segment())).rev();
    candidates.find(|segment| !value_segments.contains(segment)).unwrap_or(0)
}

/// Approximate size of an entry in the log, in bytes.
pub(crate) fn log_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + RECORD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(free_bytes: u64) -> CheckpointSchedule {
        let mut schedule = CheckpointSchedule::new(100, 1, None, 0);
        schedule.checkpoint_bytes = 1_000;
        schedule.free_bytes = free_bytes;
        schedule
    }

    #[test]
    fn checkpoints_are_rarer_only_while_the_disk_has_room() {
        let mut schedule = schedule(32_000);
        schedule.grew_by(3_999);
        assert!(!schedule.is_due() && schedule.is_postponed());
        schedule.free_bytes -= 1;
        assert!(schedule.is_due());
        schedule.free_bytes += 1;
        schedule.grew_by(1);
        assert!(schedule.is_due());
    }

    #[test]
    fn a_member_is_busy_only_in_a_tick_with_enough_writes() {
        for (free_bytes, bytes, is_busy) in [(32_000, 7, true), (32_000, 6, false), (0, 7, false)] {
            let mut schedule = schedule(free_bytes);
            schedule.entry_bytes += bytes;
            assert_eq!(schedule.end_tick(100), is_busy);
            assert!(!schedule.end_tick(100));
        }
    }
}
