//! A tenant's time on the threads that all tenants share.
//!
//! Short steps only need turns: another tenant then waits for one of them. A long step cannot be
//! interrupted, so it must be rare instead. The rest after it grows with the cube of its length:
//! 8 ms after 2 ms, and 125 ms after 5 ms. With that curve, steps of up to 8 ms add at most 4 ms
//! to the 99th percentile of others, and slightly long steps cost their tenant little.

use std::time::Duration;

use quorate_planted::planted;

/// A step that needs more CPU time than this is followed by a rest.
pub const LONG_STEP: Duration = Duration::from_millis(1);
/// Rests that add up to less are skipped: a few page faults must not pause a quiet tenant.
pub(crate) const FREE_REST: Duration = Duration::from_secs(1);
/// A tenant is busy while it uses over this part of a thread.
const SHARES: u32 = 8;
/// How far it may be ahead of that part: by 1 ms of work at once.
const BUSY_AFTER: Duration = Duration::from_millis(7);
/// Longest time for which a tenant counts as busy after its last step.
const MAX_BUSY_TIME: Duration = Duration::from_millis(20);
/// A longer step makes its connection heavy. A keep-alive on a cold cache can be slightly long.
const HEAVY_STEP: Duration = LONG_STEP.saturating_mul(3);
/// How long the connection then stays heavy.
const HEAVY_TIME: Duration = Duration::from_secs(60);

/// The kind of work in a step, which decides what rests after it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum StepKind {
    /// One poll of a connection. All connections of the tenant rest.
    Connection,
    /// The same, but of a connection that skips rests because it keeps leases alive. After a long
    /// one, no connection of the tenant may do that for a while.
    KeepAlive,
    /// Applying the tenant's entries of one batch. Only its writes rest.
    Apply,
}

/// When a connection may take its next step.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Pace {
    /// At once.
    Free,
    /// In its tenant's turn.
    InTurn,
    /// Not within this time.
    Resting(Duration),
}

/// The recent steps of one connection.
#[derive(Debug, Default)]
pub struct ConnectionTime {
    heavy_end: Duration,
}

impl ConnectionTime {
    /// Adds a step that has just ended, and has taken this much CPU time.
    pub fn add(&mut self, now: Duration, duration: Duration) {
        if duration > HEAVY_STEP {
            self.heavy_end = now + HEAVY_TIME;
        }
    }

    /// Whether the tenant's other connections go first after a rest.
    pub fn is_heavy(&self, now: Duration) -> bool {
        now < self.heavy_end
    }

    /// The kind of its next step.
    pub fn next_step(&self, now: Duration, has_keep_alives: bool) -> StepKind {
        if has_keep_alives && !self.is_heavy(now) {
            StepKind::KeepAlive
        } else {
            StepKind::Connection
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ThreadTime {
    /// When the steps of its connections would be complete, if it had its part of a thread.
    busy_end: Duration,
    /// When all rests are over, of its connections and of its writes.
    rest_ends: [Duration; 2],
    /// Until then, its keep-alives rest, too.
    distrust_end: Duration,
}

impl StepKind {
    /// Connections also carry keep-alives, and writes must not reach their timeout.
    fn max_rest(self) -> Duration {
        match self {
            Self::Connection | Self::KeepAlive => Duration::from_millis(500),
            Self::Apply => Duration::from_secs(2),
        }
    }
}

impl ThreadTime {
    pub(crate) fn add_slice(&mut self, now: Duration, duration: Duration) {
        let end = self.busy_end.max(now.saturating_sub(duration)) + SHARES * duration;
        self.busy_end = end.min(now + MAX_BUSY_TIME);
    }

    /// Adds the rest after a long step. `tenants` take long steps, and share the time for them.
    /// Returns when that rest is over.
    pub(crate) fn add_rest(
        &mut self,
        now: Duration,
        step: StepKind,
        duration: Duration,
        tenants: usize,
    ) -> Duration {
        let factor = duration.div_duration_f64(LONG_STEP).powi(2) * tenants as f64;
        let max_rest = step.max_rest().max(duration);
        let rest = duration.mul_f64(factor.min(1e6)).min(max_rest);
        if step == StepKind::KeepAlive {
            self.distrust_end = self.distrust_end.max(now + 4 * rest);
        }
        let end = &mut self.rest_ends[usize::from(step == StepKind::Apply)];
        *end = ((*end).max(now) + rest).min(now + FREE_REST + max_rest);
        *end
    }

    pub(crate) fn rest(&self, now: Duration, step: StepKind) -> Duration {
        if step == StepKind::KeepAlive && now >= self.distrust_end || planted!(SkipsRest) {
            return Duration::ZERO;
        }
        self.rest_ends[usize::from(step == StepKind::Apply)].saturating_sub(now + FREE_REST)
    }

    pub(crate) fn pace(&self, now: Duration, step: StepKind) -> Pace {
        match self.rest(now, step) {
            Duration::ZERO if self.busy_end > now + BUSY_AFTER => Pace::InTurn,
            Duration::ZERO => Pace::Free,
            rest => Pace::Resting(rest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_tenant_is_busy_beyond_its_part_of_a_thread_and_not_for_long_afterwards() {
        for (percent, expected) in [(12, Pace::Free), (13, Pace::InTurn), (100, Pace::InTurn)] {
            let mut time = ThreadTime::default();
            (1..=100_000).for_each(|number| time.add_slice(number * MS, MS * percent / 100));
            assert_eq!(time.pace(100_000 * MS, StepKind::Connection), expected, "{percent} %");
            assert_eq!(time.pace(100_000 * MS + MAX_BUSY_TIME, StepKind::Connection), Pace::Free);
        }
    }

    #[test]
    fn keep_alives_skip_rests_unless_their_connections_take_long_steps() {
        let mut time = ThreadTime::default();
        for (step, expected) in
            [(StepKind::Connection, Duration::ZERO), (StepKind::KeepAlive, 500 * MS)]
        {
            (0..100).for_each(|_| _ = time.add_rest(MS, step, 10 * MS, 1));
            assert_eq!(time.rest(MS, StepKind::Connection), 500 * MS);
            assert_eq!(time.rest(MS, StepKind::KeepAlive), expected);
        }
        time.add_rest(MS, StepKind::KeepAlive, 2 * MS, 1);
        assert_eq!(time.rest(101 * MS, StepKind::KeepAlive), 400 * MS);
    }

    #[test]
    fn a_heavy_connection_rests_despite_its_keep_alives_until_it_is_light_again() {
        let mut time = ConnectionTime::default();
        time.add(MS, HEAVY_STEP);
        assert_eq!(time.next_step(MS, true), StepKind::KeepAlive);
        assert_eq!(time.next_step(MS, false), StepKind::Connection);
        time.add(MS, 1_000 * HEAVY_STEP);
        assert_eq!(time.next_step(HEAVY_TIME, true), StepKind::Connection);
        assert_eq!(time.next_step(HEAVY_TIME + MS, true), StepKind::KeepAlive);
    }

    #[test]
    fn a_few_long_steps_are_free_and_many_leave_a_bounded_rest() {
        let mut time = ThreadTime::default();
        let rests: Vec<_> = (0..1_000)
            .map(|_| {
                time.add_rest(MS, StepKind::Apply, 5 * MS, 2);
                time.rest(MS, StepKind::Apply).as_millis()
            })
            .collect();
        assert_eq!((&rests[3..6], rests[999]), (&[0, 250, 500][..], 2_000));
        assert_eq!(
            time.pace(MS, StepKind::Connection),
            Pace::Free,
            "keep-alives and reads continue"
        );
    }
}
