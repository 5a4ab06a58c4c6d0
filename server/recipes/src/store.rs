//! Converts the requests and responses of recipes to and from the store's types.

use bytes::Bytes;
use quorate_proto::convert;
use quorate_store::command::{self, RequestLimits};
use quorate_store::{KeyRange, KeyValue, Refusal, Reply, TxnReply};

use crate::prefix_end;
use crate::txn::{Row, Txn, TxnResponse};

impl Txn {
    /// Converts the request to a command.
    ///
    /// # Errors
    /// [`Refusal::EmptyKey`].
    pub fn command(&self) -> Result<command::Txn, Refusal> {
        convert::txn(self.into(), RequestLimits { max_txn_ops: usize::MAX })
    }
}

/// The range of all keys with this prefix.
pub fn below(prefix: &Bytes) -> KeyRange {
    // No key is empty, so a permission for all keys begins at "\0".
    let start = prefix.clone().max(Bytes::from_static(b"\0"));
    KeyRange::from_parts(start, prefix_end(prefix))
}

impl TxnResponse {
    /// Converts the store's reply at `revision`.
    pub fn new(revision: i64, reply: TxnReply) -> Self {
        let row = |reply| match reply {
            Reply::Range(range) => range.kvs.into_iter().next().map(Row::from),
            _ => None,
        };
        Self {
            revision,
            succeeded: reply.succeeded,
            rows: reply.responses.into_iter().map(|(_, r)| row(r)).collect(),
        }
    }
}

impl From<KeyValue> for Row {
    fn from(kv: KeyValue) -> Self {
        Self {
            key: Bytes::copy_from_slice(&kv.key),
            value: kv.value,
            created: kv.create.to_wire(),
            modified: kv.modified.to_wire(),
            version: i64::try_from(kv.version).unwrap_or(i64::MAX),
            lease: kv.lease,
        }
    }
}
