//! Decides whether the clients of a tenant are within their limits on this member. No clocks.
//!
//! Each rate has a bucket, whose debt grows with use and is repaid at the rate. A small debt, the
//! burst, is free. Beyond it, requests wait and streams are slowed, so that a flood reaches the
//! member evenly. Once the debt is that of a second, new requests are refused. Debts are repaid
//! when they are looked at, so an idle tenant needs no timer.
//!
//! USAGE-1: in any period, a tenant begins at most its rate of requests, and the burst.
//! USAGE-2: keep-alives are not refused or slowed because of other requests or their bytes.
//! USAGE-3: streams that are slowed continue in the order in which they have used the bucket.
//! USAGE-4: while a disk is full, a tenant can still delete, but too slowly to use up the disk's
//!     reserve before checkpoints free the log. A member stops without a reserve.

use std::ops::Add;
use std::time::Duration;

use quorate_store::tenant::{Limit, Limits};

use crate::error::Unavailable;

/// Number of requests that may be open in addition to one for each permitted watch.
const MAX_OPEN_REQUESTS: u64 = 10_000;
/// Bytes of the requests that are open. One that waits, such as a campaign, keeps its message.
const MAX_OPEN_BYTES: u64 = 128 << 20;
/// The burst is this part of a second's rate: the time for which others may wait for it.
const BURSTS_PER_SECOND: u64 = 100;
/// The smallest bursts, unless the rate is even lower.
const MIN_BURST_MESSAGES: u64 = 32;
const MIN_BURST_BYTES: u64 = 256 << 10;
/// USAGE-4: some hundred deletions.
const RESERVE_BYTES_PER_SECOND: u64 = 64 << 10;
/// The period of [`Load::last_minute`].
const MINUTE: Duration = Duration::from_secs(60);
/// Debts are in billionths, so that each nanosecond repays a whole number of them.
const SCALE: u128 = 1_000_000_000;

/// Something that is limited per second.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Rate {
    /// New requests, except keep-alive streams.
    Requests,
    /// Bytes of their bodies and responses.
    Bytes,
    /// Messages from clients on watch streams: as many again as requests.
    WatchMessages,
    /// Keep-alive streams and their messages: as many as requests, and one for each lease.
    KeepAlives,
    /// Bytes of commands that are logged while a disk is full.
    Reserve,
}

/// What a tenant's clients have done in some period.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Counts {
    /// Requests, including the refused ones.
    pub requests: u64,
    /// Requests, watches and connections that a limit of this member has refused.
    pub refused: u64,
    /// Bytes of requests and responses, without headers and keep-alives.
    pub bytes: u64,
}

/// The use of this member by a tenant's clients.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Load {
    /// Open connections.
    pub connections: u64,
    /// Open watches.
    pub watches: u64,
    /// Since this member has started, or the tenant was restored.
    pub total: Counts,
    /// An estimate, which assumes an even load in the previous minute of the clock.
    pub last_minute: Counts,
}

/// A position in the debt of a bucket (USAGE-3).
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket(Rate, u128);

#[derive(Clone, Copy, Default)]
struct Bucket {
    charged: u128,
    repaid: u128,
}

/// The limits, and how much of them is used. Times count from any fixed start.
#[derive(Default)]
pub(super) struct Usage {
    limits: Limits,
    now: Duration,
    buckets: [Bucket; 5],
    connections: u64,
    /// Other requests, and keep-alive streams.
    open_requests: [u64; 2],
    open_bytes: u64,
    total: Counts,
    /// `total` at the start of the previous minute of the clock, and of this one.
    minute_starts: [Counts; 2],
}

impl Usage {
    /// Repays the debts up to `now`. Call this before the other methods.
    pub(super) fn advance(&mut self, now: Duration) {
        let now = now.max(self.now);
        for rate in [
            Rate::Requests,
            Rate::Bytes,
            Rate::WatchMessages,
            Rate::KeepAlives,
            Rate::Reserve,
        ] {
            let repaid = u128::from(self.per_second(rate)) * (now - self.now).as_nanos();
            let bucket = &mut self.buckets[rate as usize];
            bucket.repaid = bucket.charged.min(bucket.repaid.saturating_add(repaid));
        }
        let minute = |time: Duration| time.as_secs() / MINUTE.as_secs();
        match minute(now) - minute(self.now) {
            0 => {}
            1 => self.minute_starts = [self.minute_starts[1], self.total],
            _ => self.minute_starts = [self.total; 2],
        }
        self.now = now;
    }

