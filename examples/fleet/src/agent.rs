//! Runs the instances that the engine assigns to this machine.
//!
//! Everything that an agent writes to the cluster depends on one lease. While that is certainly
//! valid, the keepers let commands run ([`crate::keeper`]). When it may have expired, they kill
//! them, and the agent starts again.
//!
//! - An instance runs only under its lock, which ends with the lease. The lock is released only
//!   after all processes of the instance have ended.
//! - An instance starts only if its assignment is unchanged: the token is still the same.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use nix::unistd::geteuid;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::retries::note_retry;
use quorate_client::cli::time::seconds;
use quorate_client::cli::{machine_id, note};
use quorate_client::{Client, Compare, Contender, LockGuard, Loss, Op, Session, Txn};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::fleet::{Fleet, OutputRequest, Run, State, key, wait_for_change};
use crate::keeper::{self, Keeper};
use crate::launch;
use crate::schedule::Work;
use crate::unit::{Instance, Labels, Restart, json, name};

/// Pause before a command is restarted, and before a failed request is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a command must run before it is reported as running.
const MIN_UPTIME: Duration = Duration::from_millis(500);
/// Maximum size of an instance's output file; one older file is kept.
const MAX_OUTPUT_BYTES: u64 = 16 << 20;
/// Size of the part that can be read from other machines.
const TAIL_BYTES: u64 = 64 << 10;

#[derive(clap::Args)]
pub(crate) struct Flags {
    /// Machine ID. Defaults to the contents of /etc/machine-id.
    #[arg(long, value_parser = name)]
    machine: Option<String>,
    /// A label that units can require; may be repeated.
    #[arg(long = "label", value_name = "LABEL=VALUE", value_parser = label)]
    labels: Vec<(String, String)>,
    #[command(flatten)]
    launch: launch::Flags,
    /// Time until a failed machine's work is rescheduled.
    ///
    /// A number of seconds, or a duration such as 5m.
    #[arg(long = "ttl", default_value_t = 10, value_name = "TTL", value_parser = ttl)]
    ttl_s: i64,
}

fn ttl(text: &str) -> Result<i64, &'static str> {
    let ttl_s = seconds(text)?;
    if ttl_s < 2 {
        return Err("the minimum is 2s");
    }
    Ok(ttl_s)
}

fn label(text: &str) -> Result<(String, String), &'static str> {
    let (label, value) = text.split_once('=').ok_or("expected LABEL=VALUE")?;
    Ok((label.to_owned(), value.to_owned()))
}

pub(crate) struct Agent {
    client: Client,
    id: String,
    flags: Flags,
}

/// What the agent keeps of a [`RunningInstance`].
struct InstanceHandle {
    token: i64,
    /// Dropping it stops the instance.
    stop: Option<watch::Sender<()>>,
}

/// An instance that this machine runs until the sender of `stopped` is dropped.
struct RunningInstance {
    instance: Instance,
    token: i64,
    work: Work,
    stopped: watch::Receiver<()>,
}

impl Agent {
    pub(crate) fn new(client: Client, flags: Flags) -> Result<Self, Failure> {
        let id = flags.machine.clone().map_or_else(machine_id, Ok)?;
        Ok(Self { client, id, flags })
    }

