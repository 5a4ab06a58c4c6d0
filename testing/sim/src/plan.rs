//! Parameters of a run, all derived from one seed.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_store::command::{FIRST_FORMAT, FORMAT};

use crate::rng::Rng;

/// Parameters of a run.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Determines the whole run.
    pub seed: u64,
    /// Steps between two starts of the member.
    pub steps: u64,
    /// Starts of the member.
    pub starts: u64,
    /// Length of a segment, in bytes.
    pub segment_bytes: u32,
    /// Length of the first segments, if they are shorter, in bytes.
    pub min_segment_bytes: Option<u32>,
    /// Minimum growth of the log between two checkpoints, in bytes.
    pub checkpoint_growth: u64,
    /// Maximum size of the applied entries kept in memory for other members, in bytes.
    pub recent_bytes: usize,
    /// Maximum size of the entries that wait for the disk, in bytes.
    pub max_unsynced_bytes: usize,
    /// Keys per chunk of a checkpoint.
    pub chunk_keys: usize,
    /// Keys that deletions visit per turn.
    pub slice_keys: usize,
    /// Whether commands sometimes wait for values that are not in memory.
    pub has_cold_values: bool,
    /// Changes purged per turn after a compaction.
    pub purge_chunk: usize,
    /// Maximum length of a written value, in bytes.
    pub longest_value: u64,
    /// Bytes that a torn write keeps or loses as a unit.
    pub sector_bytes: usize,
    /// The quota of live data, in bytes. It raises the alarm, but refuses no write by itself.
    pub quota_bytes: Option<u64>,
    /// Memory for history, beyond which a member compacts it by itself.
    pub history_bytes: u64,
    /// Whether history gives way when that is full.
    pub compacts_for_quota: bool,
    /// The age at which the leader compacts history; `None` for no such compaction.
    pub retention: Option<Duration>,
    /// Whether some requests have extreme values in their integer fields.
    pub has_extremes: bool,
    /// `--leader-priority` by member id; 1 for the others.
    pub priorities: BTreeMap<u64, u32>,
    /// Maximum number of entries in the backlog of the backup; `None` without a backup.
    pub backlog_entries: Option<usize>,
    /// The member runs the build before this one, which reads only the first data format.
    pub is_old_build: bool,
}

impl Plan {
    /// Sizes drawn from `seed`.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let segment_bytes = *rng.pick(&[4 << 10, 4 << 10, 8 << 10, 16 << 10]);
        Self {
            seed,
            steps: 60 + rng.below(300),
            starts: 3 + rng.below(5),
            segment_bytes,
            min_segment_bytes: None,
            checkpoint_growth: *rng.pick(&[1 << 10, 2 << 10, 8 << 10, 32 << 10]),
            recent_bytes: [16 << 20, 0, 2 << 10, 32 << 10][(seed % 4) as usize],
            max_unsynced_bytes: [64 << 10, 64 << 20, 64 << 20][(seed % 3) as usize],
            chunk_keys: 1 + rng.below(12) as usize,
            slice_keys: [2_048, 1, 4, 2_048, 12][(seed / 3 % 5) as usize],
            has_cold_values: seed % 7 == 3,
            purge_chunk: 1 + rng.below(8) as usize,
            longest_value: u64::from(segment_bytes) / *rng.pick(&[5, 5, 8, 40]),
            sector_bytes: *rng.pick(&[512, 4096]),
            quota_bytes: None,
            history_bytes: u64::MAX,
            compacts_for_quota: false,
            retention: None,
            has_extremes: seed % 13 == 2,
            priorities: BTreeMap::new(),
            backlog_entries: None,
            is_old_build: false,
        }
    }

    /// The newest data format that the member's build reads.
    pub(crate) fn max_format(&self) -> u8 {
        if self.is_old_build { FIRST_FORMAT } else { FORMAT }
    }

    /// A run with few but large values: more data is in flight than Raft sends at once (4 MiB), and
    /// more is applied than the member keeps in memory for its peers (16 MiB).
    pub fn large(seed: u64) -> Self {
        Self {
            steps: 120,
            starts: 3,
            segment_bytes: 8 << 20,
            checkpoint_growth: 8 << 20,
            longest_value: 1 << 20,
            ..Self::draw(seed)
        }
    }

    /// A run short enough to try a crash at every disk operation.
    pub fn short(seed: u64, steps: u64) -> Self {
        Self {
            steps,
            starts: 1,
            segment_bytes: 4 << 10,
            checkpoint_growth: 2 << 10,
            longest_value: 800,
            ..Self::draw(seed)
        }
    }
}
