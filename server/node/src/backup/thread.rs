//! Runs [`write_backup`] on a thread of its own, with a [`Host`] whose calls block.

use std::borrow::Cow;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use quorate_backup::{
    AsyncStore, BackupError, BackupJob, Event, Host, LocationUse, MemberView, Point, Progress,
    QUICK_CHECK_INTERVAL, Repository, Request, StoreResult, Work, WriterConfig, run_blocking,
    write_backup,
};
use quorate_backup_io::{KeyCheck, Location};
use quorate_store::{BytesError, MemberChange, Operation, Requester, TimelineId, ValueAt, Values};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::copy::take_full_copy;
use super::{Backups, locations};
use crate::process::wall_clock;
use crate::state::State;
use crate::unlocked::{Unlocked, spawn_thread};

/// Time for the last upload when the member stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Less than [`STOP_TIMEOUT`], so that a leader without a quorum stops in time.
const EMPTY_COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the writer is checked for a request that hangs.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The thread that writes the backup.
pub(crate) struct BackupThread {
    backups: Arc<Backups>,
    ended: oneshot::Receiver<()>,
    stall_logger: AbortHandle,
}

/// The member, as the writer's thread sees it.
struct NodeHost<'a> {
    context: JobContext,
    location_use: LocationUse,
    /// `None` after an error, because its directory may have been replaced.
    repository: Option<Repository>,
    key_check: KeyCheck,
    events: Receiver<Event>,
    unlocked: &'a mut Unlocked,
}

/// What the writer's thread shares with those of its jobs.
#[derive(Clone)]
struct JobContext {
    backups: Arc<Backups>,
    location: Location,
    config: WriterConfig,
    runtime: Handle,
}

impl BackupThread {
    /// Returns `None` if backups are disabled.
    pub(crate) fn start(backups: &Arc<Backups>) -> Option<Self> {
        let config = backups.base.process.config().backup.clone()?;
        let (sender, events) = mpsc::channel();
        let (end, ended) = oneshot::channel();
        backups.events.get_or_init(|| sender);
        let is_directory = config.location.is_directory();
        let context = JobContext {
            backups: backups.clone(),
            config: WriterConfig {
                copy_interval: config.interval,
                retention: config.retention,
                is_directory,
                quick_check_interval: (!is_directory).then_some(QUICK_CHECK_INTERVAL),
                location_hash: locations::hash(&config.location),
                may_share_location: config.may_share_location,
                follower_interval: backups.base.process.config().heartbeat_interval,
                seed: u64::from_le_bytes(quorate_os::random()),
                ..WriterConfig::default()
            },
            location: config.location,
            runtime: Handle::current(),
        };
        let thread = spawn_thread("backup", move |unlocked| {
            let host = NodeHost {
                context: context.clone(),
                location_use: config.location_use,
                repository: None,
                key_check: KeyCheck::default(),
                events,
                unlocked,
            };
            let writer = write_backup(context.config, host);
            // The member keeps serving after a panic here. The backup status reports the failure.
            if catch_unwind(AssertUnwindSafe(|| run_blocking(writer))).is_err() {
                let error =
                    "backups are stopped until this member restarts: see the panic in the log";
                context.backups.progress.lock().error = error.to_owned();
            }
            drop(end);
        });
        thread.expect("a thread can be started");
        Some(Self {
            backups: backups.clone(),
            ended,
            stall_logger: quorate_net::task::spawn(log_stalls(backups.clone())).abort_handle(),
        })
    }

    /// Uploads the remaining entries.
    pub(crate) async fn stop(mut self) {
        self.backups.notify(Event::Stop);
        let ended = tokio::time::timeout(STOP_TIMEOUT, &mut self.ended).await;
        if ended.is_err() {
            // A follower may hang, too, in its check of the location.
            tracing::warn!(
                "shutting down while the backup location is not responding; unless another member \
                 is the leader, the latest writes are not backed up"
            );
        }
    }
}

impl Drop for BackupThread {
    fn drop(&mut self) {
        self.stall_logger.abort();
        self.backups.notify(Event::Stop);
    }
}

impl AsyncStore for NodeHost<'_> {
    async fn execute(&mut self, request: Request) -> StoreResult {
        let location = &self.context.location;
        let repository = self.repository.take().map_or_else(|| location.open_for_member(), Ok)?;
        let response = repository.0.execute(request)?;
        self.repository = Some(repository);
        Ok(response)
    }
}

