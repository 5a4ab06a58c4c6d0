//! What the operator reads of an account.

use std::ops::Add;
use std::time::Duration;

const MINUTE_MS: u128 = 60_000;

/// What a tenant has used in some period.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Counts {
    /// Requests, including the refused ones.
    pub requests: u64,
    /// Requests, watches and connections that this member has refused because of a limit.
    pub refused: u64,
    /// Connections that this member has closed to free memory or to make room for others.
    pub evicted: u64,
    /// Bytes of its entries in the log, through any member.
    pub logged_bytes: u64,
    /// Time on this member's threads, in microseconds.
    pub thread_time_us: u64,
}

/// The balance of an account.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Usage {
    /// Open connections.
    pub connections: u64,
    /// Their memory, including that of their requests, responses and watches, in bytes.
    pub buffer_bytes: u64,
    /// Since the account was opened.
    pub total: Counts,
    /// An estimate, which assumes an even load in the previous minute of the clock.
    pub last_minute: Counts,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    minute: u64,
    total: Counts,
    /// `total` at the start of the previous minute of the clock, and of this one.
    minute_starts: [Counts; 2],
}

impl History {
    /// The counters to which events at `now` are added.
    pub(crate) fn at(&mut self, now: Duration) -> &mut Counts {
        let minute = self.minute.max(now.as_secs() / 60);
        match minute - std::mem::replace(&mut self.minute, minute) {
            0 => {}
            1 => self.minute_starts = [self.minute_starts[1], self.total],
            _ => self.minute_starts = [self.total; 2],
        }
        &mut self.total
    }

    pub(crate) fn last_minute(&mut self, now: Duration) -> Counts {
        let (total, [previous, current]) = (*self.at(now), self.minute_starts);
        let elapsed_ms = now.as_millis() % MINUTE_MS;
        let minute_ago = previous.zip(current, |previous, current| {
            previous + (u128::from(current - previous) * elapsed_ms / MINUTE_MS) as u64
        });
        total.zip(minute_ago, |total, earlier| total - earlier)
    }
}

impl Counts {
    fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            requests: combine(self.requests, other.requests),
            refused: combine(self.refused, other.refused),
            evicted: combine(self.evicted, other.evicted),
            logged_bytes: combine(self.logged_bytes, other.logged_bytes),
            thread_time_us: combine(self.thread_time_us, other.thread_time_us),
        }
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            connections: self.connections + other.connections,
            buffer_bytes: self.buffer_bytes + other.buffer_bytes,
            total: self.total.zip(other.total, Add::add),
            last_minute: self.last_minute.zip(other.last_minute, Add::add),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_of_the_last_minute_falls_to_zero() {
        let mut history = History::default();
        history.at(Duration::ZERO).requests += 1_000;
        for (seconds, requests) in [(59, 1_000), (90, 500), (120, 0), (3_600, 0)] {
            let now = Duration::from_secs(seconds);
            assert_eq!(history.last_minute(now).requests, requests);
            assert_eq!(history.at(now).requests, 1_000);
        }
    }
}
