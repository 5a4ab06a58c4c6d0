//! Why the state machine refuses a request.

mod auth;
mod mirror;
mod tree;

pub use auth::{AuthRefusal, AuthTreeRefusal};
pub use mirror::MirrorRefusal;
pub use tree::TreeRefusal;

use crate::Revision;

/// Why the store refused a command or a read: the same on every member.
///
/// No variant may depend on this member's disk, clock or network. The server maps each variant,
/// with no wildcard arm, to the code and text that etcd sends.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// The request has no key.
    #[error("key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` for a key that does not exist, or an operation in a txn
    /// without a request.
    #[error("key not found")]
    KeyNotFound,
    /// `ignore_value` together with a value.
    #[error("value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("lease is provided")]
    LeaseProvided,
    /// A txn has more operations than `max-txn-ops`.
    #[error("too many operations in txn request")]
    TooManyOps,
    /// Two writes of one txn have the same key.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// A sort order or target that does not exist.
    #[error("invalid sort option")]
    InvalidSort,
    /// The request's encoding is larger than `max-request-bytes`.
    #[error("request is too large")]
    TooLarge,
    /// `requested` was compacted. Read at `oldest` or later.
    #[error("revision {requested} is compacted; the oldest available is {oldest}")]
    Compacted {
        /// The requested revision.
        requested: i64,
        /// The oldest readable revision.
        oldest: Revision,
    },
    /// `requested` is newer than the latest revision.
    #[error("revision {requested} is in the future; the latest is {latest}")]
    Future {
        /// The requested revision.
        requested: i64,
        /// The latest revision.
        latest: Revision,
    },
    /// No lease has this id.
    #[error("lease {id:x} not found")]
    LeaseNotFound {
        /// The requested id.
        id: i64,
    },
    /// A lease has this id already.
    #[error("lease {id:x} already exists")]
    LeaseExists {
        /// The requested id.
        id: i64,
    },
    /// A time to live over 9,000,000,000 s.
    #[error("too large lease TTL: {ttl_s} s")]
    LeaseTtlTooLarge {
        /// The requested time, in seconds.
        ttl_s: i64,
    },
    /// The quota on live bytes is used up, or the NOSPACE alarm is raised. Deletes and compaction
    /// still work.
    #[error("database space exceeded")]
    NoSpace,
    /// The quota is full, and the Kubernetes objects under this prefix may not grow. Only
    /// admission returns it.
    #[error(
        "database space exceeded: the quota is full, so {0} may not grow. Delete some of these \
         objects, or raise --quota-backend-bytes. Other kinds, small updates and deletions still work"
    )]
    KindFull(alloc::string::String),
    /// What is left of the reserve beyond the quota is for more important writes. Only admission
    /// returns it.
    #[error(
        "database space exceeded: the quota and most of its reserve are used, and the rest is kept \
         for Leases and Nodes. Delete objects, or raise --quota-backend-bytes"
    )]
    ReserveFull,
    /// Users and roles would outgrow the memory of a voter. Only admission returns it.
    #[error(
        "database space exceeded: users and roles may not grow, because the memory of a member is \
         full. Delete users, roles, permissions or keys, or raise the memory limit of the members"
    )]
    AuthMemoryFull,
    /// The role has this many permissions already. Decided before the change is proposed.
    #[error("a role may have at most {0} permissions: revoke some, or add another role")]
    TooManyPermissions(usize),
    /// The same for the roles of a user.
    #[error("a user may have at most {0} roles: revoke some, or merge their permissions")]
    TooManyRoles(usize),
    /// The CORRUPT alarm is raised: writes to keys, compactions and new leases are refused.
    #[error("corrupt cluster")]
    Corrupt,
    /// No member has this id.
    #[error("member {id:x} not found")]
    MemberNotFound {
        /// The requested id.
        id: u64,
    },
    /// The member with this id was removed permanently.
    #[error("member {id:x} was removed")]
    MemberRemoved {
        /// The requested id.
        id: u64,
    },
    /// A member has this id already.
    #[error("member id exists")]
    MemberExists,
    /// A member has one of these peer URLs already.
    #[error("peer URL exists")]
    PeerUrlExists,
    /// The cluster has the maximum number of learners.
    #[error("too many learners")]
    TooManyLearners,
    /// The members would take more than this many bytes of memory. Only admission returns it.
    #[error(
        "the names and URLs of all members would exceed {0} bytes: use fewer or shorter URLs, or \
         remove members"
    )]
    MembersTooLarge(u64),
    /// This many alarms are raised already. Only admission returns it.
    #[error("{0} alarms are raised already: clear some with `quoratectl alarm disarm`")]
    TooManyAlarms(usize),
    /// The member is a voter already, or a replica.
    #[error("can only promote a learner")]
    NotLearner,
    /// The cluster needs at least one voter.
    #[error("the last voting member cannot be removed")]
    LastVoter,
    /// The member started with another data directory before.
    #[error("member previously used another data directory")]
    MemberOtherDirectory,
    /// The cluster has recorded a later start of this data directory, so it is a copy or was rolled
    /// back.
    #[error("member's data directory is older than the last one it used")]
    MemberOutdated,
    /// No member was started with `--join`.
    #[error("the cluster size is not set: start the members with --join first")]
    NoClusterSize,
    /// A server cannot join, because the cluster has reached its size.
    #[error("the cluster is full (size {0}) and has no member with this name")]
    ClusterFull(u32),
    /// A server cannot join, because a member of its name was removed.
    #[error("the member with this name was removed by an operator or a resize")]
    NameRemoved,
    /// The user lacks a permission, or a change of users and roles is invalid.
    #[error(transparent)]
    Auth(#[from] AuthRefusal),
    /// Refused because the cluster is a mirror, or is not.
    #[error(transparent)]
    Mirror(#[from] MirrorRefusal),
    /// Refused by the v2 tree.
    #[error(transparent)]
    Tree(#[from] TreeRefusal),
}
