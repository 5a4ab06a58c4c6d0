//! Limits on the number of connections.
//!
//! Source: docs/spec/v3-api.md §2.13; etcd allows 150 fewer connections than open files.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

/// Number of open files that are reserved for the data directory and the other ports.
const RESERVED_FILES: u64 = 300;
/// If the limit on open files is low, half of it plus this number is reserved.
const FEW_RESERVED_FILES: u64 = 8;

/// Maximum number of unauthenticated connections to the peer ports, and of those to the metrics
/// ports.
const MAX_UNAUTHENTICATED: usize = 64;

/// Idle time after which TCP keepalive probes are sent, and the time between them. Without them, a
/// client that has disappeared would keep its connection and its watches forever.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Who connects to a port.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// Clients. Their connections may be idle for any length of time, as in etcd.
    Client,
    /// Other members. They authenticate with a hello, since anyone can connect.
    Peer,
    /// Monitoring.
    Metrics,
}

pub(crate) fn keepalive() -> socket2::TcpKeepalive {
    socket2::TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE)
}

/// Maximum number of client connections if the process may have `files` open files.
pub(crate) fn client_connections(files: Option<u64>) -> usize {
    let files = files.unwrap_or(u64::MAX);
    let few = (files / 2).saturating_sub(FEW_RESERVED_FILES).max(1);
    let connections = files.saturating_sub(RESERVED_FILES).max(few);
    usize::try_from(connections)
        .unwrap_or(usize::MAX)
        .min(Semaphore::MAX_PERMITS)
}

/// The open unauthenticated connections of a port: to the peer port before a member's hello, and to
/// the metrics port. Beyond [`MAX_UNAUTHENTICATED`] the oldest is closed, so that silent
/// connections cannot keep members out.
#[derive(Default)]
pub(crate) struct Unauthenticated(Mutex<VecDeque<AbortHandle>>);

impl Unauthenticated {
    /// Counts a connection until the task that serves it ends.
    pub(crate) fn add(&self, connection: AbortHandle) {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|connection| !connection.is_finished());
        open.push_back(connection);
        if open.len() > MAX_UNAUTHENTICATED
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
    }
}

/// Maximum number of open files of this process; `None` for no limit.
pub fn max_open_files() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Lets this process open as many files as the system allows, as Go's runtime does for etcd.
pub fn raise_max_open_files() {
    if let Err(error) = quorate_os::raise_open_file_limit() {
        tracing::debug!(%error, "could not raise the limit of open files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_descriptors_are_reserved_for_the_log_at_any_limit() {
        assert_eq!(client_connections(Some(65_536)), 65_236);
        assert_eq!(client_connections(Some(400)), 192);
        assert_eq!(client_connections(Some(40)), 12);
        assert!(client_connections(None) > 1 << 20);
    }
}
