//! A request of the sweep.

use std::fmt;

use bytes::Bytes;

/// How a call reaches the member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Transport {
    /// gRPC.
    Grpc,
    /// HTTP/1.1: the JSON gateway, v2, and the endpoints for operators.
    Http,
    /// The JSON gateway over a WebSocket.
    WebSocket,
}

/// One request.
#[derive(Clone)]
pub struct Case {
    /// How it is sent.
    pub transport: Transport,
    /// The HTTP method.
    pub(super) verb: &'static str,
    /// The path of the request.
    pub path: String,
    /// What is large about it.
    pub(super) label: String,
    /// The body, or the message of a WebSocket.
    pub body: Bytes,
    /// The call must succeed with at least this many bytes. 0 if it may be refused.
    pub min_bytes: usize,
    /// Whether its response may never end.
    pub(super) is_endless: bool,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path[..self.path.len().min(80)];
        write!(f, "{:?} {} {path} ({})", self.transport, self.verb, self.label)
    }
}

/// A request of a method, before it is encoded for a transport.
pub(super) struct Request {
    pub(super) label: String,
    pub(super) message: Vec<u8>,
    pub(super) min_bytes: usize,
}

pub(super) fn http_case(verb: &'static str, path: &str, body: &str, min_bytes: usize) -> Case {
    Case {
        transport: Transport::Http,
        verb,
        path: path.to_owned(),
        label: format!("{} bytes", body.len()),
        body: body.to_owned().into(),
        min_bytes,
        is_endless: false,
    }
}
