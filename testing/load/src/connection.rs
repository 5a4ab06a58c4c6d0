//! A socket with its protocol, and the due times of its requests.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};

use crate::event::Event;
use crate::http1::Http1;
use crate::http2::{Call, CallKind, Http2};
use crate::template::{Dialect, Template};

enum Protocol {
    Http1(Http1),
    Http2(Box<Http2>),
}

/// A connection with a fixed maximum of concurrent requests.
pub(crate) struct Connection {
    socket: TcpStream,
    protocol: Protocol,
    out: Vec<u8>,
    /// By slot: when its request was due, in the generator's nanoseconds.
    pub(crate) due: Vec<u64>,
}

impl Connection {
    /// Connects to a server on this machine, with the template's protocol.
    pub(crate) fn open(port: u16, slots: usize, template: &Template) -> io::Result<Self> {
        match &template.dialect {
            Dialect::Http => Self::new(port, slots, Protocol::Http1(Http1::default()), Vec::new()),
            Dialect::Grpc { token, .. } => Self::grpc(port, slots, token),
        }
    }

    /// The same with gRPC. An empty token is not sent.
    pub(crate) fn grpc(port: u16, slots: usize, token: &str) -> io::Result<Self> {
        let mut out = Vec::new();
        let protocol = Protocol::Http2(Box::new(Http2::new(token, &mut out)));
        Self::new(port, slots, protocol, out)
    }

    fn new(port: u16, slots: usize, protocol: Protocol, out: Vec<u8>) -> io::Result<Self> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, protocol, out, due: vec![0; slots] })
    }

    /// Adds a request to the output buffer.
    pub(crate) fn request(
        &mut self,
        slot: usize,
        template: &Template,
        is_stream: bool,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        match (&mut self.protocol, &template.dialect) {
            (Protocol::Http1(http), Dialect::Http) => {
                http.request(template.min_response_bytes);
                write(&mut self.out);
            }
            (Protocol::Http2(http), Dialect::Grpc { path, .. }) => {
                let mut body = Vec::with_capacity(512);
                write(&mut body);
                let (path, min_response_bytes) = (path.clone(), template.min_response_bytes);
                let kind = if is_stream { CallKind::Stream } else { CallKind::Unread };
                let call = Call { slot, path, min_response_bytes, kind };
                http.request(call, &body, &mut self.out);
            }
            _ => panic!("a connection speaks one dialect"),
        }
    }

    /// Adds a gRPC call to the output buffer.
    pub(crate) fn call(&mut self, call: Call, body: &[u8]) {
        let Protocol::Http2(http) = &mut self.protocol else {
            panic!("a connection speaks one dialect");
        };
        http.request(call, body, &mut self.out);
    }

    /// Whether the connection must be replaced before the next request.
    pub(crate) fn is_exhausted(&self) -> bool {
        matches!(&self.protocol, Protocol::Http2(http) if http.is_exhausted())
    }

    /// Whether no request is pending.
    pub(crate) fn is_quiet(&self) -> bool {
        match &self.protocol {
            Protocol::Http1(http) => http.is_quiet(),
            Protocol::Http2(http) => http.is_quiet(),
        }
    }

    /// Sends buffered data until the socket is full; epoll then reports when it can continue.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let mut sent = 0;
        while sent < self.out.len() {
            match self.socket.write(&self.out[sent..]) {
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        self.out.drain(..sent);
        Ok(())
    }

    /// Reads everything that has arrived.
    ///
    /// # Errors
    /// If the connection was closed or is unusable.
    pub(crate) fn receive(&mut self, buffer: &mut [u8], events: &mut Vec<Event>) -> io::Result<()> {
        loop {
            let count = match self.socket.read(buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            let received = match &mut self.protocol {
                Protocol::Http1(http) => http.receive(&buffer[..count], events),
                Protocol::Http2(http) => http.receive(&buffer[..count], &mut self.out, events),
            };
            received.map_err(io::Error::other)?;
            // After a short read, epoll reports further data.
            if count < buffer.len() {
                return Ok(());
            }
        }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
