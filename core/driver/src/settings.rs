//! The settings of a driver, and the time limits that follow from them.

use quorate_log::DirectoryId;

/// Election timeouts after which a silent connection is closed.
const SILENCE_ELECTIONS: u64 = 3;
/// The same in milliseconds, at least: a busy machine may pause a process for a second.
const MIN_SILENCE_MS: u64 = 2_000;
/// Time between two keepalives, in milliseconds. It does not follow from the election timeout,
/// because the peer's may be shorter.
const KEEPALIVE_MS: u64 = MIN_SILENCE_MS / 4;

/// What a driver needs to know about its member.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The id of the data directory.
    pub directory: DirectoryId,
    /// Time between two ticks, in milliseconds. At least 1.
    pub tick_ms: u64,
    /// The election timeout, in milliseconds.
    pub election_ms: u64,
    /// How much a job does in one step.
    pub chunks: Chunks,
}

/// How much a job does in one step, and so under one lock of the state. All are at least 1.
#[derive(Clone, Copy, Debug)]
pub struct Chunks {
    /// Keys that a checkpoint reads.
    pub checkpoint_keys: usize,
    /// Versions that a reclaim examines.
    pub reclaim_versions: usize,
    /// Bytes that a checkpoint or a reclaim writes before a sync, at least: see [`crate::Pacer`].
    pub piece_bytes: u64,
    /// Versions that the sender of a state reads.
    pub frame_versions: usize,
    /// Length of a frame of a state, in bytes (approximate).
    pub frame_bytes: usize,
    /// The receiver of a state reads more frames while up to this many bytes are not durable yet.
    pub unsynced_bytes: usize,
}

impl Settings {
    /// The number of ticks that last at least `ms` milliseconds.
    pub(crate) fn ticks(&self, ms: u64) -> u64 {
        ms.div_ceil(self.tick_ms)
    }

    /// Ticks after which a silent connection is closed (DRIVER-2).
    pub(crate) fn silence_ticks(&self) -> u64 {
        self.ticks((SILENCE_ELECTIONS * self.election_ms).max(MIN_SILENCE_MS))
    }

    /// Ticks between two keepalives.
    pub(crate) fn keepalive_ticks(&self) -> u64 {
        (KEEPALIVE_MS / self.tick_ms).max(1)
    }
}
