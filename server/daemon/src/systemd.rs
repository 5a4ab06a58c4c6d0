//! Notifies systemd when the server is waiting, ready or stopping, for units with `Type=notify`
//! such as Debian's for etcd.
//!
//! Without systemd (no `NOTIFY_SOCKET`), these functions do nothing. If a notification fails, the
//! server logs a warning and continues.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

/// Longest interval between two calls of [`notify_waiting`].
pub(crate) const WAIT_INTERVAL: Duration = Duration::from_secs(20);
/// How long systemd waits after such a call. This is its default timeout of a start.
const EXTENSION: Duration = Duration::from_secs(90);
/// systemd drops notifications of more than 4 KiB.
const MAX_STATUS_BYTES: usize = 2_000;

/// Notifies systemd that the server is ready, and clears the status of an earlier wait.
pub fn notify_ready() {
    notify("READY=1\nSTATUS=\n");
}

/// Shows why the server waits in `systemctl status`. A server that is not ready extends the timeout
/// of its start instead, so that it stays up for a rescue.
pub(crate) fn notify_waiting(reason: &str, is_ready: bool) {
    let status = quorate_proto::text::escape(reason.trim_end().replace('\n', "; "));
    let status = &status[..status.floor_char_boundary(MAX_STATUS_BYTES)];
    if is_ready {
        notify(&format!("READY=1\nSTATUS={status}\n"));
    } else {
        notify(&format!("EXTEND_TIMEOUT_USEC={}\nSTATUS={status}\n", EXTENSION.as_micros()));
    }
}

/// Notifies systemd that the server is stopping.
pub fn notify_stopping() {
    notify("STOPPING=1\n");
}

fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let send = |address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address);
    if let Err(error) = quorate_os::socket_address(&socket).and_then(send) {
        tracing::warn!(%error, "could not notify systemd");
    }
}
