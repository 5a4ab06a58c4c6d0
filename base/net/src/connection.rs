//! Serves one connection, from its first byte to its last.
//!
//! [`Handler::respond`] answers the requests of both HTTP versions. Only the most frequent requests
//! take a faster path, on which the handler reads and returns raw bytes.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use axum_core::body::Body;
use bytes::BytesMut;
use futures_util::FutureExt;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use crate::http2::Serving;
use crate::limits::Role;
use crate::memory::{CallMemory, Client, ConnectionCharge, ConnectionUsage};
use crate::open::{Counted, OpenConnection};
use crate::output::{self, Buffered, Paced};
use crate::port::{Handler, Port, shutdown};
use crate::protocol::{self, Protocol, Rewind};
use crate::timeouts::{CLOSE_TIMEOUT, HeadTimeout, Stage, Streaming, close_with};
use crate::tls::{Accepted, ClientCertificate, Stream, TLS_TO_HTTP_PORT, has_proved_secret};
use crate::websocket::{self, Session};
use crate::{fast_path, guard, panics};

/// The response to a request whose head did not arrive in time.
const HEAD_TIMEOUT: &[u8] = b"HTTP/1.1 408 Request Timeout\r\n\
    Content-Type: text/plain; charset=utf-8\r\n\
    Connection: close\r\nContent-Length: 59\r\n\r\n\
    timed out after 20 seconds waiting for the request headers\n";

/// The limit on hyper's read buffer, and so on the head of a request.
const MAX_READ_BUFFER_BYTES: usize = 128 << 10;

/// A connection whose protocol is known.
struct Connection<H> {
    stream: Counted<Stream>,
    /// Input that was read to detect the protocol.
    first: BytesMut,
    certificate: Option<ClientCertificate>,
    port: Arc<Port<H>>,
    stage: Arc<Stage>,
    head_timeout: HeadTimeout,
    stopping: watch::Receiver<bool>,
}

/// Serves a connection until it ends.
pub(crate) async fn serve<H: Handler>(
    accepted: Accepted,
    open: Arc<OpenConnection>,
    port: Arc<Port<H>>,
    mut stopping: watch::Receiver<bool>,
) {
    let Accepted { stream, client } = accepted;
    open.is_tls.store(matches!(stream, Stream::Right(_)), Relaxed);
    open.has_proved_secret.store(has_proved_secret(&stream), Relaxed);
    if let Some(client) = &client {
        let _ = open.common_name.set(client.common_name.clone());
    }
    let mut stream = Counted { stream, open };
    let stage = stream.open.stage.clone();
    // The peer and metrics ports have few slots, so idle connections time out there too.
    let mut head_timeout = match port.role {
        Role::Client => HeadTimeout::default(),
        Role::Peer | Role::Metrics => HeadTimeout::with_silence(),
    };
    let detected = tokio::select! {
        detected = protocol::detect(&mut stream) => detected.ok(),
        () = poll_fn(|context| head_timeout.poll(&stage, context)) => {
            return close_with(stream, HEAD_TIMEOUT).await;
        }
        () = shutdown(&mut stopping) => None,
    };
    let Some((protocol, first)) = detected else {
        return;
    };
    if protocol == Protocol::Tls {
        port.counters.tls.unexpected.increment();
        let from = stream.open.address;
        tracing::warn!(remote_addr = %from, "rejected connection: TLS handshake on an http:// URL");
        return close_with(stream, TLS_TO_HTTP_PORT).await;
    }
    let role = port.role;
    let counters = port.counters.clone();
    let _ = stream.open.protocol.set(match protocol {
        Protocol::Http2 => "HTTP/2",
        Protocol::Http1 | Protocol::Tls => "HTTP/1.1",
    });
    let connection =
        Connection { stream, first, certificate: client, port, stage, head_timeout, stopping };
    // Over HTTP/1.1, closing the connection is the only way to fail a response that has begun.
    // Each future is boxed, or every connection would have room for the largest.
    match (protocol, role) {
        (Protocol::Http2, _) if !connection.port.handler.accepts_http2() => {}
        (Protocol::Http2, _) => Box::pin(connection.serve_http2()).await,
        (_, Role::Peer) => {
            panics::catch_future(&counters, Box::pin(connection.serve_peer()).as_mut()).await;
        }
        (_, Role::Client | Role::Metrics) => {
            panics::catch_future(&counters, Box::pin(connection.serve_http1()).as_mut()).await;
        }
    }
}

