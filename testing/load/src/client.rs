//! A gRPC connection for loads whose requests depend on responses. It never blocks.

use std::io;

use crate::connection::Connection;
use crate::event::Event;
use crate::http2::{Call, CallKind};

const BUFFER_BYTES: usize = 256 << 10;
/// HTTP/2's default limit for a frame, which has the whole request.
const MAX_REQUEST_BYTES: usize = 16 << 10;

/// One connection with any number of calls.
pub struct Client {
    connection: Connection,
    buffer: Vec<u8>,
}

/// A part of the response to a call, with the tag of that call.
#[derive(Debug)]
pub enum Response {
    /// A message, without gRPC's prefix.
    Message(usize, Vec<u8>),
    /// The call has ended, perhaps with this error.
    End(usize, Option<String>),
}

impl Client {
    /// Connects to a server on this machine.
    ///
    /// # Errors
    /// If it cannot be reached.
    pub fn connect(port: u16) -> io::Result<Self> {
        Ok(Self { connection: Connection::grpc(port, 0, "")?, buffer: vec![0; BUFFER_BYTES] })
    }

    /// Queues a call of a method such as `KV/Put`, for the next [`Self::exchange`].
    ///
    /// # Panics
    /// If the request is longer than 16 KiB.
    pub fn call(
        &mut self,
        tag: usize,
        method: &str,
        request: &impl prost::Message,
        kind: CallKind,
    ) {
        let len = request.encoded_len();
        let mut body = Vec::with_capacity(5 + len);
        body.push(0);
        body.extend((len as u32).to_be_bytes());
        request.encode(&mut body).expect("a vector grows");
        assert!(body.len() <= MAX_REQUEST_BYTES, "a request is sent as one frame");
        let path = format!("/etcdserverpb.{method}");
        self.connection.call(Call { slot: tag, path, min_response_bytes: 0, kind }, &body);
    }

    /// Sends what is queued, and returns what has arrived.
    ///
    /// # Errors
    /// If the connection was closed or is unusable.
    pub fn exchange(&mut self) -> io::Result<impl Iterator<Item = Response> + use<>> {
        let mut events = Vec::new();
        self.connection.receive(&mut self.buffer, &mut events)?;
        self.connection.flush()?;
        Ok(events.into_iter().map(|event| match event {
            Event::Message { slot, message } => Response::Message(slot, message),
            Event::Done { slot, result } => {
                Response::End(slot, result.err().map(|error| error.to_string()))
            }
        }))
    }
}
