//! Scenarios for the life cycle of clusters: servers start, join, move and fail, and an operator
//! rescues or restores them.
//!
//! All run real members on the hosts of one [`site`]. Unlike in [`mod@crate::cluster`], the hosts
//! may belong to several clusters, a connection carries frames only after its handshake, and a
//! write is proposed only after its admission. [`peers`], [`writes`] and [`mod@join`] act as the
//! operator. In [`mod@disaster`], the [`operator`] knows only what the product tells it. The
//! [`sweep`] damages each place of a directory in turn.

mod ages;
mod audit;
mod backup;
mod branches;
mod bystander;
mod clients;
mod disaster;
mod flood;
mod forks;
mod going_back;
mod host;
mod join;
mod links;
mod lost_end;
mod moves;
mod newcomer;
mod object_store;
mod operator;
mod peers;
mod promise;
mod rescue;
mod restore;
mod returns;
mod servers;
mod site;
mod startup;
mod sweep;
mod undo;
mod writes;

pub(crate) use ages::{full_quota_after_restarts, retention_with_restarts};
pub use bystander::{disaster_beside_other_cluster, shared_backup_location};
pub use disaster::{disaster, loss_during_promotion};
pub(crate) use forks::rescue_with_other_timeline;
pub use forks::state_of_rolled_back_majority;
pub use join::join;
pub use lost_end::lost_end_of_log;
pub(crate) use moves::{moved_hosts, reused_addresses};
pub(crate) use newcomer::small_newcomer;
pub use peers::peer_admission;
pub use returns::{return_after_rescue, return_to_earlier_state};
pub use site::LifecycleStats;
pub(crate) use sweep::sweep_case;
pub use sweep::{Excuse, Sweep, SweepOutcome, SweepStats};
pub use writes::write_admission;
