//! What identifies a store, its tenant and its job, and the tenant's settings.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::limits::{Limit, TenantLimits};
use crate::codec::{DecodeError, Read, Wire, Write as _};
use crate::wire;

/// Identifies a job. The worker chooses it at random; it is not 0.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct JobId(pub u64);

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Identifies a store within its cluster. Stores are numbered in the order of their creation.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct StoreId(pub u64);

impl StoreId {
    /// The store of clients that select no tenant.
    pub const DEFAULT: Self = Self(0);

    /// The number in a message to a peer. Messages about the default store have none (TENANT-4).
    pub fn to_wire(self) -> Option<u64> {
        (self != Self::DEFAULT).then_some(self.0)
    }
}

/// The identity and the settings of a tenant.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Tenant {
    /// Not zero, and unique in the cluster.
    pub id: u64,
    /// A DNS label in lower case, unique in the cluster.
    pub name: String,
    /// Tells the stores of a tenant apart, in any cluster: the id of the job that has filled this
    /// one, or else a random number.
    pub instance: u64,
    /// Whether its host name gives access although it has no users.
    pub is_open: bool,
    /// Whether the operator has locked its clients out. Its leases do not expire meanwhile.
    pub is_suspended: bool,
    /// What jobs have done to its store.
    pub phase: Phase,
    /// What it may use.
    pub limits: TenantLimits,
}

/// The phase of a store in the life of its tenant. Each but [`Self::Serving`] names a job.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Phase {
    /// The job copies data into it. It is not the tenant's store yet, and no client can reach it.
    Filling(JobId),
    /// The same, but it is complete and frozen.
    Prepared(JobId),
    /// It is the tenant's store, and serves its clients unless the tenant is suspended.
    Serving,
    /// It is frozen for the cut-over of a move.
    Held(JobId),
    /// It never changes again: another cluster serves the tenant (TENANT-3).
    Moved(JobId),
}

impl Tenant {
    /// A served tenant that is not open, with the default limits. Its id is also its instance.
    pub fn new(id: u64, name: impl Into<String>) -> Self {
        Self {
            id,
            name: name.into(),
            instance: id,
            is_open: false,
            is_suspended: false,
            phase: Phase::Serving,
            limits: TenantLimits::default(),
        }
    }

    /// Whether its clients are served.
    #[inline]
    pub fn is_served(&self) -> bool {
        self.phase == Phase::Serving && !self.is_suspended
    }

    /// Whether its name and id lead to this store. They do not while a job fills it.
    #[inline]
    pub fn is_listed(&self) -> bool {
        !matches!(self.phase, Phase::Filling(_) | Phase::Prepared(_))
    }
}

wire! { struct JobId { 0 } }
wire! { struct StoreId { 0 } }
wire! { struct Tenant { id, name, instance, is_open, is_suspended, phase, limits } }

wire! {
    enum Phase {
        0 => Serving,
        1 => Filling(job),
        2 => Prepared(job),
        3 => Held(job),
        4 => Moved(job),
    } else "phase of a tenant"
}

wire! {
    enum Limit as u8 {
        QuotaBytes, HistoryBytes, Keys, Leases, KeysPerWrite, Watches, Connections, MemoryBytes,
        LogBytesPerSecond,
    } else "limit"
}

/// A list of limits with their values. Those that it lacks get their defaults.
impl Wire for TenantLimits {
    fn encode(&self, out: &mut Vec<u8>) {
        out.count(Limit::ALL.len());
        for limit in Limit::ALL {
            (limit, self.get(limit)).encode(out);
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let mut limits = Self::default();
        limits.set(Vec::decode(read)?);
        Ok(limits)
    }
}
