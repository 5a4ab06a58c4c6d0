//! The results of commands.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::{Alarm, KeyValue, Refusal, Revision, auth, tree};

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// The store's revision afterwards.
    pub revision: Revision,
    /// The reply or refusal.
    pub result: Result<Reply, Refusal>,
}

/// The reply to a command that was not refused.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The reply to a put.
    Put {
        /// The previous version, if requested.
        prev: Option<KeyValue>,
    },
    /// The reply to a delete.
    Deleted {
        /// Number of deleted keys.
        count: u64,
        /// Their last versions, if requested.
        prev: Vec<KeyValue>,
    },
    /// The reply to a range inside a txn.
    Range(RangeReply),
    /// The reply to a txn.
    Txn(TxnReply),
    /// The reply to a compaction.
    Compacted,
    /// The reply to the grant of a lease.
    LeaseGranted {
        /// Its id.
        id: i64,
        /// Time to live in seconds.
        ttl_s: i64,
    },
    /// The reply to the revocation of a lease.
    LeaseRevoked,
    /// The reply to a lease renewal that needed a log entry.
    LeaseRenewed {
        /// Time to live in seconds.
        ttl_s: i64,
    },
    /// The reply to a batch of renewals: each lease's TTL in seconds, `None` if it does not exist.
    LeasesRenewed(Vec<Option<i64>>),
    /// The alarm raised or cleared, if any.
    Alarm(Option<Alarm>),
    /// The reply to a v2 write.
    Tree(Box<tree::Reply>),
    /// The reply to a change of users or roles, or to a login.
    Auth(auth::Reply),
    /// The reply to a command without a result.
    Done,
}

/// The reply to a range, values included.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeReply {
    /// The keys found.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit left out keys.
    pub more: bool,
    /// Keys in the range, without the limit.
    pub count: u64,
}

/// The reply to a txn.
#[derive(Clone, Debug, PartialEq)]
pub struct TxnReply {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The reply to each operation, with the revision for its header.
    pub responses: Vec<(Revision, Reply)>,
}