impl<H: Handler> Connection<H> {
    /// The service that hyper calls for each request.
    fn service(
        &self,
    ) -> impl Service<
        Request<Incoming>,
        Response = Response<Body>,
        Error = !,
        Future: Send + 'static,
    > + use<H> {
        let port = self.port.clone();
        let certificate = self.certificate.clone();
        let stage = self.stage.clone();
        let open = self.stream.open.clone();
        service_fn(move |mut request: Request<Incoming>| {
            open.add_extensions(request.extensions_mut());
            if let Some(certificate) = &certificate {
                request.extensions_mut().insert(certificate.clone());
            }
            let port = port.clone();
            let stage = stage.clone();
            let client = Client::of(&open);
            stage.request_received();
            async move {
                let memory = CallMemory::new(&client);
                let response = {
                    let response = pin!(port.handler.respond(&memory, request.map(Body::new)));
                    panics::catch_future(&port.counters, response).await
                };
                let response = response.unwrap_or_else(|| panics::response(false));
                let response = response.map(|body| memory.into_body(body));
                // A body of known size is treated as complete. A stream, such as a watch, keeps the
                // request open until the body is dropped.
                if response.body().size_hint().exact().is_some() {
                    stage.response_sent();
                    return Ok(response);
                }
                let streaming = Streaming(stage);
                // The closure only ties `streaming` to the lifetime of the body.
                let keep = move |error| {
                    let _streaming = &streaming;
                    error
                };
                Ok(response.map(|body| Body::new(body.map_err(keep))))
            }
        })
    }

    async fn serve_http1(mut self) {
        if self.port.role == Role::Client && !Box::pin(self.serve_fast()).await {
            return;
        }
        let mut charge = ConnectionCharge::new(&Client::of(&self.stream.open));
        let service = self.service();
        let from = self.stream.open.address;
        let open = self.stream.open.clone();
        let (read, write) = self.stream.split();
        // hyper must also see the bytes that protocol detection and the fast path left unconsumed.
        let mut read = Rewind::new(self.first, read, self.stage.clone());
        let (buffered, output) = output::buffer_output(write);
        let buffered = tokio::io::join(&mut read, buffered);
        let pace = output.clone();
        let upgrade = OnceLock::new();
        let service = service_fn(|request| {
            // Boxed, because hyper keeps the room for this future while a watch is open.
            let handling = Box::pin(service.call(request));
            let pace = pace.clone();
            let upgrade = &upgrade;
            async move {
                let mut response = handling.await?;
                if let Some(call) = response.extensions_mut().remove::<Box<websocket::Call>>() {
                    let _ = upgrade.set(call);
                }
                Ok::<_, !>(response.map(|body| match body.size_hint().exact() {
                    Some(_) => body,
                    None => Body::new(Paced::new(body, pace)),
                }))
            }
        });
        let served = {
            let mut serving =
                pin!(http1_builder().serve_connection(TokioIo::new(buffered), service));
            // Fused, because it is still polled after it completes, while the last response drains.
            let mut shutdown = pin!(shutdown(&mut self.stopping).fuse());
            let served = poll_fn(|context| {
                if shutdown.as_mut().poll(context).is_ready() {
                    serving.as_mut().graceful_shutdown();
                }
                let start_bytes = open.received_bytes.get();
                let served = serving.as_mut().poll(context);
                // hyper's buffer doubles as a head arrives, so it takes up to twice the input.
                let input_bytes = open.received_bytes.get() - start_bytes;
                guard::note_growth(&self.port.counters, 2 * input_bytes);
                if served.is_pending() && self.head_timeout.poll(&self.stage, context).is_ready() {
                    // Send a 408 only if a request is pending. An idle connection is closed
                    // silently.
                    if !self.stage.is_idle() {
                        output.write_if_empty(HEAD_TIMEOUT);
                    }
                    output.write_out(context);
                    return Poll::Ready(Ok(()));
                }
                // PACING-2: so far, hyper has only filled the buffer.
                output.write_out(context);
                charge.update(ConnectionUsage {
                    unsent_bytes: output.len() as u64,
                    sent_bytes: open.sent_bytes.get(),
                    ..ConnectionUsage::default()
                });
                served.map_err(io::Error::other)
            });
            served.await
        };
        drop((pace, charge));
        if let Some(call) = upgrade.into_inner()
            && served.is_ok()
        {
            let (mut write, head) = Arc::into_inner(output).expect("hyper has ended").into_parts();
            if write.write_all(&head).await.and(write.flush().await).is_ok() {
                self.stage.request_received();
                let stream = tokio::io::join(read, write);
                let session = Session { open, stopping: self.stopping };
                Box::pin(session.serve(stream, *call, &*self.port.handler)).await;
            }
            return;
        }
        match served {
            Ok(()) => tokio::select! {
                () = close_with(tokio::io::join(read, Buffered(output)), &[]) => {}
                () = shutdown(&mut self.stopping) => {}
            },
            Err(error) => tracing::debug!(%error, %from, "connection closed"),
        }
    }

