//! Performs each [`Step`] of a start, up to the run of a member: the sockets and files around it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::{BackupError, Request};
use quorate_backup_io::Location;
use quorate_log::{Files, Identity, LogError};
use quorate_member::join::{Directory, RestorePoint};
use quorate_member::startup::{Contents, Event, Exit, FORCE_MARKER, Intent, Obstacle, Plan, Step};
use quorate_net::tls::Tls;
use quorate_node::data_dir::{advise, aside};
use quorate_node::{MemberDir, OpenError, load_location_use, peer};
use quorate_proto::inspect::LastWrite;
use quorate_rescue::{Host as _, Rebuilt, Refusal};
use tokio::task::JoinSet;

use super::error::ServeError;
use super::ports::{Listeners, Ports};
use super::{Server, load_tls, open};
use crate::bootstrap::{self, BootError};
use crate::config::{ClusterState, InitialCluster, Record};
use crate::convert;
use crate::exposure;
use crate::join::{self, WaitingServer, blocking};
use crate::layout::Takeover;
use crate::rescue::{LocalServer, MemberState};
use crate::{secrets, systemd};

/// Pause of a server that waits, between two requests to its peers.
const PAUSE: Duration = Duration::from_secs(1);
/// Time after which a backup location counts as unreachable, and so blocks no start.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// What the server holds from one [`Step::Lock`] to the next.
pub(super) struct Attempt {
    /// `None` while the server waits.
    pub(super) listeners: Option<Listeners>,
    /// The open ports of a server that waits.
    waiting: Option<(Ports, Arc<WaitingServer>)>,
    /// The task that reports the wait to systemd.
    notifier: JoinSet<!>,
    pub(super) takeover: Takeover,
    /// These are set by [`Step::Inspect`].
    pub(super) dir: Option<MemberDir>,
    pub(super) tls: Arc<Tls>,
    pub(super) intent: Intent,
}

impl Attempt {
    fn dir(&self) -> &MemberDir {
        self.dir.as_ref().expect("the directory was inspected")
    }

    /// Closes the ports of a waiting server at once.
    pub(super) async fn stop_waiting(&mut self) {
        self.notifier.shutdown().await;
        if let Some((ports, _)) = self.waiting.take() {
            ports.close().await;
        }
    }
}

