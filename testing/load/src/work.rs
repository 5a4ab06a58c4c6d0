//! The requests of a run: which, with which keys, how often, and until when.

use std::time::Duration;

use fastrand::Rng;

use crate::template::Template;

/// The requests of a run.
#[derive(Clone, Debug)]
pub struct Work {
    /// Kinds of requests with their weights. All must use the same protocol.
    pub templates: Vec<(u32, Template)>,
    /// The keys for the requests.
    pub keys: Keys,
    /// When requests are due.
    pub pace: Pace,
    /// When the run ends.
    pub until: Until,
}

/// The keys for the requests.
#[derive(Clone, Debug)]
pub enum Keys {
    /// Random keys below this number.
    Any(u32),
    /// These keys in order, repeatedly.
    Each(Vec<u32>),
}

/// When requests are due.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// As soon as a client is idle.
    Closed,
    /// This many per second, regardless of the responses. The latency of a request includes the
    /// time spent waiting for an idle client.
    Open(u32),
}

/// When the run ends.
#[derive(Clone, Copy, Debug)]
pub enum Until {
    /// After this time.
    Elapsed(Duration),
    /// After this number of requests.
    Count(u64),
}

impl Work {
    /// Sends one kind of request, as fast as the clients can.
    pub fn closed(template: Template, keys: Keys, until: Until) -> Self {
        Self { templates: vec![(1, template)], keys, pace: Pace::Closed, until }
    }

    pub(crate) fn choose(&self, rng: &mut Rng) -> &Template {
        let (_, first) = &self.templates[0];
        if self.templates.len() == 1 {
            return first;
        }
        let shares: u32 = self.templates.iter().map(|(share, _)| share).sum();
        let mut at = rng.u32(..shares);
        for (share, template) in &self.templates {
            match at.checked_sub(*share) {
                Some(rest) => at = rest,
                None => return template,
            }
        }
        first
    }
}

impl Keys {
    pub(crate) fn choose(&self, number: u64, rng: &mut Rng) -> u32 {
        match self {
            Self::Any(count) => rng.u32(..count),
            Self::Each(keys) => keys[(number % keys.len() as u64) as usize],
        }
    }
}

/// Determines when the next request is due, in the generator's nanoseconds.
pub(crate) struct Schedule {
    pace: Pace,
    until: Until,
    start: u64,
    issued: u64,
}

impl Schedule {
    pub(crate) fn new(work: &Work, start: u64) -> Self {
        let (pace, until) = (work.pace, work.until);
        Self { pace, until, start, issued: 0 }
    }

    pub(crate) fn issued(&self) -> u64 {
        self.issued
    }

    /// Takes the next request if it is due, and returns the time at which it was due.
    pub(crate) fn take(&mut self, now: u64) -> Option<u64> {
        let due = self.due(now);
        if self.is_over(now) || due > now {
            return None;
        }
        self.issued += 1;
        Some(due)
    }

    /// Whether all requests have been issued.
    pub(crate) fn is_over(&self, now: u64) -> bool {
        match self.until {
            Until::Count(count) => self.issued >= count,
            Until::Elapsed(time) => u128::from(self.due(now) - self.start) >= time.as_nanos(),
        }
    }

    fn due(&self, now: u64) -> u64 {
        match self.pace {
            Pace::Closed => now,
            Pace::Open(per_second) => {
                self.start + self.issued * 1_000_000_000 / u64::from(per_second)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fastrand::Rng;

    use super::{Keys, Pace, Schedule, Until, Work};
    use crate::template::Template;

    fn work(pace: Pace, until: Until) -> Work {
        let template = |share| (share, Template::http("GET", &format!("/{share}"), "", 0));
        Work { templates: vec![template(1), template(3)], keys: Keys::Any(1), pace, until }
    }

    #[test]
    fn an_open_loop_keeps_its_schedule_when_it_falls_behind() {
        let second = Until::Elapsed(Duration::from_secs(1));
        let mut schedule = Schedule::new(&work(Pace::Open(4), second), 100);
        assert_eq!(schedule.take(100), Some(100));
        assert_eq!(schedule.take(200_000_000), None);
        let late = 5_000_000_000;
        let due: Vec<_> = std::iter::from_fn(|| schedule.take(late)).collect();
        assert_eq!(due, [250_000_100, 500_000_100, 750_000_100]);
        assert!(schedule.is_over(late) && schedule.issued() == 4);
    }

    #[test]
    fn a_closed_loop_ends_at_its_duration_or_request_count() {
        let mut schedule = Schedule::new(&work(Pace::Closed, Until::Count(2)), 0);
        assert_eq!(
            (schedule.take(7), schedule.take(9), schedule.take(9)),
            (Some(7), Some(9), None)
        );
        let time = Until::Elapsed(Duration::from_nanos(10));
        let mut schedule = Schedule::new(&work(Pace::Closed, time), 5);
        assert_eq!((schedule.take(14), schedule.take(15)), (Some(14), None));
    }

    #[test]
    fn request_kinds_are_mixed_by_their_weights() {
        let (work, mut rng) = (work(Pace::Closed, Until::Count(1)), Rng::with_seed(3));
        let rare = (0..4000).filter(|_| std::ptr::eq(work.choose(&mut rng), &work.templates[0].1));
        assert!((900..1100).contains(&rare.count()));
        let keys = Keys::Each(vec![5, 6]);
        assert_eq!([0, 1, 2].map(|at| keys.choose(at, &mut rng)), [5, 6, 5]);
    }
}
