//! Simulates continuous backups: the production [writer](quorate_backup::write_backup) of
//! each member, full copies, expiry and restores, against an object store with faults.
//!
//! Each writer is a `task` on a `host`, which uses the store in `bucket`; `driver` runs it and its
//! jobs. `audit` restores the moments that a status has called restorable, and compares them with
//! the model. `jobs` hangs a copy or fills the store, `gaps` unmounts it, and `heartbeats` makes it
//! refuse the record.
//!
//! The writers have two kinds of clusters below them. In `raft`, they run on the members of a
//! `crate::cluster`. Otherwise a cluster is only one committed log (`history`), which its members
//! apply with any delay, and any of them may believe that it leads (`member`). That is cheap enough
//! for long runs with several clusters (`clone`, `successors`).

mod audit;
mod bucket;
mod clone;
mod driver;
mod faults;
mod gaps;
mod heartbeats;
mod history;
mod host;
mod jobs;
mod member;
mod plan;
mod raft;
mod run;
mod stats;
mod successors;
mod task;
mod world;

pub use raft::{backup_on_raft, backup_with_new_leader};
pub use run::backup;
pub use stats::BackupStats;
