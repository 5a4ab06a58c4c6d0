//! Leases and the keys attached to them.
//!
//! Only the leader knows how much time a lease has left, because renewals are usually not logged:
//! see `member::consensus`. The store has the granted time to live, the attached keys, and the end
//! if the leader has logged it for its successor.

use alloc::collections::BTreeSet;

use crate::digest::mix;
use crate::{ClusterTime, Key};

/// A granted lease.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Lease {
    /// Granted time to live, in seconds.
    pub ttl_s: i64,
    /// Cluster time at which it ends, if that was logged.
    pub ends: Option<ClusterTime>,
    /// The keys attached to it.
    pub keys: BTreeSet<Key>,
}

/// A lease without its keys.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LeaseTime {
    /// Its id.
    pub id: i64,
    /// As [`Lease::ttl_s`].
    pub ttl_s: i64,
    /// As [`Lease::ends`].
    pub ends: Option<ClusterTime>,
}

impl LeaseTime {
    /// Whether it was copied from another cluster and does not expire yet (MIRROR-3).
    pub fn is_paused(&self) -> bool {
        self.ends == Some(ClusterTime::NEVER)
    }

    /// Its contribution to [`crate::Store::digest`].
    pub(crate) fn digest(&self) -> u64 {
        // The low bit distinguishes an end at time 0 from none.
        let ends = self.ends.map_or(0, |ends| ends.0 << 1 | 1);
        let parts = [self.id as u64, self.ttl_s as u64, ends];
        // The initial value differs from that for keys.
        parts.into_iter().fold(!0, |digest, part| mix(digest ^ part))
    }
}
