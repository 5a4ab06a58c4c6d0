//! Locks and elections: runs a [`Contender`], and tells the holder when it has lost the lock.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::recipes::{Compare, Contender, LockGrant, Next};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::session::{RETRY_PAUSE, Session, Task};
use crate::watcher::Watcher;

/// How often a holder reads its key while the server refuses to watch it.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A lock or a leadership that this client has won. It keeps its session alive.
///
/// Dropping it sends no request, because the work under the lock may still be running. The lock
/// then ends with its session: call [`Self::release`] to pass it on at once.
#[derive(Debug)]
#[must_use = "the lock is lost without its guard"]
pub struct LockGuard {
    session: Session,
    grant: LockGrant,
    is_deleted: watch::Sender<bool>,
    _key_watch: Task,
}

/// How a lock was lost.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Loss {
    /// The session has ended, or could not be renewed in time. In the second case, no other client
    /// gets the lock for another tenth of the TTL.
    Expired,
    /// The lock was released, or another client has deleted its key or revoked its lease. The next
    /// holder may be running already.
    Deleted,
}

impl Client {
    /// Waits for the lock with this name, in a session of its own. If this process fails, or drops
    /// the future or the guard, the next client gets the lock after `ttl`.
    ///
    /// # Errors
    /// As [`Session::acquire`].
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<LockGuard, Error> {
        let session = self.session(ttl).await?;
        let contender = Contender::lock(name.as_ref(), session.lease());
        session.acquire(contender).await
    }
}

impl Session {
    /// Waits until a contender with this session's lease has won its lock or election. As in etcd,
    /// the holder is the lease: a second call for the same name succeeds at once.
    ///
    /// # Errors
    /// [`ErrorKind::SessionExpired`], or the error of a request.
    ///
    /// An error, or dropping the future, ends the session and all its locks: the contender's key
    /// may be in the queue, where it would win without a guard. The key is deleted after the TTL,
    /// or by [`Self::close`]. Use a session for each lock that you may stop waiting for.
    pub async fn acquire(&self, contender: Contender) -> Result<LockGuard, Error> {
        let attempt = Attempt(Some(self));
        let lock = self.acquire_once(contender).await?;
        attempt.succeed();
        Ok(lock)
    }

    /// As [`Self::acquire`], but an error does not end the session: it runs `pause`, and tries
    /// again. That continues after [`Self::expired`], so wait for both.
    pub async fn acquire_with_retries(
        &self,
        contender: impl Fn() -> Contender,
        pause: impl AsyncFn(Error),
    ) -> LockGuard {
        let attempt = Attempt(Some(self));
        loop {
            match self.acquire_once(contender()).await {
                Ok(lock) => {
                    attempt.succeed();
                    return lock;
                }
                Err(error) => pause(error).await,
            }
        }
    }

    async fn acquire_once(&self, contender: Contender) -> Result<LockGuard, Error> {
        let grant = tokio::select! {
            grant = contend(&self.client, contender) => grant?,
            () = self.expired() => return Err(expired()),
        };
        if self.remaining().is_zero() {
            return Err(expired());
        }
        let is_deleted = watch::Sender::new(false);
        let key_watch = watch_key(self.client.clone(), grant.clone(), is_deleted.clone());
        Ok(LockGuard {
            session: self.clone(),
            grant,
            is_deleted,
            _key_watch: Task::spawn(key_watch),
        })
    }
}

impl LockGuard {
    /// The fencing token, which is greater than that of every earlier holder. Send it with each
    /// request to another system, which must refuse tokens below the greatest one it has seen.
    pub fn token(&self) -> i64 {
        self.grant.revision
    }

    /// The condition for a transaction that must take effect only while the lock is held.
    pub fn fence(&self) -> Compare {
        self.grant.guard()
    }

    /// The holder's key, and the requests about it.
    pub fn grant(&self) -> &LockGrant {
        &self.grant
    }

