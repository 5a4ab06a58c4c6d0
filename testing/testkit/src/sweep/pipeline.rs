//! Sends many small calls at once on one HTTP/2 connection.
//!
//! A large state takes hundreds of thousands of calls. Tests are not optimised, so with a library's
//! client, they would spend more time on each call than the member does.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::thread;

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_http2::frame::{self, Head};
use quorate_http2::{PREFACE, hpack};

use super::client::Client;
use crate::{grpc, http};

/// The least that every server accepts.
const FRAME_BYTES: usize = 16 << 10;
/// The windows for responses. No test receives more, so they are never renewed.
const WINDOW_BYTES: u32 = 1 << 30;
const INITIAL_WINDOW_SETTING: [u8; 2] = [0, 4];
const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];

/// A request of gRPC or of v2.
pub(super) struct Call {
    verb: &'static str,
    path: String,
    body: Bytes,
}

impl Call {
    /// `method` is its path without the first slash.
    pub(super) fn grpc(method: &str, message: &impl Message) -> Self {
        Self { verb: "POST", path: format!("/{method}"), body: grpc::encode(message) }
    }

    pub(super) fn v2(verb: &'static str, path: String) -> Self {
        Self { verb, path, body: Bytes::new() }
    }
}

/// What has arrived on a stream.
#[derive(Default)]
struct Response {
    body: BytesMut,
    error: Option<String>,
    is_complete: bool,
}

/// A message, or the text with which the member has refused the call.
pub(super) type Reply = Result<Bytes, String>;

/// A connection. The caller keeps its unanswered requests below 1 MiB, the member's window.
pub(super) struct Pipeline {
    socket: BufReader<TcpStream>,
    token: String,
    basic_login: String,
    output: Vec<u8>,
    next_stream: u32,
    responses: BTreeMap<u32, Response>,
}

impl Pipeline {
    pub(super) fn connect(client: &Client) -> Result<Self> {
        let window = WINDOW_BYTES.to_be_bytes();
        let setting = [&INITIAL_WINDOW_SETTING[..], &window].concat();
        let mut output = PREFACE.to_vec();
        frame::put(&mut output, frame::SETTINGS, 0, 0, &setting);
        frame::put(&mut output, frame::WINDOW_UPDATE, 0, 0, &window);
        let (token, password) = client.login.clone().unwrap_or_default();
        Ok(Self {
            socket: BufReader::new(http::connect(client.port)?),
            token,
            basic_login: format!("Basic {}", crate::base64(password)),
            output,
            next_stream: 1,
            responses: BTreeMap::new(),
        })
    }

    /// Makes a unary call that must succeed.
    pub(super) fn call<T: Message + Default>(&mut self, call: &Call) -> Result<T> {
        let stream = self.start(call);
        let message = self.finish(stream)?.map_err(|error| anyhow!("{}: {error}", call.path))?;
        Ok(T::decode(message.slice(5..))?)
    }

    /// Makes unary calls at once, and returns the errors of those that were refused.
    pub(super) fn call_all(&mut self, calls: impl Iterator<Item = Call>) -> Result<Vec<String>> {
        let streams: Vec<_> = calls.map(|call| self.start(&call)).collect();
        let mut errors = Vec::new();
        for stream in streams {
            errors.extend(self.finish(stream)?.err());
        }
        Ok(errors)
    }

    /// Starts a unary call, and returns its stream. As in Go's client, its message ends the stream.
    pub(super) fn start(&mut self, call: &Call) -> u32 {
        let stream = self.send_head(call);
        self.send_body(stream, &call.body, frame::END_STREAM);
        stream
    }

    /// Starts a call to which [`Self::send`] can add messages, and returns its stream.
    pub(super) fn open(&mut self, call: &Call) -> u32 {
        let stream = self.send_head(call);
        self.send(stream, call);
        stream
    }

    /// Adds the message of `call` to an open stream.
    pub(super) fn send(&mut self, stream: u32, call: &Call) {
        self.send_body(stream, &call.body, 0);
    }

