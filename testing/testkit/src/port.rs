//! Ports that stay reserved while a member restarts.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// Below the ephemeral ports, so that no outgoing connection takes one.
const PORTS: Range<u16> = 10_000..20_000;

/// A TCP port on loopback that no other test uses until this is dropped.
pub struct Port {
    /// The port's number.
    pub number: u16,
    /// The UDP port of the same number, as a lock between test processes.
    _lock: UdpSocket,
}

impl Port {
    /// Reserves a free port.
    pub fn reserve() -> Self {
        // Start at different ports, so that stray clients of an ended test reach nothing.
        let start = std::process::id() as usize * 64 % PORTS.len();
        let mut candidates = PORTS.skip(start).chain(PORTS);
        let port = candidates.find_map(|number| {
            let address = (Ipv4Addr::LOCALHOST, number);
            let _lock = UdpSocket::bind(address).ok()?;
            TcpListener::bind(address).ok()?;
            Some(Self { number, _lock })
        });
        port.expect("a free port")
    }

    /// Returns `http://127.0.0.1:PORT`.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.number)
    }
}