    /// Serves requests on the [`fast_path`] until another kind of request arrives. Returns whether
    /// the connection is still open.
    async fn serve_fast(&mut self) -> bool {
        let handler = &*self.port.handler;
        let client = Client::of(&self.stream.open);
        let session = fast_path::Session {
            client: &client,
            certificate: self.certificate.as_ref(),
            stage: &self.stage,
            counters: &self.port.counters,
            stopping: &self.stopping,
        };
        let served = fast_path::serve(&mut self.stream, &mut self.first, handler, session);
        let served = served.await.inspect_err(|error| {
            tracing::debug!(%error, from = %self.stream.open.address, "connection closed");
        });
        let is_open = served.unwrap_or(false);
        if !is_open {
            // The client may be gone already.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.stream.shutdown()).await;
        }
        is_open
    }

    /// Serves HTTP/1.1 on a peer port, where a connection can be upgraded to the protocol between
    /// members. Output is not buffered.
    async fn serve_peer(mut self) {
        let service = self.service();
        let from = self.stream.open.address;
        let (read, write) = self.stream.split();
        let read = Rewind::new(self.first, read, self.stage.clone());
        let stream = TokioIo::new(tokio::io::join(read, write));
        let serving = http1_builder().serve_connection(stream, service);
        let mut serving = pin!(serving.with_upgrades());
        let mut shutdown = pin!(shutdown(&mut self.stopping).fuse());
        let served = poll_fn(|context| {
            if shutdown.as_mut().poll(context).is_ready() {
                serving.as_mut().graceful_shutdown();
            }
            let served = serving.as_mut().poll(context);
            if served.is_pending() && self.head_timeout.poll(&self.stage, context).is_ready() {
                return Poll::Ready(Ok(()));
            }
            served
        });
        if let Err(error) = served.await {
            tracing::debug!(%error, %from, "peer connection closed");
        }
    }

    async fn serve_http2(mut self) {
        let role = self.port.role;
        let from = self.stream.open.address;
        let shutdown = async move { shutdown(&mut self.stopping).await };
        // The calls borrow the port and the client, and so need not count references to them.
        let client = Client::of(&self.stream.open);
        let mut serving =
            Serving::new(self.stream, self.first, &self.port, &client, self.certificate, shutdown);
        let served = poll_fn(|context| {
            let served = serving.poll(context);
            // Clients may stay idle. On the other ports, only a new request resets the timer, so
            // pings cannot hold a slot.
            let (waits, progress) = match role {
                Role::Client => (serving.is_stuck(), serving.progress()),
                Role::Peer | Role::Metrics => (!serving.is_working(), self.stage.requests.get()),
            };
            let timeout = self.head_timeout.poll_while(waits, progress, context);
            if served.is_pending() && timeout.is_ready() {
                return Poll::Ready(Ok(()));
            }
            served
        });
        if let Err(error) = served.await {
            tracing::debug!(%error, %from, "connection closed");
        }
        close_with(serving.into_stream(), &[]).await;
    }
}

/// hyper's settings for HTTP/1.1.
pub fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        // Write header names as etcd does: scripts search for `X-Etcd-Index` with grep.
        .title_case_headers(true)
        .max_buf_size(MAX_READ_BUFFER_BYTES)
        .timer(TokioTimer::new())
        // hyper's timeout would also close idle connections. `HeadTimeout` replaces it.
        .header_read_timeout(None);
    builder
}
