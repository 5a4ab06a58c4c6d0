//! Listening sockets: TCP ports and unix sockets.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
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
            "; another program uses this address: stop it, or choose another URL"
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
            let listener = Self::bind_one(listen_url, reuse_port).map_err(|error| ListenError {
                url: listen_url.url.clone(),
                error,
            })?;
            listeners.push((listen_url, listener));
        }
        let listeners = listeners.into_iter();
        Ok(listeners.map(|(_, listener)| listener).collect())
    }

    fn bind_one(listen_url: &ListenUrl, reuse_port: bool) -> io::Result<Self> {
        let mut url = listen_url.url.clone();
        let socket = if url.scheme.is_unix() {
            Socket::Unix(unix::Listener::bind(Path::new(&url.host))?)
        } else {
            let socket = bind_tcp(listen_url.address, reuse_port)?;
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

    /// Accepts a connection. A connection to a unix socket gets the address 127.0.0.1.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.socket {
            Socket::Tcp(socket) => socket.accept().await,
            Socket::Unix(socket) => Ok((socket.accept().await?, (Ipv4Addr::LOCALHOST, 0).into())),
        }
    }
}

fn bind_tcp(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // Without it, connections of a server that has just stopped would keep the address in use.
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(reuse_port)?;
    // Accepted sockets inherit this option.
    SockRef::from(&socket).set_tcp_keepalive(&limits::keepalive())?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
