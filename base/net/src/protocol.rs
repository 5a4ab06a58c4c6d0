//! Detects the protocol of a connection from its first bytes.
//!
//! PROTOCOL-1: the implementation of the protocol receives every byte that was read, in order.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use crate::timeouts::Stage;

/// The first bytes of an HTTP/2 connection. No HTTP/1.1 request begins with them.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first byte of a TLS connection. No HTTP connection begins with it.
pub(crate) const TLS_HANDSHAKE: u8 = 0x16;
/// Initial size of the buffer, in bytes.
const FIRST_BYTES: usize = 4 << 10;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Protocol {
    /// Also anything unknown, which hyper refuses.
    Http1,
    Http2,
    /// TLS on a cleartext port.
    Tls,
}

/// Reads until the protocol is known. Also returns what was read.
///
/// # Errors
/// When the connection breaks or ends before that.
pub(crate) async fn detect<R: AsyncRead + Unpin>(read: &mut R) -> io::Result<(Protocol, BytesMut)> {
    let mut bytes = BytesMut::with_capacity(FIRST_BYTES);
    loop {
        if read.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // Compare only what has arrived: an HTTP/1.1 request can be shorter than the preface.
        let len = bytes.len().min(PREFACE.len());
        if bytes[0] == TLS_HANDSHAKE {
            return Ok((Protocol::Tls, bytes));
        } else if bytes[..len] != PREFACE[..len] {
            return Ok((Protocol::Http1, bytes));
        } else if len == PREFACE.len() {
            return Ok((Protocol::Http2, bytes));
        }
    }
}

/// Returns the first bytes again, then reads the rest of the connection. Informs `stage` when new
/// bytes arrive.
pub(crate) struct Rewind<R> {
    first: BytesMut,
    read: R,
    stage: Arc<Stage>,
}

impl<R> Rewind<R> {
    pub(crate) fn new(first: BytesMut, read: R, stage: Arc<Stage>) -> Self {
        Self { first, read, stage }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Rewind<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first.is_empty() {
            let before = to.filled().len();
            let read = Pin::new(&mut self.read).poll_read(context, to);
            if to.filled().len() > before {
                self.stage.received();
            }
            return read;
        }
        let count = self.first.len().min(to.remaining());
        to.put_slice(&self.first[..count]);
        self.first.advance(count);
        if self.first.is_empty() {
            // `advance` keeps the allocation, so free it explicitly.
            self.first = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    /// The protocol of `input`, which arrives in pieces. Checks that none of it is lost.
    async fn detected(input: &[u8], piece: usize) -> io::Result<Protocol> {
        let (mut write, mut read) = tokio::io::duplex(piece);
        let sent = input.to_vec();
        let writing = tokio::spawn(async move { write.write_all(&sent).await });
        let (protocol, first) = detect(&mut read).await?;
        let mut all = Vec::new();
        Rewind::new(first, read, Stage::new()).read_to_end(&mut all).await?;
        writing.await??;
        assert_eq!(all, input, "PROTOCOL-1");
        Ok(protocol)
    }

    #[tokio::test]
    async fn the_protocol_is_detected_from_the_first_bytes() {
        let http2 = [PREFACE, b"and more"].concat();
        for (input, protocol) in [
            (&http2[..], Protocol::Http2),
            (PREFACE, Protocol::Http2),
            (b"PRI * HTTP/2.0\r\n\r\nSN", Protocol::Http1),
            (b"PUT /v2/keys/a HTTP/1.1\r\n\r\n", Protocol::Http1),
            (b"\r", Protocol::Http1),
            (b"\x16\x03\x01", Protocol::Tls),
        ] {
            for piece in [1, 7, 4096] {
                assert_eq!(detected(input, piece).await.expect("known"), protocol);
            }
        }
        for cut in [&PREFACE[..23], b"P", b""] {
            let error = detected(cut, 4096).await.expect_err("unknown");
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        }
    }
}
