//! Runs one member on threads, files and sockets.
//!
//! `quorate_member` decides what a member does, and `quorate_driver` in which order. Neither has
//! any I/O, so the simulator can run them too. This crate is their host in a real process:
//!
//! - **Threads.** One task runs the driver's turns (`driver`). The log, each background job and the
//!   backup have a thread of their own. Requests run on the threads of their connections, and reach
//!   the driver through its queue (`inbox`). `unlocked` gives the order of the locks between them.
//! - **Files.** [`data_dir`] finds and checks the data directory, and [`disk`] writes, syncs and
//!   maps its files.
//! - **Sockets.** [`peer`] has the connections to other members. Those of clients belong to
//!   `quorate_net`, and their wire formats to `quorate_api`.
//!
//! Code that needs no running member belongs elsewhere, as in `quorate_auth`, `quorate_audit`
//! and `activity::timeline`.
//!
//! [`Running::start`] creates the parts of a member, and [`Node`] hands them out. A part refers
//! only to parts in lower rows, and shares those below the line through one `Base`:
//!
//! ```text
//! driver                              the event loop; runs the driver's turns and jobs
//! Peers    Members                    connections of other members; changes of the members
//! Inspector  Activity                 this member's status; its recent events and load
//! Logins   Leases   Backups  Clients
//! Proposer                            writes
//! Reader                              reads
//! ----------------------------------
//! State    Cluster   Links            the state; the `Member`; queues for other members
//! Published                           the latest revision, the watchers and the logins
//! Process  Inbox     Space            identity and settings; the driver's queue; the disk
//! ```

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod activity;
mod backup;
mod base;
mod budget;
mod clients;
mod cluster;
pub mod config;
mod contacts;
pub mod data_dir;
pub mod disk;
mod driver;
mod error;
mod inbox;
mod inspect;
mod leader;
mod leases;
mod links;
pub mod list;
mod login;
mod long_reads;
mod member;
mod members;
pub mod metrics;
mod moved_check;
mod mutex;
mod node;
mod open;
pub mod peer;
mod process;
mod proposer;
mod published;
mod quarantine;
mod reader;
mod repair;
mod shortage;
mod slow;
mod space;
mod spool;
mod state;
mod throttle;
pub mod trace;
mod unlocked;
mod unrepaired;
mod wait_queue;
mod waiters;
mod wire;

pub use activity::{Activity, NoAnswer};
pub use backup::{Backups, load_location_use};
pub use budget::MemoryBudget;
pub use clients::Clients;
pub use cluster::Cluster;
pub use config::Config;
pub use error::{TimeoutCause, Unavailable};
pub use inspect::{Background, Inspector, VERSION};
pub use leases::{Leases, MAX_RENEWALS};
pub use login::{IdentifyError, LoginError, Logins, Logout};
pub use members::Members;
pub use node::Node;
pub use open::{MemberDir, OpenError, Plan, Running, SEGMENTS_NEEDED, journal_config};
pub use process::Process;
pub use proposer::{Proposer, Waiting};
pub use quarantine::describe;
pub use quorate_driver::Work;
pub use quorate_member::handshake::{cluster_id, member_id};
pub use quorate_os::random;
pub use reader::{
    Linearized, PAGE_BYTES, Pace, Pages, Pinned, RangeEncoder, RangeLimits, RangeOutput,
    RangeSummary, Reader, Scan, SnapshotSource, Waits,
};
pub use shortage::Shortages;
pub use slow::SlowRequests;
pub use spool::Spool;
pub use state::State;
