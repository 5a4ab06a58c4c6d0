//! Runs a [`BackupWriter`] on a thread, and performs its effects.

use std::borrow::Cow;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use quorate_backup::{
    BackupError, BackupJob, BackupWriter, Effect, Expiry, Input, LocationUse, MemberView, Point,
    Repository, Request, Response, StoreResult, WriterConfig,
};
use quorate_backup_io::{KeyCheck, Location};
use quorate_store::{BytesError, Operation, Requester, TimelineId, ValueAt, Values};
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
/// How often the writer is checked for a request that hangs.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The thread that writes the backup.
pub(crate) struct BackupThread {
    backups: Arc<Backups>,
    ended: oneshot::Receiver<()>,
    stall_logger: AbortHandle,
}

#[derive(Clone)]
struct BackupDriver {
    backups: Arc<Backups>,
    location: Location,
    config: WriterConfig,
    runtime: Handle,
}

impl BackupThread {
    /// Returns `None` if backups are disabled.
    pub(crate) fn start(backups: &Arc<Backups>) -> Option<Self> {
        let config = backups.base.process.config().backup.clone()?;
        let (sender, inputs) = mpsc::channel();
        let (end, ended) = oneshot::channel();
        backups.inputs.get_or_init(|| sender);
        let driver = BackupDriver {
            backups: backups.clone(),
            config: WriterConfig {
                copy_interval: config.interval,
                retention: config.retention,
                is_directory: config.location.is_directory(),
                may_share_location: config.may_share_location,
                follower_interval: backups.base.process.config().heartbeat_interval,
                seed: u64::from_le_bytes(quorate_os::random()),
                ..WriterConfig::default()
            },
            location: config.location,
            runtime: Handle::current(),
        };
        let thread = spawn_thread("backup", move |unlocked| {
            // The member keeps serving after a panic here. The backup status reports the failure.
            if catch_unwind(AssertUnwindSafe(|| driver.run(config.location_use, &inputs, unlocked)))
                .is_err()
            {
                let error =
                    "backups are stopped until this member restarts: see the panic in the log";
                driver.backups.progress.lock().error = error.to_owned();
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
        self.backups.notify(Input::Stop);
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
        self.backups.notify(Input::Stop);
    }
}

impl BackupDriver {
    fn run(
        &self,
        mut location_use: LocationUse,
        inputs: &Receiver<Input>,
        unlocked: &mut Unlocked,
    ) {
        let mut writer = BackupWriter::new(self.config);
        let mut repository = None;
        let respond = |result: Result<(), _>| Input::Response(result.map(|()| Response::Done));
        let mut input = Input::Tick;
        let mut key_check = KeyCheck::default();
        loop {
            let effect = self.step(&mut writer, input, location_use, unlocked);
            // Publish before performing the effect, which may hang on the object store.
            self.backups.progress.lock().clone_from(writer.progress());
            input = match effect {
                Effect::Store(request) => Input::Response(self.execute(&mut repository, request)),
                Effect::CreateFolder(timeline) => {
                    respond(self.location.create_folder(&timeline.to_string()))
                }
                Effect::RecordUse(new_use) => {
                    location_use = new_use;
                    let directory = &self.backups.base.process.config().data_dir;
                    respond(locations::record(directory, &self.location, new_use))
                }
                Effect::ReadIndex => {
                    let confirmed = self.runtime.block_on(self.backups.reader.read_index());
                    respond(confirmed.map(drop).map_err(BackupError::member))
                }
                Effect::Branch(change) => {
                    let operation = Operation::Member { id: 0, change };
                    let proposal = self.backups.proposer.propose(&Requester::Member, operation);
                    respond(self.runtime.block_on(proposal).map(drop).map_err(BackupError::member))
                }
                Effect::CheckKey => respond(key_check.run(&self.location)),
                Effect::TakeFullCopy(job, timeline) => {
                    self.spawn(move |driver, unlocked| driver.copy(job, timeline, unlocked))
                }
                Effect::Expire(job, expiry) => self.spawn(|driver, _| driver.expire(job, expiry)),
                Effect::SearchLog(job, timeline) => {
                    self.spawn(move |driver, _| driver.search(job, timeline))
                }
                Effect::Wait(time) => inputs.recv_timeout(time).unwrap_or(Input::Tick),
                Effect::Exit => return,
            };
        }
    }

    fn step(
        &self,
        writer: &mut BackupWriter,
        input: Input,
        location_use: LocationUse,
        unlocked: &mut Unlocked,
    ) -> Effect {
        let backups = &*self.backups;
        let state_machine = self.backups.base.state.read(unlocked);
        let applied = Point::of(&state_machine, wall_clock());
        let digest = state_machine.state().digest();
        let ancestry = state_machine.ancestry().clone();
        let now = backups.started.elapsed();
        let cluster_time = state_machine.time();
        // `role` locks the state again (LOCKS-1).
        drop(state_machine);
        let member = MemberView {
            now,
            // Read after the state, so that a quarantine of that state is not missed.
            role: backups.role(unlocked),
            applied,
            digest,
            cluster_time,
            has_leader: backups.base.cluster.status().leader.is_some(),
            cluster_id: backups.base.process.cluster_id(),
            ancestry,
            location_use,
            backed_up: backups.base.cluster.member.with(|member| member.consensus().backed_up()),
            backlog: &backups.backlog,
            log: &LogReader { state: &backups.base.state, unlocked: RefCell::new(unlocked) },
        };
        writer.step(input, &member)
    }

    /// Opens the repository again after an error, because its directory may have been replaced.
    fn execute(&self, open: &mut Option<Repository>, request: Request) -> StoreResult {
        let repository = open.take().map_or_else(|| self.location.open_for_member(), Ok)?;
        let response = repository.0.execute(request)?;
        *open = Some(repository);
        Ok(response)
    }

    /// Runs a job on a thread of its own, and passes its result to the writer.
    fn spawn(&self, job: impl FnOnce(&Self, &mut Unlocked) -> Input + Send + 'static) -> Input {
        let driver = self.clone();
        let run = move |unlocked: &mut Unlocked| driver.backups.notify(job(&driver, unlocked));
        spawn_thread("backup-job", run).expect("a thread can be started");
        Input::Tick
    }

    fn copy(&self, job: BackupJob, timeline: TimelineId, unlocked: &mut Unlocked) -> Input {
        let index = self.with_repository(&job, |repository| {
            take_full_copy(
                &self.backups,
                repository.timeline(timeline),
                &job,
                // A part is in memory several times while it is compressed and encrypted.
                self.config.object_bytes / 2,
                &self.runtime,
                unlocked,
            )
        });
        Input::CopyEnded(job, index)
    }

    fn expire(&self, job: BackupJob, mut expiry: Expiry) -> Input {
        let run = |repository: Repository| repository.run(|response| expiry.step(response));
        let result = self.with_repository(&job, run);
        Input::ExpiryEnded(job, result)
    }

    fn search(&self, job: BackupJob, timeline: TimelineId) -> Input {
        let result =
            self.with_repository(&job, |location| location.timeline(timeline).find_missing_entry());
        Input::SearchEnded(job, result)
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
