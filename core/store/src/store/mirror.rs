//! What a mirror refuses.

use core::ops::Bound;

use super::Store;
use crate::command::Operation;
use crate::mirror::{Mirror, Refusal};
use crate::{LeaseTime, Revision, auth};

impl Store {
    /// The state as a mirror, if the store is one.
    pub fn mirror(&self) -> Option<&Mirror> {
        let mirror = self.mirror.as_ref();
        // The record stays after the end, but then the store is a mirror only while it is frozen.
        mirror.filter(|mirror| mirror.ended_at == Revision::ZERO || mirror.is_frozen)
    }

    /// The same, also if the store no longer is one.
    pub fn last_mirror(&self) -> Option<&Mirror> {
        self.mirror.as_ref()
    }

    /// Whether keys are missing, because the source is still being copied.
    pub fn is_incomplete(&self) -> bool {
        self.incomplete_until().is_some()
    }

    /// The revision at which the copy will be complete, if keys are missing. The history up to it
    /// may have gaps.
    pub fn incomplete_until(&self) -> Option<Revision> {
        let complete_at = self.mirror().map(|mirror| mirror.complete_at);
        complete_at.filter(|complete_at| self.revision < *complete_at)
    }

    /// Refuses to read or end a mirror that lacks keys.
    pub(crate) fn check_complete(&self) -> Result<(), Refusal> {
        self.incomplete_until().map_or(Ok(()), |revision| Err(Refusal::Incomplete(revision)))
    }

    /// The ids of the copied leases that do not expire yet (MIRROR-3).
    pub fn paused_leases(&self) -> impl Iterator<Item = i64> {
        self.lease_times().filter(LeaseTime::is_paused).map(|lease| lease.id)
    }

    /// The number of copied v2 nodes that do not expire yet (MIRROR-3).
    pub fn paused_ttls(&self) -> usize {
        self.paused_deadlines.len()
    }

    /// Whether a directory or a TTL of v2 exists, which etcd's v3 API cannot write.
    pub fn has_v2_nodes(&self) -> bool {
        let mut dirs = self.dirs.range((Bound::Unbounded, Bound::Unbounded));
        self.deadline_count() > 0 || dirs.any(|(_, chain)| chain.live().is_some())
    }

    /// Refuses a command that would make a mirror differ from its source.
    pub(crate) fn check_mirror(&self, operation: &Operation) -> Result<(), Refusal> {
        let differs = match operation {
            Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Txn(_)
            | Operation::Compact { .. }
            | Operation::LeaseGrant { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::Expire
            // Only changes by v2 have revisions.
            | Operation::Auth(auth::Change::Tree(_))
            | Operation::Tree(_) => true,
            Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Tick
            | Operation::UpgradeFormat
            | Operation::Member { .. }
            | Operation::Auth(_)
            | Operation::Mirror(_) => false,
        };
        match self.mirror() {
            Some(_) if differs => Err(Refusal::ReadOnly),
            _ => Ok(()),
        }
    }
}
