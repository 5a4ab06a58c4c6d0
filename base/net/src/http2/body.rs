//! The body of a request that is read while it arrives: a channel from the connection to the
//! handler.
//!
//! The stream's flow-control window grows only as the handler reads, so it limits how many bytes
//! are buffered here. They are reserved (ARRIVING-1), since the number of connections is
//! not small.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use axum_core::BoxError;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};

use crate::memory::{Client, Purpose, Refusal, Reservation};

/// Data is appended to an unread piece below this length, so that tiny frames need no more memory
/// than their bytes.
const MIN_PIECE_BYTES: usize = 1 << 10;

/// The connection's end. Dropping it before the end of the body cancels the body.
pub(super) struct BodySender(Arc<Mutex<Pipe>>);

/// The handler's end.
pub(super) struct BodyReceiver(Arc<Mutex<Pipe>>);

struct Pipe {
    pieces: VecDeque<Vec<u8>>,
    /// Total length of `pieces`.
    unread: usize,
    reservation: Reservation,
    end: End,
    /// Bytes that were read since [`BodySender::take_read`].
    read: usize,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum End {
    Pending,
    Complete,
    Cancelled,
    Refused(Refusal),
}

#[derive(Debug, thiserror::Error)]
#[error("the client cancelled the request")]
struct Cancelled;

pub(super) fn channel(client: &Client, purpose: Purpose) -> (BodySender, BodyReceiver) {
    let pipe = Arc::new(Mutex::new(Pipe {
        pieces: VecDeque::new(),
        unread: 0,
        reservation: client.reservation(purpose),
        end: End::Pending,
        read: 0,
        reader: None,
    }));
    (BodySender(pipe.clone()), BodyReceiver(pipe))
}

impl BodySender {
    pub(super) fn send(&self, data: &[u8], ended: bool) {
        let mut pipe = lock(&self.0);
        // Some data was already dropped, so accepting more would leave a hole in the body.
        if let End::Refused(_) = pipe.end {
            return;
        }
        if let Err(refusal) = pipe.push(data) {
            pipe.end = End::Refused(refusal);
        } else if ended {
            pipe.end = End::Complete;
        }
        pipe.wake_reader();
    }

    /// Bytes that were read since the last call.
    pub(super) fn take_read(&self) -> usize {
        std::mem::take(&mut lock(&self.0).read)
    }
}

impl Drop for BodySender {
    fn drop(&mut self) {
        let mut pipe = lock(&self.0);
        // The handler must not mistake a truncated body for a complete one.
        if pipe.end == End::Pending {
            pipe.end = End::Cancelled;
            pipe.wake_reader();
        }
    }
}

impl Pipe {
    fn push(&mut self, data: &[u8]) -> Result<(), Refusal> {
        self.reservation.try_resize((self.unread + data.len()) as u64)?;
        self.unread += data.len();
        match self.pieces.back_mut() {
            Some(last) if last.len() < MIN_PIECE_BYTES => last.extend_from_slice(data),
            _ if data.is_empty() => {}
            _ => self.pieces.push_back(data.to_vec()),
        }
        Ok(())
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

fn lock(pipe: &Mutex<Pipe>) -> MutexGuard<'_, Pipe> {
    pipe.lock().expect("nothing panics while it holds a body")
}

impl HttpBody for BodyReceiver {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let mut pipe = lock(&self.0);
        if let Some(piece) = pipe.pieces.pop_front() {
            pipe.read += piece.len();
            pipe.unread -= piece.len();
            let unread = pipe.unread;
            pipe.reservation.shrink(unread as u64);
            return Poll::Ready(Some(Ok(Frame::data(piece.into()))));
        }
        match pipe.end {
            End::Complete => Poll::Ready(None),
            End::Cancelled => Poll::Ready(Some(Err(Cancelled.into()))),
            End::Refused(refusal) => Poll::Ready(Some(Err(refusal.into()))),
            End::Pending => {
                let waker = context.waker();
                if !pipe.reader.as_ref().is_some_and(|reader| reader.will_wake(waker)) {
                    pipe.reader = Some(waker.clone());
                }
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        let pipe = lock(&self.0);
        pipe.end == End::Complete && pipe.pieces.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        let pipe = lock(&self.0);
        let unread_bytes = pipe.unread as u64;
        let mut hint = SizeHint::new();
        match pipe.end {
            End::Complete => hint.set_exact(unread_bytes),
            End::Pending | End::Cancelled | End::Refused(_) => hint.set_lower(unread_bytes),
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::{BodyError, next_frame};
    use crate::memory::tests::{MIB, connection, pool};

    #[tokio::test]
    async fn arriving_1_unread_bytes_are_reserved_and_refused_beyond_the_pool() {
        let pool = pool(MIB);
        let client = Client::of(&connection(&pool));
        let (sender, receiver) = channel(&client, Purpose::Input);
        for _ in 0..100 * MIN_PIECE_BYTES {
            sender.send(b"x", false);
        }
        assert_eq!(lock(&sender.0).pieces.len(), 100);
        assert_eq!(pool.reserved_bytes(), 100 * MIN_PIECE_BYTES as u64);
        sender.send(&vec![0; MIB as usize], false);
        sender.send(b"after a gap", true);
        let mut body = axum_core::body::Body::new(receiver);
        for _ in 0..100 {
            assert!(matches!(next_frame(&mut body).await, Some(Ok(_))));
        }
        let end = next_frame(&mut body).await;
        assert!(matches!(end, Some(Err(BodyError::NoMemory(_)))));
        assert_eq!(pool.reserved_bytes(), 0);
    }
}
