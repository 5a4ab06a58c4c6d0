use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinSet;

use crate::eviction::{self, Candidate};
use crate::guard;
use crate::limits::Role;
use crate::listener::Listener;
use crate::open::{CONNECTION, OpenConnection, OpenConnections};
use crate::port::{Handler, Port, shutdown};
use crate::threads::ClientThreads;
use crate::tls::{Accepted, HandshakeError, Stream, detect_scheme};
use crate::turns::{Waiter, turn_of};
use crate::{Scheme, connection};

/// How long to wait after a connection could not be accepted.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often the same warning about the handshakes of one address is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long to wait for room before connections are evicted again.
const EVICTION_INTERVAL: Duration = Duration::from_millis(50);

/// Serves the connections of a listener on `threads` until the server stops, then waits until the
/// open connections end.
pub async fn accept<H: Handler>(
    listener: Listener,
    port: Arc<Port<H>>,
    threads: Arc<ClientThreads>,
    mut stopping: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown(&mut stopping) => break,
            // Reap finished tasks, or the set would grow with every connection.
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // The process has probably run out of file descriptors. Open connections are still
                // served.
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        // A free permit wins. Otherwise `make_room` evicts connections until one is released.
        let permit = tokio::select! {
            biased;
            permit = port.permits.clone().acquire_owned() => permit.expect("it is never closed"),
            () = shutdown(&mut stopping) => break,
            never = port.make_room(&listener) => match never {},
        };
        let served = port.clone();
        let scheme = listener.scheme();
        let stopping = stopping.clone();
        let pool = port.counters.memory.clone();
        let connection = port.connections.add(from, listener.is_loopback, pool);
        // The task owns this guard, so the slot is released even if the task is aborted.
        let open = Registered {
            connection: connection.clone(),
            connections: port.connections.clone(),
            permit: Arc::new(permit),
        };
        let serve = async move |stream| {
            if served.role == Role::Client {
                guard::wait_for_closing(&served.counters).await;
            }
            served.open(stream, &open, scheme, stopping).await;
        };
        match threads.spawn(&mut connections, stream, serve) {
            Ok(task) => _ = connection.task.set(task),
            Err(error) => tracing::warn!(%error, "could not serve a connection"),
        }
    }
    // Close the socket first, so that new clients fail over instead of waiting in the backlog.
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// A connection that counts for its port until this is dropped.
struct Registered {
    connection: Arc<OpenConnection>,
    connections: Arc<OpenConnections>,
    /// Shared with the thread for handshakes, which may close the socket later.
    permit: Arc<OwnedSemaphorePermit>,
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.connections.remove(self.connection.id);
    }
}

impl<H: Handler> Port<H> {
    /// Closes the connections that [`eviction`] chooses, until this future is dropped.
    async fn make_room(&self, listener: &Listener) -> ! {
        let min_age = match self.role {
            Role::Client => eviction::min_age(listener.backlog_len()),
            // A minimum age would keep members and scrapers waiting behind a flood.
            Role::Peer | Role::Metrics => Duration::ZERO,
        };
        loop {
            let connections = self.connections.clone();
            // Not on this thread, which also runs Raft: there may be a million connections.
            let choosing = crate::task::spawn_blocking(move || {
                let all = connections.all();
                let candidates: Vec<_> = all.iter().map(|open| Candidate::of(open)).collect();
                let chosen = eviction::choose(&candidates, min_age, Instant::now());
                chosen.into_iter().map(|index| all[index].clone()).collect()
            });
            let chosen: Vec<Arc<OpenConnection>> = choosing.await.unwrap_or_default();
            chosen.iter().for_each(|open| match self.role {
                Role::Client => self.counters.evict(open, "open file"),
                Role::Peer | Role::Metrics => open.abort(),
            });
            // If the first choices were too young, they will soon be old enough.
            let pause = if chosen.is_empty() { min_age / 5 } else { EVICTION_INTERVAL };
            tokio::time::sleep(pause).await;
        }
    }

