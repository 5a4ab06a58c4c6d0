//! Builds the usual requests. Set other fields with `Request { field, ..builder(…) }`.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, CompactionRequest, Compare,
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest,
};

/// A put without options.
pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest { key: copy(key), value: copy(value), ..PutRequest::default() }
}

/// A read of one key.
pub fn range(key: impl AsRef<[u8]>) -> RangeRequest {
    range_between(key, "")
}

/// A read of the keys from `key` up to `end`, which is excluded.
pub fn range_between(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: copy(key), range_end: copy(end), ..RangeRequest::default() }
}

/// A delete of one key.
pub fn delete(key: impl AsRef<[u8]>) -> DeleteRangeRequest {
    delete_between(key, "")
}

/// A delete of the keys from `key` up to `end`, which is excluded.
pub fn delete_between(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: copy(key), range_end: copy(end), prev_kv: false }
}

/// A transaction without conditions.
pub fn txn(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    let ops = ops.into_iter().map(|op| RequestOp { request: Some(op) });
    TxnRequest { success: ops.collect(), ..TxnRequest::default() }
}

/// A condition of a transaction on one key.
pub fn compare(key: impl AsRef<[u8]>, result: CompareResult, operand: TargetUnion) -> Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    let (result, target) = (result.into(), target.into());
    Compare { key: copy(key), result, target, target_union: Some(operand), ..Compare::default() }
}

/// A watcher of one key.
pub fn watcher(key: impl AsRef<[u8]>) -> WatchCreateRequest {
    watcher_between(key, "")
}

/// A watcher of the keys from `key` up to `end`, which is excluded.
pub fn watcher_between(key: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> WatchCreateRequest {
    WatchCreateRequest { key: copy(key), range_end: copy(end), ..WatchCreateRequest::default() }
}

/// Creates a watch.
pub fn watch(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// A compaction that is answered once the space is free.
pub fn compaction(revision: i64) -> CompactionRequest {
    CompactionRequest { revision, physical: true }
}

/// Adds a user with a password.
pub fn new_user(name: &str, password: &str) -> AuthUserAddRequest {
    AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() }
}

/// Changes the password of a user.
pub fn new_password(name: &str, password: &str) -> AuthUserChangePasswordRequest {
    let (name, password) = (name.into(), password.into());
    AuthUserChangePasswordRequest { name, password, ..Default::default() }
}

/// A request by the user with this token; an anonymous one if it is empty.
pub fn by<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().expect("a token is text"));
    }
    request
}

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}
