//! Carries one HTTP request over a WebSocket, as etcd's gateway does.
//!
//! The client's messages become the lines of the request's body, and each line of the response
//! becomes a text message. So the handler applies the same checks and limits as to any request.
//!
//! Source: RFC 6455; docs/spec/v3-api.md §1.4.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use axum_core::body::Body;
use axum_core::response::IntoResponse as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{Sink, SinkExt as _, Stream, StreamExt as _, stream};
use http::{Method, Request, Response, StatusCode, Version, header};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_websockets::{CloseCode, Config, Error, Limits, Message, ServerBuilder};

use crate::OpenConnection;
use crate::body::InputBuffer;
use crate::memory::{ALLOWANCE_BYTES, CallMemory, Client, Purpose, Reservation};
use crate::port::{Handler, shutdown};
use crate::timeouts::{CLOSE_TIMEOUT, HeadTimeout, close_with};

/// Hashed together with the client's key.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Maximum bytes of pongs that may wait for the client.
const MAX_PONG_BYTES: u64 = 4 << 10;

/// The request that a WebSocket carries.
#[derive(Clone)]
pub struct Call {
    /// The request without its body.
    pub head: Request<()>,
    /// Whether the body continues after the client's first message.
    pub has_many_messages: bool,
    /// A longer message ends the connection.
    pub max_message_bytes: usize,
}

/// Whether a request asks for a WebSocket.
pub fn is_upgrade<B>(request: &Request<B>) -> bool {
    let protocol = request.headers().get(header::UPGRADE);
    protocol.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
        && request.method() == Method::GET
        && request.version() == Version::HTTP_11
}

/// Answers the handshake in the head of `call`. After status 101, the connection serves the call as
/// a POST request.
pub fn accept(mut call: Call) -> Response<Body> {
    let headers = call.head.headers();
    let is_supported =
        headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let key = if is_supported { headers.get(header::SEC_WEBSOCKET_KEY) } else { None };
    let Some(key) = key else {
        let text = "a WebSocket needs Sec-WebSocket-Key and Sec-WebSocket-Version: 13\n";
        let version = [(header::SEC_WEBSOCKET_VERSION, "13")];
        return (StatusCode::BAD_REQUEST, version, text).into_response();
    };
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), KEY_SUFFIX].concat());
    let headers = [
        (header::UPGRADE, "websocket"),
        (header::CONNECTION, "Upgrade"),
        (header::SEC_WEBSOCKET_ACCEPT, &STANDARD.encode(hash)),
    ];
    let mut response = (StatusCode::SWITCHING_PROTOCOLS, headers).into_response();
    *call.head.method_mut() = Method::POST;
    response.extensions_mut().insert(Box::new(call));
    response
}

/// A connection after its handshake.
pub(crate) struct Session {
    pub(crate) open: Arc<OpenConnection>,
    pub(crate) stopping: watch::Receiver<bool>,
}

impl Session {
    /// Serves the call until its response or the connection ends.
    pub(crate) async fn serve(
        mut self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        call: Call,
        handler: &impl Handler,
    ) {
        let builder = ServerBuilder::new().config(Config::default().frame_size(usize::MAX));
        let limits = Limits::default().max_payload_len(Some(call.max_message_bytes));
        let (mut sink, mut source) = builder.limits(limits).serve(stream).split();
        let (sender, mut lines) = mpsc::channel(1);
        let body = stream::poll_fn(move |context| lines.poll_recv(context));
        let request = call.head.map(|()| Body::from_stream(body.map(Ok::<Bytes, !>)));
        let client = Client::of(&self.open);
        let close = tokio::select! {
            close = receive(&mut source, sender, call.has_many_messages, &self.open) => close,
            close = async {
                let memory = CallMemory::new(&client);
                let response = handler.respond(&memory, request).await;
                send(&client, memory.into_body(response.into_body()), &mut sink).await
            } => close,
            // A watch has this long to send its last error.
            () = async { shutdown(&mut self.stopping).await; sleep(CLOSE_TIMEOUT).await } => {
                Message::close(Some(CloseCode::GOING_AWAY), "the server is stopping")
            }
        };
        // If the library has queued a close frame of its own, `send` fails and `flush` sends that.
        let _ =
            timeout(CLOSE_TIMEOUT, async { (sink.send(close).await, sink.flush().await) }).await;
        if let Ok(socket) = source.reunite(sink) {
            close_with(socket.into_inner(), &[]).await;
        }
    }
}

