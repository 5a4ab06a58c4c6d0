//! Tenants: further stores behind the same log.
//!
//! A cluster starts with one store, the *default* one. It has the members, and the list of tenants.
//! Each tenant has a [`Store`](crate::Store) of its own, with its keys, revision, history, leases,
//! users and alarms. A command names its store by a [`StoreId`], and the default store passes it
//! on. A tenant's store has no reference to any other.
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

pub mod import;
mod limits;

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::{DecodeError, Read, Write};

pub use limits::{Limit, Limits};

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

/// Identifies a store within its cluster. Stores are numbered in the order of their creation.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct StoreId(pub u64);

impl StoreId {
    /// The store of clients that select no tenant.
    pub const DEFAULT: Self = Self(0);
}

/// The identity and the settings of a tenant.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Tenant {
    /// Not zero, and unique in the cluster.
    pub id: u64,
    /// A DNS label in lower case, unique in the cluster.
    pub name: String,
    /// A random number that tells the copies of a tenant apart: those in several clusters, and
    /// those before and after a restore. After a move, it is that of the only copy that may serve.
    pub instance: u64,
    /// Whether its host name gives access although it has no users.
    pub is_open: bool,
    /// Whether it is served.
    pub status: Status,
    /// What it may use.
    pub limits: Limits,
}

/// Whether a tenant is served.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Status {
    /// It is.
    Active = 0,
    /// Its clients are refused, and its leases do not expire. Only the operator can change its
    /// store, by copying another one into it.
    Suspended = 1,
    /// Its store never changes again: another cluster serves it (TENANT-3).
    Moved = 2,
}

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
        /// As [`Tenant::status`].
        status: Option<Status>,
        /// New values of limits.
        limits: Vec<(Limit, u64)>,
    },
    /// Gives a tenant the status [`Status::Moved`].
    Move {
        /// The tenant.
        id: u64,
        /// The [`Tenant::instance`] of its copy in the other cluster.
        instance: u64,
    },
    /// Removes a tenant with all its data.
    Delete {
        /// The tenant.
        id: u64,
    },
    /// Gives a tenant the store of another one, which ceases to exist. The store continues at a
    /// revision above those of both, and all earlier revisions are compacted.
    Replace {
        /// The tenant that keeps its id, name and settings, and loses its data.
        id: u64,
        /// The tenant that has the new data, and the new [`Tenant::instance`].
        source: u64,
    },
}

/// Why a change of the tenants, or a command of one, is refused.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// No tenant has this id.
    #[error("tenant {0:x} not found: list the tenants with `quoratectl tenant list`")]
    NotFound(u64),
    /// A tenant has this name already.
    #[error("tenant {0} exists already")]
    NameExists(String),
    /// A tenant has this id already.
    #[error("a tenant with the id {0:x} exists already")]
    IdExists(u64),
    /// The name is not a DNS label, or the id is zero.
    #[error(
        "a tenant's name has 1 to {MAX_NAME_BYTES} lower-case letters, digits and hyphens, and \
         does not begin or end with a hyphen; its id is not 0"
    )]
    Invalid,
    /// The cluster has [`MAX_TENANTS`].
    #[error("the cluster has the maximum of {MAX_TENANTS} tenants: delete one, or use another")]
    TooMany,
    /// TENANT-3.
    #[error("tenant {0} has moved to another cluster: it can only be deleted here")]
    Moved(String),
    /// The source of a [`Change::Replace`] is the tenant itself, or one of both is a mirror or not
    /// active.
    #[error("a restore needs two different tenants, and neither may be suspended or being copied")]
    UnusableSource,
    /// The copy of a tenant that is being moved here cannot become active.
    #[error(
        "this is an unfinished copy of a tenant of another cluster: finish the move with `quorate \
         migrate --cut-over`. If that cluster is lost, use `quoratectl tenant clone`"
    )]
    UnfinishedMove,
    /// A mirror cannot move, because its source may accept writes.
    #[error(
        "the tenant cannot move while it is being copied to this cluster, or after `quorate \
         migrate` has returned its clients to etcd: finish that migration first, or move from etcd"
    )]
    IsMirror,
    /// The command would return or examine more than [`MAX_READ_BYTES`].
    #[error("the write returns or examines more than 32 MiB of values: split it")]
    ReadsTooMuch,
    /// The command would create a key of over [`MAX_KEY_BYTES`].
    #[error("a key of a tenant may have {MAX_KEY_BYTES} bytes: use a shorter one")]
    KeyTooLong,
    /// The store of the command no longer exists, or its tenant is not active.
    #[error("the tenant was deleted, restored, suspended or moved: connect again")]
    Closed,
    /// The command concerns the whole cluster, or is reserved to its operator.
    #[error("only the operator of the cluster may do this")]
    OperatorOnly,
    /// The command would exceed [`MAX_AUTH_BYTES`].
    #[error(
        "the tenant's users and roles would exceed {} MiB: delete users, roles or permissions",
        MAX_AUTH_BYTES >> 20
    )]
    TooManyUsers,
    /// The tenant has [`MAX_ALARMS`].
    #[error("the tenant has the maximum of {MAX_ALARMS} alarms: disarm them")]
    TooManyAlarms,
    /// A copy, or the hash of a password, would harm other tenants.
    #[error("a tenant cannot have this data: {0}")]
    Import(#[from] import::Refusal),
    /// The command would exceed a limit, which has this value.
    #[error("{}", .0.exceeded(*.1))]
    Exceeded(Limit, u64),
}