    /// Runs until a signal arrives and all commands have ended.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        self.flags.launch.create_directories()?;
        if !geteuid().is_root() {
            note!("warning: units share the agent's user; run the agent as root to isolate them");
            // Otherwise units could read the password from this process's environment and memory.
            if !crate::os::hide_memory()? {
                note!("warning: on this system, units can read this agent's environment");
            }
        }
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        // After a signal, the agent always stops, even if the lease is lost before all commands
        // have ended.
        let mut is_stopping = false;
        let mut end = async || {
            if !is_stopping {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
            }
            is_stopping = true;
        };
        loop {
            let session = tokio::select! {
                session = retry(async || self.client.session(self.ttl()).await) => session,
                () = end() => return Ok(()),
            };
            let name = key("machines", &self.id);
            let labels = json(&self.flags.labels.iter().cloned().collect::<Labels>());
            let announce = || Contender::campaign(&name, session.lease(), labels.clone());
            note!("{}: waiting for another agent to release this name", self.id);
            let name = tokio::select! {
                biased;
                () = end() => return Ok(session.close().await?),
                () = session.expired() => continue,
                // After a crash, the previous agent holds the name until its lease expires.
                name = session.acquire_with_retries(announce, pause) => name,
            };
            note!("{}: accepting work", self.id);
            tokio::select! {
                biased;
                _ = name.lost() => note!("lease lost: killing all commands"),
                () = self.serve(&session, &mut end) => return Ok(session.close().await?),
            }
        }
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(self.flags.ttl_s.unsigned_abs())
    }

    async fn serve(&self, session: &Session, end: &mut impl AsyncFnMut()) {
        let changes = stream::unfold(0, async |revision| {
            let fleet = self.next_change(revision).await;
            let revision = fleet.revision;
            Some((fleet, revision))
        });
        let mut changes = pin!(changes);
        let mut fleet = Fleet::default();
        let mut running = FuturesUnordered::new();
        let mut handles: BTreeMap<Instance, InstanceHandle> = BTreeMap::new();
        let mut is_ending = false;
        while !is_ending || !handles.is_empty() {
            tokio::select! {
                Some(changed) = changes.next() => fleet = changed,
                Some(instance) = running.next() => drop(handles.remove(&instance)),
                () = end(), if !is_ending => is_ending = true,
            }
            let assignments =
                fleet.plan.iter().filter(|(_, work)| work.machine == self.id && !is_ending);
            let assignments: BTreeMap<_, _> = assignments.collect();
            // Stop the instances whose assignment has changed. Their handles stay until they end.
            for (instance, handle) in &mut handles {
                if !assignments.contains_key(instance) || fleet.tokens[instance] != handle.token {
                    handle.stop = None;
                }
            }
            for (instance, work) in assignments {
                if !handles.contains_key(instance) {
                    let (stop, stopped) = watch::channel(());
                    let token = fleet.tokens[instance];
                    handles.insert(instance.clone(), InstanceHandle { token, stop: Some(stop) });
                    let task = RunningInstance {
                        instance: instance.clone(),
                        token,
                        work: work.clone(),
                        stopped,
                    };
                    running.push(self.work(session, task));
                }
            }
        }
    }

    /// Waits for a change, and reads the fleet. Answers requests for the output of instances that
    /// run here.
    async fn next_change(&self, revision: i64) -> Fleet {
        if revision > 0 {
            // If this fails, the next request fails as well and reports the error.
            let _ = wait_for_change(&self.client, &["work", "asks"], revision + 1).await;
        }
        let fleet = retry(async || Fleet::read(&self.client).await).await;
        for OutputRequest { instance, key, lease } in &fleet.output_requests {
            let work = fleet.plan.get(instance);
            if work.is_some_and(|work| work.machine == self.id) {
                let put = Op::put(key, self.tail(instance).unwrap_or_default().into(), *lease);
                // The client may have stopped waiting.
                let _ = self.client.idempotent_txn(&Txn::always(put)).await;
            }
        }
        fleet
    }

    /// Runs an instance until it is stopped, and returns it.
    async fn work(&self, session: &Session, mut task: RunningInstance) -> Instance {
        let name = key("runs", &task.instance);
        let contender = || Contender::lock(&name, session.lease());
        let lock = session.acquire_with_retries(contender, pause).await;
        self.keep(session, &lock, &mut task).await;
        // Another machine may run the instance now, because all its processes here have ended.
        lock.release_with_retries(pause).await;
        task.instance
    }

    /// Runs an instance's command, and restarts it if the unit requires that.
    async fn keep(&self, session: &Session, lock: &LockGuard, task: &mut RunningInstance) {
        let mut run = Run {
            machine: self.id.clone(),
            token: task.token,
            restarts: 0,
            state: State::Starting,
            is_final: false,
        };
        let assignment = Compare::Modified(key("work", &task.instance), task.token);
        // Returns whether the instance still has its lock and its assignment.
        let report = async |run: Option<&Run>| {
            let mut txn = lock.grant().proclaim(json(&run), session.lease());
            txn.when.push(assignment.clone());
            if run.is_none() {
                txn.then.clear();
            }
            retry(async || self.client.idempotent_txn(&txn).await).await.succeeded
        };
        let mut is_assigned = report(Some(&run)).await;
        while is_assigned {
            let running = Run { state: State::Running, ..run.clone() };
            let on_running = async || _ = report(Some(&running)).await;
            let state = match self.command(lock, task, on_running).await {
                Ok(code) => State::Exited { code },
                Err(error) => self.failure(&task.instance, &error, &run.state),
            };
            run.is_final = match task.work.restart {
                Restart::Always => false,
                Restart::OnFailure => !state.is_failure(),
                Restart::Never => true,
            };
            run.state = state;
            if task.stopped.has_changed().is_err() || !report(Some(&run)).await {
                return;
            }
            if run.is_final {
                let _ = task.stopped.changed().await;
                return;
            }
            run.restarts = run.restarts.saturating_add(1);
            let is_stopped = timeout(RETRY_PAUSE, task.stopped.changed()).await.is_ok();
            is_assigned = !is_stopped && report(None).await;
        }
    }

    /// Logs why a command could not run, also to its output, unless the last attempt failed alike.
    fn failure(&self, instance: &Instance, error: &io::Error, last: &State) -> State {
        let text = error.to_string();
        let state = State::Failed { error: text };
        if state != *last {
            note!("{instance}: {error}");
            let output = self.open_output(instance);
            let _ = output.map(|mut file| writeln!(file, "{error}"));
        }
        state
    }

    /// Runs the command once and returns its exit code. Calls `on_running` after [`MIN_UPTIME`].
    async fn command(
        &self,
        lock: &LockGuard,
        task: &mut RunningInstance,
        on_running: impl AsyncFnOnce(),
    ) -> io::Result<u8> {
        let path = self.output(&task.instance);
        let output = self.open_output(&task.instance)?;
        let unit = &task.instance.unit;
        let settings = self.client.settings();
        let mut launch = self.flags.launch.launch(unit, &task.work, settings)?;
        let lock_key = String::from_utf8_lossy(&lock.grant().key).into_owned();
        let variables = [
            ("ETCD_LOCK_KEY", lock_key),
            ("ETCD_LOCK_REV", lock.token().to_string()),
            ("FLEET_INSTANCE", task.instance.to_string()),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value));
        launch.environment.extend(variables);
        if let Some((_, group)) = launch.ids {
            // Lets the command open `/dev/stdout`. As the owner, it could also change the mode.
            fchown(&output, None, Some(group))?;
            output.set_permissions(fs::Permissions::from_mode(0o620))?;
        }
        let (keeper, child, report) = Keeper::start(&launch, &output)?;
        let (alive, mut exited) = watch::channel(());
        let supervise = async {
            // The keeper kills the command when it is dropped.
            let mut keeper = keeper;
            let _alive = alive;
            let mut ended = spawn_blocking(move || keeper::wait(child));
            let mut is_stopped = false;
            loop {
                keeper.extend(|| lock.remaining());
                // Failing to rotate the output must not stop the command.
                let _ = rotate(&output, &path);
                tokio::select! {
                    code = &mut ended => return code.map_err(io::Error::other),
                    () = sleep(self.ttl() / 10) => {}
                    // When the lease expires, `run` ends all instances.
                    Loss::Deleted = lock.lost() => {
                        return Err(io::Error::other("its lock was deleted"));
                    }
                    _ = task.stopped.changed(), if !is_stopped => {
                        is_stopped = true;
                        keeper.stop();
                    }
                }
            }
        };
        // Never cancelled, so that its write cannot overtake that of the exit code.
        let announce = async {
            spawn_blocking(move || keeper::wait_for_start(report)).await??;
            if timeout(MIN_UPTIME, exited.changed()).await.is_err() {
                on_running().await;
            }
            io::Result::Ok(())
        };
        let (code, started) = tokio::join!(supervise, announce);
        started.and(code)
    }

    fn open_output(&self, instance: &Instance) -> io::Result<File> {
        // The output of commands may contain secrets.
        let mut options = File::options();
        options.create(true).append(true).mode(0o600);
        options.open(self.output(instance))
    }

    fn output(&self, instance: &Instance) -> PathBuf {
        let name = format!("{}.{}.log", instance.unit, instance.number);
        self.flags.launch.dir.join(name)
    }

    /// Reads the end of an instance's output.
    fn tail(&self, instance: &Instance) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.output(instance))?;
        let skipped = file.metadata()?.len().saturating_sub(TAIL_BYTES);
        file.seek(SeekFrom::Start(skipped))?;
        let mut tail = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut tail)?;
        Ok(tail)
    }
}

/// Rotates an output file that is too long.
fn rotate(output: &File, path: &Path) -> io::Result<()> {
    if output.metadata()?.len() > MAX_OUTPUT_BYTES {
        fs::copy(path, path.with_extension("old"))?;
        output.set_len(0)?;
    }
    Ok(())
}

/// Retries a request until it succeeds. If that takes too long, the lease expires and the caller is
/// cancelled.
async fn retry<T, E: Into<Failure>>(mut request: impl AsyncFnMut() -> Result<T, E>) -> T {
    loop {
        match request().await {
            Ok(response) => return response,
            Err(error) => pause(error).await,
        }
    }
}

/// Logs the error of a request, and waits until it may be retried.
async fn pause<E: Into<Failure>>(error: E) {
    note_retry(&error.into());
    sleep(RETRY_PAUSE).await;
}
