//! Tenants: further stores behind the same log.
//!
//! A cluster starts with one store, the *default* one. Each tenant has a [`Store`](crate::Store) of
//! its own, with its keys, revision, history, leases, users and alarms. A command names its store
//! by a [`StoreId`]. No store has a reference to any other.
//!
//! A tenant has two numbers. Its id is public: it is in certificates and tokens, and clients see it
//! as the id of their cluster. It stays the same when the tenant is restored or moved. The
//! [`StoreId`] is internal, and changes in both cases. So a command in flight, a lease or a watch
//! ends with its store, and never affects the next one.
//!
//! TENANT-1: a command changes only the store that it names, and its outcome depends only on that
//!     store and on the alarms of the cluster.
//! TENANT-2: a [`StoreId`] is never used again.
//! TENANT-3: a tenant that has moved is never served again.
//! TENANT-4: without tenants, commands, rows and digests are those of versions that lack them.
//!
//! Source: docs/decisions/020-tenants.md.

mod identity;
pub mod import;
pub mod job;
mod limits;

use alloc::string::String;
use alloc::vec::Vec;

use crate::wire;
use job::{Action, JobId, Kind};

pub use identity::{Phase, StoreId, Tenant};
pub use limits::{Limit, TenantLimits};

/// Maximum number of tenants in a cluster.
pub const MAX_TENANTS: usize = 10_000;

/// Maximum size of a tenant's users and roles, in bytes. NOSPACE does not stop their growth, and
/// each checkpoint copies them in one step.
pub const MAX_AUTH_BYTES: usize = 1 << 20;

/// Alarms of a tenant, from which on its clients can raise no more. They may name any member.
pub const MAX_ALARMS: usize = 64;
/// Bytes of values that one write of a tenant may return, and that it may examine.
pub const MAX_READ_BYTES: u64 = 32 << 20;

/// Maximum length of a key that a tenant's client creates, in bytes: that of a v2 path. Deletions,
/// purges and checkpoints work in steps of a number of keys.
pub const MAX_KEY_BYTES: usize = crate::path::MAX_BYTES;

/// Maximum length of a name, in bytes: that of a DNS label.
const MAX_NAME_BYTES: usize = 63;

/// A change of the tenants. It is a command of the default store, and needs its root.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Change {
    /// Adds a tenant with an empty store.
    Create(Tenant),
    /// Changes some settings, and keeps the others.
    Set {
        /// The tenant.
        id: u64,
        /// As [`Tenant::is_open`].
        is_open: Option<bool>,
        /// As [`Tenant::is_suspended`].
        is_suspended: Option<bool>,
        /// New values of limits.
        limits: Vec<(Limit, u64)>,
    },
    /// Removes a tenant with all its data.
    Delete {
        /// The tenant.
        id: u64,
    },
    /// Starts, advances or ends a job.
    Job {
        /// The job.
        id: JobId,
        /// What happens to it.
        action: Action,
    },
}

/// Why a change of the tenants, or a command of one, is refused.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// No tenant has this id.
    #[error("tenant {0:x} not found: list the tenants with `quoratectl tenant list`")]
    NotFound(u64),
    /// A tenant has this name already.
    #[error("tenant {0} already exists")]
    NameExists(String),
    /// A tenant has this id already.
    #[error("a tenant with ID {0:x} already exists")]
    IdExists(u64),
    /// No tenant has this name.
    #[error("tenant {0:.63} not found: list the tenants with `quoratectl tenant list`")]
    NameNotFound(String),
    /// A request names a limit that does not exist.
    #[error("unknown limit {:.63}: use one of {}", .0, Limit::ALL.map(Limit::name).join(", "))]
    UnknownLimit(String),
    /// A request has a value that this field does not allow.
    #[error("the request has an invalid {0}")]
    Malformed(&'static str),
    /// The name is not a DNS label, or the id is zero.
    #[error(
        "a tenant name must be 1 to {MAX_NAME_BYTES} lowercase letters, digits or hyphens and must \
         not start or end with a hyphen; a tenant ID must not be 0"
    )]
    Invalid,
    /// The cluster has [`MAX_TENANTS`].
    #[error(
        "the cluster has reached the maximum of {MAX_TENANTS} tenants: delete one, or use another \
         cluster"
    )]
    TooMany,
    /// TENANT-3.
    #[error("tenant {0} has moved to another cluster: it can only be deleted here")]
    Moved(String),
    /// The operator tries to grant or revoke a lease of a suspended tenant.
    #[error("cannot change a suspended tenant's leases: resume the tenant first")]
    LeasesStopped,
    /// The command would return or examine more than [`MAX_READ_BYTES`].
    #[error("the write returns or examines more than 32 MiB of values: split it")]
    ReadsTooMuch,
    /// The command would create a key of over [`MAX_KEY_BYTES`].
    #[error("tenant keys are limited to {MAX_KEY_BYTES} bytes: use a shorter key")]
    KeyTooLong,
    /// The store of the command no longer exists, or its tenant is not served.
    #[error("the tenant was deleted, restored, suspended or moved: reconnect")]
    Closed,
    /// The command concerns the whole cluster, or is reserved to its operator.
    #[error("only the cluster operator can do this")]
    OperatorOnly,
    /// The command would exceed [`MAX_AUTH_BYTES`].
    #[error(
        "the tenant's users and roles would exceed {} MiB: delete users, roles or permissions",
        MAX_AUTH_BYTES >> 20
    )]
    TooManyUsers,
    /// The tenant has [`MAX_ALARMS`].
    #[error("the tenant has reached the maximum of {MAX_ALARMS} alarms: disarm them")]
    TooManyAlarms,
    /// A copy, or the hash of a password, would harm other tenants.
    #[error("this data cannot be stored in a tenant: {0}")]
    Import(#[from] import::Refusal),
    /// The command would exceed a limit, which has this value.
    #[error("{}", .0.exceeded(*.1))]
    Exceeded(Limit, u64),
}

impl Tenant {
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let is_label = (1..=MAX_NAME_BYTES).contains(&self.name.len())
            && self.name.bytes().all(is_allowed)
            && self.name.trim_matches('-') == self.name;
        (is_label && self.id != 0).then_some(()).ok_or(Refusal::Invalid)
    }

    /// The same for a tenant that a command brings. Only a job gives it another phase.
    pub(crate) fn check_new(&self) -> Result<(), Refusal> {
        if self.phase != Phase::Serving {
            return Err(Refusal::Malformed("phase"));
        }
        self.check()
    }
}

impl Change {
    /// `Some(true)` if it may stop the time of a tenant's leases, `Some(false)` if it may let that
    /// run again.
    pub(crate) fn stops_time(&self) -> Option<bool> {
        match self {
            Self::Create(_) | Self::Delete { .. } => None,
            Self::Set { is_suspended, .. } => *is_suspended,
            Self::Job { action, .. } => match action {
                Action::Start(plan) => (plan.kind == Kind::MoveOut).then_some(true),
                Action::Cancel | Action::Expire => Some(false),
                Action::Renew(_)
                | Action::Prepare { .. }
                | Action::Commit { .. }
                | Action::Serve
                | Action::Abort
                | Action::Acknowledge => None,
            },
        }
    }
}

wire! {
    enum Change {
        1 => Create(tenant),
        2 => Set { id, is_open, is_suspended, limits },
        3 => Delete { id },
        4 => Job { id, action },
    } else "change of a tenant"
}
