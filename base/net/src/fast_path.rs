//! The fast path of HTTP/1.1: small requests that arrive completely, and that the handler parses
//! and responds to as raw bytes (docs/decisions/015-http1-fast-path.md).
//!
//! hyper serves the first request that the handler declines, and the rest of the connection.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};
use std::time::Duration;

use axum_core::body::Body;
use bytes::{Buf, BytesMut};
use http_body_util::BodyExt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::memory::{CallMemory, Client};
use crate::port::{Handler, Parsed, shutdown};
use crate::timeouts::Stage;
use crate::tls::ClientCertificate;
use crate::{Counters, panics};

/// Maximum length of a request, in bytes.
pub const MAX_BYTES: usize = 16 << 10;
/// Time in which the rest of a request must arrive. After that, hyper serves it, and
/// [`crate::timeouts`] limits its time.
const REST_TIMEOUT: Duration = Duration::from_millis(200);

/// What the fast path uses of its connection, beside the stream.
#[derive(Clone, Copy)]
pub struct Session<'a> {
    /// For whom the requests reserve memory.
    pub client: &'a Client,
    /// The client's certificate, if it has sent one.
    pub certificate: Option<&'a ClientCertificate>,
    /// Updated for each request.
    pub stage: &'a Stage,
    /// Counts panics.
    pub counters: &'a Counters,
    /// True once the server stops.
    pub stopping: &'a watch::Receiver<bool>,
}

/// Serves the requests in `input` and those that arrive after them. Stops at the first request that
/// the handler declines, and leaves it in `input`. Returns false if the connection has ended.
///
/// # Errors
/// When the connection breaks.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin, H: Handler>(
    stream: &mut S,
    input: &mut BytesMut,
    handler: &H,
    session: Session<'_>,
) -> io::Result<bool> {
    let Session { client, certificate, stage, counters, stopping } = session;
    let mut stopped = stopping.clone();
    let mut shutdown = pin!(shutdown(&mut stopped));
    let is_last = || *stopping.borrow();
    let mut deadline = None;
    loop {
        while !input.is_empty() {
            stage.received();
            match handler.parse_fast(input) {
                Parsed::Complete(request, length) => {
                    stage.request_received();
                    input.advance(length);
                    let memory = CallMemory::new(client);
                    let response = {
                        let response =
                            pin!(handler.respond_fast(&memory, request, certificate, is_last));
                        panics::catch_future(counters, response).await
                    };
                    let Some((head, body)) = response else {
                        send(stream, panics::raw_response(), None, memory).await?;
                        return Ok(false);
                    };
                    send(stream, head, body, memory).await?;
                    stage.response_sent();
                    deadline = None;
                    if is_last() {
                        return Ok(false);
                    }
                }
                Parsed::Partial => {
                    // Set once per request, so that trickling bytes do not extend the deadline.
                    deadline.get_or_insert_with(|| Instant::now() + REST_TIMEOUT);
                    break;
                }
                Parsed::Other => return Ok(true),
            }
        }
        if input.is_empty() {
            // Free the buffer while the connection is idle.
            *input = BytesMut::new();
        }
        tokio::select! {
            biased;
            count = read(stream, input) => if count? == 0 {
                // hyper reports the error for a truncated request.
                return Ok(!input.is_empty());
            },
            () = &mut shutdown => return Ok(!input.is_empty()),
            Some(()) = passed(deadline) => return Ok(true),
        }
    }
}

async fn passed(deadline: Option<Instant>) -> Option<()> {
    tokio::time::sleep_until(deadline?).await;
    Some(())
}

/// Reads into a buffer on the stack first: it is in the CPU cache, unlike the connection's buffer.
async fn read<S: AsyncRead + Unpin>(stream: &mut S, input: &mut BytesMut) -> io::Result<usize> {
    poll_fn(|context| {
        let mut bytes = [MaybeUninit::uninit(); MAX_BYTES];
        let mut read = ReadBuf::uninit(&mut bytes);
        ready!(Pin::new(&mut *stream).poll_read(context, &mut read))?;
        input.extend_from_slice(read.filled());
        Poll::Ready(Ok(read.filled().len()))
    })
    .await
}

/// Sends a response, and the body that follows it in chunks.
async fn send<S: AsyncWrite + Unpin>(
    stream: &mut S,
    mut output: Vec<u8>,
    body: Option<Body>,
    memory: CallMemory<'_>,
) -> io::Result<()> {
    let Some(body) = body else {
        stream.write_all(&memory.hand_over(output.into())).await?;
        return stream.flush().await;
    };
    let mut body = memory.into_body(body);
    while let Some(frame) = body.frame().await {
        let piece = frame.map_err(io::Error::other)?.into_data();
        let piece = piece.unwrap_or_default();
        output.extend_from_slice(format!("{:X}\r\n", piece.len()).as_bytes());
        // The piece is not copied: it may be a long value, and the client may not read it.
        let mut chunk = (&output[..]).chain(&piece[..]).chain(&b"\r\n"[..]);
        stream.write_all_buf(&mut chunk).await?;
        output.clear();
    }
    // The empty chunk terminates the body.
    output.extend_from_slice(b"0\r\n\r\n");
    stream.write_all(&output).await?;
    stream.flush().await
}
