//! Who holds memory and for what, and how much they may hold.

use alloc::sync::Arc;

use quorate_planted::planted;

/// Those whose memory counts together.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Owner {
    /// All clients while authentication is disabled. An API server is often the only one, so they
    /// may use the whole capacity.
    Anyone,
    /// All clients without a login while it is enabled. They may use an eighth.
    Unauthenticated,
    /// A user, who may use three quarters.
    User(Arc<str>),
}

impl Owner {
    /// The lowest in their order.
    pub(crate) const FIRST: Self = Self::Anyone;

    /// How many bytes of `capacity` it may hold.
    pub fn share(&self, capacity: u64) -> u64 {
        if planted!(UserTakesAllMemory) {
            return capacity;
        }
        let (numerator, denominator) = self.fraction();
        capacity / denominator * numerator
    }

    /// The lowest capacity of which it may hold `bytes`.
    pub(crate) fn min_capacity(&self, bytes: u64) -> u64 {
        let (numerator, denominator) = self.fraction();
        bytes.div_ceil(numerator).saturating_mul(denominator)
    }

    fn fraction(&self) -> (u64, u64) {
        match self {
            Self::Anyone => (1, 1),
            Self::Unauthenticated => (1, 8),
            Self::User(_) => (3, 4),
        }
    }
}

/// What memory is held for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Purpose {
    /// The bytes of a request. They arrive whether or not there is room, so they cannot wait.
    Input,
    /// The bytes of a stream that renews leases. They have a part of their own.
    Renewal,
    /// Decoding a request, or building a response.
    Work,
    /// What stays for as long as the client likes, such as a call, a watcher or the plan of an
    /// undo.
    Resident,
    /// What exists already: a response that was not sent yet.
    Output,
}

impl Purpose {
    /// All purposes.
    pub const ALL: [Self; 5] =
        [Self::Input, Self::Renewal, Self::Work, Self::Resident, Self::Output];

    /// Whether it is for bytes that a client sends.
    pub fn is_arriving(self) -> bool {
        matches!(self, Self::Input | Self::Renewal)
    }

    /// How many bytes of a share may be held for it. Some is always left for work, by which the
    /// others end.
    pub(crate) fn limit(self, share: u64) -> u64 {
        match self {
            Self::Input | Self::Resident => share / 4 * 3,
            Self::Renewal => share / 16,
            Self::Work | Self::Output => share,
        }
    }
}

/// Why memory was not granted. Nothing was done.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// It would not fit even if nobody else held any. Retrying does not help.
    #[error(
        "the request needs {} MiB of memory, but this member allows it at most {} MiB: request \
         fewer keys, or raise the member's memory limit",
        .bytes.div_ceil(1 << 20),
        .limit_bytes >> 20
    )]
    TooLarge {
        /// What the call needs in all.
        bytes: u64,
        /// What its owner may hold.
        limit_bytes: u64,
    },
    /// Other calls hold it. The text is etcd's, which clients know as safe to retry.
    #[error("too many requests")]
    Busy,
}

/// The bytes of some holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Balance {
    by_purpose: [u64; Purpose::ALL.len()],
}

impl Balance {
    pub(crate) fn total(&self) -> u64 {
        self.by_purpose.iter().sum()
    }

    pub(crate) fn of(&self, purpose: Purpose) -> u64 {
        self.by_purpose[purpose as usize]
    }

    pub(crate) fn add(&mut self, purpose: Purpose, bytes: u64) {
        self.by_purpose[purpose as usize] += bytes;
    }

    pub(crate) fn remove(&mut self, purpose: Purpose, bytes: u64) {
        self.by_purpose[purpose as usize] -= bytes;
    }

    /// How many more bytes of work fit into `share`.
    pub(crate) fn room(&self, share: u64) -> u64 {
        if planted!(GrantsBeyondCapacity) {
            return u64::MAX;
        }
        share.saturating_sub(self.total())
    }

    /// Whether `bytes` more fit into `share`.
    pub(crate) fn has_room(&self, purpose: Purpose, bytes: u64, share: u64) -> bool {
        let purpose_bytes = self.of(purpose).saturating_add(bytes);
        if purpose_bytes > purpose.limit(share) {
            return false;
        }
        // Input cannot wait, so some of it is accepted even while other holds use up the share.
        let is_exempt = purpose.is_arriving() && purpose_bytes <= share / 16;
        let margin = match purpose {
            // Nor can a new call, and small ones must be served while large work fills the share.
            Purpose::Resident => share / 16,
            // Without room for a shared buffer, it would count for each client. It must leave a
            // part of that margin to new calls.
            Purpose::Output => share / 32,
            Purpose::Input | Purpose::Renewal | Purpose::Work => 0,
        };
        is_exempt || self.total().saturating_add(bytes) <= share.saturating_add(margin)
    }
}
