//! Finds the leader of an election, for clients that do not contend.

use bytes::Bytes;

use crate::recipes::txn::{Op, Row, Txn, TxnResponse};

/// The current leader, and what to watch for changes.
#[derive(Debug, Eq, PartialEq)]
pub enum LeaderStatus {
    /// There is a leader. Watch its key: a PUT event contains the newly proclaimed value. After any
    /// other event, send [`leader`] again.
    Leader {
        /// The leader's key, whose value is what it proclaimed.
        row: Row,
        /// The first revision to watch.
        from: i64,
    },
    /// There is no leader. Watch all keys with this prefix, and send [`leader`] again after the
    /// first PUT event.
    NoLeader {
        /// The prefix of the contenders' keys.
        prefix: Bytes,
        /// The first revision to watch.
        from: i64,
    },
}

/// The request for the current leader. Pass the response to [`LeaderStatus::new`].
pub fn leader(name: &[u8]) -> Txn {
    Txn::always(Op::Oldest(prefix(name)))
}

impl LeaderStatus {
    /// Converts the response to [`leader`].
    pub fn new(name: &[u8], response: &TxnResponse) -> Self {
        let from = response.revision + 1;
        match response.rows.first() {
            Some(Some(row)) => Self::Leader { row: row.clone(), from },
            _ => Self::NoLeader { prefix: prefix(name), from },
        }
    }
}

fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}
