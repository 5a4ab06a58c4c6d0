//! Performs the steps of a [`Joiner`], until the data directory has a member.

use std::error::Error;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_api::join::{APPLY, Waiting};
use quorate_backup::{BackupError, QUIET_PERIOD};
use quorate_log::LogError;
use quorate_member::Monotonic;
use quorate_member::join::{
    Agreement, Application, BackupPolicy, Directory, JoinSettings, JoinStep, Joiner, RestorePoint,
    ServerStatus, Verdict, WaitReason,
};
use quorate_member::startup::{Intent, Obstacle};
use quorate_net::Url;
use quorate_net::tls::Tls;
use quorate_node::{MemberDir, OpenError, Plan, data_dir, random};
use quorate_proto::inspect::LastWrite;
use tokio::sync::watch;

use super::probe::{self, PostError, Round};
use crate::bootstrap::client::Client;
use crate::config::{Config, Join};
use crate::exposure::{self, OpenPort};
use crate::secrets::{self, FlawedSecret};
use crate::{restore, systemd};

/// Pause between two rounds: short at first, because servers usually start together.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LATER_PAUSE: Duration = Duration::from_secs(1);
const FIRST_PAUSES_FOR: Duration = Duration::from_secs(15);
/// Time in which a member that misses its peers calls them: a pause and a round of its search.
const LISTEN: Duration = Duration::from_secs(3);
/// Timeout of an application, which the member passes through the log.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a step that reads the backup or writes files is reported, until it ends.
const SLOW_STEP: Duration = Duration::from_secs(30);
/// How long a reason is not logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Why a server with `--join` cannot become a member.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The machine has no address that other servers could use.
    #[error(
        "cannot determine this machine's address: no --join address resolves and there is no \
         default route. Check the network, or set --initial-advertise-peer-urls and \
         --advertise-client-urls"
    )]
    NoAddress,
    /// The new cluster would be open to the network.
    #[error(transparent)]
    OpenPort(#[from] OpenPort),
    /// The new cluster would depend on invisible bytes in a secret.
    #[error(transparent)]
    Secret(#[from] FlawedSecret),
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Its files cannot be read or written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The backup cannot be restored.
    #[error("cannot restore the backup: {0}")]
    Restore(Box<dyn Error + Send + Sync>),
    /// The moment that the founders have agreed on is damaged or gone.
    #[error(
        "cannot restore the backup: {0}. Find an earlier restore point with `quorate restore \
         --data-dir=DIR --list`, and pass it with --at instead of --list. To start without data, \
         set --backup-to to an empty location"
    )]
    Unrestorable(Box<dyn Error + Send + Sync>),
}

/// The state that the ports of a waiting server share with [`wait`].
pub(crate) struct WaitingServer {
    started: Instant,
    /// `None` if it waits for the operator or for a rescue.
    joiner: Option<Mutex<Joiner>>,
    /// Stays [`WaitReason::Starting`] without a joiner.
    reason: watch::Sender<WaitReason>,
    /// Why its own member does not run, if it has one.
    pub(crate) obstacle: Option<Obstacle>,
    /// That, or `--force-new-cluster`, in words.
    text: Option<String>,
    /// See [`Waiting::fork`].
    pub(crate) fork: Option<LastWrite>,
}

impl WaitingServer {
    /// It tries to join if it has `--join` and a `directory`. Logs the obstacle.
    pub(crate) fn new(
        config: &Config,
        directory: Option<Directory>,
        intent: Intent,
        obstacle: Option<Obstacle>,
    ) -> Self {
        let joiner = config.join.as_ref().zip(directory).map(|(join, directory)| {
            let settings = Self::settings(config, join, intent);
            let seed = u64::from_le_bytes(random());
            Mutex::new(Joiner::new(settings, directory, seed))
        });
        let explain = |obstacle| OpenError::blocked(obstacle, &config.member.data_dir).to_string();
        let text = obstacle.clone().map(explain).inspect(|text| tracing::error!("{text}"));
        Self { joiner, obstacle, text, ..Self::for_force(String::new()) }
    }

