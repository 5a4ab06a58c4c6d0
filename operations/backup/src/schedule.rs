//! Decides when a full copy, an expiry or a search for gaps starts, and when one is abandoned.
//!
//! One job runs at a time. A job without progress is first reported, and later abandoned: the
//! writer stops waiting for it, deletes its parts, and starts another one.
//!
//! Intervals are measured with the monotonic clock. Only an *inherited* copy, from before this
//! process or from another leader, has no age but that by the wall clock, and several readings must
//! agree on it (BACKUP-6).
//!
//! BACKUP-12: a job that hangs shows in the status, loses its hold, and is replaced by another one.
//! BACKUP-13: objects expire although nothing can be written, so a full store recovers.

use std::time::Duration;

use quorate_planted::planted;
use quorate_store::{ClusterTime, UnixMs};

use crate::config::WriterConfig;
use crate::error::BackupError;
use crate::expiry::Expiry;
use crate::job::{BackupJob, Leftovers};
use crate::point::Point;

/// A job is retried after this multiple of the time that it has worked, so that failures cost
/// little CPU.
const BACKOFF_FACTOR: u32 = 3;
/// A job is abandoned after this multiple of `stall_timeout`. A request to an object store usually
/// times out before, with a better error.
const ABANDON_FACTOR: u32 = 4;
/// That time doubles with each of the first abandoned jobs, because the store may just be slow.
const MAX_DOUBLINGS: u32 = 3;
/// Each abandoned job keeps its threads and buffers until its call returns.
const MAX_HUNG_JOBS: usize = 4;

