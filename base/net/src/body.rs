//! Limits on request bodies while they arrive: the time between two pieces, and the memory for all
//! bodies.
//!
//! ARRIVING-1: a buffer grows with the bytes that have arrived, never by an announced length, and
//!     is reserved before it grows.

use std::error::Error;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum_core::BoxError;
use axum_core::body::Body;
use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Frame;

use crate::memory::{CallMemory, Client, Purpose, Refusal, Reservation};

/// Maximum time between two pieces of a body.
pub const PAUSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The sender of a longer message must be logged in before it is read, if authentication is
/// enabled.
pub const MAX_ANONYMOUS_BYTES: usize = 16 << 10;

/// Why the next piece of a body was not received.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The client paused for too long.
    #[error("the rest of the request did not arrive within {} seconds", PAUSE_TIMEOUT.as_secs())]
    TimedOut,
    /// There is no memory for it.
    #[error(transparent)]
    NoMemory(#[from] Refusal),
    /// The connection broke, or the body is malformed.
    #[error("{0}")]
    Broken(BoxError),
}

impl BodyError {
    /// Classifies the error of a body.
    pub fn new(error: impl Into<BoxError>) -> Self {
        let error = error.into();
        let first: &(dyn Error + 'static) = &*error;
        // The body wraps the original error, so search the whole chain.
        let mut causes = std::iter::successors(Some(first), |&cause| cause.source());
        match causes.find_map(|cause| cause.downcast_ref::<Refusal>()) {
            Some(refusal) => Self::NoMemory(*refusal),
            None => Self::Broken(error),
        }
    }
}

/// The next frame of a body, if it arrives in time; `None` at the end.
pub async fn next_frame(body: &mut Body) -> Option<Result<Frame<Bytes>, BodyError>> {
    // Usually the frame has already arrived, so no timer is needed.
    let frame = match body.frame().now_or_never() {
        Some(frame) => frame,
        None => match tokio::time::timeout(PAUSE_TIMEOUT, body.frame()).await {
            Ok(frame) => frame,
            Err(_) => return Some(Err(BodyError::TimedOut)),
        },
    };
    frame.map(|frame| frame.map_err(BodyError::new))
}

/// The bytes of a body that have arrived, and their reservation (ARRIVING-1).
#[derive(Debug)]
pub struct InputBuffer {
    bytes: Vec<u8>,
    /// The bytes before this position were taken.
    start: usize,
    reservation: Reservation,
}

impl InputBuffer {
    /// An empty buffer for [`Purpose::Input`] or [`Purpose::Renewal`].
    pub fn new(client: &Client, purpose: Purpose) -> Self {
        Self { bytes: Vec::new(), start: 0, reservation: client.reservation(purpose) }
    }

    /// Drops all bytes.
    pub fn clear(&mut self) {
        self.bytes = Vec::new();
        self.start = 0;
        self.reservation.clear();
    }

    /// Appends a piece. The buffer doubles, but only up to `expected_len` if the piece fits that.
    ///
    /// # Errors
    /// If there is no memory for it. The buffer is then unchanged.
    pub fn push(&mut self, piece: &[u8], expected_len: usize) -> Result<(), Refusal> {
        if self.start > 0 {
            self.bytes.drain(..std::mem::take(&mut self.start));
            // The client has completed a message, so its time begins again.
            if self.reservation.bytes() > 0 {
                self.reservation.await_client(true);
            }
        }
        let len = self.bytes.len() + piece.len();
        if len > self.bytes.capacity() {
            let capacity = (2 * self.bytes.len()).min(expected_len).max(len);
            // The allocator may copy the bytes, and needs both buffers meanwhile.
            self.reservation.try_resize((self.bytes.capacity() + capacity) as u64)?;
            self.bytes.reserve_exact(capacity - self.bytes.len());
            self.reservation.shrink(capacity as u64);
        }
        self.bytes.extend_from_slice(piece);
        Ok(())
    }

    /// Drops the first `len` bytes. An empty buffer holds no memory.
    pub fn advance(&mut self, len: usize) {
        self.start += len;
        if self.is_empty() {
            self.clear();
        }
    }

    /// Removes the first `len` bytes. If they are many, they take the reservation along, and count
    /// as held by the call.
    pub fn take(&mut self, memory: &CallMemory<'_>, len: usize) -> Bytes {
        let rest = &self[len..];
        if len <= MAX_ANONYMOUS_BYTES || len < rest.len() {
            let first = Bytes::copy_from_slice(&self[..len]);
            self.advance(len);
            return first;
        }
        let rest = rest.to_vec();
        let bytes = std::mem::replace(&mut self.bytes, rest);
        let start = std::mem::take(&mut self.start);
        let mut reservation = self.reservation.take();
        if !self.bytes.is_empty() {
            self.reservation.charge(self.bytes.len() as u64);
            self.reservation.await_client(true);
        }
        reservation.await_client(false);
        let reservation = Arc::new(reservation);
        memory.note_held(&reservation);
        Reservation::attach(reservation, Bytes::from(bytes).slice(start..start + len))
    }

    /// Removes all bytes, which then wait until the client has read them.
    pub(crate) fn take_for_client(&mut self) -> Bytes {
        let bytes = std::mem::take(&mut self.bytes);
        let start = std::mem::take(&mut self.start);
        let mut reservation = self.reservation.take();
        reservation.await_client(true);
        Reservation::attach(reservation, Bytes::from(bytes).slice(start..))
    }
}

impl Deref for InputBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}