    /// A server that has data, and is busy with it for this reason.
    pub(crate) fn for_force(text: String) -> Self {
        Self {
            started: Instant::now(),
            joiner: None,
            reason: watch::Sender::new(WaitReason::Starting),
            obstacle: None,
            text: Some(text),
            fork: None,
        }
    }

    pub(crate) fn is_joining(&self) -> bool {
        self.joiner.is_some()
    }

    /// Keeps systemd informed of the wait. Without a joiner, only an operator can end it.
    pub(crate) async fn notify_systemd(self: Arc<Self>) -> ! {
        let mut reasons = self.reason.subscribe();
        loop {
            let is_ready = reasons.borrow_and_update().ends_by_itself();
            let (text, _) = Waiting::reason(&*self);
            systemd::notify_waiting(&text, is_ready);
            let _ = tokio::time::timeout(systemd::WAIT_INTERVAL, reasons.changed()).await;
        }
    }

    fn settings(config: &Config, join: &Join, intent: Intent) -> JoinSettings {
        let member = &config.member;
        JoinSettings {
            name: member.name.clone(),
            peer_urls: member.advertise_peer_urls.iter().map(Url::to_string).collect(),
            addresses: member.join_urls.iter().map(Url::authority).collect(),
            size: join.size,
            is_replica: member.is_replica,
            may_start_empty: intent == Intent::NewCluster,
            backup: match (&member.backup, join.restore_if_empty) {
                (None, _) => BackupPolicy::Unused,
                (Some(_), false) => BackupPolicy::Wait,
                (Some(_), true) => BackupPolicy::RestoreAfter(QUIET_PERIOD.as_millis() as u64),
            },
            listen_ms: LISTEN.as_millis() as u64,
            // A lookup, and then a request.
            round_ms: 2 * probe::TIMEOUT.as_millis() as u64,
        }
    }

    fn joiner(&self) -> MutexGuard<'_, Joiner> {
        let joiner = self.joiner.as_ref().expect("only a server that tries to join takes steps");
        joiner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Monotonic {
        Monotonic(self.started.elapsed().as_millis() as u64)
    }

    /// Probes all addresses. Also returns why some have not responded.
    async fn round(&self, config: &Config, tls: &Arc<Tls>) -> (JoinStep, String) {
        let local_status = self.joiner().status();
        let learned = self.joiner().learned_urls();
        let mut round = Round::begin(tls, &config.member.join_urls, learned, &local_status);
        let mut probes = Vec::new();
        while let Some(probe) = round.next().await {
            probes.push(probe);
        }
        let mut failures = Vec::new();
        for (url, reason) in &round.failures {
            if matches!(reason, PostError::Status { has_other_protocol: true, .. }) {
                self.joiner().note_other_protocol(url);
            } else {
                failures.push(format!("{url}: {reason}"));
            }
        }
        (self.joiner().decide(self.now(), &probes), failures.join("; "))
    }

    async fn apply(&self, tls: &Arc<Tls>, url: &str, application: &Application) -> JoinStep {
        let body = application.encode().into();
        let response = probe::post(&Client(tls.clone()), url, APPLY, body, APPLY_TIMEOUT).await;
        let verdict = response.and_then(|body| Verdict::decode(body).map_err(PostError::invalid));
        // Treat a failed request as a rejection, so that it does not stop the server.
        let verdict = verdict.unwrap_or_else(|reason| Verdict::Refused(format!("{url}: {reason}")));
        self.joiner().applied(application, verdict)
    }

    async fn survey(&self, config: &Config) -> JoinStep {
        let location = config.member.backup.as_ref().expect("the policy has one").location.clone();
        let backup =
            blocking(move || restore::survey(&location).map_err(|error| error.to_string())).await;
        self.joiner().surveyed(self.now(), backup)
    }
}

impl Waiting for WaitingServer {
    fn exchange(&self, caller: &ServerStatus) -> Option<ServerStatus> {
        let mut joiner = self.joiner.is_some().then(|| self.joiner())?;
        joiner.note_caller(self.now(), caller);
        Some(joiner.status())
    }

    fn fork(&self) -> Option<LastWrite> {
        self.fork
    }

    fn has_data(&self) -> bool {
        self.obstacle.as_ref().map_or(self.text.is_some(), Obstacle::has_data)
    }

