//! A lease that a task keeps alive. [`Countdown`] decides when to renew it, and when to give up.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream;
use quorate_os::uptime;
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::client::Client;
use crate::countdown::Countdown;
use crate::error::Error;
use crate::keys::bytes;

/// Pause after a failed request of a background task.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Timers stop while the machine sleeps, so the clock is read at least this often.
const CLOCK_INTERVAL: Duration = Duration::from_millis(500);

/// A lease that is renewed in the background. Its keys and locks are deleted when it ends.
///
/// Clones share the lease. When the last one is dropped, the lease expires after its TTL.
#[derive(Clone, Debug)]
pub struct Session {
    pub(crate) client: Client,
    lease: i64,
    ttl: Duration,
    /// Read the clock only while this is locked. Otherwise a renewal could resume a countdown
    /// whose end another thread has seen.
    countdown: watch::Sender<Countdown>,
    renewal: Arc<Task>,
}

/// A background task that ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Task(AbortHandle);

impl Task {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(quorate_net::task::spawn(work).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Client {
    /// Opens a session. `ttl` is rounded up to seconds, and the server may grant a longer one.
    pub async fn session(&self, ttl: Duration) -> Result<Session, Error> {
        let ttl = i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX);
        let sent_at = uptime();
        let response = self.write(LeaseGrantRequest { ttl, id: 0 }).await?;
        let lease = response.id;
        let ttl = Duration::from_secs(response.ttl.unsigned_abs());
        let countdown = watch::Sender::new(Countdown::new(ttl, sent_at));
        let renewal = Task::spawn(renew(self.clone(), lease, countdown.clone()));
        Ok(Session { client: self.clone(), lease, ttl, countdown, renewal: Arc::new(renewal) })
    }

    /// Renews any lease once. A TTL of 0 in the response means that the lease does not exist.
    pub async fn keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        self.keep_alive_boxed(id).await
    }

    /// Boxed, so that other crates do not compile tonic's client again.
    fn keep_alive_boxed(&self, id: i64) -> BoxFuture<'_, Result<LeaseKeepAliveResponse, Error>> {
        let rpc = move |connection| async move {
            let requests = stream::iter([LeaseKeepAliveRequest { id }]);
            let responses = LeaseClient::new(connection).lease_keep_alive(requests).await?;
            let response = responses.into_inner().message().await?;
            let response =
                response.ok_or_else(|| Status::unavailable("the server closed the stream"))?;
            Ok(tonic::Response::new(response))
        };
        Box::pin(self.call(rpc, true))
    }
}

impl Session {
    /// The lease's id.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Writes a key that is deleted when the session ends, and returns the revision of the write.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.client.put_with_lease(bytes(key), bytes(value), self.lease).await
    }

    /// Time for which the lease cannot expire, minus a reserve of a tenth of the TTL. It needs no
    /// server, and includes time in which the machine has slept. Once it is zero, it stays zero.
    pub fn remaining(&self) -> Duration {
        self.countdown.borrow().remaining(uptime())
    }

    /// Waits until [`Self::remaining`] is zero. Cancel safe.
    pub async fn expired(&self) {
        wait(&self.countdown, Countdown::remaining).await;
    }

    /// Lets the lease expire after its TTL.
    pub fn stop_renewing(&self) {
        self.renewal.0.abort();
    }

    /// Ends the session for all its clones and guards, without a request.
    pub(crate) fn abandon(&self) {
        self.stop_renewing();
        self.countdown.send_modify(Countdown::end);
    }

    /// Revokes the lease, which deletes its keys and releases its locks.
    ///
    /// # Errors
    /// If the lease may still exist. It then expires after its TTL.
    pub async fn close(self) -> Result<(), Error> {
        self.abandon();
        match self.client.read(LeaseRevokeRequest { id: self.lease }).await {
            Err(error) if error.reason != Some(Reason::LeaseNotFound) => {
                let text =
                    format!("cannot release the lock: {error}; it expires in {:?}", self.ttl);
                Err(Error::new(error.kind, None, text))
            }
            _ => Ok(()),
        }
    }
}

/// Renews a lease until its countdown ends.
async fn renew(client: Client, lease: i64, countdown: watch::Sender<Countdown>) {
    loop {
        wait(&countdown, Countdown::until_renewal).await;
        let sent_at = uptime();
        let limit = countdown.borrow().renewal_timeout(sent_at);
        if limit.is_zero() {
            return;
        }
        // A timeout also selects the next endpoint.
        let client = client.with_timeout(limit.min(client.timeout));
        match client.keep_alive(lease).await {
            Ok(response) if response.ttl <= 0 => countdown.send_modify(Countdown::end),
            Ok(_) => countdown.send_modify(|countdown| countdown.renew(sent_at, uptime())),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

/// Waits until `time_left` is zero.
async fn wait(
    countdown: &watch::Sender<Countdown>,
    time_left: fn(&Countdown, Duration) -> Duration,
) {
    let mut changes = countdown.subscribe();
    loop {
        let pause = time_left(&changes.borrow_and_update(), uptime());
        if pause.is_zero() {
            return;
        }
        let _ = timeout(pause.min(CLOCK_INTERVAL), changes.changed()).await;
    }
}