impl Server<'_> {
    /// Binds the ports first, so that a second server fails before it touches the data directory.
    pub(super) fn lock(&mut self) -> Result<Attempt, ServeError> {
        let listeners = Listeners::bind(&self.config)?;
        listeners.record_client_ports(Arc::make_mut(&mut self.config));
        let takeover = Takeover::begin(&self.data_dir, &self.config)?;
        Arc::make_mut(&mut self.config).member.data_dir = takeover.files().to_owned();
        let tls = Tls::anonymous();
        Ok(Attempt {
            listeners: Some(listeners),
            waiting: None,
            notifier: JoinSet::new(),
            takeover,
            dir: None,
            tls,
            intent: Intent::None,
        })
    }

    /// Performs a step. Returns `None` if the server was asked to stop.
    pub(super) async fn perform(
        &mut self,
        step: Step,
        attempt: &mut Attempt,
    ) -> Result<Option<Event>, ServeError> {
        let config = self.config.clone();
        let event = match step {
            Step::Lock | Step::Run => unreachable!("these end the attempt"),
            Step::Exit(exit) => return Err(self.exit_error(exit)),
            Step::Import => {
                attempt.takeover.import(&config, &self.unsupported_certificates)?;
                Event::Done
            }
            Step::Inspect => match self.inspect(attempt) {
                Err(ServeError::Open(OpenError::Log(LogError::Older { .. }))) => {
                    return self.convert(attempt).await;
                }
                contents => Event::Inspected(contents?),
            },
            Step::Force => return self.force(attempt).await,
            Step::FindPeers => Event::FoundPeers(self.may_have_peers(attempt.dir())),
            Step::Fence(fence) => {
                let Err(error) = self.local().fence(&fence, None) else {
                    return Ok(Some(Event::Changed));
                };
                tracing::error!(%error, "cannot record the rescue; do not restart this server");
                Event::Done
            }
            Step::Plan => {
                // Before the plan, which may register this server with a discovery service.
                if config.initial_cluster_state == ClusterState::New {
                    exposure::check_new_cluster(&config)?;
                }
                let plan = bootstrap::evaluate(&config, attempt.dir().is_retry(), &attempt.tls);
                Event::Planned(plan.await?, None)
            }
            Step::Ask(plan, None) => Event::Asked(bootstrap::ask(&attempt.tls, &plan).await?),
            Step::Ask(plan, Some(obstacle)) => {
                self.begin_waiting(attempt, None, Some(obstacle)).await?;
                let asking = async {
                    tokio::time::sleep(PAUSE).await;
                    Ok(Event::Asked(bootstrap::ask(&attempt.tls, &plan).await?))
                };
                return self.unless_interrupted(asking).await;
            }
            Step::ReadBackup { has_timeout } => {
                let Some(backup) = config.member.backup.clone() else {
                    return Ok(Some(Event::ReadBackup(Ok(false))));
                };
                let timeout = if has_timeout { BACKUP_TIMEOUT } else { Duration::MAX };
                let reading = has_writes(backup.location, timeout);
                let reading = async { Ok(Event::ReadBackup(reading.await)) };
                return self.unless_interrupted(reading).await;
            }
            Step::Join(directory, obstacle) => {
                let server = self.begin_waiting(attempt, Some(directory), obstacle).await?;
                let joining = async {
                    let (plan, restore) =
                        join::wait(&server, &config, &attempt.tls, attempt.dir()).await?;
                    // A founder waits for the others, which an installer may start only after it.
                    if !plan.joining {
                        systemd::notify_ready();
                    }
                    Ok(Event::Planned(plan, restore))
                };
                return self.unless_interrupted(joining).await;
            }
            Step::Form(plan, restore) => return self.form(attempt, plan, restore).await,
            Step::Wait(obstacle) => {
                self.begin_waiting(attempt, None, Some(obstacle.clone())).await?;
                let last_write = self.last_write;
                return self.unless_interrupted(report(attempt, obstacle, last_write)).await;
            }
        };
        Ok(Some(event))
    }

    fn inspect(&mut self, attempt: &mut Attempt) -> Result<Contents, ServeError> {
        let (dir, tls) = open(&self.config, &self.data_dir)?;
        let contents = Contents::read(dir.disk())?;
        // Before the settings of this start replace those of the last one.
        self.read_location_use();
        if self.local.is_none() {
            aside::discard_leftovers(&self.config.member.data_dir);
            self.rename_old_folders();
            Record::save(&self.config);
            let restarts = Some(self.restarts.0.clone());
            let local = LocalServer::new((*self.config).clone(), tls.clone(), restarts);
            self.requests.spawn(local.clone().serve_commands());
            self.local = Some(local);
            self.warn_of_ignored_force(&contents);
        }
        attempt.dir = Some(dir);
        attempt.tls = tls;
        Ok(contents)
    }

    /// Converts a directory of an earlier format, and inspects it again.
    async fn convert(&mut self, attempt: &mut Attempt) -> Result<Option<Event>, ServeError> {
        let tls = load_tls(&self.config, &self.data_dir)?;
        tokio::select! {
            converted = convert::run(&self.config.member, &tls) => converted?,
            () = &mut self.stop => return Ok(None),
        }
        Ok(Some(Event::Inspected(self.inspect(attempt)?)))
    }

    fn rename_old_folders(&self) {
        match convert::rename_old_folders(&self.config.member.data_dir) {
            Ok(folders) if folders.is_empty() => {}
            Ok(folders) => tracing::warn!(
                ?folders,
                "renamed the folders of earlier members: a rescue cannot read their format"
            ),
            Err(error) => tracing::warn!(%error, "cannot rename the folder of an earlier member"),
        }
    }

    fn read_location_use(&mut self) {
        let member = &mut Arc::make_mut(&mut self.config).member;
        if let Some(backup) = &mut member.backup {
            let previous = Record::backup_location(&member.data_dir);
            backup.location_use =
                load_location_use(&member.data_dir, &backup.location, previous.as_ref());
        }
    }

    fn warn_of_ignored_force(&self, contents: &Contents) {
        let member = &self.config.member;
        let marker = member.data_dir.join(FORCE_MARKER);
        if member.force_new_cluster && !contents.has_member {
            tracing::warn!("--force-new-cluster is ignored: the data directory is new");
        } else if member.force_new_cluster && marker.exists() {
            tracing::warn!(
                marker = %marker.display(),
                "--force-new-cluster is ignored because it was also set on the previous start; \
                 remove the flag. To force a new cluster again, delete the marker file and restart"
            );
        }
    }

    async fn force(&mut self, attempt: &mut Attempt) -> Result<Option<Event>, ServeError> {
        // Another server may have the flag, too, and must see this one.
        let reason = "--force-new-cluster is reading the other members".to_owned();
        self.open_ports(attempt, WaitingServer::for_force(reason)).await?;
        let local = self.local().clone();
        let forced = tokio::select! {
            forced = local.force() => forced,
            () = &mut self.stop => return Ok(None),
        };
        let (outcome, report) = forced.map_err(|error| ServeError::Force(error.to_string()))?;
        if outcome.cluster.is_none() && !outcome.is_alone {
            let advice = force_advice(outcome.plan.refusal.as_ref());
            return Err(ServeError::Force(format!(
                "{} {advice}",
                report.text().replace('\n', " ")
            )));
        }
        tracing::warn!(
            "this member is the only one of its cluster; remove --force-new-cluster now"
        );
        Ok(Some(if outcome.cluster.is_some() { Event::Changed } else { Event::Done }))
    }

    fn may_have_peers(&self, dir: &MemberDir) -> bool {
        let initial_cluster = &self.config.initial_cluster;
        let is_alone = matches!(initial_cluster, InitialCluster::Static(named) if named.len() == 1);
        let rebuilt = || Rebuilt::of_directory(Files::of(dir.disk().clone())).ok().flatten();
        !is_alone || rebuilt().is_some_and(|(rebuilt, _)| rebuilt.state_machine.members().len() > 1)
    }

    async fn form(
        &mut self,
        attempt: &mut Attempt,
        plan: Plan,
        restore: Option<RestorePoint>,
    ) -> Result<Option<Event>, ServeError> {
        let mut dir = attempt.dir.take().expect("the directory was inspected");
        if let Some((_, server)) = attempt.waiting.as_ref().filter(|(_, one)| one.is_joining()) {
            dir = tokio::select! {
                created = join::create(server, &self.config, dir, plan, restore) => created?,
                () = &mut self.stop => return Ok(None),
            };
        } else {
            // Only now: a server that has lost its data waits for a restore instead (SECRET-3).
            if !plan.joining {
                secrets::check_new_cluster(&self.config, &attempt.tls)?;
            }
            bootstrap::log_plan(&plan);
            dir.check_room(&self.config.member)?;
            // If this start failed and etcd took over, the empty member would later hide its data.
            attempt.takeover.lock_out_etcd()?;
            dir.create_member(&self.config.member, &plan)?;
        }
        attempt.dir = Some(dir);
        Ok(Some(Event::Done))
    }

    /// Opens the ports of a server without a member, unless they report this obstacle already.
    async fn begin_waiting(
        &mut self,
        attempt: &mut Attempt,
        directory: Option<Directory>,
        obstacle: Option<Obstacle>,
    ) -> Result<Arc<WaitingServer>, ServeError> {
        if let Some((_, server)) = &attempt.waiting
            && obstacle.is_some()
            && server.obstacle == obstacle
        {
            return Ok(server.clone());
        }
        let mut server = WaitingServer::new(&self.config, directory, attempt.intent, obstacle);
        if matches!(server.obstacle, Some(Obstacle::Fork(_))) {
            server.fork = self.last_write;
        }
        self.open_ports(attempt, server).await
    }

    async fn open_ports(
        &mut self,
        attempt: &mut Attempt,
        server: WaitingServer,
    ) -> Result<Arc<WaitingServer>, ServeError> {
        attempt.stop_waiting().await;
        let listeners =
            attempt.listeners.take().map_or_else(|| Listeners::bind(&self.config), Ok)?;
        let server = Arc::new(server);
        let threads = self.threads.clone();
        let local = self.local();
        local.set_member(MemberState::Stopped);
        let ports = Ports::waiting(&self.config, &attempt.tls, threads, local, listeners, &server);
        attempt.notifier.spawn(server.clone().notify_systemd());
        attempt.waiting = Some((ports, server.clone()));
        Ok(server)
    }

    /// Awaits a step that changes no files, unless the server must stop or its files change.
    async fn unless_interrupted(
        &mut self,
        step: impl Future<Output = Result<Event, ServeError>>,
    ) -> Result<Option<Event>, ServeError> {
        tokio::select! {
            biased;
            () = &mut self.stop => Ok(None),
            _ = self.restarts.1.changed() => Ok(Some(Event::Changed)),
            event = step => event.map(Some),
        }
    }

    pub(super) fn exit_error(&mut self, exit: Exit) -> ServeError {
        let path = &self.config.member.data_dir;
        match exit {
            Exit::Blocked(obstacle) => OpenError::blocked(obstacle, path).into(),
            Exit::Conflict(conflict) => BootError::from(conflict).into(),
            Exit::Expelled => self.expulsion.take().expect("the member has said why"),
            Exit::Outdated => {
                OpenError::Outdated(advise(quorate_member::Advice::Rescue, path)).into()
            }
        }
    }
}

