//! Conversions between protobuf messages and the types of the store (feature `store`).
//!
//! Requests become commands and reads, or are refused. Checks that need no state are made here, in
//! etcd's order where the order affects the answer. Keys and values are not copied: they are slices
//! of the receive buffer.
//!
//! Source: docs/spec/v3-api.md §2.2 to §2.5.

pub mod mirror;

use bytes::Bytes;
use quorate_store::auth::Access;
use quorate_store::command::{self, Blob, Op, Operand, Relation, RequestLimits, Sort};
use quorate_store::{Alarm, AlarmKind, KeyEnd, KeyRange, KeyValue, Refusal};

use crate::authpb::{Permission, permission::Type};
use crate::etcdserverpb::{
    AlarmMember, AlarmType, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};
use crate::mvccpb;

/// A key with its value.
pub fn key_value(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: Bytes::copy_from_slice(&kv.key),
        create_revision: kv.create.to_wire(),
        mod_revision: kv.modified.to_wire(),
        version: i64::try_from(kv.version).unwrap_or(i64::MAX),
        value: kv.value,
        lease: kv.lease,
    }
}

/// A range request.
///
/// # Errors
/// [`Refusal`] for an empty key or an unknown sort order or target.
pub fn range(request: RangeRequest) -> Result<command::Range, Refusal> {
    Ok(command::Range {
        range: KeyRange::from_wire(request.key, request.range_end)?,
        limit: request.limit,
        revision: request.revision,
        sort: Sort::from_wire(request.sort_order, request.sort_target)?,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod: request.min_mod_revision,
        max_mod: request.max_mod_revision,
        min_create: request.min_create_revision,
        max_create: request.max_create_revision,
    })
}

/// A put request.
///
/// # Errors
/// [`Refusal`] for an empty key, or a value or lease together with the flag that ignores it.
pub fn put(request: PutRequest) -> Result<command::Put, Refusal> {
    let put = command::Put {
        key: request.key,
        value: Blob::new(request.value),
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    };
    put.check()?;
    Ok(put)
}

/// A delete request.
///
/// # Errors
/// [`Refusal`] for an empty key.
pub fn delete(request: DeleteRangeRequest) -> Result<command::DeleteRange, Refusal> {
    let range = KeyRange::from_wire(request.key, request.range_end)?;
    Ok(command::DeleteRange { range, prev_kv: request.prev_kv })
}

/// A transaction with its nested transactions.
///
/// # Errors
/// [`Refusal`] for the first operation that is invalid, for more operations than `limits` allows,
/// and for two writes to one key.
pub fn txn(request: TxnRequest, limits: RequestLimits) -> Result<command::Txn, Refusal> {
    let txn = level(request, limits.max_txn_ops)?;
    txn.check(limits)?;
    Ok(txn)
}

/// Like [`txn`], but without limits, and a key may be written twice. The result is not a valid
/// command: it is for transactions that etcd has already accepted.
///
/// # Errors
/// [`Refusal`] for the first operation that is invalid.
pub fn unchecked_txn(request: TxnRequest) -> Result<command::Txn, Refusal> {
    level(request, usize::MAX)
}

/// One level of a txn: first its size, then its compares, then its operations.
fn level(request: TxnRequest, budget: usize) -> Result<command::Txn, Refusal> {
    let compare = request.compare;
    let success = request.success;
    let failure = request.failure;
    let widest = compare.len().max(success.len()).max(failure.len());
    let left = budget.checked_sub(widest).ok_or(Refusal::TooManyOps)?;
    let ops = |branch: Vec<RequestOp>| -> Result<Vec<Op>, Refusal> {
        branch.into_iter().map(|each| op(each, left)).collect()
    };
    let comparisons = compare.into_iter().map(comparison);
    Ok(command::Txn {
        compare: comparisons.collect::<Result<_, _>>()?,
        success: ops(success)?,
        failure: ops(failure)?,
        undo: None,
    })
}