    fn summary(&self) -> String {
        match &self.obstacle {
            // This must also be true if the command was abandoned, or has replaced only the others.
            Some(Obstacle::Fence(_)) => {
                "this server has stopped for a restore or rescue: wait, and try again".to_owned()
            }
            _ => "this server is not a member yet: wait, or try another one".to_owned(),
        }
    }

    fn reason(&self) -> (String, bool) {
        let reason = self.reason.borrow().clone();
        let joining =
            self.joiner.as_ref().map(|_| format!("this server is not a member yet: {reason}"));
        let lines = self.text.iter().chain(&joining).map(|line| format!("{line}\n"));
        (lines.collect(), matches!(reason, WaitReason::Removed(_)))
    }
}

/// Returns the member that the server may create, and the backup on which founders have agreed.
pub(crate) async fn wait(
    server: &WaitingServer,
    config: &Config,
    tls: &Arc<Tls>,
    dir: &MemberDir,
) -> Result<(Plan, Option<RestorePoint>), JoinError> {
    // Of several such founders, only the first may get far enough to fail.
    if let Err(error) = exposure::check_new_cluster(config) {
        tracing::warn!("this server can only join an existing cluster; {error}");
    }
    let mut logged: Vec<(String, Instant)> = Vec::new();
    loop {
        let (mut step, failures) = server.round(config, tls).await;
        // The cluster must not count on a server that cannot create its files.
        if matches!(step, JoinStep::Apply(..) | JoinStep::Survey | JoinStep::Record(Some(_)))
            && let Err(error) = dir.check_room(&config.member)
        {
            step = JoinStep::Wait(WaitReason::NoRoom(error.to_string()));
        }
        // Follow the steps until one needs fresh statuses from another round.
        let reason = loop {
            step = match step {
                JoinStep::Wait(reason) => break reason,
                JoinStep::Survey => {
                    let survey = server.survey(config);
                    report_if_slow(&server.reason, "listing the backup", SLOW_STEP, survey).await
                }
                JoinStep::Apply(url, application) => server.apply(tls, &url, &application).await,
                JoinStep::Record(agreement) => {
                    // No founder forms the cluster without this agreement. See EXPOSURE-1.
                    if agreement.as_ref().is_some_and(|one| one.forming.restore.is_none()) {
                        exposure::check_new_cluster(config)?;
                        // The backup in `--restore-from` needs its key as it is (SECRET-3).
                        if config.restore_source.is_none() {
                            secrets::check_new_cluster(config, tls)?;
                        }
                    }
                    // Persist first: other servers act on the agreement as soon as the status shows
                    // it.
                    match &agreement {
                        Some(agreement) => agreement.save(dir.disk())?,
                        None => Agreement::remove(dir.disk())?,
                    }
                    server.joiner().recorded(agreement);
                    break WaitReason::Agreeing;
                }
                JoinStep::Create(plan, restore) => return Ok((plan, restore)),
            };
        };
        let is_fenced = matches!(server.obstacle, Some(Obstacle::Fence(_)));
        let reason = if is_fenced { reason.while_fenced() } else { reason };
        // Remember all recent lines, not just the last: reasons can alternate from round to round.
        let line = format!("{reason}{failures}");
        logged.retain(|(_, at)| at.elapsed() < LOG_INTERVAL);
        if !logged.iter().any(|(logged, _)| *logged == line) {
            let unreachable = Some(&failures[..]).filter(|text| !text.is_empty());
            tracing::warn!(unreachable, "not a member yet: {reason}");
            logged.push((line, Instant::now()));
        }
        if *server.reason.borrow() != reason {
            server.reason.send_replace(reason);
        }
        let is_early = server.started.elapsed() < FIRST_PAUSES_FOR;
        let pause = if is_early { FIRST_PAUSE } else { LATER_PAUSE };
        tokio::time::sleep(pause).await;
    }
}

