//! Addresses and client threads of the members that tests start.

use quorate_net::{ListenUrl, Url};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// Tests use client threads also on small machines: only then can a request overtake the driver.
pub(crate) const CLIENT_THREADS: usize = 2;

/// The range of ports for tests, below the ephemeral range.
const FIRST: u32 = 20_000;
const COUNT: u32 = 12_000;
/// Tests run in processes with consecutive ids. Each starts with its own ports, so that it does not take one that
/// another test has just found free.
const EACH: u32 = 16;

/// A loopback URL to listen on.
pub(crate) fn listen(port: u16) -> ListenUrl {
    let url = Url::parse(&format!("http://127.0.0.1:{port}")).expect("a URL");
    ListenUrl {
        url,
        address: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
    }
}

pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let offset = NEXT.fetch_add(1, Ordering::Relaxed);
        let start = std::process::id() % (COUNT / EACH) * EACH;
        let port = u16::try_from(FIRST + (start + offset) % COUNT).expect("below 32,768");
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
}
