//! A keep-alive stream: its task, which the server runs in `api::grpc::lease`, and its client.

use std::collections::{BTreeSet, VecDeque};
use std::task::Poll;

use quorate_stream::{KeepAliveLimits, KeepAliveStream, RenewalBatch};

use crate::cluster::lease_calls::LeaseCallStats;
use crate::rng::Rng;
use crate::tally::Tally;

/// How often the paths of keep-alives were taken in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeepAliveStats {
    /// Time, operations and faults.
    pub tally: Tally,
    /// Responses with a lease.
    pub responses: u64,
    /// Steps of the members' calls.
    pub calls: LeaseCallStats,
    /// Batches that finished before an earlier one.
    pub overtaking: u64,
    /// Times that a stream left requests unread.
    pub throttled: u64,
    /// Streams that ended with an error.
    pub failed: u64,
}

/// Why a stream ends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Failure {
    InvalidRequest,
    /// The request with this number, counted from 0, was refused.
    Refused(u64),
}

pub(super) struct Client {
    /// A response is a lease and its TTL in seconds.
    stream: KeepAliveStream<(i64, Option<i64>), Failure>,
    limits: KeepAliveLimits,
    /// Whether it renews its leases in time, and always reads.
    is_punctual: bool,
    pub(super) is_reading: bool,
    /// Requests that the stream has not read.
    unread: VecDeque<Result<i64, Failure>>,
    /// Requests that it has read, but not responded to.
    pending: VecDeque<Result<i64, Failure>>,
    responses: u64,
    /// The number of each batch in flight, and that of its first request.
    in_flight: BTreeSet<(u64, u64)>,
    is_closed: bool,
    has_ended: bool,
}

impl Client {
    pub(super) fn new(limits: KeepAliveLimits, is_punctual: bool) -> Self {
        Self {
            stream: KeepAliveStream::new(limits),
            limits,
            is_punctual,
            is_reading: true,
            unread: VecDeque::new(),
            pending: VecDeque::new(),
            responses: 0,
            in_flight: BTreeSet::new(),
            is_closed: false,
            has_ended: false,
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.unread.is_empty() || !self.pending.is_empty()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn send(&mut self, requests: impl IntoIterator<Item = Result<i64, Failure>>) {
        if !self.is_closed {
            self.unread.extend(requests);
        }
    }

    /// Closes its side of the stream, perhaps after an invalid request.
    pub(super) fn close(&mut self, is_invalid: bool) {
        self.send(is_invalid.then_some(Err(Failure::InvalidRequest)));
        self.is_closed = true;
    }

    /// Receives responses, and returns the batches that the stream starts.
    pub(super) fn run(&mut self, rng: &mut Rng, stats: &mut KeepAliveStats) -> Vec<RenewalBatch> {
        let mut window =
            if self.is_punctual { u64::MAX } else { rng.below(20) * u64::from(self.is_reading) };
        while window > 0
            && !self.has_ended
            && let Poll::Ready(response) = self.stream.next_response()
        {
            self.receive(response, stats);
            window -= 1;
        }
        let batches: Vec<_> = std::iter::from_fn(|| self.next_batch()).collect();
        // An invalid request takes no memory.
        let pending = self.pending.iter().flatten().count();
        let max = self.limits.leases * self.limits.batches;
        assert!(pending <= max, "KEEPALIVE-2: {pending} requests were read");
        stats.throttled += u64::from(!self.unread.is_empty());
        batches
    }

    /// Ends a batch with the TTLs of its first leases. If it `is_refused`, an error follows them.
    pub(super) fn finish(
        &mut self,
        number: u64,
        ttls: Vec<(i64, Option<i64>)>,
        is_refused: bool,
        stats: &mut KeepAliveStats,
    ) {
        let entry = self.in_flight.range((number, 0)..).next();
        let (number, first) = *entry.expect("it is in flight");
        stats.overtaking += u64::from(self.in_flight.first() != entry);
        self.in_flight.remove(&(number, first));
        let refusal = is_refused.then_some(Err(Failure::Refused(first + ttls.len() as u64)));
        let responses = ttls.into_iter().map(Ok).chain(refusal);
        self.stream.finish(number, responses.collect());
    }

    fn next_batch(&mut self) -> Option<RenewalBatch> {
        let first = self.responses + self.pending.len() as u64;
        let batch = self.stream.next_batch(|| {
            assert!(!self.has_ended, "a stream reads after its end");
            let request = self.unread.pop_front();
            self.pending.extend(request);
            if request.is_some() || self.is_closed { Poll::Ready(request) } else { Poll::Pending }
        })?;
        assert!(batch.leases.len() <= self.limits.leases, "a long batch");
        self.in_flight.insert((batch.number, first));
        Some(batch)
    }

    fn receive(
        &mut self,
        response: Option<Result<(i64, Option<i64>), Failure>>,
        stats: &mut KeepAliveStats,
    ) {
        let expected = match (response, self.pending.pop_front()) {
            (Some(Err(Failure::Refused(_))), Some(Ok(_))) => {
                Some(Err(Failure::Refused(self.responses)))
            }
            (_, request) => request,
        };
        let lease = response.map(|response| response.map(|(id, _)| id));
        assert_eq!(lease, expected, "KEEPALIVE-1: response {}", self.responses);
        match response {
            Some(Ok((id, ttl_s))) => {
                let is_lost = self.is_punctual && ttl_s.is_none();
                assert!(!is_lost, "P5, KEEPALIVE-3: lease {id} was renewed in time, but expired");
                self.responses += 1;
                stats.responses += 1;
            }
            Some(Err(failure)) => {
                assert!(!self.is_punctual, "KEEPALIVE-1: {failure:?} without a fault");
                assert_eq!(self.stream.next_response(), Poll::Ready(None));
                self.has_ended = true;
                stats.failed += 1;
            }
            None => {
                assert!(self.is_closed && !self.is_waiting(), "KEEPALIVE-1: an early end");
                self.has_ended = true;
            }
        }
    }
}
