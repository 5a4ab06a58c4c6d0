//! Converts the requests and responses of recipes to and from the store's types, and lets a
//! contender that has a store at hand join a long queue without searching it.

use crate::convert;
use bytes::Bytes;
use quorate_store::command::{self, RequestLimits};
use quorate_store::{KeyKind, KeyRange, Refusal, Reply, Revision, Store, TxnReply};

use crate::recipes::contender::{Contender, Next};
use crate::recipes::prefix_end;
use crate::recipes::txn::{Compare, Row, Txn, TxnResponse};

/// How many revisions before a contender's own are searched for its predecessor, in each attempt.
const SEARCHED_REVISIONS: [u64; 3] = [16, 256, 4_096];
/// The most changes that one attempt visits.
const MAX_SEARCHED_CHANGES: usize = 8_192;

impl Txn {
    /// Converts the request to a command.
    ///
    /// # Errors
    /// [`Refusal::EmptyKey`].
    pub fn command(&self) -> Result<command::Txn, Refusal> {
        convert::txn(self.into(), RequestLimits { max_txn_ops: usize::MAX })
    }
}

impl Contender {
    /// A replacement for [`Self::enter`], if `store` has more than `short_queue_keys` in the queue.
    ///
    /// It puts the key only if one of those still exists, so the contender cannot be the holder,
    /// and no member searches the queue. Otherwise it has no effect, and [`Self::next`] returns
    /// [`Self::enter`]. So `store` may be outdated. It does not test the right to read the queue.
    pub fn join(&self, store: &Store, short_queue_keys: usize) -> Option<Txn> {
        let other = store.scan(&below(&self.prefix), store.revision()).nth(short_queue_keys)?;
        let other_created = other.version.create().to_wire();
        let is_new = Compare::Created(self.key().clone(), 0);
        let is_behind = Compare::Created(Bytes::copy_from_slice(other.key), other_created);
        Some(Txn { when: vec![is_new, is_behind], ..Txn::always(self.put()) })
    }

    /// Finds the key to wait for in the history before the contender's own key, if the queue has
    /// more than `short_queue_keys`. This saves [`Self::check`], which visits every key. After
    /// `None`, send that.
    ///
    /// The result is always [`Next::Wait`] for an older key, so only a check grants the lock
    /// (RECIPE-1).
    pub fn find_predecessor(&self, store: &Store, short_queue_keys: usize) -> Option<Next> {
        let created = Revision::from_wire(self.created)?;
        let is_queued = store.live_version(self.key()).is_some_and(|key| key.create() == created);
        let mut queue = store.scan(&below(&self.prefix), store.revision());
        if !is_queued || queue.nth(short_queue_keys).is_none() {
            return None;
        }
        for revisions in SEARCHED_REVISIONS {
            let from = Revision::new(created.get().saturating_sub(revisions)).max(store.oldest());
            let changes = store.changes(from).take(MAX_SEARCHED_CHANGES);
            let mut predecessor = None;
            for change in changes.take_while(|change| change.revision < created) {
                if change.kind == KeyKind::Key
                    && change.key.starts_with(&self.prefix)
                    && let Some(version) = store.live_version(change.key)
                    && version.create() == change.revision
                {
                    predecessor = Some(change.key);
                }
            }
            if let Some(key) = predecessor {
                let from = store.revision().next().to_wire();
                return Some(Next::Wait { key: Bytes::copy_from_slice(key), from });
            }
        }
        None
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