    /// Performs the TLS handshake if the scheme requires one, and serves the connection.
    async fn open(
        self: Arc<Self>,
        stream: TcpStream,
        registered: &Registered,
        scheme: Option<Scheme>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let open = &registered.connection;
        // Ignore a failure: it only makes the connection slower.
        let _ = stream.set_nodelay(true);
        // With a join secret, a peer's cleartext URL also accepts TLS, but only by the secret.
        let is_secret_only = self.role == Role::Peer
            && self.tls.has_secret()
            && scheme.is_some_and(|scheme| !scheme.is_secure());
        let scheme = match scheme {
            Some(scheme) if !is_secret_only => scheme,
            _ => tokio::select! {
                scheme = detect_scheme(&stream) => scheme,
                () = shutdown(&mut stopping) => return,
            },
        };
        let accepted = match scheme {
            Scheme::Http | Scheme::Unix => {
                Some(Accepted { stream: Stream::Left(stream), client: None })
            }
            Scheme::Https | Scheme::Unixs => tokio::select! {
                // Boxed, so that the task does not keep room for it.
                accepted = Box::pin(self.handshake(stream, registered, is_secret_only)) => accepted,
                () = shutdown(&mut stopping) => None,
            },
        };
        if let Some(accepted) = accepted {
            // Pinned here, so that the task has room for this large future only once.
            let serving = pin!(connection::serve(accepted, open.clone(), self, stopping));
            CONNECTION.scope(open.clone(), serving).await;
        }
    }

    /// Performs the TLS handshake. Returns `None` if it failed, which is logged.
    async fn handshake(
        &self,
        stream: TcpStream,
        registered: &Registered,
        is_secret_only: bool,
    ) -> Option<Accepted> {
        let from = registered.connection.address;
        let permit = registered.permit.clone();
        let turn = turn_of(Waiter::Network(registered.connection.network()));
        let in_progress = self.counters.handshakes.open();
        let accepted = self.tls.accept(stream, from, self.role, is_secret_only, permit, turn).await;
        drop(in_progress);
        let results = &self.counters.tls;
        match &accepted {
            Ok(_) => results.done.increment(),
            Err(HandshakeError::Closed) => results.gone.increment(),
            Err(HandshakeError::TimedOut) => results.late.increment(),
            Err(HandshakeError::Cleartext) => results.cleartext.increment(),
            Err(
                HandshakeError::Failed(_) | HandshakeError::Refused(..) | HandshakeError::Secret(_),
            ) => results.failed.increment(),
        }
        let endpoint = match self.role {
            Role::Client | Role::Metrics => "client",
            Role::Peer => "peer",
        };
        let log = |error: &HandshakeError| match error {
            // Not a warning, because health checks of the port would fill the log.
            HandshakeError::Closed => {
                tracing::debug!(remote_addr = %from, "{endpoint}: closed before the first byte");
            }
            error if self.is_repeated(from, error) => {}
            error => tracing::warn!(
                remote_addr = %from,
                %error,
                "rejected connection on {endpoint} endpoint"
            ),
        };
        accepted.inspect_err(log).ok()
    }

    /// Whether to leave this error out of the log. A refused member retries several times a second,
    /// and one that was frozen finds hundreds of dials that its peers have given up.
    fn is_repeated(&self, from: SocketAddr, error: &HandshakeError) -> bool {
        let may_repeat = matches!(error, HandshakeError::Secret(_) | HandshakeError::TimedOut);
        if self.role != Role::Peer && !may_repeat {
            return false;
        }
        let mut recent = self.handshake_errors.lock().unwrap_or_else(PoisonError::into_inner);
        !recent.is_new((from.ip(), error.to_string()), WARNING_INTERVAL, Instant::now())
    }
}

#[cfg(test)]
mod tests;
