//! What a mirror refuses.

use core::ops::Bound;

use super::Store;
use crate::command::Body;
use crate::mirror::{Mirror, Refusal};
use crate::{Revision, auth};

impl Store {
    /// The state as a mirror, if the store is one.
    pub fn mirror(&self) -> Option<&Mirror> {
        let mirror = self.mirror.as_ref();
        mirror.filter(|mirror| mirror.ended_at == Revision::ZERO || mirror.is_frozen)
    }

    /// The same, also if the store no longer is one.
    pub fn last_mirror(&self) -> Option<&Mirror> {
        self.mirror.as_ref()
    }

    /// Whether keys are missing, because the source is still being copied.
    pub fn is_incomplete(&self) -> bool {
        self.mirror()
            .is_some_and(|mirror| self.revision < mirror.complete_at)
    }

    /// Whether a directory or a TTL of v2 exists, which etcd's v3 API cannot write.
    pub fn has_v2_nodes(&self) -> bool {
        let mut dirs = self.dirs.range((Bound::Unbounded, Bound::Unbounded));
        !self.deadlines.is_empty() || dirs.any(|(_, chain)| chain.live().is_some())
    }

    /// Refuses a command that would make a mirror differ from its source.
    pub(crate) fn check_mirror(&self, body: &Body) -> Result<(), Refusal> {
        let differs = match body {
            Body::Put(_)
            | Body::DeleteRange(_)
            | Body::Txn(_)
            | Body::Compact { .. }
            | Body::LeaseGrant { .. }
            | Body::LeaseRevoke { .. }
            | Body::LeaseRenew { .. }
| Body::LeaseRenewBatch { .. }
            | Body::Expire
            // Only changes by v2 have revisions.
            | Body::Auth(auth::Change::Tree(_))
            | Body::Tree(_) => true,
            Body::LeaseEnds { .. }
            | Body::Alarm { .. }
            | Body::Tick
            | Body::Member { .. }
            | Body::Auth(_)
            | Body::Mirror(_) => false,
        };
        match self.mirror() {
            Some(_) if differs => Err(Refusal::ReadOnly),
            _ => Ok(()),
        }
    }
}
