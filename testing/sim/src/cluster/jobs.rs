//! Runs the production workers of restores, clones and moves against simulated clusters.
//!
//! A seed selects a job, one of its steps, and what happens at that step: the worker is killed or
//! paused, a rival starts, and so on (`plan`). Afterwards the clusters are left alone for longer
//! than the deadline, and then the command is repeated (`operator`). Clients write all the time.
//!
//! A worker is a future that `operator` polls in virtual time, and drops to kill it. `process` is
//! its host and carries its requests, and `calls` is the API of a member. The ledger of each
//! cluster compares every command with the model. `checks` has what no single command shows.

mod calls;
mod checks;
mod operator;
mod plan;
mod process;
mod world;

pub use operator::jobs;
pub use plan::{JOB_CASES, JOB_STEPS};
pub use world::JobStats;
