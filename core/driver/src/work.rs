//! Supervises background work: its progress, its cancellation and its failures.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use quorate_member::Revoker;

/// Time without progress after which work is a [`Problem`], in milliseconds.
pub(crate) const STUCK_MS: u64 = 10_000;
/// Failures in a row after which work is a [`Problem`].
const MAX_FAILURES: u64 = 3;

/// A kind of background work.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Work {
    /// Writing and syncing the log.
    Log,
    /// Reading old entries from the log, for a member that is behind.
    ReadLog,
    /// Writing a checkpoint.
    Checkpoint,
    /// Copying live values out of sparse segments, or a step of a defragmentation.
    Reclaim,
    /// Removing compacted versions from memory.
    Purge,
    /// Sending the state to a peer.
    SendState,
    /// Receiving a peer's state, and installing it.
    ReceiveState,
    /// Bringing a new member up to date, until the leader promotes it.
    Join,
}

impl Work {
    /// All kinds.
    pub const ALL: [Self; 8] = [
        Self::Log,
        Self::ReadLog,
        Self::Checkpoint,
        Self::Reclaim,
        Self::Purge,
        Self::SendState,
        Self::ReceiveState,
        Self::Join,
    ];

    /// Its name in logs, metrics and the status.
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::ReadLog => "read-log",
            Self::Checkpoint => "checkpoint",
            Self::Reclaim => "reclaim",
            Self::Purge => "purge",
            Self::SendState => "send-state",
            Self::ReceiveState => "receive-state",
            Self::Join => "join",
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Work that is stuck or keeps failing.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Problem {
    /// Which work.
    pub work: Work,
    /// The other member of a transfer or join; 0 for local work.
    pub peer: u64,
    /// Time since its last progress, in milliseconds; 0 unless it is stuck.
    pub stuck_ms: u64,
    /// Failures since its last success; 0 if it is stuck.
    pub failures: u64,
    /// What it waits for, or the last error.
    pub cause: String,
}

/// Counts the ticks for which a counter has not changed.
#[derive(Debug, Default)]
pub(crate) struct Idle {
    counter: u64,
    pub(crate) ticks: u64,
}

impl Idle {
    /// Call this once per tick.
    pub(crate) fn tick(&mut self, counter: u64) {
        let has_changed = std::mem::replace(&mut self.counter, counter) != counter;
        self.ticks = if has_changed { 0 } else { self.ticks + 1 };
    }
}

/// What a job shares with the driver.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) steps: AtomicU64,
    pub(crate) is_cancelled: AtomicBool,
}

/// The driver's handle to a job. Dropping it cancels the job.
#[derive(Debug, Default)]
pub(crate) struct JobHandle {
    pub(crate) progress: Arc<Progress>,
    revoker: Option<Revoker>,
    pub(crate) idle: Idle,
}

impl JobHandle {
    /// The handle to a job that has a hold on the state.
    pub(crate) fn with_hold(revoker: Revoker) -> Self {
        let mut handle = Self::default();
        handle.revoker = Some(revoker);
        handle
    }

    /// Call this once per tick. `traffic` is the progress of the job's connection, or 0.
    pub(crate) fn tick(&mut self, traffic: u64) {
        self.idle.tick(self.progress.steps.load(Relaxed) + traffic);
    }

    /// Ends the job at its next step, and its hold at once (DRIVER-4).
    pub(crate) fn cancel(&self) {
        self.progress.is_cancelled.store(true, Relaxed);
        self.revoker.iter().for_each(Revoker::revoke);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.progress.is_cancelled.load(Relaxed)
    }

    /// Whether the host still has the job.
    pub(crate) fn is_running(&self) -> bool {
        Arc::strong_count(&self.progress) > 1
    }
}

impl Drop for JobHandle {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// The failures of each kind of work and peer since its last success.
#[derive(Debug, Default)]
pub(crate) struct Failures(BTreeMap<(Work, u64), Series>);

#[derive(Debug, Default)]
struct Series {
    count: u64,
    reason: String,
    /// Ticks since the last attempt.
    age_ticks: u64,
}

impl Failures {
    pub(crate) fn add(&mut self, work: Work, peer: u64, reason: String) {
        let series = self.0.entry((work, peer)).or_default();
        series.count += 1;
        series.reason = reason;
        series.age_ticks = 0;
    }

    /// Forgets the failures with all peers that `is_resolved` selects.
    pub(crate) fn clear(&mut self, work: Work, is_resolved: impl Fn(u64) -> bool) {
        self.0.retain(|(kind, peer), _| *kind != work || !is_resolved(*peer));
    }

    /// Forgets failures that were not retried for `max_ticks`: the work is no longer needed.
    pub(crate) fn expire(&mut self, max_ticks: u64, is_pending: impl Fn(Work, u64) -> bool) {
        self.0.retain(|(work, peer), series| {
            if !is_pending(*work, *peer) {
                series.age_ticks += 1;
            }
            series.age_ticks < max_ticks
        });
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        let repeated = self.0.iter();
        let repeated = repeated.filter(|(_, series)| series.count >= MAX_FAILURES);
        repeated.map(|(&(work, peer), series)| Problem {
            work,
            peer,
            stuck_ms: 0,
            failures: series.count,
            cause: series.reason.clone(),
        })
    }
}
