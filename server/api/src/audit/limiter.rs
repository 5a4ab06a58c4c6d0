//! Decides which refusals are logged. Time is an argument.
//!
//! Each combination of address, API and call has its own limit, so that one flood does not hide the
//! refusals of other clients.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::source::Source;

/// The period to which the limits apply.
pub(super) const WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of lines in a window with the same key, and with any key.
const MAX_LINES_PER_KEY: usize = 10;
const MAX_LINES: usize = 200;

/// The client's address, its API and its call.
pub(super) type Key = (Option<IpAddr>, Source, &'static str);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Decision {
    Log,
    /// The first omission since [`Limiter::take_omitted`].
    OmitFirst,
    Omit,
}

pub(super) struct Limiter {
    window_start: Option<Instant>,
    /// Lines in this window. Has at most [`MAX_LINES`] keys.
    lines: BTreeMap<Key, usize>,
    total_lines: usize,
    omitted: u64,
}

impl Limiter {
    pub(super) const fn new() -> Self {
        Self { window_start: None, lines: BTreeMap::new(), total_lines: 0, omitted: 0 }
    }

    pub(super) fn admit(&mut self, key: Key, now: Instant) -> Decision {
        if self.window_start.is_none_or(|start| now >= start + WINDOW) {
            self.window_start = Some(now);
            self.total_lines = 0;
            self.lines.clear();
        }
        // Checking the total first also bounds the map, however many addresses an attacker has.
        if self.total_lines < MAX_LINES {
            let lines = self.lines.entry(key).or_default();
            if *lines < MAX_LINES_PER_KEY {
                *lines += 1;
                self.total_lines += 1;
                assert!(self.lines.len() <= MAX_LINES, "AUDIT-2: the limiter tracks too many keys");
                return Decision::Log;
            }
        }
        self.omitted += 1;
        match self.omitted {
            1 => Decision::OmitFirst,
            _ => Decision::Omit,
        }
    }

    /// Returns the number of omitted refusals since the last call.
    pub(super) fn take_omitted(&mut self) -> u64 {
        std::mem::take(&mut self.omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_2_refusals_are_limited_for_each_client_and_in_total() {
        let mut limiter = Limiter::new();
        let start = Instant::now();
        let mut logged = |addresses: Vec<u32>, now| {
            let keys = addresses.into_iter().map(|address| {
                let address = IpAddr::from(address.to_be_bytes());
                (Some(address), Source::V2, "Authenticate")
            });
            let decisions = keys.map(|key| limiter.admit(key, now));
            decisions.filter(|one| *one == Decision::Log).count()
        };
        assert_eq!(logged(vec![1; 1_000], start), MAX_LINES_PER_KEY);
        assert_eq!(logged(vec![2], start), 1);
        assert_eq!(logged((0..20_000).collect(), start + WINDOW), MAX_LINES);
        assert_eq!(limiter.lines.len(), MAX_LINES);
        let omitted = 21_000 - MAX_LINES_PER_KEY - MAX_LINES;
        assert_eq!(limiter.take_omitted(), omitted as u64);
        let key = (None, Source::Grpc, "UserAdd");
        assert_eq!(limiter.admit(key, start + WINDOW), Decision::OmitFirst);
    }
}
