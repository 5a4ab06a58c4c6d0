//! Requests of the v3 API, over gRPC.
//!
//! Errors that mean that nothing was done: docs/spec/v3-api.md §2.14.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use quorate_model::Name;
use quorate_model::history::{Nodes, Observation, ObservedNode, Outcome, Request};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    self, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest, request_op,
    response_op,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::command::{
    Compare, DeleteRange, Op, Operand, Operation, Put, Range, Relation, Txn,
};
use quorate_store::{KeyEnd, KeyRange};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::shared::REQUEST_TIMEOUT;
use crate::grpc;

/// One client of one member.
pub(super) struct V3 {
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
}

impl V3 {
    pub(super) fn new(port: u16) -> Result<Self> {
        Ok(Self { kv: grpc::kv(port)?, lease: LeaseClient::new(grpc::channel(port)?) })
    }

    /// Sends a request and reads its response.
    pub(super) async fn call(&mut self, request: &Request) -> Result<Outcome> {
        let response = match tokio::time::timeout(REQUEST_TIMEOUT, self.perform(request)).await {
            Ok(response) => response,
            Err(error) => return Ok(Outcome::Unknown(format!("no answer: {error}"))),
        };
        match response {
            Ok(response) => Ok(Outcome::Ok(response)),
            Err(status) => failure(&status).with_context(|| format!("{request:?}: {status:?}")),
        }
    }

    async fn perform(&mut self, request: &Request) -> Result<Observation, Status> {
        let operation = match request {
            Request::Command(operation) => operation,
            Request::Range { range, is_local } => {
                let request = RangeRequest { serializable: *is_local, ..range_request(range) };
                let response = self.kv.range(request).await?.into_inner();
                return Ok(done(response.header.as_ref(), observed(&response.kvs)));
            }
            Request::KeepAlive { lease, .. } => return self.keep_alive(*lease).await,
            Request::List { .. } => unreachable!("a request of v2"),
        };
        Ok(match operation {
            Operation::Put(put) => {
                let response = self.kv.put(put_request(put)).await?.into_inner();
                done(response.header.as_ref(), observed(&response.prev_kv))
            }
            Operation::DeleteRange(delete) => {
                let response = self.kv.delete_range(delete_request(delete)).await?;
                let response = response.into_inner();
                done(response.header.as_ref(), observed(&response.prev_kvs))
            }
            Operation::Txn(txn) => {
                let response = self.kv.txn(txn_request(txn)).await?.into_inner();
                Observation {
                    succeeded: response.succeeded,
                    results: response.responses.iter().map(result).collect(),
                    ..done(response.header.as_ref(), Nodes::new())
                }
            }
            Operation::LeaseGrant { id, ttl_s } => {
                let request = LeaseGrantRequest { id: *id, ttl: *ttl_s };
                let response = self.lease.lease_grant(request).await?.into_inner();
                done(response.header.as_ref(), Nodes::new())
            }
            Operation::LeaseRevoke { id } => {
                let request = LeaseRevokeRequest { id: *id };
                let response = self.lease.lease_revoke(request).await?.into_inner();
                done(response.header.as_ref(), Nodes::new())
            }
            other => unreachable!("no client sends {other:?}"),
        })
    }

    async fn keep_alive(&mut self, lease: i64) -> Result<Observation, Status> {
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id: lease }]);
        let mut responses = self.lease.lease_keep_alive(requests).await?.into_inner();
        match responses.message().await? {
            Some(response) if response.ttl > 0 => Ok(done(response.header.as_ref(), Nodes::new())),
            Some(_) => Err(Status::not_found("etcdserver: requested lease not found")),
            None => Err(Status::unavailable("the stream ended")),
        }
    }
}

fn done(header: Option<&ResponseHeader>, nodes: Nodes) -> Observation {
    Observation {
        revision: header.map_or(0, |header| header.revision.cast_unsigned()),
        succeeded: true,
        results: vec![nodes],
    }
}

fn put_request(put: &Put) -> PutRequest {
    PutRequest {
        key: put.key.clone(),
        value: put.value.bytes.clone(),
        lease: put.lease,
        prev_kv: put.prev_kv,
        ..PutRequest::default()
    }
}

