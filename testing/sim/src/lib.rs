//! Deterministic simulation of one member, or a [`cluster()`] of them, on one thread: the
//! production consensus layer, state machine, store and log run over a simulated disk, with
//! simulated clients, clocks and power failures.
//!
//! Checked while a run is in progress and after each start: every committed entry is still there
//! and unchanged (P1), reads at every retained revision match a simple model (P3), watchers miss
//! and repeat no event (P4), leases and TTLs expire on time in virtual time (P5), and a checkpoint
//! plus the rest of the log gives the same state as the whole log.
//!
//! See docs/internals/simulation.md.

mod backup;
pub mod cluster;
mod compare;
pub mod disk;
pub mod explore;
mod folders;
pub mod forgery;
mod ledger;
mod lifecycle;
mod member;
mod memory;
pub mod migration;
mod network;
mod node;
mod oracle;
mod plan;
mod requests;
mod rng;
mod runs;
mod scenario;
mod space;
mod tally;
mod trace;
mod wake_flag;
mod watch;
mod watchers;
mod workload;
mod world;

pub use backup::{BackupStats, backup, backup_on_raft, backup_with_new_leader};
pub use cluster::{
    ClusterPlan, ClusterStats, KeepAliveStats, OutageEnd, backup_outage, cluster,
    keep_alive_streams,
};
pub use lifecycle::{
    Excuse, LifecycleStats, Sweep, SweepOutcome, SweepStats, disaster,
    disaster_beside_other_cluster, join, loss_during_promotion, lost_end_of_log, peer_admission,
    return_after_rescue, return_to_earlier_state, shared_backup_location,
    state_of_rolled_back_majority, write_admission,
};
pub use plan::Plan;
pub use rng::Rng;
pub use runs::{
    Budget, CrashPointStats, KINDS, crash_points, full_disk, limits, reserve_used_up, swarm,
};
pub use scenario::{Scenario, parse_bug, regression_seeds, seeds_for};
pub use tally::{Fault, Tally};
pub use trace::Trace;
pub use watch::{WatchStats, watch_streams};
pub use world::{MemberStats, World};
