//! The periods and sizes of a backup. The simulator draws all of them from its seed.

use std::time::Duration;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// After this number of heartbeats without a change, no leader seems to write to a location.
pub(crate) const MISSED_HEARTBEATS: u32 = 4;
/// A running cluster changes the result of [`crate::Repository::survey`] several times in this
/// period, also when it is idle.
pub const QUIET_PERIOD: Duration = HEARTBEAT_INTERVAL.saturating_mul(MISSED_HEARTBEATS);
/// The backup of a running cluster proves a time after at most this long, also when it is idle.
pub const PROOF_DELAY: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);
/// The server's [`WriterConfig::quick_check_interval`] for an object store.
pub const QUICK_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The next check of the repository is due after this multiple of the time that the last one took.
const CHECK_FACTOR: u32 = 200;

/// The settings of [`crate::write_backup`]. [`Default`] has the values of the server.
#[derive(Clone, Copy, Debug)]
pub struct WriterConfig {
    /// Time between full copies.
    pub copy_interval: Duration,
    /// How far back a restore must be possible, in cluster time. `None`: nothing expires.
    pub retention: Option<Duration>,
    /// Whether the location is a directory, which the members may not share.
    pub is_directory: bool,
    /// A hash of the location's URL, which members compare. Never 0.
    pub location_hash: u64,
    /// This process has formed the cluster with the operator's permission, although the location
    /// may have the backup of another one.
    pub may_share_location: bool,
    /// Pause between two uploads of the log, and before a retry.
    pub upload_interval: Duration,
    /// Maximum time between two heartbeats, if the store responds at once.
    pub heartbeat_interval: Duration,
    /// Time between two writes of the record, where end markers name the last upload.
    pub record_interval: Duration,
    /// A follower checks at this interval whether it has become the leader.
    pub follower_interval: Duration,
    /// Minimum and maximum time between two checks of the repository.
    pub check_interval: (Duration, Duration),
    /// Where listings cost money: the minimum time between two quick checks, which replace most
    /// checks. Those then have the maximum of [`Self::check_interval`].
    pub quick_check_interval: Option<Duration>,
    /// For how long the wall clock must show that an inherited copy is too old (BACKUP-6).
    pub clock_confirmation: Duration,
    /// A full copy or an expiry is reported as failing after this time without progress.
    pub stall_timeout: Duration,
    /// Minimum and maximum pause before an expiry is repeated. The maximum also applies to a copy.
    pub retry_pause: (Duration, Duration),
    /// Approximate size of an object. One with a single long value is larger. Must be well
    /// below 8 MiB (BACKUP-16).
    pub object_bytes: usize,
    /// A random number of this process. It tells its log chunks and its branches from a copy's.
    pub seed: u64,
}

impl WriterConfig {
    /// The pause after a check of the repository that took this long.
    pub(crate) fn check_pause(&self, took: Duration) -> Duration {
        let (min, max) = self.check_interval;
        (took * CHECK_FACTOR).clamp(min, max)
    }
}

impl Default for WriterConfig {
    fn default() -> Self {
        Self {
            copy_interval: Duration::MAX,
            retention: None,
            is_directory: false,
            location_hash: 1,
            may_share_location: false,
            upload_interval: Duration::from_secs(1),
            heartbeat_interval: HEARTBEAT_INTERVAL,
            record_interval: Duration::from_mins(5),
            follower_interval: Duration::from_millis(100),
            check_interval: (Duration::from_secs(5), Duration::from_secs(600)),
            quick_check_interval: None,
            clock_confirmation: Duration::from_secs(10),
            stall_timeout: Duration::from_secs(30),
            retry_pause: (Duration::from_secs(5), Duration::from_secs(600)),
            object_bytes: 4 << 20,
            seed: 0,
        }
    }
}
