//! Converts the requests and responses of recipes to and from etcd's v3 API.

use crate::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::response_op::Response;
use crate::etcdserverpb::{
    self as pb, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use crate::mvccpb::KeyValue;
use bytes::Bytes;

use crate::recipes::prefix_end;
use crate::recipes::txn::{Compare, Op, Row, Txn, TxnResponse};

impl From<&Txn> for TxnRequest {
    fn from(txn: &Txn) -> Self {
        let ops = |ops: &[Op]| ops.iter().map(operation).collect();
        Self {
            compare: txn.when.iter().map(compare).collect(),
            success: ops(&txn.then),
            failure: ops(&txn.otherwise),
        }
    }
}

impl From<pb::TxnResponse> for TxnResponse {
    fn from(response: pb::TxnResponse) -> Self {
        let row = |response: Option<Response>| match response {
            Some(Response::ResponseRange(range)) => range.kvs.into_iter().next().map(Row::from),
            _ => None,
        };
        let rows = response.responses.into_iter().map(|op| row(op.response));
        Self {
            revision: response.header.map_or(0, |header| header.revision),
            succeeded: response.succeeded,
            rows: rows.collect(),
        }
    }
}

impl From<KeyValue> for Row {
    fn from(kv: KeyValue) -> Self {
        Self {
            key: kv.key,
            value: kv.value,
            created: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }
}

fn compare(compare: &Compare) -> pb::Compare {
    let (key, target, value) = match compare {
        Compare::Created(key, revision) => {
            (key, CompareTarget::Create, TargetUnion::CreateRevision(*revision))
        }
        Compare::Modified(key, revision) => {
            (key, CompareTarget::Mod, TargetUnion::ModRevision(*revision))
        }
    };
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        target_union: Some(value),
        range_end: Bytes::new(),
    }
}

fn operation(op: &Op) -> RequestOp {
    let first = |prefix: &Bytes, order: SortOrder, max_create_revision| {
        Request::RequestRange(RangeRequest {
            key: prefix.clone(),
            range_end: prefix_end(prefix),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            max_create_revision,
            ..RangeRequest::default()
        })
    };
    let request = match op {
        Op::Put { key, value, lease } => {
            Request::RequestPut(PutRequest::of(key.clone(), value.clone(), *lease))
        }
        Op::Delete(key) => Request::RequestDeleteRange(DeleteRangeRequest::of(key.clone())),
        Op::DeleteBehind { key, prefix, before } => {
            // A comparison of a range holds if it holds for all keys.
            let none_is_older = pb::Compare {
                result: CompareResult::Greater.into(),
                range_end: prefix_end(prefix),
                ..compare(&Compare::Created(prefix.clone(), before - 1))
            };
            Request::RequestTxn(TxnRequest {
                compare: vec![none_is_older],
                success: Vec::new(),
                failure: vec![operation(&Op::Delete(key.clone()))],
            })
        }
        Op::Get(key) => Request::RequestRange(RangeRequest::of(key.clone())),
        Op::Oldest(prefix) => first(prefix, SortOrder::Ascend, 0),
        Op::Newest { prefix, before } => first(prefix, SortOrder::Descend, before - 1),
    };
    RequestOp { request: Some(request) }
}
