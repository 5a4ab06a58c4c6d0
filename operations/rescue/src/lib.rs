//! Starts a new cluster from the data that is left of an old one.
//!
//! While a majority of the voters has its disks, Raft loses nothing, and nobody needs this crate.
//! After that, the acknowledged writes may be scattered: over damaged logs, stale members,
//! directories that were moved aside, and the backup. [`rescue()`] collects them in six steps:
//!
//! 1. `survey` reads every *source* that it can reach. All go through one tolerant reader
//!    ([`quorate_log::scan`]), and the files of other servers through [`quorate_log::Files`].
//! 2. `timeline` sorts the sources into *timelines*. Within one, the entry with the highest term
//!    and index wins, as in an election. `chain` follows the log back from there, and takes the
//!    entries that one source lacks from another. `rebuild` replays them on a checkpoint.
//! 3. `planner` derives the new cluster's first state, and a [`Plan`] that lists what it loses.
//! 4. It refuses if the cluster can recover by itself, or a lost member shows life (`voters`).
//! 5. Every related server that responds (`relatives`) is *fenced*: it stops its member for good.
//!    Then everything is read again, because only now can no further write be acknowledged.
//! 6. `directory` writes the first member of a new cluster. Restores and imports use it, too.
//!
//! `quorate restore` takes the same steps if its server runs, or has `--join`. The timeline to keep
//! is then a snapshot, or a point in a backup.
//!
//! All functions block. They reach the world only through [`Site`], which the server implements
//! with sockets and files, and the simulator with its own.
//!
//! RESCUE-1: if an acknowledged write and all before it are intact in the sources of the chosen
//!     timeline, the new cluster has it. Other writes that a source shows are listed in the plan.
//! RESCUE-2: no entry is skipped, and no two timelines are merged.
//! RESCUE-3: nothing changes if the intact voters of the only timeline are a quorum, or a missing
//!     voter shows life.
//! RESCUE-4: the new cluster serves only after every related server that has responded is fenced.
//! RESCUE-5: it starts above any revision that a source shows, with its history compacted: at the
//!     clock's revision, or else [`REVISION_BUMP`] higher, unless the operator has chosen the jump.
//! RESCUE-6: it stops no server of an unrelated cluster, and one that has a leader only if the
//!     command names it.
//! RESCUE-7: choosing one of two timelines always ends in a new cluster, above both.
//! RESCUE-8: a source that the operator names, and that has no data, is an error.
//! RESCUE-9: if the backup has recorded writes that no source has, the operator must name the
//!     timeline to keep.
//! RESCUE-10: the command that a plan prints replaces only the timelines that this plan has found.
//!     No other command stops a server that has a leader.
//! RESCUE-11: nothing changes unless the command, after the last check of the plan, has confirmed
//!     that it was not cancelled.
//! RESCUE-12: a plan describes the state that the rescue writes, with every option applied.
//!
//! Promise: P11 in docs/promises.md. Source: docs/decisions/025-rescue.md.

mod backups;
mod chain;
mod directory;
mod given;
mod items;
mod locks;
mod losses;
mod outcome;
mod password;
mod plan;
mod planner;
mod rebuild;
mod refusal;
mod relatives;
mod report;
mod rescue;
mod restoration;
mod revisions;
mod server;
mod source;
mod step;
mod survey;
mod timeline;
mod voters;

pub use directory::{ClusterId, FirstState, NewCluster, NewMember, WriteError};
pub use given::{Given, RestoredPoint, download, download_point, explain, has_no_data};
pub use items::{Category, ItemChange, Items, Subject};
pub use locks::{Locks, StaleLocks};
pub use outcome::{Outcome, RescueReport, RescueStatus};
pub use password::Password;
pub use plan::Plan;
pub use rebuild::{Rebuilt, Segments};
pub use refusal::Refusal;
pub use rescue::rescue;
pub use restoration::{Past, Restoration, RestoreSettings};
pub use revisions::{ClockIsBehind, REVISION_BUMP, ReusedRevisions};
pub use server::{Activity, Host, Request, Transport, proof, respond};
pub use step::Step;
pub use survey::{AuthChoice, Mode, Options, Settings, Site};

#[cfg(test)]
mod tests;