fn op(request: RequestOp, budget: usize) -> Result<Op, Refusal> {
    Ok(match request.request.ok_or(Refusal::KeyNotFound)? {
        Request::RequestRange(request) => Op::Range(range(request)?),
        Request::RequestPut(request) => Op::Put(put(request)?),
        Request::RequestDeleteRange(request) => Op::DeleteRange(delete(request)?),
        Request::RequestTxn(request) => Op::Txn(Box::new(level(request, budget)?)),
    })
}

/// A comparison. As in etcd, an unknown target is equal to any value, and an unknown result always
/// holds.
fn comparison(request: Compare) -> Result<command::Compare, Refusal> {
    let result = CompareResult::try_from(request.result);
    let target = CompareTarget::try_from(request.target);
    let range = KeyRange::from_wire(request.key, request.range_end)?;
    // A missing key has version 0, and no key has a lower version.
    let (relation, operand) = match (result, target) {
        (Ok(result), Ok(target)) => (relation(result), operand(target, request.target_union)),
        // True for every key that exists, and false for a missing one.
        (Err(_), Ok(CompareTarget::Value)) => (Relation::Greater, Operand::Version(0)),
        (Err(_), _) | (Ok(CompareResult::Equal), Err(_)) => {
            (Relation::Greater, Operand::Version(-1))
        }
        (Ok(_), Err(_)) => (Relation::Less, Operand::Version(0)),
    };
    Ok(command::Compare { range, relation, operand })
}

fn relation(result: CompareResult) -> Relation {
    match result {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    }
}

/// The operand is 0 or the empty value if the union has a field that does not belong to the target.
fn operand(target: CompareTarget, union: Option<TargetUnion>) -> Operand {
    match (target, union) {
        (CompareTarget::Version, Some(TargetUnion::Version(version))) => Operand::Version(version),
        (CompareTarget::Version, _) => Operand::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(at))) => Operand::Create(at),
        (CompareTarget::Create, _) => Operand::Create(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(at))) => Operand::Mod(at),
        (CompareTarget::Mod, _) => Operand::Mod(0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Operand::Value(value),
        (CompareTarget::Value, _) => Operand::Value(Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => Operand::Lease(lease),
        (CompareTarget::Lease, _) => Operand::Lease(0),
    }
}

/// Converts an alarm to the message that is used on the wire and in etcd's database.
pub fn alarm(alarm: &Alarm) -> AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: alarm.member, alarm: kind.into() }
}

/// The kind of an alarm; `None` for `NONE` and for unknown numbers.
pub fn alarm_kind(number: i32) -> Option<AlarmKind> {
    match AlarmType::try_from(number) {
        Ok(AlarmType::Nospace) => Some(AlarmKind::NoSpace),
        Ok(AlarmType::Corrupt) => Some(AlarmKind::Corrupt),
        Ok(AlarmType::None) | Err(_) => None,
    }
}

/// Converts a permission of a role to the message that is used on the wire and in etcd's database.
pub fn permission(range: &KeyRange, access: Access) -> Permission {
    let perm_type = match (access.read, access.write) {
        (_, false) => Type::Read,
        (false, true) => Type::Write,
        (true, true) => Type::Readwrite,
    };
    Permission {
        perm_type: perm_type.into(),
        key: range.start.clone(),
        range_end: range_end(&range.end),
    }
}

/// The end of a range, as `range_end` of a message.
pub fn range_end(end: &KeyEnd) -> Bytes {
    match end {
        KeyEnd::Point => Bytes::new(),
        KeyEnd::Before(end) => end.clone(),
        KeyEnd::Open => Bytes::from_static(b"\0"),
    }
}

/// The inverse of [`permission`]; `None` for an unknown type, which permits nothing in etcd.
pub fn access(permission: Permission) -> Option<(KeyRange, Access)> {
    let (read, write) = match Type::try_from(permission.perm_type).ok()? {
        Type::Read => (true, false),
        Type::Write => (false, true),
        Type::Readwrite => (true, true),
    };
    let range = KeyRange::from_parts(permission.key, permission.range_end);
    Some((range, Access { read, write }))
}
