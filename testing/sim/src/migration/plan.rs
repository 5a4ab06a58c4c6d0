//! The sizes and rates of a run.

use quorate_migrate::CopyLimits;

use crate::rng::Rng;

/// The keys that etcd has.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Data {
    V3,
    V3AndV2,
    OnlyV2,
    /// Only v2 keys, and no gRPC.
    Etcd2,
}

/// What the seed selects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) data: Data,
    pub(super) limits: CopyLimits,
    /// The new cluster refuses a batch while this many bytes are in flight.
    pub(super) queue_bytes: usize,
    /// Versions in a chunk of a snapshot.
    pub(super) chunk_versions: usize,
    /// Revisions in a response of a watch.
    pub(super) watch_revisions: u64,
    pub(super) commands: u64,
    pub(super) max_latency_ms: u64,
    pub(super) max_write_pause_ms: u64,
    /// Multiplies the number of requests between two faults.
    pub(super) fault_spacing: u64,
    pub(super) compacts_one_in: u64,
    /// The chance that a lock holder gives up its lock, or follows an announcement, in one tick.
    pub(super) releases_one_in: u64,
    pub(super) moves_one_in: u64,
    /// Clients write to etcd during `--back`, and root deletes v2 keys after a cut-over.
    pub(super) has_stray_writes: bool,
    /// Clients write to the new cluster as soon as it accepts writes.
    pub(super) writes_to_new: bool,
    /// etcd's watch delivers wrong values.
    pub(super) corrupts_events: bool,
    /// As etcd 3.4.34 and 3.5.16 do.
    pub(super) keeps_deletes_at_compaction: bool,
    ignores_v2: bool,
    has_long_stall_timeout: bool,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng, has_short_queue: bool) -> Self {
        use Data::{Etcd2, OnlyV2, V3, V3AndV2};
        Self {
            data: *rng.pick(&[V3, V3, V3, V3, V3, V3, V3AndV2, V3AndV2, OnlyV2, Etcd2]),
            limits: CopyLimits {
                batch_bytes: *rng.pick(&[1, 100, 400, 1 << 20]),
                in_flight_bytes: *rng.pick(&[1, 300, 2_000, 8 << 20]),
                request_bytes: 60 << 20,
                max_behind: *rng.pick(&[1, 5, 1_000]),
                names: *rng.pick(&[1, 3, 10_000]),
                ttl_requests: *rng.pick(&[1, 2, 64]),
                renewals: *rng.pick(&[1, 2, 50]),
                txn_ops: *rng.pick(&[2, 3, 32]),
                sample: 4,
            },
            queue_bytes: if has_short_queue { *rng.pick(&[100, 250, 1_500]) } else { usize::MAX },
            chunk_versions: *rng.pick(&[1, 7, 1_000]),
            watch_revisions: *rng.pick(&[1, 4, 1_000]),
            commands: 5 + rng.below(8),
            max_latency_ms: *rng.pick(&[2, 20, 60]),
            max_write_pause_ms: *rng.pick(&[400, 1_000, 3_000]),
            fault_spacing: *rng.pick(&[1, 1, 2, 5]),
            compacts_one_in: *rng.pick(&[4, 12, 100]),
            releases_one_in: *rng.pick(&[4, 30, 200]),
            moves_one_in: *rng.pick(&[3, 30, 1_000]),
            has_stray_writes: rng.one_in(3),
            writes_to_new: !rng.one_in(3),
            corrupts_events: rng.one_in(6),
            keeps_deletes_at_compaction: rng.one_in(2),
            ignores_v2: rng.one_in(2),
            has_long_stall_timeout: rng.one_in(2),
        }
    }

    pub(super) fn has_v2(&self) -> bool {
        self.data != Data::V3
    }

    pub(super) fn has_v3(&self) -> bool {
        matches!(self.data, Data::V3 | Data::V3AndV2)
    }

    /// Whether etcd has `--enable-v2`. The operator must then choose whether to copy its keys.
    pub(super) fn serves_v2(&self) -> bool {
        self.has_v2() || self.ignores_v2
    }

    /// The command line, without an action.
    pub(super) fn arguments(&self) -> Vec<&'static str> {
        let mut words = vec!["migrate", "--from=etcd", "--to=new", "--confirm-retention"];
        if self.has_v2() {
            words.extend(["--with-v2", "--v2-hidden=/_h"]);
        } else if self.ignores_v2 {
            words.push("--without-v2");
        }
        if !self.has_long_stall_timeout {
            words.push("--stall-timeout=6s");
        }
        words
    }
}