/// Passes the client's messages to `sender`. Returns the close frame that ends the connection.
async fn receive(
    messages: &mut (impl Stream<Item = Result<Message, Error>> + Unpin),
    sender: mpsc::Sender<Bytes>,
    has_many_messages: bool,
    open: &Arc<OpenConnection>,
) -> Message {
    let client = Client::of(open);
    let mut sender = Some(sender);
    let mut pause = HeadTimeout::default();
    let mut arriving = client.reservation(Purpose::Input);
    let mut buffer = client.reservation(Purpose::Resident);
    // What `sent_bytes` reaches at least once the last pong is sent.
    let mut pongs_end = 0;
    loop {
        // The library buffers a message until it is complete, so its bytes are counted here. Its
        // buffer doubles, and the message is copied for the handler.
        let start_bytes = open.received_bytes.get();
        let next = poll_fn(|context| {
            let next = messages.poll_next_unpin(context);
            let end_bytes = open.received_bytes.get();
            if let Err(refusal) = arriving.try_resize(2 * (end_bytes - start_bytes)) {
                return Poll::Ready(Err(refusal.to_string()));
            }
            let is_waiting = next.is_pending() && end_bytes > start_bytes;
            match pause.poll_while(is_waiting, end_bytes, context) {
                Poll::Ready(()) => Poll::Ready(Err("timed out within a message".to_owned())),
                Poll::Pending => {
                    next.map(|next| next.transpose().map_err(|error| error.to_string()))
                }
            }
        });
        let message = match next.await {
            Ok(Some(message)) => message,
            Ok(None) => return Message::close(None, ""),
            Err(reason) => return close(CloseCode::POLICY_VIOLATION, &reason),
        };
        let len = message.as_payload().len() as u64;
        let sent_bytes = open.sent_bytes.get();
        // The library keeps the buffer of the longest message, and queues a pong for every ping.
        if len > buffer.bytes().max(ALLOWANCE_BYTES) {
            buffer.charge(len);
        }
        pongs_end = pongs_end.max(sent_bytes);
        if message.is_ping() {
            // A pong repeats the payload after a header of 2 bytes.
            pongs_end += 2 + len;
        }
        if pongs_end - sent_bytes > MAX_PONG_BYTES {
            return close(CloseCode::POLICY_VIOLATION, "too many pongs are unread");
        }
        if let Some(lines) = &sender
            && (message.is_text() || message.is_binary())
        {
            let mut line = Bytes::from([&message.as_payload()[..], b"\n"].concat());
            if len > ALLOWANCE_BYTES {
                // The copy takes its part of the reservation along.
                let mut copy = client.reservation(Purpose::Input);
                copy.charge(len);
                arriving.shrink(len);
                line = Reservation::attach(copy, line);
            }
            // If the handler has dropped the body, its response ends the connection.
            let _ = lines.send(line).await;
            if !has_many_messages {
                sender = None;
            }
        }
        arriving.shrink(0);
    }
}

/// Sends each line of `body` as a message. Returns the close frame that ends the connection.
async fn send(client: &Client, mut body: Body, sink: &mut (impl Sink<Message> + Unpin)) -> Message {
    // The pieces of a line that has several.
    let mut pieces = InputBuffer::new(client, Purpose::Input);
    let mut has_ended = false;
    while !has_ended {
        let mut line = match body.frame().await {
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
            Some(Err(error)) => return close(CloseCode::INTERNAL_SERVER_ERROR, &error.to_string()),
            None => {
                has_ended = true;
                Bytes::new()
            }
        };
        let is_complete = has_ended || line.ends_with(b"\n") || body.is_end_stream();
        if !is_complete || !pieces.is_empty() {
            if pieces.push(&line, usize::MAX).is_err() {
                let reason = "the response does not fit: use HTTP POST";
                return close(CloseCode::MESSAGE_TOO_BIG, reason);
            }
            if !is_complete {
                continue;
            }
            line = pieces.take_for_client();
        }
        if line.ends_with(b"\n") {
            line.truncate(line.len() - 1);
        } else if line.is_empty() {
            continue;
        }
        has_ended |= sink.send(Message::text(line)).await.is_err();
    }
    close(CloseCode::NORMAL_CLOSURE, "")
}

fn close(code: CloseCode, reason: &str) -> Message {
    // A control frame has at most 125 bytes.
    Message::close(Some(code), &reason[..reason.floor_char_boundary(123)])
}
