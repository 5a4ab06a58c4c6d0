//! Listening sockets: TCP ports and unix sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::path::Path;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::{ListenUrl, Scheme, Url, limits, unix};

/// Maximum number of connections that wait to be accepted, if the system allows it. When a member
/// restarts, all of its clients reconnect at once. Source: etcd.
const BACKLOG: u32 = 4096;

/// The server cannot listen on a URL.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {url}: {error}{}", hint(error))]
pub struct ListenError {
    url: Url,
    error: io::Error,
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "; another process is using this address: stop it or choose another URL"
        }
        _ => "",
    }
}

/// A listening socket.
pub struct Listener {
    socket: Socket,
    /// One URL, or one of each scheme.
    urls: Vec<Url>,
    /// Whether only this machine can connect.
    pub(crate) is_loopback: bool,
}

enum Socket {
    Tcp(TcpListener),
    Unix(unix::Listener),
}

impl Listener {
    /// Listens on all of `urls`; those that differ only in their scheme share a socket.
    /// As in etcd, `0.0.0.0` and `[::]` both accept IPv4 and IPv6.
    /// `reuse_port` lets other processes listen on the same ports.
    ///
    /// # Errors
    /// [`ListenError`], for the first URL that fails.
    pub fn bind(urls: &[ListenUrl], reuse_port: bool) -> Result<Vec<Self>, ListenError> {
        let mut listeners: Vec<(&ListenUrl, Self)> = Vec::new();
        for listen_url in urls {
            let mut bound = listeners.iter_mut();
            if let Some((_, listener)) = bound.find(|(url, _)| url.is_at(listen_url)) {
                listener.urls.push(listen_url.url.clone());
                continue;
            }
            let bound = Self::bind_one(listen_url, urls, reuse_port);
            let listener =
                bound.map_err(|error| ListenError { url: listen_url.url.clone(), error })?;
            listeners.push((listen_url, listener));
        }
        let listeners = listeners.into_iter();
        Ok(listeners.map(|(_, listener)| listener).collect())
    }

    fn bind_one(listen_url: &ListenUrl, all: &[ListenUrl], reuse_port: bool) -> io::Result<Self> {
        let mut url = listen_url.url.clone();
        let socket = if url.scheme.is_unix() {
            Socket::Unix(unix::Listener::bind(Path::new(&url.host))?)
        } else {
            let bind = |address| bind_tcp(address, reuse_port);
            let socket = bind_dual_stack(listen_url.address, all, bind)?;
            // If the URL has port 0, report the port that the system chose.
            url.port = socket.local_addr()?.port();
            Socket::Tcp(socket)
        };
        Ok(Self {
            socket,
            urls: vec![url],
            is_loopback: listen_url.address.ip().to_canonical().is_loopback(),
        })
    }

    /// The URLs of this socket, with the port that the system chose.
    pub fn urls(&self) -> &[Url] {
        &self.urls
    }

    /// The scheme of all connections; `None` if it is detected for each one.
    pub(crate) fn scheme(&self) -> Option<Scheme> {
        let first = self.urls[0].scheme;
        let is_first = |url: &Url| url.scheme == first;
        self.urls.iter().all(is_first).then_some(first)
    }

    /// The number of connections that wait to be accepted; 0 if it is unknown.
    pub(crate) fn backlog_len(&self) -> u32 {
        match &self.socket {
            Socket::Tcp(socket) => quorate_os::backlog_len(socket.as_fd()).unwrap_or(0),
            Socket::Unix(_) => 0,
        }
    }

    /// Accepts a connection. A connection to a unix socket gets the address 127.0.0.1.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.socket {
            Socket::Tcp(socket) => {
                let (stream, mut from) = socket.accept().await?;
                // An IPv6 socket reports an IPv4 client as `::ffff:a.b.c.d`.
                from.set_ip(from.ip().to_canonical());
                Ok((stream, from))
            }
            Socket::Unix(socket) => Ok((socket.accept().await?, (Ipv4Addr::LOCALHOST, 0).into())),
        }
    }
}

/// Binds `[::]` in place of `0.0.0.0`, unless the host has no IPv6.
fn bind_dual_stack(
    address: SocketAddr,
    all: &[ListenUrl],
    bind: impl Fn(SocketAddr) -> io::Result<TcpListener>,
) -> io::Result<TcpListener> {
    // `[::]` would conflict with another URL that has an IPv6 address and the same port.
    let conflicts = |other: &ListenUrl| {
        let other = other.address;
        other.is_ipv6() && !other.ip().is_unspecified() && other.port() == address.port()
    };
    if !address.ip().is_unspecified() || all.iter().any(conflicts) {
        return bind(address);
    }
    match bind((Ipv6Addr::UNSPECIFIED, address.port()).into()) {
        // Do not fall back on a port conflict: that would hide it, and listen on IPv4 only.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => bind(address),
        result => result,
    }
}

fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    if address.is_ipv6() {
        // The default depends on the system's settings.
        SockRef::from(&socket).set_only_v6(false)?;
    }
    // Without it, connections of a server that has just stopped would keep the address in use.
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(reuse_port)?;
    // Accepted sockets inherit this option.
    SockRef::from(&socket).set_tcp_keepalive(&limits::keepalive())?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;
    use std::net::IpAddr;

    fn listen_url(host: &str, port: u16) -> ListenUrl {
        let url = Url::parse(&format!("http://{host}:{port}")).unwrap();
        ListenUrl::from_url(url).unwrap()
    }

    #[tokio::test]
    async fn a_wildcard_address_accepts_each_ip_version_of_the_host() {
        let loopbacks: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let listener = Listener::bind(&[listen_url("0.0.0.0", 0)], false);
        let listener = listener.unwrap().remove(0);
        assert_eq!(listener.urls()[0].host, "0.0.0.0");
        let exists = |ip: &IpAddr| std::net::TcpListener::bind((*ip, 0)).is_ok();
        for ip in loopbacks.into_iter().filter(exists) {
            let client = TcpStream::connect((ip, listener.urls()[0].port)).await;
            let client = client.unwrap();
            let (_, from) = listener.accept().await.unwrap();
            assert_eq!(from, client.local_addr().unwrap());
        }
    }

    #[tokio::test]
    async fn the_ipv4_wildcard_falls_back_to_ipv4_unless_its_port_is_in_use() {
        let wildcard = listen_url("0.0.0.0", 0).address;
        let bind = |all: &[ListenUrl], ipv6_error: Errno| {
            bind_dual_stack(wildcard, all, |address| match address {
                SocketAddr::V4(_) => bind_tcp(address, false),
                SocketAddr::V6(_) => Err(ipv6_error.into()),
            })
        };
        assert!(bind(&[], Errno::AFNOSUPPORT).is_ok());
        assert!(bind(&[], Errno::ADDRNOTAVAIL).is_ok());
        assert!(bind(&[], Errno::ADDRINUSE).is_err());
        assert!(bind(&[listen_url("[::1]", 0)], Errno::ADDRINUSE).is_ok());
    }

    #[test]
    fn both_wildcard_addresses_share_a_socket() {
        assert!(listen_url("0.0.0.0", 1).is_at(&listen_url("[::]", 1)));
        assert!(!listen_url("0.0.0.0", 1).is_at(&listen_url("[::]", 2)));
        assert!(!listen_url("0.0.0.0", 1).is_at(&listen_url("[::1]", 1)));
    }
}
