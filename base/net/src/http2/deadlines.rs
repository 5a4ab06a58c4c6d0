//! The deadlines of gRPC calls, from the header `grpc-timeout`.
//!
//! Nearly every call has one, and nearly none reaches it. So the calls of a connection share one
//! timer, which keeps running when they end. Only the calls that are open when it fires are sorted
//! by their deadlines.
//!
//! DEADLINE-1: a call that is open at its deadline is dropped, as if its client had cancelled it.
//! DEADLINE-2: a call changes the timer only if its deadline is before the timer's.
//!
//! Source: docs/spec/v3-api.md §2.13.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use quorate_http2::Request;
use quorate_http2::hpack::{put_field, put_status};
use tokio::time::{Instant, Sleep, sleep_until};

/// Maximum length of the header's value: eight digits and the unit.
const MAX_VALUE_BYTES: usize = 9;
/// A shorter timeout has expired before its call can begin.
const MIN_TIMEOUT: Duration = Duration::from_micros(1);

/// Why a timeout ends its call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum TimeoutError {
    Malformed,
    Expired,
}

impl TimeoutError {
    /// The only header block of a call whose response has not begun.
    pub(super) fn head(self) -> Vec<u8> {
        let status = match self {
            Self::Malformed => 400,
            Self::Expired => 200,
        };
        let mut block = Vec::new();
        put_status(&mut block, status);
        put_field(&mut block, b"content-type", b"application/grpc");
        block.extend_from_slice(&self.trailers());
        block
    }

    /// The trailers of a call whose response has begun.
    pub(super) fn trailers(self) -> Bytes {
        let (code, message) = match self {
            Self::Malformed => (
                "13",
                "malformed grpc-timeout: expected at most 8 digits, and then H, M, S, m, u or n",
            ),
            Self::Expired => ("4", "context deadline exceeded"),
        };
        let mut block = Vec::new();
        put_field(&mut block, b"grpc-status", code.as_bytes());
        put_field(&mut block, b"grpc-message", message.as_bytes());
        block.into()
    }
}

/// Returns the timeout of a gRPC call, if it has one.
#[inline]
pub(super) fn timeout(request: &Request) -> Result<Option<Duration>, TimeoutError> {
    request.get(b"grpc-timeout").map(check_timeout).transpose()
}

fn check_timeout(value: &[u8]) -> Result<Duration, TimeoutError> {
    if value.len() > MAX_VALUE_BYTES {
        return Err(TimeoutError::Malformed);
    }
    let timeout = parse_grpc_timeout(value).ok_or(TimeoutError::Malformed)?;
    if timeout < MIN_TIMEOUT {
        return Err(TimeoutError::Expired);
    }
    Ok(timeout)
}

