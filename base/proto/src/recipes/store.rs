//! Converts the requests and responses of recipes to and from the store's types.

use crate::convert;
use bytes::Bytes;
use quorate_store::command::{self, RequestLimits};
use quorate_store::{KeyRange, Refusal, Reply, TxnReply};

use crate::recipes::prefix_end;
use crate::recipes::txn::{Row, Txn, TxnResponse};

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
        let first = |reply| match reply {
            Reply::Range(range) => range.kvs.into_iter().next().map(convert::key_value),
            _ => None,
        };
        let rows = reply.responses.into_iter().map(|(_, response)| first(response).map(Row::from));
        Self { revision, succeeded: reply.succeeded, rows: rows.collect() }
    }
}
