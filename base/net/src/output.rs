//! Buffered output of an HTTP/1.1 connection: all responses of one poll are sent in one write.
//!
//! hyper writes and flushes each response separately. Here, that only fills the buffer. After each
//! poll of the connection, its task calls [`Output::write_out`].
//!
//! PACING-1: the buffer holds at most [`MAX_BYTES`]. When it is full, the connection
//!     waits. A full buffer is written at once, as far as the socket takes it.
//! PACING-2: after every poll of the connection either everything is written and flushed, or the
//!     task will be woken when the socket has room.
//! PACING-3: at most one piece of a [`Paced`] body is buffered.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quorate_planted::test_assert;
use tokio::io::AsyncWrite;

const MAX_BYTES: usize = 128 << 10;
/// A larger buffer is freed once it is written.
const KEEP_BYTES: usize = 16 << 10;
/// After a write of this size, more are likely to follow, so the buffer is allocated at its full
/// size.
const LARGE_BYTES: usize = 8 << 10;

/// The writing half of a connection, which collects writes in an [`Output`].
pub(crate) struct Buffered<W>(pub(crate) Arc<Output<W>>);

/// The buffer.
pub(crate) struct Output<W> {
    state: Mutex<OutputState<W>>,
}

struct OutputState<W> {
    write: W,
    buffer: BytesMut,
    /// Whether the connection must be flushed: TLS may still buffer written bytes.
    unflushed: bool,
    /// Whether a write waits for room.
    has_refused: bool,
    /// A body waits until the buffer is empty.
    awaited: bool,
    failed: Option<io::Error>,
}

/// Buffers what is written to a connection.
pub(crate) fn buffer_output<W>(write: W) -> (Buffered<W>, Arc<Output<W>>) {
    let state = OutputState {
        write,
        buffer: BytesMut::new(),
        unflushed: false,
        has_refused: false,
        awaited: false,
        failed: None,
    };
    let output = Arc::new(Output { state: Mutex::new(state) });
    (Buffered(output.clone()), output)
}

impl<W: AsyncWrite + Unpin> Output<W> {
    /// Writes the buffer. The connection's task calls this after each poll.
    pub(crate) fn write_out(&self, context: &mut Context<'_>) {
        let mut state = self.state();
        if state.is_empty() {
            return;
        }
        // Keep the error for hyper's next write or flush, and poll again so that hyper sees it.
        if let Poll::Ready(Err(error)) = state.flush(context) {
            state.buffer.clear();
            state.failed = Some(error);
            context.waker().wake_by_ref();
        }
        // A blocked writer or body registers no waker, so both are woken from here.
        if state.has_refused && state.buffer.len() < MAX_BYTES {
            state.has_refused = false;
            context.waker().wake_by_ref();
        }
        if state.awaited && state.is_empty() {
            state.awaited = false;
            context.waker().wake_by_ref();
        }
    }

    /// Bytes in the buffer.
    pub(crate) fn len(&self) -> usize {
        self.state().buffer.len()
    }

    /// The connection's writing half, and the bytes that were not sent yet.
    pub(crate) fn into_parts(self) -> (W, BytesMut) {
        let state = self.state.into_inner().expect("nothing panics while it holds the output");
        (state.write, state.buffer)
    }

    /// Adds `bytes` unless other output is buffered.
    pub(crate) fn write_if_empty(&self, bytes: &[u8]) {
        let mut state = self.state();
        if state.buffer.is_empty() {
            state.buffer.extend_from_slice(bytes);
        }
    }

    fn state(&self) -> MutexGuard<'_, OutputState<W>> {
        self.state.lock().expect("nothing panics while it holds the output")
    }
}

/// A body that yields a piece only after the previous one was sent. Otherwise hyper would buffer
/// 128 KiB.
pub(crate) struct Paced<B, W> {
    body: B,
    output: Arc<Output<W>>,
    /// hyper has a piece that is not in the buffer yet.
    has_piece_in_flight: bool,
}