    /// Time for which the lock cannot expire, as [`Session::remaining`]; zero once it is lost.
    pub fn remaining(&self) -> Duration {
        if *self.is_deleted.borrow() {
            return Duration::ZERO;
        }
        self.session.remaining()
    }

    /// Whether time remains. It sends no request.
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Waits until the lock is lost, also if no member responds. Cancel safe.
    pub async fn lost(&self) -> Loss {
        let mut is_deleted = self.is_deleted.subscribe();
        tokio::select! {
            biased;
            _ = is_deleted.wait_for(|is_deleted| *is_deleted) => Loss::Deleted,
            () = self.session.expired() => Loss::Expired,
        }
    }

    /// Passes the lock to the next client. It never affects a holder in another session. Wait for
    /// it before this session acquires the same lock again.
    ///
    /// # Errors
    /// If the key may still exist. The lock counts as lost, and the call can be repeated.
    ///
    /// An error, or dropping the future, ends the session and all its locks: the request may still
    /// be executed, and would delete the key that the session's next [`Session::acquire`] reuses.
    pub async fn release(&self) -> Result<(), Error> {
        let attempt = Attempt(Some(&self.session));
        self.release_once().await?;
        attempt.succeed();
        Ok(())
    }

    /// As [`Self::release`], but an error does not end the session: it runs `pause`, and tries
    /// again. After one success, a late request finds no key with its token.
    pub async fn release_with_retries(&self, pause: impl AsyncFn(Error)) {
        let attempt = Attempt(Some(&self.session));
        while let Err(error) = self.release_once().await {
            pause(error).await;
        }
        attempt.succeed();
    }

    async fn release_once(&self) -> Result<(), Error> {
        self.is_deleted.send_replace(true);
        let release = self.grant.release();
        self.session.client.idempotent_txn(&release).await.map(drop)
    }
}

/// An attempt to acquire or release a lock. Unless it succeeds, it ends its session.
struct Attempt<'a>(Option<&'a Session>);

impl Attempt<'_> {
    fn succeed(mut self) {
        self.0 = None;
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.0 {
            session.abandon();
        }
    }
}

fn expired() -> Error {
    Error::new(ErrorKind::SessionExpired, None, "the lease expired while waiting")
}

async fn contend(client: &Client, mut contender: Contender) -> Result<LockGrant, Error> {
    let mut next = Next::Send(contender.enter());
    loop {
        next = match next {
            Next::Send(txn) => contender.next(&client.idempotent_txn(&txn).await?),
            Next::Wait { key, from } => {
                deleted(client, key, from).await?;
                Next::Send(contender.check())
            }
            Next::Acquired(grant) => return Ok(grant),
            Next::Lost => return Err(expired()),
        }
    }
}

/// Sets `is_deleted` when the key of `grant` is deleted.
pub(crate) async fn watch_key(client: Client, grant: LockGrant, is_deleted: watch::Sender<bool>) {
    loop {
        match client.idempotent_txn(&grant.check()).await {
            Ok(response) if !response.succeeded => break,
            Ok(response) => {
                let result = deleted(&client, grant.key.clone(), response.revision + 1).await;
                if result.is_err() {
                    sleep(POLL_INTERVAL).await;
                }
            }
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
    is_deleted.send_replace(true);
}

/// Waits until a key is deleted. May return early if the history is compacted.
async fn deleted(client: &Client, key: Bytes, from: i64) -> Result<(), Error> {
    let request = WatchCreateRequest {
        key,
        start_revision: from,
        filters: vec![FilterType::Noput.into()],
        ..WatchCreateRequest::default()
    };
    let response = Watcher::first(client, request).await?;
    // After a compaction, the caller must check whether the key still exists.
    if response.canceled && response.compact_revision == 0 {
        return Err(Error::of_cancel_reason(&response.cancel_reason));
    }
    Ok(())
}
