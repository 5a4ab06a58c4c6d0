//! Limits on request bodies while they arrive: the time between two pieces, and the memory for all
//! bodies.
//!
//! ARRIVING-1: a buffer grows with the bytes that have arrived, never by an announced length, and
//!     these bytes count against [`Counters::max_arriving_bytes`] until the request is complete.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use axum_core::BoxError;
use axum_core::body::Body;
use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Frame;

use crate::Counters;

/// Maximum time between two pieces of a body.
pub const PAUSE_TIMEOUT: Duration = Duration::from_secs(20);
/// A body of up to this many bytes is never refused: it needs less memory than its stream does, and
/// lease keepalives must continue while long requests use up the limit.
const ALWAYS_ACCEPTED_BYTES: u64 = 1 << 10;
/// The sender of a longer message must be logged in before it is read, if authentication is
/// enabled.
pub const MAX_ANONYMOUS_BYTES: usize = 16 << 10;

/// All incomplete bodies together would exceed [`Counters::max_arriving_bytes`].
#[derive(Debug, thiserror::Error)]
#[error("too many requests")]
pub struct OverBudget;

/// Why the next piece of a body was not received.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The client paused for too long.
    #[error("the rest of the request did not arrive within {} seconds", PAUSE_TIMEOUT.as_secs())]
    TimedOut,
    /// See [`OverBudget`].
    #[error("{}", OverBudget)]
    OverBudget,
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
        if causes.any(|cause| cause.is::<OverBudget>()) {
            Self::OverBudget
        } else {
            Self::Broken(error)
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

/// The bytes of an incomplete body, counted until this is dropped.
pub struct ArrivingBytes {
    counters: Arc<Counters>,
    bytes: u64,
}

impl ArrivingBytes {
    /// Starts to count the bytes of a new body.
    pub fn new(counters: &Arc<Counters>) -> Self {
        Self { counters: counters.clone(), bytes: 0 }
    }

    /// Sets the number of bytes that are buffered for the body.
    ///
    /// # Errors
    /// [`OverBudget`], only if the number grows. It is then unchanged.
    pub fn set(&mut self, bytes: usize) -> Result<(), OverBudget> {
        let bytes = bytes as u64;
        let total = &self.counters.arriving_bytes;
        if bytes > self.bytes {
            let growth = bytes - self.bytes;
            let is_over = total.get().saturating_add(growth) > self.counters.max_arriving_bytes();
            if is_over && bytes > ALWAYS_ACCEPTED_BYTES {
                self.counters.requests_refused.increment();
                return Err(OverBudget);
            }
            total.add(growth);
        } else {
            self.shrink(bytes as usize);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Lowers the number of buffered bytes to at most `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        let freed = self.bytes.saturating_sub(bytes as u64);
        if freed > 0 {
            self.bytes -= freed;
            self.counters.arriving_bytes.take(freed);
        }
    }
}

impl Drop for ArrivingBytes {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counters::MAX_ARRIVING_BYTES;

    #[test]
    fn a_small_memory_budget_lowers_the_limit() {
        let counters = Arc::<Counters>::default();
        counters.limit_buffers(5_000, 5_000);
        assert!(ArrivingBytes::new(&counters).set(5_000).is_ok());
        assert!(ArrivingBytes::new(&counters).set(5_001).is_err());
    }

    #[test]
    fn request_bodies_share_one_memory_limit() {
        let counters = Arc::<Counters>::default();
        let mut first = ArrivingBytes::new(&counters);
        first.set(MAX_ARRIVING_BYTES as usize - 5_000).unwrap();
        let mut second = ArrivingBytes::new(&counters);
        assert!(second.set(5_001).is_err());
        assert!(second.set(100 * MAX_ARRIVING_BYTES as usize).is_err());
        second.set(5_000).unwrap();
        let mut small = ArrivingBytes::new(&counters);
        small.set(ALWAYS_ACCEPTED_BYTES as usize).unwrap();
        assert!(small.set(ALWAYS_ACCEPTED_BYTES as usize + 1).is_err());
        second.set(4_000).unwrap();
        drop((first, small));
        assert_eq!(counters.arriving_bytes.get(), 4_000);
    }
}