impl<B, W> Paced<B, W> {
    pub(crate) fn new(body: B, output: Arc<Output<W>>) -> Self {
        Self { body, output, has_piece_in_flight: false }
    }
}

impl<B, W> HttpBody for Paced<B, W>
where
    B: HttpBody + Unpin,
    W: AsyncWrite + Unpin,
{
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        // Yield once, so that hyper moves the last piece into the buffer before we check it.
        if std::mem::take(&mut self.has_piece_in_flight) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut state = self.output.state();
        if !state.is_empty() {
            state.awaited = true;
            return Poll::Pending;
        }
        drop(state);
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.has_piece_in_flight = true;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<W: AsyncWrite + Unpin> OutputState<W> {
    fn is_empty(&self) -> bool {
        self.buffer.is_empty() && !self.unflushed
    }

    /// Writes and flushes the buffer.
    fn flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_buffer(context))?;
        ready!(Pin::new(&mut self.write).poll_flush(context))?;
        self.unflushed = false;
        Poll::Ready(Ok(()))
    }

    fn write_buffer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            self.unflushed = true;
            let written = Pin::new(&mut self.write).poll_write(context, &self.buffer);
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.buffer.advance(written),
            }
        }
        if self.buffer.capacity() > KEEP_BYTES {
            self.buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    /// Adds bytes to the buffer; if it is full, writes it and them to the socket.
    fn take(
        &mut self,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(error) = self.failed.take() {
            return Poll::Ready(Err(error));
        }
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        // Try the socket directly, to avoid copying a large response into the buffer.
        if self.buffer.len() + len >= MAX_BYTES
            && let Poll::Ready(written) = self.write_with_buffer(context, slices)
            && !matches!(written, Ok(0))
        {
            return Poll::Ready(written);
        }
        // A full buffer takes no more bytes (PACING-1).
        if self.buffer.len() >= MAX_BYTES {
            // The task is woken by `write_out`, which follows.
            self.has_refused = true;
            return Poll::Pending;
        }
        // The rest of a long response stays with hyper, and so keeps its reservation.
        let len = len.min(MAX_BYTES - self.buffer.len());
        if len >= LARGE_BYTES && self.buffer.capacity() < MAX_BYTES {
            self.buffer.reserve(MAX_BYTES - self.buffer.len());
        } else {
            self.buffer.reserve(len);
        }
        for slice in slices {
            self.buffer.extend_from_slice(&slice[..slice.len().min(MAX_BYTES - self.buffer.len())]);
        }
        test_assert!(self.buffer.len() <= MAX_BYTES, "PACING-1: the buffer is bounded");
        Poll::Ready(Ok(len))
    }

    /// Writes the buffer and then `slices`. Returns how many bytes of `slices` were written.
    fn write_with_buffer(
        &mut self,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let buffered_bytes = self.buffer.len();
        let all: Vec<io::IoSlice<'_>> = std::iter::once(io::IoSlice::new(&self.buffer))
            .chain(slices.iter().map(|slice| io::IoSlice::new(slice)))
            .collect();
        self.unflushed = true;
        let written = ready!(Pin::new(&mut self.write).poll_write_vectored(context, &all))?;
        // The socket consumed the buffered bytes first. Only the remainder came from `slices`.
        self.buffer.advance(written.min(buffered_bytes));
        Poll::Ready(Ok(written.saturating_sub(buffered_bytes)))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Buffered<W> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.state().take(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.state().take(context, slices)
    }

    /// Returns true, because vectored writes save hyper a copy.
    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Writes nothing: `write_out` does so after the poll (PACING-2).
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.state().failed.take().map_or(Ok(()), Err))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.state();
        ready!(state.write_buffer(context))?;
        Pin::new(&mut state.write).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    /// A socket that takes `room` bytes.
    #[derive(Default)]
    struct Socket {
        room: usize,
        taken: Vec<u8>,
        writes: usize,
        broken: bool,
    }

    impl AsyncWrite for Socket {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            if self.broken {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            let len = bytes.len().min(self.room);
            if len == 0 {
                return Poll::Pending;
            }
            self.room -= len;
            self.writes += 1;
            self.taken.extend_from_slice(&bytes[..len]);
            Poll::Ready(Ok(len))
        }
        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn put(connection: &mut Buffered<Socket>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(connection).poll_write(&mut Context::from_waker(Waker::noop()), bytes)
    }

    /// PACING-2
    #[test]
    fn the_output_of_one_poll_is_one_write() {
        let mut context = Context::from_waker(Waker::noop());
        let (mut connection, output) = buffer_output(Socket { room: 1 << 20, ..Socket::default() });
        for word in ["one ", "two ", "three"] {
            assert!(put(&mut connection, word.as_bytes()).is_ready());
            assert!(Pin::new(&mut connection).poll_flush(&mut context).is_ready());
        }
        assert!(output.state().write.taken.is_empty());
        output.write_out(&mut context);
        let waiting = output.state();
        assert_eq!(
            (waiting.write.taken.as_slice(), waiting.write.writes),
            (&b"one two three"[..], 1)
        );
    }

    /// PACING-1
    #[test]
    fn the_buffer_of_a_slow_reader_is_bounded_and_loses_nothing() {
        let mut context = Context::from_waker(Waker::noop());
        let (mut connection, output) = buffer_output(Socket::default());
        let mut sent = Vec::new();
        let piece: Vec<u8> = (0..=255).cycle().take(20_000).collect();
        for len in (1..600).map(|step| step * 7_919 % piece.len()) {
            let mut left = &piece[..len];
            while !left.is_empty() {
                if let Poll::Ready(taken) = put(&mut connection, left) {
                    left = &left[taken.expect("no error")..];
                    continue;
                }
                let mut waiting = output.state();
                assert!(waiting.buffer.len() < MAX_BYTES + piece.len(), "O2");
                waiting.write.room = 77_777;
                drop(waiting);
                output.write_out(&mut context);
            }
            sent.extend_from_slice(&piece[..len]);
        }
        output.state().write.room = usize::MAX;
        assert!(Pin::new(&mut connection).poll_shutdown(&mut context).is_ready());
        assert!(output.state().write.taken == sent, "O1");
    }

    /// PACING-3
    #[tokio::test]
    async fn a_paced_body_yields_a_piece_after_the_previous_one_was_written() {
        let mut context = Context::from_waker(Waker::noop());
        let (mut connection, output) = buffer_output(Socket::default());
        let pieces = (0..3).map(|_| Ok::<_, io::Error>(bytes::Bytes::from(vec![b'p'; 300_000])));
        let body = axum_core::body::Body::from_stream(futures_util::stream::iter(pieces));
        let mut body = Paced::new(body, output.clone());
        for _ in 0..3 {
            let Poll::Ready(Some(Ok(piece))) = Pin::new(&mut body).poll_frame(&mut context) else {
                panic!("there is room");
            };
            // While hyper holds it, and while the socket is full.
            assert!(Pin::new(&mut body).poll_frame(&mut context).is_pending());
            let piece = piece.into_data().expect("data");
            assert!(put(&mut connection, &piece).is_ready());
            output.write_out(&mut context);
            assert!(Pin::new(&mut body).poll_frame(&mut context).is_pending());
            output.state().write.room = usize::MAX;
            output.write_out(&mut context);
            assert!(!output.state().awaited, "woken");
            output.state().write.room = 0;
        }
    }

    #[test]
    fn the_next_write_to_a_broken_socket_fails() {
        let mut context = Context::from_waker(Waker::noop());
        let (mut connection, output) = buffer_output(Socket { broken: true, ..Socket::default() });
        assert!(put(&mut connection, b"lost").is_ready());
        output.write_out(&mut context);
        let Poll::Ready(Err(error)) = put(&mut connection, b"more") else { panic!("no error") };
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }
}
