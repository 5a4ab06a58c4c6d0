//! A connection with or without TLS, whole or in two halves.
//!
//! The thread that performs the handshake and the thread that serves the connection have separate
//! Tokio reactors. [`Socket`] moves the TCP connection from one to the other, underneath TLS.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

use super::revocation::{Direction, PresentedChain};
use super::secret::Proof;

/// A TCP connection that can be moved to another Tokio runtime.
#[derive(Debug)]
pub struct Socket {
    stream: Option<TcpStream>,
    /// Set if the peer has proved a join secret.
    pub(super) proof: Option<Arc<Proof>>,
    /// Set if a revocation list applies to the other side's certificates.
    pub(super) chain: Option<Arc<PresentedChain>>,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self { stream: Some(stream), proof: None, chain: None }
    }

    /// Leaves this thread's reactor.
    pub(super) fn leave(&mut self) -> io::Result<std::net::TcpStream> {
        self.stream.take().ok_or_else(not_connected)?.into_std()
    }

    /// Joins this thread's reactor.
    pub(super) fn join(&mut self, stream: std::net::TcpStream) -> io::Result<()> {
        self.stream = Some(TcpStream::from_std(stream)?);
        Ok(())
    }

    fn here(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if let Some(proof) = &self.proof {
            proof.check()?;
        }
        if let Some(chain) = &self.chain {
            chain.check()?;
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(not_connected)
    }

    /// Lets a revocation end a read or a write that waits for the other side.
    fn or_revoked<T>(
        &self,
        result: Poll<io::Result<T>>,
        direction: Direction,
        context: &Context<'_>,
    ) -> Poll<io::Result<T>> {
        match &self.chain {
            Some(chain) if result.is_pending() => chain.poll_revoked(direction, context),
            _ => result,
        }
    }
}

fn not_connected() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = self.here()?.poll_read(context, to);
        self.or_revoked(result, Direction::Read, context)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = self.here()?.poll_write(context, bytes);
        self.or_revoked(result, Direction::Write, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = self.here()?.poll_write_vectored(context, slices);
        self.or_revoked(result, Direction::Write, context)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_shutdown(context)
    }
}

/// A connection: [`Either::Left`] is cleartext, and [`Either::Right`] is TLS after its handshake.
pub type Stream = Either<TcpStream, Box<TlsStream<Socket>>>;

/// Whether the other side of a connection has proved a join secret.
pub(crate) fn has_proved_secret(stream: &Stream) -> bool {
    matches!(stream, Either::Right(stream) if stream.get_ref().0.proof.is_some())
}

/// Splits a connection into its two halves. TLS may buffer written bytes until it is flushed.
#[allow(clippy::type_complexity)]
pub(crate) fn split(
    stream: Stream,
) -> (
    Either<OwnedReadHalf, ReadHalf<Box<TlsStream<Socket>>>>,
    Either<OwnedWriteHalf, WriteHalf<Box<TlsStream<Socket>>>>,
) {
    match stream {
        Either::Left(stream) => {
            let (read, write) = stream.into_split();
            (Either::Left(read), Either::Left(write))
        }
        Either::Right(stream) => {
            let (read, write) = tokio::io::split(stream);
            (Either::Right(read), Either::Right(write))
        }
    }
}
