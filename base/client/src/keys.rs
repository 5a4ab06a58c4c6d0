//! The usual requests for keys, without protobuf messages.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, WatchCreateRequest, WatchResponse,
};
use quorate_proto::mvccpb::{self, event::EventType};
use quorate_proto::recipes::{Row, Txn, TxnResponse, prefix_end};

use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::watcher::Watcher;

/// A change of a key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Event {
    /// The key was written. [`Row::modified`] is the revision of the change.
    Put(Row),
    /// The key was deleted, or has expired.
    Delete {
        /// Its name.
        key: Bytes,
        /// The revision of the change.
        revision: i64,
    },
}

/// The changes of some keys, in order and without gaps, also when a member fails.
pub struct Events {
    watcher: Watcher,
    pending: VecDeque<Event>,
    /// Why the server has ended the watch.
    cancellation: Option<Error>,
}

/// Reads are linearizable. After the error of a write, check [`Error::may_be_executed`].
impl Client {
    /// Reads a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Row>, Error> {
        let response = self.read(RangeRequest::of(bytes(key))).await?;
        Ok(response.kvs.into_iter().next().map(Row::from))
    }

    /// Reads all keys with this prefix in one request. Also returns the revision of the store.
    pub async fn get_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<(Vec<Row>, i64), Error> {
        let (key, range_end) = prefix_range(prefix.as_ref());
        let request = RangeRequest { range_end, ..RangeRequest::of(key) };
        let response = self.read(request).await?;
        let revision = response.header.unwrap_or_default().revision;
        Ok((response.kvs.into_iter().map(Row::from).collect(), revision))
    }

    /// Writes a key, and returns the revision of the write.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.put_with_lease(bytes(key), bytes(value), 0).await
    }

    pub(crate) async fn put_with_lease(
        &self,
        key: Bytes,
        value: Bytes,
        lease: i64,
    ) -> Result<i64, Error> {
        let response = self.write(PutRequest::of(key, value, lease)).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let response = self.write(DeleteRangeRequest::of(bytes(key))).await?;
        Ok(response.deleted > 0)
    }

    /// Executes a transaction at most once.
    pub async fn txn(&self, txn: &Txn) -> Result<TxnResponse, Error> {
        Ok(self.write(TxnRequest::from(txn)).await?.into())
    }

    /// Executes a transaction that is harmless to execute twice, so it is retried like a read. The
    /// response is that of the last execution.
    pub async fn idempotent_txn(&self, txn: &Txn) -> Result<TxnResponse, Error> {
        Ok(self.read(TxnRequest::from(txn)).await?.into())
    }

    /// Watches a key from `revision` on. 0 means from the first call of [`Events::next`] on.
    pub fn watch(&self, key: impl AsRef<[u8]>, revision: i64) -> Events {
        Events::new(self, bytes(key), Bytes::new(), revision)
    }

    /// The same for all keys with this prefix.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>, revision: i64) -> Events {
        let (key, range_end) = prefix_range(prefix.as_ref());
        Events::new(self, key, range_end, revision)
    }
}

impl Events {
    fn new(client: &Client, key: Bytes, range_end: Bytes, start_revision: i64) -> Self {
        let mut watcher = Watcher::new(client);
        watcher.add(WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..WatchCreateRequest::default()
        });
        Self { watcher, pending: VecDeque::new(), cancellation: None }
    }

    /// Waits for the next change, also while no member is reachable. Cancel safe.
    ///
    /// # Errors
    /// With [`Reason::Compacted`] if changes are no longer in the history: read the keys again,
    /// and start a new watch. Otherwise as [`Watcher::next`].
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return Ok(event);
            }
            if let Some(error) = &self.cancellation {
                return Err(error.clone());
            }
            let response = self.watcher.next().await?;
            self.cancellation = response.canceled.then(|| cancellation(&response));
            self.pending.extend(response.events.into_iter().map(event));
        }
    }
}

fn event(event: mvccpb::Event) -> Event {
    let kind = event.r#type();
    let kv = event.kv.unwrap_or_default();
    match kind {
        EventType::Put => Event::Put(kv.into()),
        EventType::Delete => Event::Delete { key: kv.key, revision: kv.mod_revision },
    }
}

fn cancellation(response: &WatchResponse) -> Error {
    match response.compact_revision {
        0 => Error::of_cancel_reason(&response.cancel_reason),
        oldest => {
            let text =
                format!("changes before revision {oldest} were compacted: read the keys again");
            Error::new(ErrorKind::Refused, Some(Reason::Compacted), text)
        }
    }
}

pub(crate) fn bytes(data: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(data.as_ref())
}

fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    // No key is empty, and the server refuses an empty start.
    let start = if prefix.is_empty() { &[0] } else { prefix };
    (bytes(start), prefix_end(prefix))
}
