//! The connection that all clones of a client share, and the choice of the next endpoint.
//!
//! A [`Link`] is one attempt to use one endpoint: a socket and a login. The first request that
//! needs them creates them, and concurrent ones wait for that result, each until its own deadline.
//! A link never changes afterwards. After a failure it is replaced, and the requests that still use
//! it finish undisturbed. No lock is held while waiting, so a request that hangs cannot keep
//! another one from moving on to the next endpoint.
//!
//! CLIENT-2: A failure replaces only the link on which it occurred, never a newer one.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_proto::Reason;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;

use crate::error::{Error, ErrorKind};
use crate::login::{Connection, Credentials, log_in};
use crate::settings::{Notice, Settings};
use crate::transport::{Socket, Transport};

/// Pause before a request is repeated, and after all endpoints have failed.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Links {
    pub(crate) transport: Transport,
    current: Mutex<Arc<Link>>,
}

#[derive(Default)]
pub(crate) struct Link {
    /// Index of its endpoint.
    endpoint: usize,
    socket: OnceCell<io::Result<Socket>>,
    credentials: OnceCell<Result<Credentials, Error>>,
}

/// Why an endpoint was not reached.
struct DialFailure {
    endpoint: usize,
    text: String,
    reason: Option<Reason>,
    /// Whether a server has responded there.
    is_running: bool,
}

impl Link {
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.socket.get(), Some(Ok(socket)) if socket.is_closed())
    }
}

impl Links {
    pub(crate) fn new(transport: Transport) -> Self {
        Self { transport, current: Mutex::default() }
    }

    /// The link for the next request. It may not be connected yet.
    pub(crate) fn current(&self) -> Arc<Link> {
        self.lock().clone()
    }

    /// Selects the endpoint after that of `link`, unless `link` was replaced already.
    pub(crate) fn fail_over(&self, link: &Arc<Link>) {
        self.replace(link, (link.endpoint + 1) % self.settings().endpoints.len());
    }

    /// Converts the status of a failed call on `link`, and fails over if that may help.
    pub(crate) fn fail(&self, link: &Arc<Link>, status: Status) -> Error {
        let error = self.classify(status);
        if error.fails_over {
            self.fail_over(link);
        }
        error
    }

