//! How servers with `--join` form a cluster, and how one without usable data joins it (P9).
//!
//! All servers have the same settings, and these do not say whether the cluster exists. A
//! server that cannot run as a member runs a [`Joiner`] instead. In each round, it exchanges a
//! [`ServerStatus`] with every address that it knows, and [`Joiner::decide`] returns the next step.
//!
//! # Healing
//!
//! If a member responds, the cluster exists. The server sends it an [`Application`]. The member
//! checks who responds at the server's peer URLs, and proposes `MemberChange::Join`. The leader
//! checks that no live member has that name, and the store that the cluster has room. The server
//! always gets a new member id: whatever it has voted for or acknowledged under an old one is lost
//! with its old directory. If members of two clusters respond, the server waits, even if only one
//! has a leader. A cluster to which no address in `--join` leads counts only if all founders
//! respond, and those addresses have no member.
//!
//! # Forming
//!
//! If no member responds, the cluster may only be down. So only the first N servers, the founders,
//! may form one, and only if all N respond that they are empty. That takes two phases:
//!
//! 1. Each empty server has a random token. A founder that sees the tokens of all founders durably
//!    agrees to the [`Forming`] that consists of them.
//! 2. A founder that sees that all have agreed, or that one has become a member, creates its data
//!    directory.
//!
//! One phase would not be enough. While a replaced pod still runs, there are two servers of one
//! name, and the other founders may each form a quorum with one of them. But a token agrees to only
//! one forming. A founder that gives up a forming, because another founder was wiped, takes a new
//! token, and so can never become a member of the old one. A second cluster therefore needs a
//! second server for each member of a quorum, which looks like the loss of all disks.
//!
//! JOIN-1: a cluster forms only if all founders are empty, and so is each server that they have
//!     met with data since they started. Servers are identified by name.
//! JOIN-2: a directory is moved aside only when its own cluster, or the one that a rescue has made
//!     of it, has admitted the server.
//! JOIN-3: a server replaces only a member of its name that has long been silent.
//! JOIN-6: founders restore a backup only if that was allowed, and no cluster writes to it.
//! JOIN-7: while a quorum of disks survives, the cluster returns to its size without an operator.
//! JOIN-8: a server replaces a member only if the process that applies responds at the server's
//!     peer URLs. So does a voter that joins a restored or rescued cluster. No server takes a free
//!     slot while another one of its name responds there.
//!
//! `consensus::membership` shrinks a cluster, and `consensus::stop` delays a stop. Source:
//! docs/decisions/016-join.md.

mod forming;
mod joiner;
mod member;
mod messages;
mod reason;

pub use self::forming::{AGREEMENT_FILE, Agreement, Forming, RestorePoint};
pub use self::joiner::{Backup, BackupPolicy, Directory, JoinSettings, JoinStep, Joiner, Probe};
pub use self::member::{
    ApplicationStep, Responder, consider, is_searching, member_status, note_status,
};
pub use self::messages::{Application, ServerStatus, Standing, Verdict};
pub use self::reason::WaitReason;

/// The largest size of a cluster. Each further voter slows down writes.
pub const MAX_CLUSTER_SIZE: u32 = 15;