/// What the operator does after a refusal of `--force-new-cluster`.
fn force_advice(refusal: Option<&Refusal>) -> &'static str {
    if matches!(refusal, Some(Refusal::Works { .. } | Refusal::Elsewhere(..))) {
        return "If this server is a member of that cluster, remove the flag to start it. If its \
                data directory is a copy, add --force-new-cluster-despite-leader: that starts a \
                separate cluster, and leaves the other one running";
    }
    "Remove the flag to start the member"
}

/// Whether a location has clients' writes, or why it cannot be read. Only its first response
/// must arrive within `timeout`, because a long log takes long to list.
///
/// A missing directory has none: the first leader creates it.
async fn has_writes(location: Location, timeout: Duration) -> Result<bool, String> {
    let probed = location.clone();
    let probe =
        blocking(move || probed.open_for_member()?.0.execute(Request::ListFolders(String::new())));
    let result = match tokio::time::timeout(timeout, probe).await {
        Ok(Ok(_)) => blocking(move || location.open()?.timelines()?.has_writes()).await,
        Ok(Err(error)) => Err(error),
        Err(_) => Err(BackupError::Store("it does not respond".to_owned())),
    };
    match result {
        Ok(has_writes) => Ok(has_writes),
        Err(BackupError::Newer(_)) => Ok(true),
        Err(BackupError::NoDirectory(_)) => Ok(false),
        Err(error) => Err(error.to_string()),
    }
}

/// Never returns. If the directory has writes that the rescued cluster may lack, keeps telling that
/// cluster, so that its status says so. `last_write` is known if the member has run in this
/// process.
async fn report(
    attempt: &Attempt,
    obstacle: Obstacle,
    last_write: Option<LastWrite>,
) -> Result<Event, ServeError> {
    let Obstacle::Fence(quorate_member::Fence { report_url: Some(url), .. }) = obstacle else {
        return pending().await;
    };
    let identity = Identity::load(attempt.dir().disk()).ok().flatten();
    let ours = LastWrite {
        cluster_id: identity.as_ref().map_or(0, |identity| identity.cluster),
        member_id: identity.map_or(0, |identity| identity.member),
        is_stopped: true,
        ..last_write.unwrap_or_default()
    };
    loop {
        peer::report_stop(&attempt.tls, &url, &ours).await;
        tokio::time::sleep(PAUSE).await;
    }
}