/// The background jobs of one process.
#[derive(Default)]
pub(crate) struct Schedule {
    config: WriterConfig,
    newest: Option<KnownCopy>,
    running: Option<RunningJob>,
    /// The number of abandoned jobs that have not ended.
    hung_jobs: usize,
    doublings: u32,
    last_kind: Option<JobKind>,
    /// Why the copy that is due has failed, and when to retry it.
    copy_failure: Option<(BackupError, Duration)>,
    /// For the next expiry. The listing is repeated for as long as a copy is due.
    leftovers: Leftovers,
    /// Whether an expiry has succeeded since the last copy of this process.
    has_expired: bool,
    /// The earliest time at which an expiry is repeated without a new copy.
    next_expiry: Duration,
    /// The number of consecutive expiries that have failed, and the last error.
    expiry_failure: Option<(u32, BackupError)>,
    /// The earliest time at which a search that has failed is repeated.
    next_search: Duration,
    /// Corrupt objects were found, so older copies stay until there is a new one.
    is_damaged: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum JobKind {
    Copy,
    Expiry,
    Search,
}

struct RunningJob {
    job: BackupJob,
    kind: JobKind,
    began: Duration,
    steps: u64,
    /// When `steps` last changed.
    advanced: Duration,
}

#[derive(Default)]
struct KnownCopy {
    index: u64,
    /// When this member took it, or first saw it.
    since: Duration,
    is_inherited: bool,
    /// Since when the wall clock shows that it is too old.
    old_since: Option<Duration>,
}

impl Schedule {
    pub(crate) fn new(config: WriterConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// Returns whether a full copy may start now. The leader asks after each upload of the log.
    ///
    /// `base_copy` is the newest copy from which that log can be restored. There is none in a new
    /// backup, after a gap in the log, and after objects were lost or found corrupt.
    pub(crate) fn is_copy_due(
        &mut self,
        base_copy: Option<Point>,
        now: Duration,
        wall: UnixMs,
    ) -> bool {
        // A copy is due if there is no usable one, or if that is older than `--backup-interval`.
        if base_copy.is_some_and(|copy| !self.is_too_old(copy, now, wall)) {
            self.copy_failure = None;
            self.leftovers.listing = None;
            return false;
        }
        let failure = self.copy_failure.as_ref();
        failure.is_none_or(|(_, retry)| now >= *retry)
    }

    /// Returns whether an expiry may start now. One follows each copy, and each start of the
    /// process, whose retention may be shorter. While writes fail, it is repeated (BACKUP-13).
    pub(crate) fn is_expiry_due(&self, has_upload_failed: bool, now: Duration) -> bool {
        let mut needs_space = has_upload_failed || self.copy_failure.is_some();
        if planted!(ExpiresOnlyAfterCopy) {
            needs_space = false;
        }
        let is_useful = !self.has_expired || needs_space;
        let is_due = self.retention().is_some() && is_useful && now >= self.next_expiry;
        is_due || !self.leftovers.parts.is_empty()
    }

    /// Starts one of the jobs that are due, unless one is running.
    pub(crate) fn maybe_start(
        &mut self,
        due: &[JobKind],
        now: Duration,
    ) -> Option<(JobKind, BackupJob)> {
        if self.running.is_some() || self.hung_jobs >= MAX_HUNG_JOBS {
            return None;
        }
        // They take turns, so that none can starve another.
        let order = match self.last_kind {
            None | Some(JobKind::Search) => [JobKind::Copy, JobKind::Expiry, JobKind::Search],
            Some(JobKind::Copy) => [JobKind::Expiry, JobKind::Search, JobKind::Copy],
            Some(JobKind::Expiry) => [JobKind::Search, JobKind::Copy, JobKind::Expiry],
        };
        let kind = order.into_iter().find(|kind| {
            due.contains(kind) && (*kind != JobKind::Search || now >= self.next_search)
        })?;
        let job = BackupJob::new(self.config.stall_timeout * (ABANDON_FACTOR << self.doublings));
        self.last_kind = Some(kind);
        self.running =
            Some(RunningJob { job: job.clone(), kind, began: now, steps: 0, advanced: now });
        Some((kind, job))
    }

    /// The work of an expiry that starts at this cluster time.
    pub(crate) fn expiry(&mut self, time: ClusterTime) -> Expiry {
        let oldest = self.retention().map(|retention| {
            let retention_ms = retention.as_millis() as u64;
            ClusterTime(time.0.saturating_sub(retention_ms))
        });
        let leftovers = self.leftovers.clone();
        self.leftovers.parts.clear();
        let distrusts_newest = self.newest.as_ref().is_none_or(|known| known.is_inherited);
        Expiry { oldest, distrusts_newest, copy_interval: self.config.copy_interval, leftovers }
    }

    /// Forgets the current folder, because a copy of the cluster has written to it. No full copy of
    /// this cluster may be listed there any more (BACKUP-4).
    pub(crate) fn leave_folder(&mut self) {
        if let Some(running) = self.running.take() {
            self.hung_jobs += 1;
            self.leftovers.parts.extend(running.job.abandon().parts);
        }
        self.leftovers.listing = None;
        self.newest = None;
        self.copy_failure = None;
    }

    pub(crate) fn suspend_expiry(&mut self) {
        self.is_damaged = true;
    }

    /// Notes the progress of the running job, and abandons it if it has none (BACKUP-12).
    pub(crate) fn watch(&mut self, now: Duration) {
        let Some(running) = &mut self.running else {
            return;
        };
        let steps = running.job.steps();
        if std::mem::replace(&mut running.steps, steps) != steps {
            running.advanced = now;
        }
        let timeout = running.job.timeout();
        if planted!(WaitsForHungCopy) {
            return;
        }
        let has_stalled = |running: &mut RunningJob| now - running.advanced >= timeout;
        if let Some(running) = self.running.take_if(has_stalled) {
            let error = running.stall_error(now);
            tracing::warn!(%error, "abandoning backup job");
            self.hung_jobs += 1;
            assert!(self.hung_jobs <= MAX_HUNG_JOBS, "no job starts while too many hang");
            self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
            self.fail(&running, error, now);
        }
    }

    /// Records the log index of a copy, or its error.
    pub(crate) fn copy_ended(
        &mut self,
        job: &BackupJob,
        result: Result<u64, BackupError>,
        now: Duration,
    ) {
        match (self.end(job), result) {
            (None, _) => {}
            (Some(running), Err(error)) => self.fail(&running, error, now),
            (Some(running), Ok(index)) => {
                self.newest =
                    Some(KnownCopy { index, since: running.began, ..KnownCopy::default() });
                self.copy_failure = None;
                self.is_damaged = false;
                self.has_expired = false;
                self.next_expiry = now;
            }
        }
    }

    pub(crate) fn expiry_ended(
        &mut self,
        job: &BackupJob,
        result: Result<(), BackupError>,
        now: Duration,
    ) {
        match (self.end(job), result) {
            (None, _) => {}
            (Some(running), Err(error)) => self.fail(&running, error, now),
            (Some(running), Ok(())) => {
                self.has_expired = true;
                self.expiry_failure = None;
                self.next_expiry = now + self.backoff(&running).max(self.config.retry_pause.0);
            }
        }
    }

    /// Returns the result of a search, unless it has failed or was abandoned.
    pub(crate) fn search_ended<T>(
        &mut self,
        job: &BackupJob,
        result: Result<T, BackupError>,
        now: Duration,
    ) -> Option<T> {
        let running = self.end(job)?;
        result.map_err(|error| self.fail(&running, error, now)).ok()
    }

    /// Why a job is stuck or keeps failing.
    pub(crate) fn error(&self, now: Duration) -> Option<String> {
        if self.hung_jobs >= MAX_HUNG_JOBS {
            return Some(BackupError::TooManyHungJobs(self.hung_jobs).to_string());
        }
        let running = self.running.as_ref();
        let stalled = running.filter(|running| now - running.advanced >= self.config.stall_timeout);
        if let Some(stalled) = stalled {
            return Some(stalled.stall_error(now).to_string());
        }
        // A single expiry that fails harms nothing.
        let expiry = self.retention().and(self.expiry_failure.as_ref());
        let expiry = expiry.filter(|(count, error)| *count > 1 || is_stall(error));
        let copy = self.copy_failure.as_ref().map(|(error, _)| error);
        let error = copy.or(expiry.map(|(_, error)| error));
        error.map(BackupError::to_string)
    }

    fn retention(&self) -> Option<Duration> {
        if self.is_damaged { None } else { self.config.retention }
    }

    /// Returns `None` if the job was abandoned.
    fn end(&mut self, job: &BackupJob) -> Option<RunningJob> {
        let running = self.running.take_if(|running| running.job == *job);
        if running.is_none() {
            self.hung_jobs -= 1;
        }
        running
    }

    fn fail(&mut self, running: &RunningJob, error: BackupError, now: Duration) {
        let backoff = self.backoff(running);
        let Leftovers { parts, listing } = running.job.abandon();
        self.leftovers.parts.extend(parts);
        self.leftovers.listing = listing.or(self.leftovers.listing.take());
        match running.kind {
            JobKind::Copy => self.copy_failure = Some((error, now + backoff)),
            JobKind::Expiry => {
                let count = self.expiry_failure.take().map_or(0, |(count, _)| count);
                let error =
                    if is_stall(&error) { error } else { BackupError::Expiry(error.into()) };
                self.expiry_failure = Some((count.saturating_add(1), error));
                self.has_expired = false;
                self.next_expiry = now + backoff.max(self.config.retry_pause.0);
            }
            JobKind::Search => {
                tracing::warn!(%error, "could not check the backup for gaps");
                self.next_search = now + backoff.max(self.config.retry_pause.0);
            }
        }
    }

    fn backoff(&self, running: &RunningJob) -> Duration {
        ((running.advanced - running.began) * BACKOFF_FACTOR).min(self.config.retry_pause.1)
    }

    fn is_too_old(&mut self, copy: Point, now: Duration, wall: UnixMs) -> bool {
        let interval = self.config.copy_interval;
        self.newest.take_if(|known| known.index != copy.index);
        let known = self.newest.get_or_insert(KnownCopy {
            index: copy.index,
            since: now,
            is_inherited: true,
            old_since: None,
        });
        // A copy from the future has an unknown age.
        let wall_age = Duration::from_millis(wall.0.abs_diff(copy.time.0));
        if planted!(CopiesByOneClockReading) {
            return wall_age >= interval;
        }
        let looks_old = known.is_inherited && wall_age >= interval;
        known.old_since = looks_old.then(|| known.old_since.unwrap_or(now));
        let is_confirmed = |since| now - since >= self.config.clock_confirmation;
        now - known.since >= interval || known.old_since.is_some_and(is_confirmed)
    }
}

impl RunningJob {
    fn stall_error(&self, now: Duration) -> BackupError {
        let name = match self.kind {
            JobKind::Copy => "the full copy",
            JobKind::Expiry => "deleting expired objects",
            JobKind::Search => "the check for gaps",
        };
        BackupError::Stalled(name, (now - self.advanced).as_secs())
    }
}

fn is_stall(error: &BackupError) -> bool {
    matches!(error, BackupError::Stalled(..))
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::{ObjectStore, Repository, Request, Response, StoreResult};

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// One round of a leader that has no usable copy.
    fn round(schedule: &mut Schedule, second: u64) -> Option<(JobKind, BackupJob)> {
        let now = seconds(second);
        schedule.watch(now);
        let is_copy_due = schedule.is_copy_due(None, now, UnixMs(0));
        let mut due = Vec::new();
        due.extend(is_copy_due.then_some(JobKind::Copy));
        due.extend(schedule.is_expiry_due(false, now).then_some(JobKind::Expiry));
        schedule.maybe_start(&due, now)
    }

    /// The first second at which a copy from second 0 is due, with an interval of 1,000 s.
    fn due_at(is_local: bool, wall_s: impl Fn(u64) -> u64) -> Option<u64> {
        let mut schedule = Schedule::new(WriterConfig {
            copy_interval: Duration::from_secs(1_000),
            ..WriterConfig::default()
        });
        let copy = Point { time: UnixMs(5_000_000), ..Point::default() };
        if is_local {
            let (_, job) = round(&mut schedule, 0).unwrap();
            schedule.copy_ended(&job, Ok(copy.index), Duration::ZERO);
        }
        (0..2_000).find(|&second| {
            let wall = UnixMs(wall_s(second) * 1_000);
            schedule.is_copy_due(Some(copy), Duration::from_secs(second), wall)
        })
    }

    #[test]
    fn a_clock_that_jumps_neither_hastens_nor_delays_a_copy() {
        for is_local in [true, false] {
            for wrong in [0, 99_999] {
                let glitch = |second| {
                    if second % 50 == 7 { wrong } else { 5_000 + second }
                };
                assert_eq!(due_at(is_local, glitch), Some(1_000));
            }
            assert_eq!(due_at(is_local, |second| 4_500 + second), Some(1_000));
        }
        assert_eq!(due_at(true, |second| 99_999 + second), Some(1_000));
    }

    #[test]
    fn a_failed_copy_is_retried_after_three_times_its_duration_or_ten_minutes() {
        for (end, retry) in [(10, 40), (100_000, 100_600)] {
            let mut schedule = Schedule::default();
            let (_, job) = round(&mut schedule, 0).unwrap();
            job.advance();
            schedule.watch(seconds(end));
            schedule.copy_ended(&job, Err(BackupError::NotLeader), seconds(end));
            let start = (end..).find(|second| round(&mut schedule, *second).is_some());
            assert_eq!(start, Some(retry));
        }
    }

    #[test]
    fn the_wait_for_a_failed_upload_does_not_delay_the_retry() {
        struct RefusesPuts;
        impl ObjectStore for RefusesPuts {
            fn execute(&self, request: Request) -> StoreResult {
                match request {
                    Request::Put(..) => Err(BackupError::Store("timed out".into())),
                    _ => Ok(Response::Done),
                }
            }
        }
        let mut schedule = Schedule::default();
        let (_, job) = round(&mut schedule, 0).unwrap();
        let repository = job.attach(Repository(Rc::new(RefusesPuts)));
        let error = repository.put("parts/1", Vec::new()).unwrap_err();
        repository.delete(["parts/1".to_owned()].into_iter()).unwrap();
        schedule.watch(seconds(100));
        schedule.copy_ended(&job, Err(error), seconds(100));
        assert!(schedule.is_copy_due(None, seconds(100), UnixMs(0)));
    }

    #[test]
    fn a_slow_copy_that_makes_progress_is_neither_reported_nor_abandoned() {
        let mut schedule = Schedule::default();
        let (_, job) = round(&mut schedule, 0).unwrap();
        for second in 1..10_000 {
            if second % 29 == 0 {
                job.advance();
            }
            assert_eq!(round(&mut schedule, second), None);
            assert_eq!(schedule.error(seconds(second)), None);
        }
    }

    #[test]
    fn backup_12_hung_copies_are_reported_and_replaced_up_to_a_limit() {
        let mut schedule = Schedule::default();
        let mut starts = Vec::new();
        let mut jobs = Vec::new();
        for second in 0..50_000 {
            if let Some((_, job)) = round(&mut schedule, second) {
                starts.push(second);
                jobs.push(job);
            }
            assert_eq!(schedule.error(seconds(second)).is_some(), second >= 30);
        }
        assert_eq!(starts, [0, 120, 360, 840]);
        schedule.copy_ended(&jobs[1], Err(BackupError::Abandoned), seconds(50_000));
        let (_, job) = round(&mut schedule, 50_000).unwrap();
        schedule.copy_ended(&job, Ok(1), seconds(50_000));
        assert_eq!(schedule.error(seconds(50_000)), None);
    }

    #[test]
    fn an_expiry_is_reported_once_it_has_failed_twice() {
        let mut schedule = Schedule::new(WriterConfig {
            retention: Some(Duration::ZERO),
            ..WriterConfig::default()
        });
        for (second, fails, is_reported) in [(0, true, false), (5, true, true), (10, false, false)]
        {
            let now = seconds(second);
            assert!(schedule.is_expiry_due(false, now));
            let (_, job) = schedule.maybe_start(&[JobKind::Expiry], now).unwrap();
            let error = fails.then(|| BackupError::Store("denied".into()));
            schedule.expiry_ended(&job, error.map_or(Ok(()), Err), now);
            assert_eq!(schedule.error(now).is_some(), is_reported);
            assert!(!schedule.is_expiry_due(true, seconds(second + 4)));
        }
        assert!(!schedule.is_expiry_due(false, seconds(99)));
        assert!(schedule.is_expiry_due(true, seconds(99)), "BACKUP-13");
        schedule.suspend_expiry();
        assert!(!schedule.is_expiry_due(true, seconds(99)));
    }

    #[test]
    fn an_inherited_copy_keeps_its_age() {
        assert_eq!(due_at(false, |second| 5_900 + second), Some(110));
    }
}
