//! The body of a request that is read while it arrives: a channel from the connection to the
//! handler.
//!
//! The stream's flow-control window grows only as the handler reads, so it limits how many bytes
//! are buffered here. They count as arriving bytes (ARRIVING-1), since the number of connections is
//! not small.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use axum_core::BoxError;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};

use crate::Counters;
use crate::body::{ArrivingBytes, OverBudget};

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
    arriving: ArrivingBytes,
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
    OverBudget,
}

#[derive(Debug, thiserror::Error)]
#[error("the client cancelled the request")]
struct Cancelled;

pub(super) fn channel(counters: &Arc<Counters>) -> (BodySender, BodyReceiver) {
    let pipe = Arc::new(Mutex::new(Pipe {
        pieces: VecDeque::new(),
        unread: 0,
        arriving: ArrivingBytes::new(counters),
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
        if pipe.end == End::OverBudget {
            return;
        }
        if pipe.push(data).is_err() {
            pipe.end = End::OverBudget;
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
    fn push(&mut self, data: &[u8]) -> Result<(), OverBudget> {
        self.arriving.set(self.unread + data.len())?;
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
            pipe.arriving.shrink(unread);
            return Poll::Ready(Some(Ok(Frame::data(piece.into()))));
        }
        match pipe.end {
            End::Complete => Poll::Ready(None),
            End::Cancelled => Poll::Ready(Some(Err(Cancelled.into()))),
            End::OverBudget => Poll::Ready(Some(Err(OverBudget.into()))),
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
            End::Pending | End::Cancelled | End::OverBudget => hint.set_lower(unread_bytes),
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::{BodyError, next_frame};
    use crate::counters::MAX_ARRIVING_BYTES;

    #[tokio::test]
    async fn arriving_1_unread_bytes_are_counted_and_refused_beyond_the_budget() {
        let counters = Arc::<Counters>::default();
        let (sender, receiver) = channel(&counters);
        for _ in 0..100 * MIN_PIECE_BYTES {
            sender.send(b"x", false);
        }
        assert_eq!(lock(&sender.0).pieces.len(), 100);
        assert_eq!(counters.arriving_bytes.get(), 100 * MIN_PIECE_BYTES as u64);
        counters.arriving_bytes.add(MAX_ARRIVING_BYTES);
        sender.send(b"x", false);
        counters.arriving_bytes.take(MAX_ARRIVING_BYTES);
        sender.send(b"after a gap", true);
        let mut body = axum_core::body::Body::new(receiver);
        for _ in 0..100 {
            assert!(matches!(next_frame(&mut body).await, Some(Ok(_))));
        }
        let end = next_frame(&mut body).await;
        assert!(matches!(end, Some(Err(BodyError::OverBudget))));
        assert_eq!(counters.arriving_bytes.get(), 0);
    }
}