/// Parses a value of `grpc-timeout`, such as `500m`. `None` unless it is a number and a unit.
pub fn parse_grpc_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.is_empty() {
        return None;
    }
    let mut number = 0_u64;
    for &digit in digits {
        number = number.checked_mul(10)?.checked_add(char::from(digit).to_digit(10)?.into())?;
    }
    match unit {
        b'H' => number.checked_mul(3_600).map(Duration::from_secs),
        b'M' => number.checked_mul(60).map(Duration::from_secs),
        b'S' => Some(Duration::from_secs(number)),
        b'm' => Some(Duration::from_millis(number)),
        b'u' => Some(Duration::from_micros(number)),
        b'n' => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

/// The timer for the deadlines of a connection's calls.
pub(super) struct Deadlines {
    /// Fires no later than the deadline of any open call. `None` if it is not running.
    timer: Option<Pin<Box<Sleep>>>,
    /// Woken when the timer fires.
    waker: Waker,
    /// Deadline and stream of the open calls up to `last_sorted`.
    sorted: BTreeSet<(Instant, u32)>,
    last_sorted: u32,
}

impl Deadlines {
    pub(super) fn new(waker: Waker) -> Self {
        Self { timer: None, waker, sorted: BTreeSet::new(), last_sorted: 0 }
    }

    /// Makes the timer fire no later than `deadline` (DEADLINE-2).
    #[inline]
    pub(super) fn wake_by(&mut self, deadline: Instant) {
        if self.timer.as_ref().is_none_or(|timer| deadline < timer.deadline()) {
            self.timer = Some(Box::pin(sleep_until(deadline)));
            if self.has_fired() {
                self.waker.wake_by_ref();
            }
        }
    }

    /// Forgets a call that has ended.
    #[inline]
    pub(super) fn remove(&mut self, stream: u32, deadline: Instant) {
        if stream <= self.last_sorted {
            self.sorted.remove(&(deadline, stream));
        }
    }

    /// The lowest stream whose call [`Self::expire`] does not know yet.
    pub(super) fn first_unsorted(&self) -> u32 {
        self.last_sorted + 1
    }

    /// Returns the streams of the expired calls. Call it after each wake-up, with the streams and
    /// deadlines of the open calls from [`Self::first_unsorted`] on, in ascending order of streams.
    pub(super) fn expire(
        &mut self,
        calls: impl Iterator<Item = (u32, Option<Instant>)>,
    ) -> Vec<u32> {
        let mut expired = Vec::new();
        if !self.has_fired() {
            return expired;
        }
        self.timer = None;
        for (stream, deadline) in calls {
            self.last_sorted = stream;
            if let Some(deadline) = deadline {
                self.sorted.insert((deadline, stream));
            }
        }
        let now = Instant::now();
        while let Some(&(deadline, stream)) = self.sorted.first() {
            if deadline > now {
                self.wake_by(deadline);
                break;
            }
            self.sorted.pop_first();
            expired.push(stream);
        }
        expired
    }

    /// Polls the timer.
    fn has_fired(&mut self) -> bool {
        let mut context = Context::from_waker(&self.waker);
        self.timer.as_mut().is_some_and(|timer| timer.as_mut().poll(&mut context).is_ready())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn grpc_timeout_is_read_as_by_grpc_go() {
        let valid = [
            ("99999999H", Duration::from_hours(99_999_999)),
            ("2M", 120 * SECOND),
            ("00000003S", 3 * SECOND),
            ("4m", 4 * SECOND / 1_000),
            ("5000000u", 5 * SECOND),
            ("50000000n", SECOND / 20),
        ];
        for (value, timeout) in valid {
            assert_eq!(check_timeout(value.as_bytes()), Ok(timeout), "{value}");
        }
        for value in ["0S", "0n", "1n"] {
            assert_eq!(check_timeout(value.as_bytes()), Err(TimeoutError::Expired), "{value}");
        }
        for value in ["", "S", "1", "1s", "-1S", "+1S", "1.5S", "1 S", "123456789S", "1\u{b5}"] {
            assert_eq!(check_timeout(value.as_bytes()), Err(TimeoutError::Malformed), "{value}");
        }
    }

    /// Only an earlier deadline resets the timer (DEADLINE-2).
    #[tokio::test(start_paused = true)]
    async fn calls_share_a_timer_and_each_expires_at_its_own_deadline() {
        let start = Instant::now();
        let at = |seconds: u32| start + seconds * SECOND;
        let mut deadlines = Deadlines::new(Waker::noop().clone());
        for (deadline, timer) in [(5, 5), (9, 5), (2, 2), (7, 2), (8, 2)] {
            deadlines.wake_by(at(deadline));
            assert_eq!(deadlines.timer.as_ref().unwrap().deadline(), at(timer));
        }
        // The call with the earliest deadline, on stream 5, has ended.
        let mut calls = vec![(1, Some(at(5))), (3, Some(at(9))), (7, Some(at(7))), (9, None)];
        calls.push((11, Some(at(8))));
        let mut expired = Vec::new();
        for second in 0..12 {
            tokio::time::sleep_until(at(second) + SECOND / 2).await;
            if second == 3 {
                deadlines.remove(7, at(7));
                deadlines.wake_by(at(4));
                calls.push((13, Some(at(4))));
            }
            let first = deadlines.first_unsorted();
            let unsorted = calls.iter().copied().filter(|(stream, _)| *stream >= first);
            expired.extend(deadlines.expire(unsorted).into_iter().map(|stream| (second, stream)));
        }
        assert_eq!(expired, [(4, 13), (5, 1), (8, 11), (9, 3)]);
        assert!(deadlines.timer.is_none());
    }
}
