//! How much a watch does at a time, and what its task does next.

/// Sizes at which a watch splits its work. None may be 0.
#[derive(Clone, Copy, Debug)]
pub struct WatchLimits {
    /// A watch stops adding responses once this many bytes are ready to send.
    pub chunk_bytes: usize,
    /// Changes examined before the task yields. Bounds how long the store is locked.
    pub changes: usize,
    /// v3: maximum number of revisions in one response of a replay.
    pub response_revisions: usize,
    /// v3: a response of this many bytes is split into fragments, if the client allows that.
    pub fragment_bytes: usize,
}

impl WatchLimits {
    /// The server's [`Self::chunk_bytes`] for v3.
    pub const CHUNK_BYTES: usize = 32 << 10;

    /// The server's limits for v2.
    pub const TREE: Self = Self { chunk_bytes: 64 << 10, changes: 2_000, ..Self::new(usize::MAX) };

    /// The server's limits for v3.
    pub const fn new(fragment_bytes: usize) -> Self {
        Self {
            chunk_bytes: Self::CHUNK_BYTES,
            changes: 4_096,
            response_revisions: 1_000,
            fragment_bytes,
        }
    }
}

/// What the task of a watch does next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Next {
    /// Pass new input, and continue.
    Step,
    /// Send the output, let other tasks run, and continue when the connection can send again.
    Yield,
    /// Send the output, and wait for input or a wake-up.
    Wait,
}