    /// New limits cancel all debts: one from a high rate could take days to repay at a low one.
    pub(super) fn set_limits(&mut self, limits: Limits) {
        if std::mem::replace(&mut self.limits, limits) != limits {
            for bucket in &mut self.buckets {
                bucket.repaid = bucket.charged;
            }
        }
    }

    /// Admits a connection. [`Self::disconnect`] must follow.
    pub(super) fn connect(&mut self) -> Result<(), Unavailable> {
        self.check(Limit::Connections, self.connections)?;
        self.connections += 1;
        Ok(())
    }

    pub(super) fn disconnect(&mut self) {
        self.connections -= 1;
    }

    /// Counts a refusal unless one more may be added to `count`.
    pub(super) fn check(&mut self, limit: Limit, count: u64) -> Result<(), Unavailable> {
        let is_refused = count >= self.limits.max(limit);
        self.total.refused += u64::from(is_refused);
        match is_refused {
            true => Err(self.exceeded(limit)),
            false => Ok(()),
        }
    }

    /// Admits a request, and returns how long it must wait: at most two seconds.
    /// [`Self::end_request`] must follow.
    pub(super) fn begin_request(
        &mut self,
        is_keep_alive: bool,
    ) -> Result<Option<Duration>, Unavailable> {
        self.total.requests += 1;
        if let Some(refusal) = self.refusal(is_keep_alive) {
            self.total.refused += 1;
            return Err(refusal);
        }
        self.open_requests[usize::from(is_keep_alive)] += 1;
        if is_keep_alive {
            self.charge(Rate::KeepAlives, 1);
            return Ok(None);
        }
        // Its own bytes delay the requests after it.
        let (request, bytes) = (self.charge(Rate::Requests, 1), self.charge(Rate::Bytes, 0));
        Ok(self.delay(request).max(self.delay(bytes)))
    }

    fn refusal(&self, is_keep_alive: bool) -> Option<Unavailable> {
        // Whether one more would raise the debt above that of some seconds.
        let exceeds = |rate: Rate, seconds: u128| {
            let Bucket { charged, repaid } = self.buckets[rate as usize];
            charged - repaid + SCALE > seconds * u128::from(self.per_second(rate)) * SCALE
        };
        let max_open = (self.limits.max(Limit::Watches)).saturating_add(MAX_OPEN_REQUESTS);
        // Slowed streams keep a debt of up to a second, which must not refuse all new requests.
        match is_keep_alive {
            _ if self.open_requests[usize::from(is_keep_alive)] >= max_open => {
                Some(Unavailable::TooManyRequests)
            }
            true if exceeds(Rate::KeepAlives, 2) => Some(self.exceeded(Limit::RequestsPerSecond)),
            false if exceeds(Rate::Requests, 1) => Some(self.exceeded(Limit::RequestsPerSecond)),
            false if exceeds(Rate::Bytes, 2) => Some(self.exceeded(Limit::BytesPerSecond)),
            true | false => None,
        }
    }

    pub(super) fn end_request(&mut self, is_keep_alive: bool) {
        self.open_requests[usize::from(is_keep_alive)] -= 1;
    }

    /// Counts bytes that an open request keeps. [`Self::release`] must follow.
    pub(super) fn keep(&mut self, bytes: u64) -> Result<(), Unavailable> {
        if self.open_bytes + bytes > MAX_OPEN_BYTES {
            self.total.refused += 1;
            return Err(Unavailable::TooManyRequests);
        }
        self.open_bytes += bytes;
        Ok(())
    }

    pub(super) fn release(&mut self, bytes: u64) {
        self.open_bytes -= bytes;
    }

    /// Admits a command of this length while a disk is full (USAGE-4).
    pub(super) fn use_reserve(&mut self, bytes: u64) -> Result<(), Unavailable> {
        let earlier = self.charge(Rate::Reserve, 0);
        if self.delay(earlier).is_some() {
            self.total.refused += 1;
            return Err(Unavailable::TooManyRequests);
        }
        self.charge(Rate::Reserve, bytes);
        Ok(())
    }

    /// Adds to a debt. A stream continues once the ticket has no [`Self::delay`].
    pub(super) fn charge(&mut self, rate: Rate, amount: u64) -> Ticket {
        if rate == Rate::Bytes {
            self.total.bytes += amount;
        }
        let bucket = &mut self.buckets[rate as usize];
        bucket.charged += u128::from(amount) * SCALE;
        Ticket(rate, bucket.charged)
    }