/// Writes the files on another thread, so that the other founders still get this one's status.
pub(crate) async fn create(
    server: &WaitingServer,
    config: &Config,
    mut dir: MemberDir,
    plan: Plan,
    restore: Option<RestorePoint>,
) -> Result<MemberDir, JoinError> {
    let names = plan.members.iter().map(|member| &member.name[..]).collect::<Vec<_>>().join(",");
    // A running cluster, and a backup of this one, are newer than `--restore-from`.
    let has_newer_data = plan.joining || restore.is_some();
    let source = if has_newer_data { None } else { config.restore_source.clone() };
    let action = match (plan.joining, &restore) {
        (true, _) => "joining a cluster",
        (false, None) if source.is_some() => "forming a cluster from --restore-from",
        (false, None) => "forming a cluster",
        (false, Some(_)) => "forming a cluster from the backup",
    };
    tracing::info!(member_id = format!("{:x}", plan.member_id), members = names, "{action}");
    let config = config.member.clone();
    let created = blocking(move || {
        if plan.joining {
            // Joining a running cluster supersedes any agreement to form a new one.
            Agreement::remove(dir.disk())?;
        }
        // An expelled member's files may still be here. They are moved aside, not deleted.
        dir.make_room_for(&config, &plan)?;
        if let Some(source) = source {
            // Release the lock, which `data_dir::create` takes itself.
            drop(dir);
            let summary = data_dir::create(&config.data_dir, |path| {
                restore::restore_source(&source, &plan, path)
            });
            let summary = summary.map_err(JoinError::Restore)?;
            tracing::info!("restored {summary}");
            return Ok(MemberDir::open(&config)?);
        }
        let Some((point, backup)) = restore.clone().zip(config.backup.as_ref()) else {
            if restore.is_some() {
                // Otherwise every restart would fail on the same agreement.
                Agreement::remove(dir.disk())?;
                let reason = "--backup-to was unset after the servers agreed to restore it";
                return Err(JoinError::Unrestorable(reason.into()));
            }
            dir.create_member(&config, &plan)?;
            return Ok(dir);
        };
        // The restore locks the directory itself.
        drop(dir);
        let summary = data_dir::create(&config.data_dir, |path| {
            restore::restore_founder(&backup.location, point, &plan, path)
        });
        // Reopen before checking the result: a failure may have to remove the agreement.
        let dir = MemberDir::open(&config)?;
        match summary {
            Ok(summary) => tracing::info!("restored {summary}"),
            // No founder can ever restore that moment. The next start surveys the location again.
            Err(error) if is_lost(error.as_ref()) => {
                Agreement::remove(dir.disk())?;
                return Err(JoinError::Unrestorable(error));
            }
            Err(error) => return Err(JoinError::Restore(error)),
        }
        Ok(dir)
    });
    report_if_slow(&server.reason, action, SLOW_STEP, created).await
}

/// Awaits a step that cannot be interrupted. After each `interval`, reports it in the log and as
/// the server's `reason`.
async fn report_if_slow<T>(
    reason: &watch::Sender<WaitReason>,
    activity: &'static str,
    interval: Duration,
    step: impl Future<Output = T>,
) -> T {
    let began = Instant::now();
    let mut step = pin!(step);
    loop {
        // The timeout only borrows the step, so expiring does not cancel it.
        if let Ok(result) = tokio::time::timeout(interval, &mut step).await {
            return result;
        }
        let slow = WaitReason::SlowStep { activity, seconds: began.elapsed().as_secs() };
        tracing::warn!("not a member yet: {slow}");
        reason.send_replace(slow);
    }
}

/// Whether a restore has failed for a reason that no retry changes.
fn is_lost(error: &(dyn Error + 'static)) -> bool {
    use BackupError::{Corrupt, IndexNotCovered, NoCopy, Older, Unconvertible};
    matches!(
        error.downcast_ref(),
        Some(Corrupt(..) | IndexNotCovered(_) | NoCopy | Older(_) | Unconvertible(_))
    )
}

/// Not a blocking task of the runtime: a server that is asked to stop would wait for that.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(work()));
    receiver.await.expect("the thread does not panic")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_step_is_reported_and_continues() {
        let reason = watch::Sender::new(WaitReason::Starting);
        let interval = Duration::from_millis(1);
        let step = async {
            while *reason.borrow() == WaitReason::Starting {
                tokio::time::sleep(interval).await;
            }
        };
        report_if_slow(&reason, "listing the backup", interval, step).await;
        let text = reason.borrow().to_string();
        assert!(text.starts_with("listing the backup has not finished"));
    }
}
