//! Commands: the content of log entries.
//!
//! Every [`Command`] in the log is valid: [`Operation::check`] is called where requests enter. The
//! layout of the envelope (format, request id, cluster time, wall clock) never changes: see
//! docs/formats/command.md.

mod blob;
mod check;
mod growth;
pub mod mirror;
pub mod tree;
mod values;
mod wire;
mod writes;

pub use crate::format::{
    CONVERTED_FORMAT, END_MARKER_FORMAT, FIRST_FORMAT, FORMAT, GUEST_FORMAT, LOGOUT_FORMAT,
    RENEWAL_FORMAT, TOKEN_HASH_FORMAT, UNDO_ID_FORMAT,
};
pub use crate::request_id::RequestId;
pub use blob::Blob;
pub use check::RequestLimits;
pub use values::CarriedValue;
pub use wire::{DecodeError, Proposal};

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

use crate::{
    Alarm, AlarmBy, ClusterTime, KeyRange, MemberChange, Requester, Revision, UnixMs, auth,
};

/// A command in the log.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    /// The format whose rules apply to it, up to [`FORMAT`].
    pub format: u8,
    /// The request's id.
    pub id: RequestId,
    /// Cluster time, set by the leader when it appended the entry.
    pub time: ClusterTime,
    /// The proposing member's wall clock.
    pub wall: UnixMs,
    /// Who sent the request.
    pub requester: Requester,
    /// The operation.
    pub operation: Operation,
}

/// The operation of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Operation {
    /// v3 Put.
    Put(Put),
    /// v3 DeleteRange.
    DeleteRange(DeleteRange),
    /// v3 Txn.
    Txn(Box<Txn>),
    /// v3 Compact: discard history before `revision`.
    Compact {
        /// The oldest revision to keep.
        revision: i64,
    },
    /// v3 LeaseGrant, with the final id and a ttl that is not below the minimum.
    LeaseGrant {
        /// Not zero.
        id: i64,
        /// In seconds.
        ttl_s: i64,
    },
    /// v3 LeaseRevoke, or the expiry of a lease.
    LeaseRevoke {
        /// The lease.
        id: i64,
    },
    /// v3 LeaseKeepAlive of a lease whose end is logged. Removes that end.
    LeaseRenew {
        /// The lease.
        id: i64,
    },
    /// [`Self::LeaseRenew`] of several leases. Those that do not exist are skipped.
    LeaseRenewBatch {
        /// The leases.
        ids: Vec<i64>,
    },
    /// Logs when leases end that were not renewed recently, so that the next leader knows it.
    LeaseEnds {
        /// For each lease its id, and the cluster time at which it ends unless it is renewed.
        leases: Vec<(i64, ClusterTime)>,
    },
    /// v3 Alarm: raises or clears one.
    Alarm {
        /// The alarm.
        alarm: Alarm,
        /// Raise it; otherwise clear it.
        raise: bool,
        /// Who raises or clears it.
        by: AlarmBy,
    },
    /// A write to the v2 tree.
    Tree(tree::Request),
    /// Expire the v2 nodes that are due at this entry's cluster time.
    Expire,
    /// Changes nothing. While a deadline or lease exists, it is proposed regularly to log the
    /// cluster time.
    Tick,
    /// A membership change.
    Member {
        /// The member to change.
        id: u64,
        /// The change.
        change: MemberChange,
    },
    /// Changes users and roles, or logs a user in.
    Auth(auth::Change),
    /// Repeats what another cluster did.
    Mirror(mirror::Change),
    /// The operator's consent to [`FORMAT`]. It changes nothing in the store, but this command and
    /// all later ones have that format.
    UpgradeFormat,
}

/// Writes one key.
///
/// Source: etcd API v3, `PutRequest`.
#[derive(Clone, Debug, PartialEq)]
pub struct Put {
    /// Not empty.
    pub key: Bytes,
    /// Empty with `ignore_value`.
    pub value: Blob,
    /// The lease to attach, 0 for none.
    pub lease: i64,
    /// Return the previous version.
    pub prev_kv: bool,
    /// Keep the current value.
    pub ignore_value: bool,
    /// Keep the current lease or deadline.
    pub ignore_lease: bool,
}

/// Deletes a range of keys.
///
/// Source: etcd API v3, `DeleteRangeRequest`.
#[derive(Clone, Debug, PartialEq)]
pub struct DeleteRange {
    /// The keys to delete.
    pub range: KeyRange,
    /// Return the deleted versions.
    pub prev_kv: bool,
}