impl Tenant {
    /// An active tenant that is not open, with the default limits.
    pub fn new(id: u64, name: impl Into<String>) -> Self {
        Self {
            id,
            name: name.into(),
            instance: 0,
            is_open: false,
            status: Status::Active,
            limits: Limits::default(),
        }
    }

    /// Whether a command that began with this [`Self::instance`] may continue; 0 means any. A move
    /// continues to read its source, whose instance is then that of the target.
    pub fn has_instance(&self, instance: u64) -> bool {
        [0, self.instance].contains(&instance) || self.status == Status::Moved
    }

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let is_label = (1..=MAX_NAME_BYTES).contains(&self.name.len())
            && self.name.bytes().all(is_allowed)
            && self.name.trim_matches('-') == self.name;
        (is_label && self.id != 0)
            .then_some(())
            .ok_or(Refusal::Invalid)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.id);
        out.bytes(self.name.as_bytes());
        out.u64(self.instance);
        out.bool(self.is_open);
        out.u8(self.status as u8);
        encode_limits(
            &Limit::ALL.map(|limit| (limit, self.limits.get(limit))),
            out,
        );
    }

    pub(crate) fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let mut tenant = Self::new(read.u64()?, read.string()?);
        tenant.instance = read.u64()?;
        (tenant.is_open, tenant.status) = (read.bool()?, Status::decode(read)?);
        tenant.limits.set(decode_limits(read)?);
        Ok(tenant)
    }
}

impl Status {
    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let all = [Self::Active, Self::Suspended, Self::Moved];
        let status = all.get(usize::from(read.u8()?));
        status
            .copied()
            .ok_or(DecodeError::Bad("status of a tenant"))
    }
}

impl Change {
    /// The id of the tenant that it changes.
    pub fn id(&self) -> u64 {
        match self {
            Self::Create(Tenant { id, .. })
            | Self::Set { id, .. }
            | Self::Move { id, .. }
            | Self::Delete { id }
            | Self::Replace { id, .. } => *id,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Create(tenant) => {
                out.u8(1);
                tenant.encode(out);
            }
            Self::Set {
                id,
                is_open,
                status,
                limits,
            } => {
                out.u8(2);
                out.u64(*id);
                out.bool(is_open.is_some());
                is_open.iter().for_each(|is_open| out.bool(*is_open));
                out.bool(status.is_some());
                status.iter().for_each(|status| out.u8(*status as u8));
                encode_limits(limits, out);
            }
            Self::Delete { id } => {
                out.u8(3);
                out.u64(*id);
            }
            Self::Replace { id, source } => {
                out.u8(4);
                out.u64(*id);
                out.u64(*source);
            }
            Self::Move { id, instance } => {
                out.u8(5);
                out.u64(*id);
                out.u64(*instance);
            }
        }
    }

    pub(crate) fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(match read.u8()? {
            1 => Self::Create(Tenant::decode(read)?),
            2 => Self::Set {
                id: read.u64()?,
                is_open: read.bool()?.then(|| read.bool()).transpose()?,
                status: read.bool()?.then(|| Status::decode(read)).transpose()?,
                limits: decode_limits(read)?,
            },
            3 => Self::Delete { id: read.u64()? },
            4 => Self::Replace {
                id: read.u64()?,
                source: read.u64()?,
            },
            5 => Self::Move {
                id: read.u64()?,
                instance: read.u64()?,
            },
            _ => return Err(DecodeError::Bad("change of a tenant")),
        })
    }
}

fn encode_limits(limits: &[(Limit, u64)], out: &mut Vec<u8>) {
    out.count(limits.len());
    for (limit, value) in limits {
        out.u8(*limit as u8);
        out.u64(*value);
    }
}

fn decode_limits(read: &mut Read) -> Result<Vec<(Limit, u64)>, DecodeError> {
    read.list(|read| {
        let limit = Limit::ALL.get(usize::from(read.u8()?));
        Ok((*limit.ok_or(DecodeError::Bad("limit"))?, read.u64()?))
    })
}
