//! Parameters and statistics of a run.

use quorate_stream::WatchLimits;

use crate::rng::Rng;

#[derive(Clone, Copy, Debug)]
pub(super) struct WatchPlan {
    pub(super) steps: u64,
    pub(super) limits: WatchLimits,
    /// Maximum number of times that each task runs after a step.
    pub(super) task_steps: u64,
    /// One in this many drawn compactions is executed.
    pub(super) compacts_every: u64,
    /// Whether some batches are so long that the store searches its history by key.
    pub(super) has_bursts: bool,
    /// Keys that deletions visit between two runs of the tasks.
    pub(super) slice_keys: usize,
    pub(super) has_users: bool,
    pub(super) is_mirror: bool,
    /// Whether the state is quarantined and replaced.
    pub(super) replaces_state: bool,
}

impl WatchPlan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let (is_mirror, has_bursts) = (rng.one_in(5), rng.one_in(24));
        Self {
            steps: if has_bursts { 300 } else { 300 + rng.below(900) },
            limits: WatchLimits {
                chunk_bytes: *rng.pick(&[1, 60, 300, 2_000, WatchLimits::CHUNK_BYTES]),
                changes: *rng.pick(&[1, 3, 20, 200, 4_096]),
                response_revisions: *rng.pick(&[1, 2, 7, 1_000]),
                fragment_bytes: *rng.pick(&[1, 80, 400]),
            },
            task_steps: *rng.pick(&[1, 2, 6, 20]),
            compacts_every: if has_bursts { 1_000 } else { *rng.pick(&[1, 4, 30]) },
            has_bursts,
            has_users: !is_mirror && rng.one_in(2),
            is_mirror,
            replaces_state: rng.one_in(2),
            slice_keys: *rng.pick(&[1, 3, 2_048]),
        }
    }
}

/// How often the paths of watches were taken in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct WatchStats {
    /// Events of v3.
    pub events: u64,
    /// Responses with events that did not end their replay.
    pub partial_replays: u64,
    /// Fragments that another one followed.
    pub fragments: u64,
    /// Progress responses and notifications.
    pub progress: u64,
    /// Those that a stream has sent at its end.
    pub final_progress: u64,
    /// Watchers of v3 that were not created.
    pub refused: u64,
    /// Watchers of v3 that were cancelled as compacted.
    pub compacted: u64,
    /// Steps that had to wait for memory.
    pub memory_waits: u64,
    /// Watchers of v3 for whose next response there could never be enough.
    pub too_large: u64,
    /// Watchers of v3 that lost their permission.
    pub denied: u64,
    /// Events of v2.
    pub tree_events: u64,
    /// Watches of v2 that compaction overtook.
    pub tree_compacted: u64,
    /// Watches of v2 that lost their permission.
    pub tree_denied: u64,
    /// Keepalives of server-sent events.
    pub keepalives: u64,
    /// Those that were sent during a quarantine.
    pub quarantine_keepalives: u64,
    /// Clients that disconnected.
    pub disconnects: u64,
    /// Times that all values left memory.
    pub evictions: u64,
    /// Steps that had to wait for a value.
    pub cold_reads: u64,
    /// Quarantines that began.
    pub quarantines: u64,
    /// Times that the state was replaced.
    pub replacements: u64,
    /// Times that a mirror fell behind the compaction of its source.
    pub second_copies: u64,
}
