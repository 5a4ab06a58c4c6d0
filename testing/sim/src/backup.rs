//! Simulates continuous backups: the production [`BackupWriter`](quorate_backup::BackupWriter) of
//! each member, full copies, expiry and restores, against an object store with faults.
//!
//! Raft is not run here. A cluster is one committed log (`history`), which its members apply with
//! any delay, and any of them may believe that it leads (`member`). `driver` performs the effects
//! of their writers, as `quorate_node::backup` does, on the store in `bucket`. `audit` restores the
//! moments that a status has called restorable, and compares them with the model. `clone` adds a
//! second writer with the same identity, and `jobs` hangs a copy or fills the store.

mod audit;
mod bucket;
mod clone;
mod driver;
mod faults;
mod generations;
mod history;
mod jobs;
mod member;
mod plan;
mod run;
mod stats;
mod world;

pub use run::{backup, backup_with_tenants};
pub use stats::BackupStats;