    /// The time until the debt up to a ticket is within the burst; `None` if it is.
    pub(super) fn delay(&self, Ticket(rate, charged): Ticket) -> Option<Duration> {
        let free = self.buckets[rate as usize].repaid + self.burst(rate);
        let excess = charged.checked_sub(free).filter(|excess| *excess > 0)?;
        let nanos = excess.div_ceil(self.per_second(rate).into());
        Some(Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX)))
    }

    /// Without the watches.
    pub(super) fn load(&self) -> Load {
        let elapsed = self.now.as_millis() % MINUTE.as_millis();
        let last_minute = |count: fn(&Counts) -> u64| {
            let [previous, current] = self.minute_starts.each_ref().map(count);
            let expired = u128::from(current - previous) * elapsed / MINUTE.as_millis();
            count(&self.total) - previous - expired as u64
        };
        Load {
            connections: self.connections,
            watches: 0,
            total: self.total,
            last_minute: Counts {
                requests: last_minute(|it| it.requests),
                refused: last_minute(|it| it.refused),
                bytes: last_minute(|it| it.bytes),
            },
        }
    }

    fn per_second(&self, rate: Rate) -> u64 {
        let max = |limit| self.limits.max(limit);
        match rate {
            Rate::Requests | Rate::WatchMessages => max(Limit::RequestsPerSecond),
            Rate::Bytes => max(Limit::BytesPerSecond),
            Rate::Reserve => RESERVE_BYTES_PER_SECOND,
            Rate::KeepAlives => max(Limit::RequestsPerSecond).saturating_add(max(Limit::Leases)),
        }
    }

    fn burst(&self, rate: Rate) -> u128 {
        let per_second = self.per_second(rate);
        let min = match rate {
            Rate::Requests | Rate::WatchMessages => MIN_BURST_MESSAGES,
            Rate::Bytes => MIN_BURST_BYTES,
            Rate::KeepAlives | Rate::Reserve => per_second,
        };
        u128::from((per_second / BURSTS_PER_SECOND).max(min).min(per_second)) * SCALE
    }

    fn exceeded(&self, limit: Limit) -> Unavailable {
        Unavailable::Exceeded(limit, self.limits.get(limit))
    }
}

impl Add for Load {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            connections: self.connections + other.connections,
            watches: self.watches + other.watches,
            total: self.total + other.total,
            last_minute: self.last_minute + other.last_minute,
        }
    }
}