impl Host for NodeHost<'_> {
    async fn view(&mut self) -> MemberView {
        let backups = &*self.context.backups;
        let state_machine = backups.base.state.read(self.unlocked);
        let applied = Point::of(&state_machine, wall_clock());
        let digest = state_machine.state().digest();
        let ancestry = state_machine.ancestry().clone();
        let now = backups.started.elapsed();
        let cluster_time = state_machine.time();
        let format = state_machine.format();
        // `role` locks the state again (LOCKS-1).
        drop(state_machine);
        // Together, because the leader sends its location before its index.
        let (backed_up, peers) = backups
            .base
            .cluster
            .member
            .with(|member| (member.consensus().backed_up(), member.consensus().backup_peers()));
        MemberView {
            now,
            // Read after the state, so that a quarantine of that state is not missed.
            role: backups.role(self.unlocked),
            applied,
            digest,
            cluster_time,
            format,
            has_leader: backups.base.cluster.status().leader.is_some(),
            cluster_id: backups.base.process.cluster_id(),
            ancestry,
            location_use: self.location_use,
            backed_up,
            peers,
            backlog: backups.backlog.clone(),
        }
    }

    async fn read_entry(&mut self, index: u64) -> Option<(u64, Vec<u8>)> {
        let backups = &self.context.backups;
        let log = LogReader { state: &backups.base.state, unlocked: RefCell::new(self.unlocked) };
        backups.backlog.read(index, &log)
    }

    async fn publish(&mut self, progress: &Progress) {
        self.context.backups.progress.lock().clone_from(progress);
    }

    async fn create_folder(&mut self, timeline: TimelineId) -> Result<(), BackupError> {
        self.context.location.create_folder(&timeline.to_string())
    }

    async fn record_use(&mut self, location_use: LocationUse) -> Result<(), BackupError> {
        self.location_use = location_use;
        let directory = &self.context.backups.base.process.config().data_dir;
        locations::record(directory, &self.context.location, location_use)
    }

    async fn read_index(&mut self) -> Result<(), BackupError> {
        let read = self.context.backups.reader.read_index();
        self.context.runtime.block_on(read).map(drop).map_err(BackupError::member)
    }

    async fn branch(&mut self, change: MemberChange) -> Result<(), BackupError> {
        let operation = Operation::Member { id: 0, change };
        let proposal = self.context.backups.proposer.propose(&Requester::Member, operation);
        self.context.runtime.block_on(proposal).map(drop).map_err(BackupError::member)
    }

    async fn commit_empty(&mut self) -> Result<(), BackupError> {
        let proposal = self.context.backups.proposer.propose(&Requester::Member, Operation::Tick);
        let bounded = async { tokio::time::timeout(EMPTY_COMMAND_TIMEOUT, proposal).await };
        let response = self.context.runtime.block_on(bounded).map_err(BackupError::member)?;
        response.map(drop).map_err(BackupError::member)
    }

    async fn sleep(&mut self, duration: Duration) {
        std::thread::sleep(duration);
    }

    async fn check_key(&mut self) -> Result<(), BackupError> {
        self.key_check.run(&self.context.location)
    }

    async fn start_job(&mut self, job: BackupJob, timeline: TimelineId, work: Work) {
        let context = self.context.clone();
        let thread = spawn_thread("backup-job", move |unlocked| {
            context.backups.notify(context.run(job, timeline, work, unlocked));
        });
        thread.expect("a thread can be started");
    }

    async fn wait(&mut self, timeout: Duration) -> Option<Event> {
        self.events.recv_timeout(timeout).ok()
    }
}

impl JobContext {
    fn run(&self, job: BackupJob, id: TimelineId, work: Work, unlocked: &mut Unlocked) -> Event {
        match work {
            Work::FullCopy => {
                // A part is in memory several times while it is compressed and encrypted.
                let part_bytes = self.config.object_bytes / 2;
                let index = self.with_repository(&job, |location| {
                    let folder = location.timeline(id);
                    take_full_copy(&self.backups, folder, &job, part_bytes, &self.runtime, unlocked)
                });
                Event::CopyEnded(job, index)
            }
            Work::Expire(expiry) => {
                let result = self.with_repository(&job, |mut location| {
                    run_blocking(expiry.run(&mut location, id))
                });
                Event::ExpiryEnded(job, result)
            }
            Work::SearchLog => {
                let result = self
                    .with_repository(&job, |location| location.timeline(id).find_missing_entry());
                Event::SearchEnded(job, result)
            }
        }
    }

    /// Turns a panic into an error, because the writer waits for the end of each job.
    fn with_repository<T>(
        &self,
        job: &BackupJob,
        run: impl FnOnce(Repository) -> Result<T, BackupError>,
    ) -> Result<T, BackupError> {
        let result =
            catch_unwind(AssertUnwindSafe(|| run(job.attach(self.location.open_for_member()?))));
        result.unwrap_or_else(|_| Err(BackupError::member("see the panic in the log")))
    }
}

/// Logs when the writer hangs in a request, because it cannot do that itself.
async fn log_stalls(backups: Arc<Backups>) {
    let mut was_stalled = false;
    loop {
        tokio::time::sleep(STALL_CHECK_INTERVAL).await;
        let progress = backups.progress.lock().clone();
        let status = progress.status(backups.started.elapsed(), wall_clock());
        // The writer has logged its own error. The status has another one only for a stall.
        let is_stalled = status.error != progress.error;
        if is_stalled && !was_stalled {
            tracing::warn!(error = status.error, "backup is stalled");
        }
        was_stalled = is_stalled;
    }
}

/// Copies each entry, so that the segments are locked only briefly.
struct LogReader<'a> {
    state: &'a State,
    unlocked: RefCell<&'a mut Unlocked>,
}

impl Values for LogReader<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let mut unlocked = self.unlocked.borrow_mut();
        self.state.segments.copy(&mut unlocked, *at).map(Cow::Owned)
    }
}
