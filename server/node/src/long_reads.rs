//! Lets reads that are sent in pieces finish after their revision has been compacted.
//!
//! A compaction takes effect for new requests at once, but the purge waits for the reads that need
//! the compacted versions.
//!
//! LONGREADS-1: slow clients delay a purge by at most [`GRACE_PERIOD`], and not at all if space is
//!     low or a client waits for the purge. Their reads then fail.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_net::RecentErrors;
use quorate_store::{Revision, Store};

use crate::mutex::Mutex;

/// Longest delay of a purge.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Minimum time between two log lines about aborted reads. One purge can abort thousands.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The reads in progress.
#[derive(Debug, Default)]
pub(crate) struct LongReads {
    schedule: Mutex<Schedule>,
    aborts: Mutex<RecentErrors<()>>,
}

/// Decides when the purge may run. Times count from the member's start.
#[derive(Debug, Default)]
struct Schedule {
    /// Number of reads at each revision.
    reads: BTreeMap<Revision, usize>,
    /// End of the grace period. Kept until everything is purged, so that overlapping reads and
    /// compactions cannot extend it.
    deadline: Option<Duration>,
}

impl Schedule {
    /// Whether the purge of the revisions from `unpurged` to before `oldest` must wait.
    fn must_wait(&mut self, unpurged: Revision, oldest: Revision, now: Duration) -> bool {
        let is_needed = self.reads.range(unpurged..oldest).next().is_some();
        is_needed && now < *self.deadline.get_or_insert(now + GRACE_PERIOD)
    }
}

impl LongReads {
    /// Counts a read. Call this under the lock under which `revision` was found to be readable.
    pub(crate) fn begin(&self, revision: Revision) {
        *self.schedule.lock().reads.entry(revision).or_default() += 1;
    }

    pub(crate) fn end(&self, revision: Revision) {
        let reads = &mut self.schedule.lock().reads;
        let count = reads.get_mut(&revision).expect("`begin` counted it");
        *count -= 1;
        if *count == 0 {
            reads.remove(&revision);
        }
    }

    /// The number of reads in progress.
    pub(crate) fn count(&self) -> usize {
        self.schedule.lock().reads.values().sum()
    }

    /// Whether reads still need the compacted versions of the store (LONGREADS-1).
    pub(crate) fn delays_purge(&self, store: &Store, now: Duration) -> bool {
        self.schedule.lock().must_wait(store.oldest_unpurged(), store.oldest(), now)
    }

    /// Whether a read that is aborted now gets a line in the log.
    pub(crate) fn should_report_abort(&self) -> bool {
        self.aborts.lock().is_new((), LOG_INTERVAL, Instant::now())
    }

    /// Nothing is left to purge.
    pub(crate) fn purged(&self) {
        self.schedule.lock().deadline = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// LONGREADS-1
    #[test]
    fn overlapping_reads_delay_a_purge_by_one_grace_period() {
        let [one, two, three] = [1, 2, 3].map(Revision::new);
        let mut schedule = Schedule::default();
        schedule.reads.insert(two, 1);
        assert!(!schedule.must_wait(one, two, Duration::ZERO), "not compacted");
        assert!(!schedule.must_wait(three, three, Duration::ZERO), "already purged");
        assert!(schedule.must_wait(one, three, GRACE_PERIOD));
        assert!(schedule.must_wait(one, three, GRACE_PERIOD * 3 / 2));
        for period in 2..200 {
            let [read, oldest] = [period, period + 1].map(|at| Revision::new(at.into()));
            schedule.reads.insert(read, 1);
            assert!(!schedule.must_wait(read, oldest, GRACE_PERIOD * period));
        }
    }
}
