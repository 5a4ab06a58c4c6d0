//! Encodes the store's replies as etcd's messages.
//!
//! Keys and values are copied once, from the store and the log to the message.
//!
//! Source: docs/spec/v3-api.md §2.1, for the fields of headers.

use quorate_proto::convert::key_value;
use quorate_proto::etcdserverpb as pb;
use quorate_store::{KeyValue, RangeReply, Reply, Revision, TxnReply};

/// Returns `header` with `revision`.
pub(crate) fn at(header: pb::ResponseHeader, revision: Revision) -> pb::ResponseHeader {
    pb::ResponseHeader { revision: revision.to_wire(), ..header }
}

pub(super) fn put(header: pb::ResponseHeader, prev: Option<KeyValue>) -> pb::PutResponse {
    pb::PutResponse { header: Some(header), prev_kv: prev.map(key_value) }
}

pub(super) fn deleted(
    header: pb::ResponseHeader,
    deleted: u64,
    prev: Vec<KeyValue>,
) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header: Some(header),
        deleted: count(deleted),
        prev_kvs: prev.into_iter().map(key_value).collect(),
    }
}

/// Encodes a txn response. The responses of its operations have headers with only a revision; those
/// of nested txns have empty headers.
pub(super) fn txn(header: pb::ResponseHeader, reply: TxnReply) -> pb::TxnResponse {
    let responses = reply.responses.into_iter().map(|(at, reply)| response_op(at, reply));
    pb::TxnResponse {
        header: Some(header),
        succeeded: reply.succeeded,
        responses: responses.collect(),
    }
}

fn response_op(at: Revision, reply: Reply) -> pb::ResponseOp {
    use pb::response_op::Response;
    let header = self::at(pb::ResponseHeader::default(), at);
    let response = match reply {
        Reply::Range(reply) => Some(Response::ResponseRange(range_reply(header, reply))),
        Reply::Put { prev } => Some(Response::ResponsePut(put(header, prev))),
        Reply::Deleted { count, prev } => {
            Some(Response::ResponseDeleteRange(deleted(header, count, prev)))
        }
        Reply::Txn(reply) => Some(Response::ResponseTxn(txn(Default::default(), reply))),
        Reply::Compacted
        | Reply::Alarm(_)
        | Reply::LeaseGranted { .. }
        | Reply::LeaseRevoked
        | Reply::LeaseRenewed { .. }
        | Reply::LeasesRenewed(_)
        | Reply::Tree(_)
        | Reply::Auth(_)
        | Reply::Done => None, // No operation of a txn has these replies.
    };
    pb::ResponseOp { response }
}

fn range_reply(header: pb::ResponseHeader, reply: RangeReply) -> pb::RangeResponse {
    pb::RangeResponse {
        header: Some(header),
        kvs: reply.kvs.into_iter().map(key_value).collect(),
        more: reply.more,
        count: count(reply.count),
    }
}

/// Converts a count to the protocol's `int64`.
pub fn count(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
