//! The periods, sizes and kinds of faults of a run, all drawn from its seed.

use std::time::Duration;

use quorate_backup::WriterConfig;

use crate::plan::Plan;
use crate::rng::Rng;

/// `WriterConfig::heartbeat_interval`, as in the server.
pub(super) const HEARTBEAT_ROUNDS: u64 = 5;
/// `WriterConfig::stall_timeout`: longer than a slow request and its response.
pub(super) const STALL_ROUNDS: u64 = 5;

/// A fault of members or of the operator. Those of the store are in [`StoreFaults`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum BackupFault {
    ClockJump,
    StoreOutage,
    ReplacedKey,
    LeaderChange,
    Kill,
    Shutdown,
    Quarantine,
    ReclaimedLog,
    DeletedObjects,
    HungJob,
}

/// A value of n injects the fault into one request in n; 0 disables it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StoreFaults {
    pub(super) slow: u64,
    pub(super) failed: u64,
    pub(super) lost_reply: u64,
    pub(super) late: u64,
}

#[derive(Clone, Debug)]
pub(super) struct BackupPlan {
    pub(super) writer: WriterConfig,
    /// `writer.upload_interval`, which is the unit of all other periods.
    pub(super) round_ms: u64,
    /// Length of the phase with faults.
    pub(super) rounds: u64,
    /// When the cluster gets the data format with end markers.
    pub(super) upgrade_ms: u64,
    pub(super) members: usize,
    /// Whether a second cluster has the same location.
    pub(super) has_rival: bool,
    pub(super) backlog_entries: usize,
    /// Maximum number of versions and bytes in a frame of a full copy.
    pub(super) frame_limits: (usize, usize),
    pub(super) workload: Plan,
    pub(super) store_faults: StoreFaults,
    pub(super) faults: Vec<BackupFault>,
    /// Whether there is one leader throughout, which loses no entries or objects (BACKUP-10).
    pub(super) is_lossless: bool,
}

impl BackupPlan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let round_ms = *rng.pick(&[200, 1_000, 1_000, 3_000]);
        let is_lossless = rng.one_in(4);
        let mut rate = || *rng.pick(&[0, 0, 200, 60, 20]);
        let store_faults =
            StoreFaults { slow: rate() / 4, failed: rate(), lost_reply: rate(), late: rate() };
        Self {
            writer: draw_writer(rng, round_ms),
            round_ms,
            rounds: 30 + rng.below(70),
            upgrade_ms: *rng.pick(&[0, 0, 0, 15 * round_ms, u64::MAX]),
            members: *rng.pick(&[1, 2, 3, 3]),
            has_rival: rng.one_in(3),
            backlog_entries: if is_lossless {
                usize::MAX
            } else {
                *rng.pick(&[4, 16, 64, usize::MAX])
            },
            frame_limits: (*rng.pick(&[3, 20, 512]), *rng.pick(&[200, 2_000, 1 << 19])),
            workload: Plan { longest_value: *rng.pick(&[40, 300]), ..Plan::default() },
            store_faults,
            faults: draw_faults(rng, is_lossless),
            is_lossless,
        }
    }
}

fn draw_writer(rng: &mut Rng, round_ms: u64) -> WriterConfig {
    let rounds = |count: u64| Duration::from_millis(count * round_ms);
    let min_check = rounds(1 + rng.below(6));
    let mut config = WriterConfig {
        copy_interval: rounds(*rng.pick(&[3, 6, 12, 25])),
        retention: (!rng.one_in(5)).then(|| rounds(*rng.pick(&[0, 4, 10, 20, 40]))),
        is_directory: rng.one_in(2),
        location_hash: 1,
        may_share_location: false,
        seed: 0,
        upload_interval: rounds(1),
        heartbeat_interval: rounds(HEARTBEAT_ROUNDS),
        record_interval: rounds(*rng.pick(&[20, 60, 300])),
        follower_interval: rounds(1) / 2,
        check_interval: (min_check, min_check + rounds(rng.below(10))),
        quick_check_interval: None,
        clock_confirmation: rounds(1 + rng.below(10)),
        stall_timeout: rounds(STALL_ROUNDS),
        retry_pause: (rounds(2), rounds(50)),
        object_bytes: *rng.pick(&[100, 600, 4_000, 20_000]),
    };
    config.quick_check_interval = (!config.is_directory).then_some(min_check);
    config
}

/// Each run has only some kinds of faults, because one kind can hide the effects of another.
fn draw_faults(rng: &mut Rng, is_lossless: bool) -> Vec<BackupFault> {
    use BackupFault::*;
    let mut faults = vec![ClockJump, StoreOutage, ReplacedKey];
    if !is_lossless {
        faults.extend([LeaderChange, LeaderChange, Kill, Shutdown, Quarantine]);
        faults.extend([ReclaimedLog, ReclaimedLog, HungJob]);
        faults.extend(rng.one_in(3).then_some(DeletedObjects));
    }
    faults.retain(|_| rng.one_in(2));
    faults
}
