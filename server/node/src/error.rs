//! Why a member cannot process a request now.

use quorate_member::NotDone;
use quorate_net::memory;

/// A timeout whose likely cause has not been determined yet.
pub(crate) const TIMED_OUT: Unavailable = Unavailable::TimedOut(TimeoutCause::Unknown);

/// Why a request has no result. The texts are etcd's where it has one. Other layers may retry only
/// [`Self::TooManyRequests`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Unavailable {
    /// Not done: too many requests are waiting.
    #[error("too many requests")]
    TooManyRequests,
    /// Not done: the password was not checked.
    #[error("too many login attempts: try again in a second")]
    TooManyPasswords,
    /// Not done: the entry would be longer than the log accepts.
    #[error("request is too large")]
    TooLarge,
    /// Not done: the answer would be longer than this many bytes.
    #[error("the response would exceed {} MiB: request fewer keys", .0 >> 20)]
    ResponseTooLong(u64),
    /// Not done: there is no memory for the request or its response.
    #[error(transparent)]
    NoMemory(#[from] memory::Refusal),
    /// Not done: it would block other requests for too long; see [`quorate_store::CostLimits`].
    #[error(
        "the txn is too expensive (overlapping ranges, or too many values or leases): split it or \
         use smaller ranges"
    )]
    TooMuchWork,
    /// Not done: the leader did not append it to the log.
    #[error(transparent)]
    NotDone(NotDone),
    /// Not done: there is no leader.
    #[error("no leader")]
    NoLeader,
    /// Not done: keys of another cluster are still being copied.
    #[error(
        "this cluster is a migration target and does not have all keys yet: use the old cluster \
         until `quorate migrate --cut-over` reports that clients can switch"
    )]
    Incomplete,
    /// Not done: this member's state is quarantined.
    #[error("this member's state is being rebuilt")]
    Quarantined,
    /// Not done: this member cannot apply the cluster's changes.
    #[error("this member is not receiving updates from the cluster: use another endpoint")]
    Stalled,
    /// The request timed out; it may still take effect.
    #[error("request timed out{}", .0.text())]
    TimedOut(TimeoutCause),
    /// The request was applied, but earlier ones have made its reply too long for the free memory.
    #[error(
        "the request was applied, but its response does not fit into this member's memory: read \
         the keys to see its effect"
    )]
    ReplyDropped,
    /// The member is stopping; the request may have taken effect.
    #[error("server stopped")]
    Stopped,
}

/// The likely cause of a timeout.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TimeoutCause {
    /// No cause is known.
    Unknown,
    /// The leader was lost around the time of the request.
    LeaderLost,
    /// This member lost its connection to the leader or, as the leader, to a quorum.
    ConnectionLost,
}

impl TimeoutCause {
    fn text(self) -> &'static str {
        match self {
            Self::Unknown => "",
            Self::LeaderLost => ", possibly due to previous leader failure",
            Self::ConnectionLost => ", possibly due to connection lost",
        }
    }
}