/// Evaluates comparisons, then runs one of two lists of operations. All its writes have the same
/// revision.
///
/// Source: etcd API v3, `TxnRequest`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Txn {
    /// All must hold for `success`.
    pub compare: Vec<Compare>,
    /// Run if all comparisons hold.
    pub success: Vec<Op>,
    /// Run otherwise.
    pub failure: Vec<Op>,
    /// Set if a member has built it for an undo. Ignored in a nested txn.
    pub undo: Option<UndoMark>,
}

/// Says that a txn is a part of an undo, or of a bulk write from the console.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct UndoMark {
    /// The state that the keys get.
    pub target: UndoTarget,
    /// The revision of the preview. All txns of an operation have the same one.
    pub shown: Revision,
    /// Distinguishes the operations that have the same `shown`. 0 before [`UNDO_ID_FORMAT`].
    pub operation_id: u32,
    /// The txn writes one key on behalf of v2: see [`V2Event::by_v2`](crate::V2Event::by_v2).
    pub is_for_v2: bool,
}

/// The state that an undo gives its keys.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum UndoTarget {
    /// The state before this revision.
    Before(Revision),
    /// The state at this revision.
    At(Revision),
    /// Imported values, or deletion.
    Bulk,
}

/// One operation of a txn.
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// A read.
    Range(Range),
    /// A write.
    Put(Put),
    /// A delete.
    DeleteRange(DeleteRange),
    /// A nested txn.
    Txn(Box<Txn>),
}

/// One comparison of a txn.
///
/// Source: etcd API v3, `Compare`.
#[derive(Clone, Debug, PartialEq)]
pub struct Compare {
    /// The keys to compare. The comparison must hold for all of them.
    pub range: KeyRange,
    /// The relation to test.
    pub relation: Relation,
    /// The field and its operand.
    pub operand: Operand,
}

/// The relation of a key's field to the operand.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Relation {
    /// =
    Equal,
    /// >
    Greater,
    /// <
    Less,
    /// !=
    NotEqual,
}

/// The field to compare, and the operand.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Operand {
    /// The version counter.
    Version(i64),
    /// The create revision.
    Create(i64),
    /// The mod revision.
    Mod(i64),
    /// The value.
    Value(Bytes),
    /// The lease.
    Lease(i64),
}

/// Reads a range of keys.
///
/// Source: etcd API v3, `RangeRequest`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Range {
    /// The keys to read.
    pub range: KeyRange,
    /// Maximum number of keys; 0 or less for no limit.
    pub limit: i64,
    /// Revision to read at; 0 or less for the latest.
    pub revision: i64,
    /// Order of the result.
    pub sort: Sort,
    /// Omit the values.
    pub keys_only: bool,
    /// Return only the count.
    pub count_only: bool,
    /// Minimum mod revision, inclusive; 0 for none.
    pub min_mod: i64,
    /// Maximum mod revision, inclusive; 0 for none.
    pub max_mod: i64,
    /// Minimum create revision, inclusive; 0 for none.
    pub min_create: i64,
    /// Maximum create revision, inclusive; 0 for none.
    pub max_create: i64,
}

impl Range {
    /// Reads all of `range` at the latest revision, in key order.
    pub fn all(range: KeyRange) -> Self {
        Self { range, ..Self::default() }
    }
}

/// The order of a range's result.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Sort {
    /// The field to sort by. Ties are in key order.
    pub target: SortTarget,
    /// Largest first.
    pub descending: bool,
}

impl Sort {
    /// Converts the wire's enums. Order 0, "none", is ascending.
    ///
    /// # Errors
    /// [`crate::Refusal::InvalidSort`] for unknown numbers.
    pub fn from_wire(order: i32, target: i32) -> Result<Self, crate::Refusal> {
        let descending = match order {
            0 | 1 => false,
            2 => true,
            _ => return Err(crate::Refusal::InvalidSort),
        };
        let target = SortTarget::from_number(target).ok_or(crate::Refusal::InvalidSort)?;
        Ok(Self { target, descending })
    }
}

/// The field by which a range's result is sorted.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version counter.
    Version,
    /// The create revision.
    Create,
    /// The mod revision.
    Mod,
    /// The value's bytes.
    Value,
}

impl SortTarget {
    fn from_number(number: i32) -> Option<Self> {
        use SortTarget::{Create, Key, Mod, Value, Version};
        let all = [Key, Version, Create, Mod, Value];
        all.into_iter().find(|target| *target as i32 == number)
    }
}