impl Add for Counts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            refused: self.refused + other.refused,
            bytes: self.bytes + other.bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn limits(limit: Limit, value: u64) -> Limits {
        let mut limits = Limits::default();
        limits.set([(limit, value)]);
        limits
    }

    fn usage(limit: Limit, value: u64) -> Usage {
        let mut usage = Usage::default();
        usage.set_limits(limits(limit, value));
        usage
    }

    /// Returns how many of `count` short requests are admitted.
    fn flood(usage: &mut Usage, count: usize, is_keep_alive: bool) -> usize {
        let is_admitted = |_: &usize| {
            let begun = usage.begin_request(is_keep_alive);
            begun.map(|_| usage.end_request(is_keep_alive)).is_ok()
        };
        (0..count).filter(is_admitted).count()
    }

    #[test]
    fn usage_1_requests_beyond_the_burst_begin_evenly() {
        let mut usage = usage(Limit::RequestsPerSecond, 5_000);
        let delays = Vec::from_iter((0..500_000).filter_map(|_| usage.begin_request(false).ok()));
        let (burst, waiting) = delays.split_at(50);
        assert_eq!(burst, [None; 50]);
        let expected = (1..=4_950).map(|number| Some(number * SECOND / 5_000));
        assert_eq!(waiting, Vec::from_iter(expected));
    }

    #[test]
    fn a_request_waits_for_the_bytes_before_it() {
        let mut usage = usage(Limit::BytesPerSecond, 1 << 20);
        usage.charge(Rate::Bytes, 1 << 20);
        assert_eq!(usage.begin_request(false), Ok(Some(SECOND * 3 / 4)));
        assert_eq!(usage.begin_request(true), Ok(None), "USAGE-2");
    }

    #[test]
    fn a_flood_is_refused_beyond_the_debt_of_a_second() {
        let mut usage = usage(Limit::RequestsPerSecond, 100);
        let mut admitted = 0;
        for millis in 0..=10_000 {
            usage.advance(Duration::from_millis(millis));
            admitted += flood(&mut usage, 10, false);
        }
        assert_eq!(admitted, 100 + 10 * 100);
        let refusal = Unavailable::Exceeded(Limit::RequestsPerSecond, 100);
        assert_eq!(usage.begin_request(false), Err(refusal));
        usage.advance(1_000 * SECOND);
        assert_eq!(flood(&mut usage, 10_000, false), 100, "nothing was saved");
    }

    #[test]
    fn usage_2_keep_alives_have_a_limit_of_their_own() {
        let mut usage = usage(Limit::RequestsPerSecond, 1);
        assert_eq!(flood(&mut usage, 100, false), 1);
        usage.charge(Rate::Bytes, 1 << 40);
        assert_eq!(flood(&mut usage, 100_000, true), 100_000);
        let ticket = usage.charge(Rate::KeepAlives, 1);
        assert_eq!(usage.delay(ticket), None);
        assert_eq!(flood(&mut usage, 1_000_000, true), 100_001);
    }

    #[test]
    fn usage_3_a_stream_waits_only_for_the_bytes_before_its_own() {
        let mut usage = usage(Limit::BytesPerSecond, 1_000);
        let ticket = usage.charge(Rate::Bytes, 1_500);
        assert_eq!(flood(&mut usage, 1, false), 1, "requests continue");
        let later = usage.charge(Rate::Bytes, 99_500);
        let refusal = Unavailable::Exceeded(Limit::BytesPerSecond, 1_000);
        assert_eq!(usage.begin_request(false), Err(refusal));
        assert_eq!(usage.delay(ticket), Some(SECOND / 2));
        usage.advance(SECOND / 2);
        assert_eq!(usage.delay(ticket), None);
        assert_eq!(usage.delay(later), Some(99 * SECOND + SECOND / 2));
    }

    #[test]
    fn usage_4_a_flood_of_deletions_logs_little_on_a_full_disk() {
        for bytes in [100, 1 << 20] {
            let (mut usage, mut logged) = (usage(Limit::BytesPerSecond, 0), 0);
            for millis in 0..100_000 {
                usage.advance(Duration::from_millis(millis));
                logged +=
                    bytes * (0..10).filter(|_| usage.use_reserve(bytes).is_ok()).count() as u64;
            }
            let expected = 100 * RESERVE_BYTES_PER_SECOND;
            assert!(
                (expected..expected + (2 << 20)).contains(&logged),
                "{logged}"
            );
        }
    }

    #[test]
    fn changed_limits_apply_at_once_and_zero_is_no_limit() {
        let mut usage = usage(Limit::BytesPerSecond, 1);
        let ticket = usage.charge(Rate::Bytes, 1 << 30);
        usage.set_limits(limits(Limit::BytesPerSecond, 1));
        assert!(usage.delay(ticket).is_some(), "they have not changed");
        usage.set_limits(limits(Limit::RequestsPerSecond, 0));
        assert_eq!(usage.delay(ticket), None);
        assert_eq!(flood(&mut usage, 100_000, false), 100_000);
        usage.advance(1_000_000_000 * SECOND);
        usage.set_limits(limits(Limit::RequestsPerSecond, 3));
        assert_eq!(flood(&mut usage, 100_000, false), 3);
    }

    #[test]
    fn connections_and_open_requests_are_limited() {
        let mut usage = usage(Limit::Connections, 7);
        assert_eq!((0..700).filter(|_| usage.connect().is_ok()).count(), 7);
        usage.disconnect();
        assert_eq!(usage.connect(), Ok(()));
        let is_admitted = |seconds: &u32| {
            usage.advance(*seconds * SECOND);
            usage.begin_request(false).is_ok()
        };
        assert_eq!((0..200_000).filter(is_admitted).count(), 20_000);
        assert_eq!(usage.begin_request(true), Ok(None));
        usage.end_request(false);
        assert_eq!(usage.begin_request(false), Ok(None));
    }

    #[test]
    fn the_load_of_the_last_minute_falls_to_zero() {
        let mut usage = usage(Limit::RequestsPerSecond, 600);
        flood(&mut usage, 1_000, false);
        for (seconds, requests, refused) in [(59, 1_000, 400), (90, 500, 200), (120, 0, 0)] {
            usage.advance(seconds * SECOND);
            let counts = usage.load().last_minute;
            assert_eq!((counts.requests, counts.refused), (requests, refused));
        }
        flood(&mut usage, 5, false);
        usage.advance(3_600 * SECOND);
        assert_eq!(usage.load().last_minute, Counts::default());
        assert_eq!(usage.load().total.requests, 1_005);
    }
}
