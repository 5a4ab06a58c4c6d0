//! One reservation of memory, and the claim with which it waits.

use crate::account::{Owner, Purpose};

/// How long a hold may wait for its client while others lack memory, in milliseconds. It gets one
/// more for each [`STALL_BYTES_PER_MS`] of its size.
pub const STALL_MS: u64 = 5_000;
pub(crate) const STALL_BYTES_PER_MS: u64 = 16 << 10;

/// Identifies a hold. Later holds have higher ids.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct HoldId(pub(crate) u64);

/// The memory for which a call is willing to wait.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// Its size.
    pub bytes: u64,
    /// What the call keeps in other holds while it waits.
    pub held_bytes: u64,
    /// When the call is refused.
    pub deadline_ms: u64,
}

/// Memory that several holds keep alive together.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct SharedBuffer {
    /// Tells it apart from all other buffers that exist at the same time.
    pub address: u64,
    /// Its size.
    pub bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) owner: Owner,
    pub(crate) client: u64,
    pub(crate) purpose: Purpose,
    /// The memory that no other hold has.
    pub(crate) bytes: u64,
    pub(crate) shared: Option<SharedBuffer>,
    /// Since when only its client can end it, by sending or by reading.
    pub(crate) awaits_client_since_ms: Option<u64>,
    /// Whether a tick has found that [`Self::due_ms`] has passed.
    pub(crate) is_overdue: bool,
    pub(crate) waiter: Option<PendingClaim>,
}

/// A claim that has no answer yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingClaim {
    pub(crate) claim: Claim,
    /// Until when it keeps later calls back; `None` once they may pass it.
    pub(crate) turn_end_ms: Option<u64>,
}

impl Hold {
    pub(crate) fn new(owner: Owner, client: u64, purpose: Purpose) -> Self {
        Self {
            owner,
            client,
            purpose,
            bytes: 0,
            shared: None,
            awaits_client_since_ms: None,
            is_overdue: false,
            waiter: None,
        }
    }

    pub(crate) fn shared_bytes(&self) -> u64 {
        self.shared.map_or(0, |buffer| buffer.bytes)
    }

    /// When its client must have ended it, if it waits for that.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        let allowed_ms = STALL_MS + (self.bytes + self.shared_bytes()) / STALL_BYTES_PER_MS;
        Some(self.awaits_client_since_ms? + allowed_ms)
    }
}