fn delete_request(delete: &DeleteRange) -> DeleteRangeRequest {
    let (key, range_end) = range_of(&delete.range);
    DeleteRangeRequest { key, range_end, prev_kv: delete.prev_kv }
}

fn range_request(range: &Range) -> RangeRequest {
    let (key, range_end) = range_of(&range.range);
    RangeRequest { key, range_end, revision: range.revision, ..RangeRequest::default() }
}

fn range_of(range: &KeyRange) -> (Bytes, Bytes) {
    let end = match &range.end {
        KeyEnd::Point => Bytes::new(),
        KeyEnd::Before(end) => end.clone(),
        KeyEnd::Open => Bytes::from_static(b"\0"),
    };
    (range.start.clone(), end)
}

fn txn_request(txn: &Txn) -> TxnRequest {
    let branch = |ops: &[Op]| {
        let ops = ops.iter().map(|op| match op {
            Op::Range(range) => request_op::Request::RequestRange(range_request(range)),
            Op::Put(put) => request_op::Request::RequestPut(put_request(put)),
            Op::DeleteRange(delete) => {
                request_op::Request::RequestDeleteRange(delete_request(delete))
            }
            Op::Txn(txn) => request_op::Request::RequestTxn(txn_request(txn)),
        });
        ops.map(|op| RequestOp { request: Some(op) }).collect()
    };
    TxnRequest {
        compare: txn.compare.iter().map(compare).collect(),
        success: branch(&txn.success),
        failure: branch(&txn.failure),
    }
}

fn compare(compare: &Compare) -> etcdserverpb::Compare {
    let (target, union) = match &compare.operand {
        Operand::Version(version) => (CompareTarget::Version, TargetUnion::Version(*version)),
        Operand::Mod(revision) => (CompareTarget::Mod, TargetUnion::ModRevision(*revision)),
        Operand::Value(value) => (CompareTarget::Value, TargetUnion::Value(value.clone())),
        other => unreachable!("no client compares {other:?}"),
    };
    assert_eq!(compare.relation, Relation::Equal, "no client draws others");
    let (key, range_end) = range_of(&compare.range);
    etcdserverpb::Compare {
        key,
        range_end,
        result: CompareResult::Equal.into(),
        target: target.into(),
        target_union: Some(union),
    }
}

/// The keys in an operation's result.
fn result(op: &ResponseOp) -> Nodes {
    match &op.response {
        Some(response_op::Response::ResponseRange(response)) => observed(&response.kvs),
        Some(response_op::Response::ResponsePut(response)) => observed(&response.prev_kv),
        Some(response_op::Response::ResponseDeleteRange(response)) => observed(&response.prev_kvs),
        Some(response_op::Response::ResponseTxn(_)) | None => Nodes::new(),
    }
}

fn observed<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>) -> Nodes {
    kvs.into_iter().map(node).collect()
}

/// Converts a key of a response or an event.
pub(super) fn node(kv: &KeyValue) -> (Name, ObservedNode) {
    let observed = ObservedNode {
        value: Some(kv.value.clone()),
        created: kv.create_revision.cast_unsigned(),
        modified: kv.mod_revision.cast_unsigned(),
        version: Some(kv.version.cast_unsigned()),
        lease: Some(kv.lease),
    };
    (kv.key.to_vec(), observed)
}

/// Whether a failed request may have been executed.
///
/// # Errors
/// If a correct member never returns this error.
fn failure(status: &Status) -> Result<Outcome> {
    let text = status.message().to_owned();
    let refused = format!("{status:?}").contains("ConnectionRefused");
    let is_not_done = matches!(
        status.message(),
        "etcdserver: no leader"
            | "etcdserver: too many requests"
            | "etcdserver: requested lease not found"
            | "there is no connection available"
    );
    Ok(match status.code() {
        _ if refused || is_not_done => Outcome::NotDone(text),
        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => {
            Outcome::Unknown(text)
        }
        // The connection broke during the response.
        Code::Internal if text.contains("h2") => Outcome::Unknown(text),
        // A lagging member does not have the revision yet.
        Code::OutOfRange if text.contains("future revision") => Outcome::NotDone(text),
        _ => bail!("no answer of a member"),
    })
}
