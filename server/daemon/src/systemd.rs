//! Notifies systemd when the server is ready or stopping, for units with `Type=notify` such as
//! Debian's for etcd.
//!
//! Without systemd (no `NOTIFY_SOCKET`), these functions do nothing. If a notification fails, the
//! server logs a warning and continues.

use std::os::unix::net::UnixDatagram;

/// Notifies systemd that the server is ready. Call this once, when clients can connect.
pub fn notify_ready() {
    notify("READY=1\n");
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