    fn send_head(&mut self, call: &Call) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        let mut block = Vec::new();
        hpack::put_field(&mut block, b":method", call.verb.as_bytes());
        hpack::put_field(&mut block, b":scheme", b"http");
        hpack::put_field(&mut block, b":authority", b"localhost");
        hpack::put_field(&mut block, b":path", call.path.as_bytes());
        if call.path.starts_with("/v2/") {
            hpack::put_field(&mut block, b"authorization", self.basic_login.as_bytes());
        } else {
            hpack::put_field(&mut block, b"content-type", b"application/grpc");
            if !self.token.is_empty() {
                hpack::put_field(&mut block, b"token", self.token.as_bytes());
            }
        }
        frame::put(&mut self.output, frame::HEADERS, frame::END_HEADERS, stream, &block);
        self.responses.insert(stream, Response::default());
        stream
    }

    fn send_body(&mut self, stream: u32, mut body: &[u8], last_flags: u8) {
        while body.len() > FRAME_BYTES {
            frame::put(&mut self.output, frame::DATA, 0, stream, &body[..FRAME_BYTES]);
            body = &body[FRAME_BYTES..];
        }
        frame::put(&mut self.output, frame::DATA, last_flags, stream, body);
    }

    /// Waits for the next message of a stream.
    pub(super) fn next_message(&mut self, stream: u32) -> Result<Reply> {
        loop {
            let response = self.responses.get_mut(&stream).context("an unknown stream")?;
            if let Some(message) = grpc::take_message(&mut response.body) {
                return Ok(Ok(message));
            }
            if response.is_complete {
                return Ok(Err(response.error.clone().context("the stream has ended")?));
            }
            self.read_frame()?;
        }
    }

    /// The error of a call, if it has arrived.
    pub(super) fn error(&self, stream: u32) -> Option<&String> {
        self.responses.get(&stream)?.error.as_ref()
    }

    /// Waits for the end of a call, and returns its body.
    fn finish(&mut self, stream: u32) -> Result<Reply> {
        while !self.responses[&stream].is_complete {
            self.read_frame()?;
        }
        let Response { body, error, .. } = self.responses.remove(&stream).context("a stream")?;
        Ok(match error {
            // v2 has its error in the body.
            Some(error) => Err(error + &String::from_utf8_lossy(&body)),
            None => Ok(body.freeze()),
        })
    }

    fn read_frame(&mut self) -> Result<()> {
        if !self.output.is_empty() {
            self.socket.get_mut().write_all(&self.output)?;
            self.output.clear();
        }
        let mut head = [0; frame::HEAD_BYTES];
        self.socket.read_exact(&mut head).context("the member does not respond")?;
        let head = Head::read(&head);
        let mut payload = vec![0; head.len];
        self.socket.read_exact(&mut payload)?;
        if head.kind == frame::GOAWAY {
            bail!("the member has closed the connection: {}", payload.escape_ascii());
        }
        if head.kind == frame::SETTINGS && !head.has(frame::ACK) {
            frame::put(&mut self.output, frame::SETTINGS, frame::ACK, 0, &[]);
        }
        let Some(response) = self.responses.get_mut(&head.stream) else { return Ok(()) };
        match head.kind {
            frame::DATA => response.body.extend_from_slice(&payload),
            frame::HEADERS => response.error = error_in(&payload)?,
            frame::RST_STREAM if !response.is_complete => {
                let is_refused = payload == REFUSED_STREAM;
                let reason = if is_refused { "REFUSED_STREAM" } else { &format!("{payload:?}") };
                response.error = Some(format!("the stream was reset with {reason}"));
                response.is_complete = true;
            }
            _ => return Ok(()),
        }
        response.is_complete |= head.has(frame::END_STREAM);
        Ok(())
    }

    /// Keeps the calls open, and discards their responses.
    pub(super) fn keep_open(self) -> Result<OpenCalls> {
        let socket = self.socket.into_inner();
        socket.set_read_timeout(None)?;
        let mut reader = socket.try_clone()?;
        thread::spawn(move || io::copy(&mut reader, &mut io::sink()));
        Ok(OpenCalls(socket))
    }
}

/// A connection with calls that last until it is dropped.
pub(super) struct OpenCalls(TcpStream);

impl Drop for OpenCalls {
    fn drop(&mut self) {
        // The member may have closed it.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

fn error_in(block: &[u8]) -> Result<Option<String>> {
    for (name, value) in hpack::read_block(block).context("an invalid header block")? {
        let is_error = match &name[..] {
            b":status" => !value.starts_with(b"2"),
            b"grpc-message" => !value.is_empty(),
            _ => false,
        };
        if is_error {
            return Ok(Some(String::from_utf8_lossy(&value).replace("%20", " ")));
        }
    }
    Ok(None)
}
