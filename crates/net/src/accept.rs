use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinSet;

use crate::connection;
use crate::limits::Role;
use crate::listener::Listener;
use crate::open::{CONNECTION, OpenConnection};
use crate::port::{ConnectionLimit, Handler, Port, shutdown};
use crate::threads::ClientThreads;
use crate::tls::{Accepted, HandshakeError, SecretError, Stream, detect_scheme};
use crate::turns::in_slices;
use crate::{Counters, Scheme};

/// How long to wait after a connection could not be accepted.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often the same error with the join secret is logged for one address.
const SECRET_ERROR_INTERVAL: Duration = Duration::from_secs(60);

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
            accepted = port.accept(&listener) => accepted,
            () = shutdown(&mut stopping) => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
        };
        match accepted {
            Ok((stream, from, permit)) => {
                let (served, scheme) = (port.clone(), listener.scheme());
                let stopping = stopping.clone();
                let open = Registered::new(&port, &listener, from);
                let connection = open.connection.clone();
                let serve = async move |stream| {
                    served
                        .open(stream, &open.connection, scheme, stopping)
                        .await;
                    drop((open, permit));
                };
                let spawned = threads.spawn(&mut connections, stream, serve);
                match (spawned, &port.limit) {
                    (Ok(task), ConnectionLimit::Unauthenticated(open)) => open.add(task),
                    (Ok(task), ConnectionLimit::Clients(_)) => {
                        let _ = connection.task.set(task);
                    }
                    (Err(error), _) => tracing::warn!(%error, "could not serve a connection"),
                }
            }
            Err(error) => {
                // The process has probably run out of file descriptors. Open connections are still
                // served.
                tracing::warn!(%error, "could not accept a connection");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// A connection that operators see until this is dropped, if it is a client's.
struct Registered {
    connection: Arc<OpenConnection>,
    counters: Arc<Counters>,
}

impl Registered {
    fn new<H>(port: &Port<H>, listener: &Listener, from: SocketAddr) -> Self {
        let counters = port.counters.clone();
        let connection = match port.role {
            Role::Client => counters.connections.add(from, listener.is_loopback),
            Role::Peer | Role::Metrics => OpenConnection::new(0, from, listener.is_loopback),
        };
        Self {
            connection,
            counters,
        }
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.counters.connections.remove(self.connection.id);
    }
}

impl<H: Handler> Port<H> {
    /// Accepts the next connection once the connection limit allows it.
    async fn accept(
        &self,
        listener: &Listener,
    ) -> io::Result<(TcpStream, SocketAddr, Option<OwnedSemaphorePermit>)> {
        let permit = match &self.limit {
            ConnectionLimit::Unauthenticated(_) => None,
            ConnectionLimit::Clients(limit) => Some(match limit.clone().try_acquire_owned() {
                Ok(permit) => permit,
                Err(_) => {
                    tracing::warn!("too many client connections: the next one waits");
                    let permit = limit.clone().acquire_owned().await;
                    permit.expect("the semaphore is never closed")
                }
            }),
        };
        let (stream, from) = listener.accept().await?;
        Ok((stream, from, permit))
    }

    /// Performs the TLS handshake if the scheme requires one, and serves the connection.
    async fn open(
        self: Arc<Self>,
        stream: TcpStream,
        open: &Arc<OpenConnection>,
        scheme: Option<Scheme>,
        mut stopping: watch::Receiver<bool>,
    ) {
        // Ignore a failure: it only makes the connection slower.
        let _ = stream.set_nodelay(true);
        // With a join secret, a peer's cleartext URL also accepts TLS, but only by the secret.
        let is_secret_only = self.role == Role::Peer
            && self.tls.has_secret()
            && scheme.is_some_and(|scheme| !scheme.is_secure());
        let scheme = match scheme.filter(|_| !is_secret_only) {
            Some(scheme) => scheme,
            None => tokio::select! {
                scheme = detect_scheme(&stream) => scheme,
                () = shutdown(&mut stopping) => return,
            },
        };
        let accepted = match scheme {
            Scheme::Http | Scheme::Unix => Some(Accepted {
                stream: Stream::Left(stream),
                client: None,
            }),
            Scheme::Https | Scheme::Unixs => tokio::select! {
                accepted = self.handshake(stream, open.address, is_secret_only) => accepted,
                () = shutdown(&mut stopping) => None,
            },
        };
        if let Some(accepted) = accepted {
            let role = self.role;
            let serving = pin!(connection::serve(accepted, open.clone(), self, stopping));
            let serving = async {
                match role {
                    Role::Client => in_slices(open, serving).await,
                    Role::Peer | Role::Metrics => serving.await,
                }
            };
            CONNECTION.scope(open.clone(), serving).await;
        }
    }

    /// Performs the TLS handshake. Returns `None` if it failed, which is logged.
    async fn handshake(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        is_secret_only: bool,
    ) -> Option<Accepted> {
        let in_progress = self.counters.handshakes.open();
        let accepted = self
            .tls
            .accept(stream, from, self.role, is_secret_only)
            .await;
        drop(in_progress);
        let results = &self.counters.tls;
        match &accepted {
            Ok(_) => results.done.increment(),
            Err(HandshakeError::Closed) => results.gone.increment(),
            Err(HandshakeError::TimedOut) => results.late.increment(),
            Err(HandshakeError::Cleartext) => results.cleartext.increment(),
            Err(HandshakeError::Failed(_) | HandshakeError::Secret(_)) => {
                results.failed.increment()
            }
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
            HandshakeError::Secret(error) if !self.is_new_error(from, *error) => {}
            error => tracing::warn!(
                remote_addr = %from,
                %error,
                "rejected connection on {endpoint} endpoint"
            ),
        };
        accepted.inspect_err(log).ok()
    }

    /// Whether to log this error: a refused member retries several times a second.
    fn is_new_error(&self, from: SocketAddr, error: SecretError) -> bool {
        let mut recent = self
            .secret_errors
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        recent.is_new((from.ip(), error), SECRET_ERROR_INTERVAL, Instant::now())
    }
}

#[cfg(test)]
mod tests;
