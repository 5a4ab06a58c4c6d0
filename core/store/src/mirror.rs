//! A mirror: a cluster that repeats the writes of another one, its source, until clients move to
//! it.
//!
//! `quorate migrate` reads the source and proposes its writes. First come all versions that the
//! source has kept, then its new ones, both in the order of revisions. Meanwhile all other writes
//! are refused, and neither leases nor v2 nodes expire.
//!
//! MIRROR-1: a mirror's versions have the revisions, versions and leases of the source, in the same
//! order.
//! MIRROR-2: a batch of writes is applied only directly after the revision for which it was made,
//! so never twice.
//! MIRROR-3: the source may still renew a lease or a v2 TTL after the end. So its copy is paused:
//!     it does not expire until it is renewed here, or [`Change::ResumeExpiry`] is applied.
//! MIRROR-4: only the latest attempt ends a mirror, so a new attempt fences an `End` in flight.
//!
//! Source: docs/decisions/013-migrate.md.

use alloc::vec::Vec;

pub use crate::command::mirror::{Batch, Change, V2Batch, V2Node, V2Tree, V2Write, Write};
pub use crate::refusal::MirrorRefusal as Refusal;

use crate::Revision;
use crate::codec::{DecodeError, Read, Wire, Write as _};

/// The state of a mirror, which is kept after its end.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Mirror {
    /// The id of the source's cluster.
    pub source: u64,
    /// Before this revision, the copy is incomplete: keys are missing.
    pub complete_at: Revision,
    /// The revision after which clients write; zero until then.
    pub ended_at: Revision,
    /// It refuses writes again after its end, because clients are about to return to the source.
    pub is_frozen: bool,
    /// Its users and roles were copied from the source.
    pub has_users: bool,
    /// Its revisions are the indexes of the source's v2 store.
    pub is_v2: bool,
    /// The highest attempt of a [`Change::Begin`].
    pub attempt: u64,
    /// The last revision that was copied, including v2 nodes; zero until the end.
    pub copied_to: Revision,
    /// The TTLs of v2 nodes that were written up to `copied_to` are paused (MIRROR-3).
    pub has_paused_ttls: bool,
}

impl Wire for Mirror {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.source);
        out.u64(self.complete_at.get());
        out.u64(self.ended_at.get());
        out.bool(self.is_frozen);
        out.u8(u8::from(self.has_users) | u8::from(self.is_v2) << 1);
        out.u64(self.attempt);
        out.u64(self.copied_to.get());
        out.bool(self.has_paused_ttls);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let source = read.u64()?;
        let complete_at = read.revision()?;
        let ended_at = read.revision()?;
        let is_frozen = read.bool()?;
        let flags = read.u8()?;
        if flags > 0b11 {
            return Err(DecodeError::Bad("mirror"));
        }
        Ok(Self {
            source,
            complete_at,
            ended_at,
            is_frozen,
            has_users: flags & 1 != 0,
            is_v2: flags & 2 != 0,
            attempt: read.u64()?,
            copied_to: read.revision()?,
            has_paused_ttls: read.bool()?,
        })
    }
}
