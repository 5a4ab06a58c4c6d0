//! Limits on the number of connections.
//!
//! Source: docs/spec/v3-api.md §2.13; etcd allows 150 fewer connections than open files.

use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;

/// Number of open files that are reserved for the data directory and the other ports.
const RESERVED_FILES: u64 = 300;
/// If the limit on open files is low, half of it plus this number is reserved.
const FEW_RESERVED_FILES: u64 = 8;

/// Maximum number of connections to the peer ports before their hello, and of those to the metrics
/// ports.
const MAX_UNAUTHENTICATED: u64 = 64;

/// Idle time after which TCP keepalive probes are sent, and the time between them. Without them, a
/// client that has disappeared would keep its connection and its watches forever.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Who connects to a port.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// Clients. Their connections may be idle for as long as there is room.
    Client,
    /// Other members. They authenticate with a hello, since anyone can connect.
    Peer,
    /// Monitoring.
    Metrics,
}

pub(crate) fn keepalive() -> socket2::TcpKeepalive {
    socket2::TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE)
}

/// Maximum number of connections to a port if the process may have `files` open files.
pub(crate) fn max_connections(role: Role, files: Option<u64>) -> usize {
    let files = files.unwrap_or(u64::MAX);
    let few = (files / 2).saturating_sub(FEW_RESERVED_FILES).max(1);
    let clients = files.saturating_sub(RESERVED_FILES).max(few);
    let connections = match role {
        Role::Client => clients,
        // Together they leave half of the reserve for the member's files and its peers.
        Role::Peer | Role::Metrics => {
            (files.saturating_sub(clients) / 4).clamp(1, MAX_UNAUTHENTICATED)
        }
    };
    usize::try_from(connections).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS)
}

/// Maximum number of open files of this process; `None` for no limit.
pub fn max_open_files() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Lets this process open as many files as the system allows, as Go's runtime does for etcd.
pub fn raise_max_open_files() {
    if let Err(error) = quorate_os::raise_open_file_limit() {
        tracing::debug!(%error, "could not raise the open file limit");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_descriptors_are_reserved_for_the_log_at_any_limit() {
        let roles = [Role::Client, Role::Peer, Role::Metrics];
        let limits = |files| roles.map(|role| max_connections(role, files));
        assert_eq!(limits(Some(65_536)), [65_236, 64, 64]);
        assert_eq!(limits(Some(400)), [192, 52, 52]);
        assert_eq!(limits(Some(40)), [12, 7, 7]);
        assert!(limits(None)[0] > 1 << 20);
    }
}
