//! Ports that stay reserved while a member restarts.

use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

/// A TCP port that the system gives to nobody else until this is dropped.
pub struct Port {
    /// The port's number.
    pub number: u16,
    /// Bound, but not listening. The system then skips the port when it assigns one, also for
    /// outgoing connections, but a server with `SO_REUSEADDR` can still listen on it.
    _reservation: Socket,
}

impl Port {
    /// Reserves a port that the system assigns.
    pub fn reserve() -> Self {
        Self::fixed(0)
    }

    /// Reserves a certain port, for software that knows no other. Call
    /// [`use_own_network`](crate::os::use_own_network) first.
    pub fn fixed(number: u16) -> Self {
        let reserve = || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            // BSD lets two sockets share a port only if their addresses differ.
            socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, number)).into())?;
            let address = socket.local_addr()?.as_socket();
            std::io::Result::Ok(Self {
                number: address.expect("an IPv4 address").port(),
                _reservation: socket,
            })
        };
        reserve().expect("a free port")
    }

    /// Returns `http://127.0.0.1:PORT`.
    pub fn url(&self) -> String {
        url(self.number)
    }
}

/// Returns `http://127.0.0.1:PORT`.
pub fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{TcpListener, TcpStream};

    use super::Port;

    #[test]
    fn a_reserved_port_is_assigned_once_and_a_server_can_listen_on_it() {
        // Many, so that a missing reservation would show.
        let ports: Vec<_> = (0..150).map(|_| Port::reserve()).collect();
        let numbers: BTreeSet<_> = ports.iter().map(|port| port.number).collect();
        assert_eq!(numbers.len(), ports.len());
        assert!((0..10_000).all(|_| !numbers.contains(&Port::reserve().number)));

        let address = ("127.0.0.1", ports[0].number);
        let _listener = TcpListener::bind(address).unwrap();
        TcpStream::connect(address).unwrap();
    }
}
