//! A keep-alive stream: renews leases in batches, and responds in the order of the requests.
//!
//! The leader renews most leases in memory, but a late renewal needs a log entry. If a stream
//! waited for one sync after the other, the last of a thousand late leases would expire meanwhile.
//! So all requests that have arrived form one batch, and several batches are in flight at once.
//!
//! KEEPALIVE-1: each request gets one response, in order, until an error ends the stream.
//! KEEPALIVE-2: a stream reads no request while [`KeepAliveLimits::batches`] batches have unsent
//!     responses, so a client that does not read takes bounded memory.
//! KEEPALIVE-3: otherwise, a request that has arrived does not wait for earlier ones (P5).
//!
//! Source: docs/spec/v3-api.md §2.8.

use std::collections::VecDeque;
use std::task::Poll;

use quorate_planted::{planted, test_assert};

/// Bounds of a keep-alive stream. None may be 0.
#[derive(Clone, Copy, Debug)]
pub struct KeepAliveLimits {
    /// Maximum number of leases in a batch.
    pub leases: usize,
    /// Maximum number of batches with unsent responses.
    pub batches: usize,
}

/// Leases that the owner must renew together, and then call [`KeepAliveStream::finish`].
#[derive(Debug)]
pub struct RenewalBatch {
    /// Identifies the batch in its stream.
    pub number: u64,
    /// The lease of each request, in order.
    pub leases: Vec<i64>,
}

/// The server's side of a LeaseKeepAlive call, with responses `R` and errors `E`.
pub struct KeepAliveStream<R, E> {
    limits: KeepAliveLimits,
    /// The unsent responses of each batch, oldest first; `None` while it is in flight.
    batches: VecDeque<Option<VecDeque<Result<R, E>>>>,
    /// The number of the first of them.
    first: u64,
    /// Whether no further request is read.
    is_closed: bool,
}

impl<R, E> KeepAliveStream<R, E> {
    /// Creates a stream without requests.
    pub fn new(mut limits: KeepAliveLimits) -> Self {
        if planted!(RenewsOneByOne) {
            limits = KeepAliveLimits { leases: 1, batches: 1 };
        }
        Self { limits, batches: VecDeque::new(), first: 0, is_closed: false }
    }

    /// Reads the requests that have arrived, without waiting for more. Call it until it returns
    /// `None`. `next_request` returns a lease id, an error, or `None` at the end of the requests.
    pub fn next_batch(
        &mut self,
        mut next_request: impl FnMut() -> Poll<Option<Result<i64, E>>>,
    ) -> Option<RenewalBatch> {
        let mut leases = Vec::new();
        let mut error = None;
        let has_room = self.batches.len() < self.limits.batches;
        while has_room && !self.is_closed && leases.len() < self.limits.leases {
            match next_request() {
                Poll::Ready(Some(Ok(lease))) => leases.push(lease),
                // The end of the requests, or an invalid one: either is the last that is read.
                Poll::Ready(last) => {
                    self.is_closed = true;
                    error = last.and_then(Result::err);
                }
                Poll::Pending => break,
            }
        }
        let number = self.first + self.batches.len() as u64;
        let batch = (!leases.is_empty()).then_some(RenewalBatch { number, leases });
        if batch.is_some() {
            // Its slot is reserved now, so that responses keep the order of the requests.
            self.batches.push_back(None);
        }
        if let Some(error) = error {
            // The requests before an invalid one still get their responses.
            self.batches.push_back(Some([Err(error)].into()));
        }
        // The error, which is the last response, may need one more slot.
        test_assert!(
            self.batches.len() <= self.limits.batches.saturating_add(1),
            "KEEPALIVE-2: unsent responses are bounded"
        );
        batch
    }

    /// Takes the responses of a batch: one for each lease, or fewer and then an error.
    pub fn finish(&mut self, number: u64, responses: VecDeque<Result<R, E>>) {
        assert!(!responses.is_empty(), "KEEPALIVE-1: a batch has a response");
        // An error of an earlier batch has removed it, if it is not there.
        if let Some(batch) = self.batches.get_mut((number - self.first) as usize) {
            test_assert!(batch.is_none(), "KEEPALIVE-1: a batch finishes once");
            *batch = Some(responses);
        }
    }

    /// Returns the next response, or `None` at the end of the stream. Nothing follows an error.
    pub fn next_response(&mut self) -> Poll<Option<Result<R, E>>> {
        let responses = match self.batches.front_mut() {
            Some(Some(responses)) => responses,
            None if self.is_closed => return Poll::Ready(None),
            // Later batches may have finished, but they wait for the first one.
            Some(None) | None => return Poll::Pending,
        };
        let response = responses.pop_front();
        if matches!(response, Some(Err(_))) {
            self.is_closed = true;
            // KEEPALIVE-1: responses of later batches are dropped, even if they are ready.
            self.batches.clear();
        } else if responses.is_empty() {
            self.batches.pop_front();
            self.first += 1;
        }
        Poll::Ready(response)
    }
}