    /// Returns the current connection, or connects to the first endpoint that responds. If
    /// `requires_leader`, a member without a leader refuses the requests on it.
    ///
    /// # Errors
    /// The caller's request was not sent.
    pub(crate) async fn connect(
        &self,
        deadline: Instant,
        requires_leader: bool,
    ) -> Result<(Arc<Link>, Connection), Error> {
        let link = self.current();
        // A write on it would fail, and could not be repeated.
        if link.is_closed() {
            self.fail_over(&link);
        }
        let count = self.settings().endpoints.len();
        let mut failures = Vec::new();
        let mut no_leader = None;
        loop {
            for position in 1..=count {
                let link = self.current();
                match self.dial(&link, deadline).await {
                    Ok(socket) => match self.log_in(&link, socket, deadline).await {
                        Ok(mut credentials) => {
                            credentials.requires_leader = requires_leader;
                            let connection = Connection::new(socket.channel.clone(), credentials);
                            return Ok((link, connection));
                        }
                        // Another member may have a leader, or this one in the next round.
                        Err(error) if error.reason == Some(Reason::NoLeader) => {
                            no_leader = Some(error);
                        }
                        // Another member may be able to log in, for example if this one is stalled.
                        Err(error) if error.fails_over && position < count => continue,
                        Err(error) => return Err(not_sent(error)),
                    },
                    Err(failure) => record(&mut failures, failure, deadline),
                }
                // Trying the others now would skip them, and lead back to an endpoint that hangs.
                if Instant::now() >= deadline {
                    break;
                }
            }
            let text = self.describe(&failures);
            if no_leader.is_none() {
                self.settings().notify(Notice::Unreachable(&text));
            }
            if Instant::now() + RETRY_PAUSE >= deadline {
                return Err(no_leader.unwrap_or_else(|| unreachable(&text, &failures)));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the socket of `link`, or fails over.
    async fn dial<'a>(
        &self,
        link: &'a Arc<Link>,
        deadline: Instant,
    ) -> Result<&'a Socket, DialFailure> {
        let endpoint = &self.settings().endpoints[link.endpoint];
        let deadline = deadline.min(deadline_after(self.settings().dial_timeout));
        let socket = link.socket.get_or_init(|| async {
            let socket = self.transport.connect(endpoint).await?;
            self.settings().notify(Notice::Debug(&format!("connected to {endpoint}")));
            Ok(socket)
        });
        let timed_out = io::Error::from(io::ErrorKind::TimedOut);
        let error = match timeout_at(deadline, socket).await {
            Ok(Ok(socket)) => return Ok(socket),
            Ok(Err(error)) => error,
            Err(_) => &timed_out,
        };
        self.fail_over(link);
        let wait_reason = match error.kind() {
            io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut => None,
            _ => timeout_at(deadline, self.transport.wait_reason(endpoint)).await.ok().flatten(),
        };
        let (reason, text) = wait_reason.unzip();
        Err(DialFailure {
            endpoint: link.endpoint,
            text: text.unwrap_or_else(|| error.to_string()),
            reason,
            is_running: reason.is_some() || error.kind() == io::ErrorKind::InvalidData,
        })
    }

    /// Returns the credentials of `link`, or replaces `link`.
    async fn log_in(
        &self,
        link: &Arc<Link>,
        socket: &Socket,
        deadline: Instant,
    ) -> Result<Credentials, Error> {
        let credentials = link.credentials.get_or_init(|| async {
            let result = log_in(&socket.channel, self.settings()).await;
            result.map_err(|status| self.classify(status))
        });
        let error = match timeout_at(deadline, credentials).await {
            Ok(Ok(credentials)) => return Ok(credentials.clone()),
            Ok(Err(error)) => error.clone(),
            Err(_) => {
                let endpoint = &self.settings().endpoints[link.endpoint];
                let text = format!("context deadline exceeded: cannot log in to {endpoint}");
                Error::new(ErrorKind::Unavailable, Some(Reason::LoginTimedOut), text)
            }
        };
        if error.fails_over {
            self.fail_over(link);
        } else {
            // The next request logs in again: the user may exist by then.
            self.replace(link, link.endpoint);
        }
        Err(error)
    }

    fn classify(&self, status: Status) -> Error {
        let mut error = Error::from(status);
        // Without a password, a new connection would send the same token again.
        if error.reason == Some(Reason::InvalidToken) && !self.settings().token.is_empty() {
            error.kind = ErrorKind::Refused;
            error.fails_over = false;
        }
        error
    }

    fn describe(&self, failures: &[DialFailure]) -> String {
        let endpoints = &self.settings().endpoints;
        let describe =
            |failure: &DialFailure| format!("{} ({})", endpoints[failure.endpoint], failure.text);
        let texts: Vec<_> = failures.iter().map(describe).collect();
        format!("cannot connect to {}", texts.join(", "))
    }

    fn replace(&self, link: &Arc<Link>, endpoint: usize) {
        let mut current = self.lock();
        if Arc::ptr_eq(&current, link) {
            *current = Arc::new(Link { endpoint, ..Link::default() });
        }
    }

    fn settings(&self) -> &Settings {
        &self.transport.settings
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Link>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The time after `timeout`, which may be [`Duration::MAX`].
pub(crate) fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(Duration::from_secs(u32::MAX.into()))
}

/// Whatever has happened to a login, the request after it was not sent.
fn not_sent(mut error: Error) -> Error {
    error.kind = if error.is_temporary() { ErrorKind::Unavailable } else { ErrorKind::Refused };
    error
}

/// Keeps one failure for each endpoint.
fn record(failures: &mut Vec<DialFailure>, failure: DialFailure, deadline: Instant) {
    let index = failures.iter().position(|earlier| earlier.endpoint == failure.endpoint);
    match index {
        None => failures.push(failure),
        // An attempt that the deadline has cut short has learned less.
        Some(_) if Instant::now() >= deadline => {}
        Some(index) => {
            let is_running = failure.is_running || failures[index].is_running;
            failures[index] = DialFailure { is_running, ..failure };
        }
    }
}

fn unreachable(text: &str, failures: &[DialFailure]) -> Error {
    let action = if failures.iter().any(|failure| failure.is_running) {
        ""
    } else {
        "; check that the server is running and `endpoints` is correct"
    };
    let reasons = failures.iter().filter_map(|failure| failure.reason);
    // The more specific one.
    let reason = reasons.max_by_key(|reason| *reason == Reason::MemberRemoved);
    Error::new(ErrorKind::Unavailable, reason, format!("context deadline exceeded: {text}{action}"))
}
