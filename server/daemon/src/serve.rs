//! Runs the server: starts the member, listens on its ports, and stops both in order.
//!
//! `quorate_net` serves the connections, and `quorate_api` answers the requests.
//!
//! A member goes through these phases. The process may repeat them: after a rescue, or with
//! `--join`.
//!
//! 1. `Server::run_once` locks the data directory, joins or bootstraps a cluster if the member is
//!    new, and starts the member. If that must not run, the server waits with open ports.
//! 2. `become_ready` waits for a leader, and opens the client port.
//! 3. `wait_for_end` waits for a halt, a stop or a restart, which may also interrupt phase 2.
//! 4. `shut_down` transfers leadership, and stops the member and its ports.

mod ports;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::grpc;
use quorate_log::{Files, LogError};
use quorate_member::handshake::{FORCE_MARKER, is_force_armed};
use quorate_member::join::Agreement;
use quorate_member::{Obstacle, Previous, Start};
use quorate_net::limits::Role;
use quorate_net::tls::{Tls, TlsError};
use quorate_net::{ClientThreads, ListenError, Listener, Scheme};
use quorate_node::data_dir::aside;
use quorate_node::{MemberDir, Node, OpenError, Running};
use quorate_proto::inspect::LastWrite;
use quorate_rescue::Rebuilt;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::ports::{Listeners, Ports};
use crate::bootstrap::{self, BootError};
use crate::config::{Config, Console, InitialCluster};
use crate::join::{self, JoinError, WaitingServer};
use crate::layout::{LayoutError, Takeover};
use crate::rescue::{LocalServer, MemberState};
use crate::root_password::{RootPassword, RootPasswordError, serve_resets};
use crate::shutdown::{self, Phase};
use crate::traces::{Provider, TracesError};
use crate::{memory, systemd};

/// How long to wait for a leader before clients are served without one.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the server did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// A port cannot be listened on.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The TLS settings cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The password of root cannot be read.
    #[error(transparent)]
    RootPassword(#[from] RootPasswordError),
    /// The member cannot join or bootstrap its cluster.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// A server with `--join` cannot become a member.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The data directory cannot be used, or not be taken over from etcd.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The member did not start.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The data directory cannot be read or written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// `--force-new-cluster` has failed, or was refused.
    #[error("--force-new-cluster: {0}")]
    Force(String),
    /// The member had to stop.
    #[error("the member stopped: {0}")]
    Halted(String),
    /// The threads for clients cannot be created.
    #[error("cannot start client threads: {0}")]
    Threads(#[source] std::io::Error),
    /// Traces cannot be sent.
    #[error(transparent)]
    Traces(#[from] TracesError),
    /// The settings of backups cannot be used.
    #[error("cannot write backups: {0}")]
    Backup(#[from] quorate_backup::BackupError),
    /// The cluster has removed the member.
    #[error("{0}")]
    Removed(String),
}

impl ServeError {
    /// The exit code of the server, which tells a supervisor whether to restart it.
    pub fn exit_code(&self) -> u8 {
        match self {
            // As in etcd. Not for `BootError::Removed`: a server without data is not the removed
            // member, and only has wrong settings.
            Self::Removed(_) => 0,
            // A retry would act as soon as the other members have an outage.
            Self::Force(_) => 3,
            // No retry can succeed.
            Self::Open(OpenError::Outdated(..) | OpenError::Log(LogError::Retired { .. })) => 3,
            _ => 1,
        }
    }
}

/// Runs a member until `stop` resolves or the member halts.
///
/// `ready` is called once clients are served.
///
/// # Errors
/// [`ServeError`].
pub async fn run(
    config: &Config,
    stop: impl Future<Output = ()> + Send,
    ready: impl FnOnce(&Node) + Send,
) -> Result<(), ServeError> {
    boxed(config, pin!(stop), Box::new(ready)).await
}

type Ready<'a> = Box<dyn FnOnce(&Node) + Send + 'a>;
type Serving<'a> = Pin<Box<dyn Future<Output = Result<(), ServeError>> + Send + 'a>>;

/// Replaces the generic types of [`run`] by trait objects, so that the server is compiled once, in
/// this crate.
fn boxed<'a>(
    config: &'a Config,
    stop: Pin<&'a mut (dyn Future<Output = ()> + Send)>,
    ready: Ready<'a>,
) -> Serving<'a> {
    Box::pin(serve(config, stop, ready))
}

/// How one run of a member has ended, without an error.
#[derive(Eq, PartialEq)]
enum End {
    /// The server was asked to stop.
    Stopped,
    /// With `--join`: the cluster no longer accepts the data directory.
    Expelled,
    /// The member must not run with its files. It has made this last write, if it has run.
    Blocked(Obstacle, Option<LastWrite>),
    /// The next member may have other files.
    Restart,
}

/// What lasts as long as the process, while members may come and go.
struct Server<'a> {
    /// Its data directory is that of Quorate's files, which may be below `data_dir`.
    config: Config,
    /// The value of `--data-dir`.
    data_dir: PathBuf,
    root_password: Option<RootPassword>,
    threads: Arc<ClientThreads>,
    stop: Pin<&'a mut (dyn Future<Output = ()> + Send)>,
    ready: Option<Ready<'a>>,
    /// Exists from the first time that the data directory is locked.
    local: Option<Arc<LocalServer>>,
    /// The task that serves the commands for it.
    requests: JoinSet<Infallible>,
    /// Signals a fence, or a decision to replace the member's files.
    restarts: (watch::Sender<()>, watch::Receiver<()>),
}

async fn serve<'a>(
    config: &Config,
    stop: Pin<&'a mut (dyn Future<Output = ()> + Send)>,
    ready: Ready<'a>,
) -> Result<(), ServeError> {
    // Check the settings before touching the data directory, so that a typo leaves nothing behind.
    Tls::check(&config.tls)?;
    if let Some(backup) = &config.member.backup {
        backup.location.check()?;
    }
    let root_password = config.root_password_file.as_deref();
    let root_password = root_password.map(RootPassword::read).transpose()?;
    let mut config = config.clone();
    join::fill_defaults(&mut config).await?;
    let threads = ClientThreads::start(config.client_threads, memory::return_unused);
    // Keep the provider alive across in-process restarts.
    let _traces = config.traces.as_ref().map(Provider::start).transpose()?;
    let mut server = Server {
        data_dir: config.member.data_dir.clone(),
        config,
        root_password,
        threads: Arc::new(threads.map_err(ServeError::Threads)?),
        stop,
        ready: Some(ready),
        local: None,
        requests: JoinSet::new(),
        restarts: watch::channel(()),
    };
    let mut end = End::Restart;
    while end != End::Stopped {
        end = server.run_once(end).await?;
    }
    Ok(())
}

impl Server<'_> {
    /// Finds or creates the member, and runs it.
    async fn run_once(&mut self, previous: End) -> Result<End, ServeError> {
        // The end of the previous member says nothing about files that were replaced since.
        let previous =
            if self.restarts.1.borrow_and_update().has_changed() { End::Restart } else { previous };
        // Bind the ports first, so that a second server fails before it touches the data directory.
        let mut listeners = Listeners::bind(&self.config)?;
        let mut takeover = Takeover::begin(&self.data_dir, &self.config)?;
        self.config.member.data_dir = takeover.files().to_owned();
        let (settings, mut dir, tls) = open(&self.config, &self.data_dir)?;
        let is_first = self.local.is_none();
        let local = self.local.get_or_insert_with(|| {
            aside::discard_leftovers(&self.config.member.data_dir);
            let local =
                LocalServer::new(self.config.clone(), tls.clone(), Some(self.restarts.0.clone()));
            self.requests.spawn(local.clone().serve_requests());
            local
        });
        let local = local.clone();
        // Only the start of the process counts, and not each of its members.
        if is_first && is_force_due(&self.config, &dir)? {
            if let Some(end) = self.force(&local, &tls, listeners).await? {
                return Ok(end);
            }
            listeners = Listeners::bind(&self.config)?;
        }
        if let Some(server) = waiting_server(&self.config, &dir, previous)? {
            let server = Arc::new(server);
            let threads = self.threads.clone();
            let ports = Ports::waiting(&self.config, &tls, threads, &local, listeners, &server);
            // A supervisor must not give up on a server that waits for the others.
            systemd::notify_ready();
            let restart = async { drop(self.restarts.1.changed().await) };
            let joined = tokio::select! {
                joined = join::wait(&server, &self.config, &tls, dir, restart) => joined,
                () = &mut self.stop => return Ok(End::Stopped),
            };
            // The waiting server's accept tasks own the sockets, so close them and bind again for
            // the member.
            ports.close().await;
            local.set_member(MemberState::Changing);
            let Some(joined) = joined? else {
                return Ok(End::Restart);
            };
            (dir, listeners) = (joined, Listeners::bind(&self.config)?);
            // The member's files exist now, so a restart no longer needs the agreement.
            Agreement::remove(dir.disk())?;
        }
        let running = match start_in(&self.config, settings, dir, tls, Some(&mut takeover)).await {
            Err(ServeError::Open(OpenError::Blocked(obstacle, _))) => {
                return Ok(End::Blocked(obstacle, None));
            }
            started => started?,
        };
        if let Some(end) = self.take_over(&mut takeover, &running).await.transpose() {
            running.stop().await;
            return end;
        }
        drop(takeover);
        local.set_member(MemberState::Running(running.node.clone()));
        let end = self.run_member(running, &local, listeners).await;
        local.set_member(MemberState::Changing);
        end
    }

    /// Performs `--force-new-cluster`. Returns `None` if the member is a cluster of one already.
    async fn force(
        &mut self,
        local: &Arc<LocalServer>,
        tls: &Arc<Tls>,
        listeners: Listeners,
    ) -> Result<Option<End>, ServeError> {
        // Another server may have the flag, too, and must see this one.
        let reason = Some("--force-new-cluster is surveying the other members".to_owned());
        let server = Arc::new(WaitingServer::new(&self.config, None, reason));
        let ports =
            Ports::waiting(&self.config, tls, self.threads.clone(), local, listeners, &server);
        let forced = tokio::select! {
            forced = local.force() => forced,
            () = &mut self.stop => return Ok(Some(End::Stopped)),
        };
        ports.close().await;
        local.set_member(MemberState::Changing);
        let (outcome, text) = forced.map_err(|error| ServeError::Force(error.to_string()))?;
        if outcome.cluster.is_none() && !outcome.is_alone {
            return Err(ServeError::Force(format!("{text}\nRemove the flag to start the member")));
        }
        tracing::warn!(
            "this member is the only one of its cluster; remove --force-new-cluster now"
        );
        Ok(outcome.cluster.map(|_| End::Restart))
    }

    /// Locks etcd out, unless an imported member fails or is stopped before it works (SWAP-2).
    async fn take_over(
        &mut self,
        takeover: &mut Takeover,
        running: &Running,
    ) -> Result<Option<End>, ServeError> {
        // Publishing commits an entry, which proves that the imported data is usable.
        if takeover.is_import() {
            tokio::select! {
                biased;
                () = &mut self.stop => return Ok(Some(End::Stopped)),
                reason = running.node.halted() => return Err(ServeError::Halted(reason)),
                published = publish(&self.config, running) => published?,
            }
        }
        takeover.lock_out_etcd()?;
        Ok(None)
    }

    /// Serves until the member stops, then stops its ports.
    async fn run_member(
        &mut self,
        running: Running,
        local: &Arc<LocalServer>,
        listeners: Listeners,
    ) -> Result<End, ServeError> {
        let config = &self.config;
        let node = running.node.clone();
        let mut ports = Ports::new(
            config,
            node.peers().tls(),
            node.metrics().network.clone(),
            self.threads.clone(),
            local.clone(),
        );
        let grpc = grpc::Api::new(node.clone(), config.member.watch_progress_interval)
            .with_inspect(quorate_inspect::handle);
        // Other members must reach this one before there can be a leader.
        ports.listen_member(Role::Peer, listeners.peers, &grpc);
        ports.listen_member(Role::Metrics, listeners.metrics, &grpc);
        let open_client_port = || {
            let console = console_url(config);
            tracing::info!(console, "ready to serve client requests");
            listeners.clients.iter().for_each(log_client_urls);
            ports.listen_member(Role::Client, listeners.clients, &grpc);
            systemd::notify_ready();
            // The callback runs only once, even if the member restarts within this process.
            self.ready.take().into_iter().for_each(|ready| ready(&node));
        };
        let startup = become_ready(config, &running, self.root_password.as_ref(), open_client_port);
        let end =
            wait_for_end(config, &node, self.stop.as_mut(), &mut self.restarts.1, startup).await;
        let is_restart = end.as_ref().is_ok_and(|end| *end != End::Stopped);
        shut_down(running, ports, is_restart).await;
        end
    }
}

/// Whether this start performs `--force-new-cluster` (FORCE-1).
fn is_force_due(config: &Config, dir: &MemberDir) -> Result<bool, LogError> {
    match (config.member.force_new_cluster, dir.has_member()) {
        (false, _) => {}
        (true, false) => {
            tracing::warn!("--force-new-cluster is ignored: the data directory is new")
        }
        (true, true) if is_force_armed(dir.disk())? => return Ok(true),
        (true, true) => tracing::warn!(
            marker = %config.member.data_dir.join(FORCE_MARKER).display(),
            "--force-new-cluster is ignored because it was also set on the previous start; remove \
             the flag. To force a new cluster again, delete the marker file and restart"
        ),
    }
    Ok(false)
}

/// The server that runs in place of a member, if the directory has none that may start.
fn waiting_server(
    config: &Config,
    dir: &MemberDir,
    previous: End,
) -> Result<Option<WaitingServer>, ServeError> {
    let (previous, fork) = match previous {
        End::Blocked(obstacle, fork) => (Previous::Blocked(obstacle), fork),
        End::Expelled => (Previous::Expelled, None),
        End::Stopped | End::Restart => (Previous::None, None),
    };
    let blocked = |obstacle| OpenError::blocked(obstacle, &config.member.data_dir);
    let has_peers = || may_have_peers(config, dir);
    match Start::decide(dir.disk(), previous, config.join.is_some(), has_peers)? {
        Start::Run => Ok(None),
        Start::Join(directory) => Ok(Some(WaitingServer::new(config, Some(directory), None))),
        Start::Exit(obstacle) => Err(blocked(obstacle).into()),
        Start::Wait(obstacle, directory) => {
            let fork = if matches!(obstacle, Obstacle::Fork(_)) { fork } else { None };
            let error = blocked(obstacle);
            tracing::error!("{error}");
            let mut server = WaitingServer::new(config, directory, Some(error.to_string()));
            server.fork = fork;
            Ok(Some(server))
        }
    }
}

fn may_have_peers(config: &Config, dir: &MemberDir) -> bool {
    let is_alone =
        matches!(&config.initial_cluster, InitialCluster::Static(named) if named.len() == 1);
    let rebuilt = || Rebuilt::of_directory(Files::of(dir.disk().clone())).ok().flatten();
    !is_alone || rebuilt().is_some_and(|(rebuilt, _)| rebuilt.state_machine.members().len() > 1)
}

/// Publishes the member, and calls `open_client_port` once clients may be served.
async fn become_ready(
    config: &Config,
    running: &Running,
    root_password: Option<&RootPassword>,
    open_client_port: impl FnOnce(),
) -> Result<(), ServeError> {
    // Prefer to open the client port with a leader, but do not wait forever: operators need to
    // reach a member that has no quorum. Publishing continues after the timeout.
    let mut publishing = pin!(publish(config, running));
    let published = tokio::time::timeout(LEADER_WAIT_TIMEOUT, &mut publishing).await;
    let is_published = published.ok().transpose()?.is_some();
    if !is_published {
        tracing::warn!("no leader yet; serving only requests that do not need a quorum");
    }
    let opening = async {
        // Create the root user, if needed, before accepting any client connection (ROOT-1).
        if let Some(password) = root_password {
            password.establish(&running.node).await;
        }
        open_client_port();
        Ok(())
    };
    let publishing = async { if is_published { Ok(()) } else { publishing.await } };
    // Run both concurrently, so that the client port does not wait for publishing.
    tokio::try_join!(opening, publishing)?;
    if let Some(password) = root_password {
        password.warn_if_different(&running.node).await;
    }
    Ok(())
}

/// Runs `startup` and the background work until the member has to end, and then cancels both.
async fn wait_for_end(
    config: &Config,
    node: &Node,
    stop: impl Future<Output = ()>,
    restarts: &mut watch::Receiver<()>,
    startup: impl Future<Output = Result<(), ServeError>>,
) -> Result<End, ServeError> {
    let mut is_stopping = false;
    let stopping = async {
        stop.await;
        is_stopping = true;
        if let Some(join) = &config.join {
            wait_for_quorum(node, join.shutdown_wait).await;
        }
    };
    let has_join = config.join.is_some();
    let end = tokio::select! {
        // Check for a halt first, because a halt also makes `startup` fail.
        biased;
        reason = node.halted() => end_of_halt(node, reason, has_join).await,
        () = stopping => Ok(End::Stopped),
        // If it succeeds, the wait continues: the ports run in their own tasks.
        Err(error) = startup => match error {
            ServeError::Open(OpenError::Refused(..)) if has_join => Ok(End::Expelled),
            error => Err(error),
        },
        _ = restarts.changed() => Ok(End::Restart),
        never = serve_resets(node, config.root_password_file.as_deref()) => match never {},
        never = join::search(node), if has_join => match never {},
    };
    // The member may have ended for another reason while it waited for the quorum.
    end.map(|end| if is_stopping { End::Stopped } else { end })
}

/// What it means for the server that its member has halted.
async fn end_of_halt(node: &Node, reason: String, has_join: bool) -> Result<End, ServeError> {
    if let Some(obstacle) = node.members().obstacle() {
        Ok(End::Blocked(obstacle, Some(node.inspector().last_write().await)))
    } else if node.members().is_expelled() && has_join {
        Ok(End::Expelled)
    } else if node.members().is_removed().await {
        Err(ServeError::Removed(reason))
    } else {
        Err(ServeError::Halted(reason))
    }
}

/// Stops the member and its ports. With `is_restart`, this process then starts another member.
async fn shut_down(running: Running, ports: Ports<'_>, is_restart: bool) {
    let node = running.node.clone();
    // Transfer leadership while the ports are still open, so that clients need not wait for an
    // election timeout.
    node.cluster().hand_over().await;
    // An in-process restart must not start the watchdog's exit deadline.
    if !is_restart {
        shutdown::enter(Phase::Stopping);
        systemd::notify_stopping();
    }
    ports.stopping.send_replace(true);
    // Let writes in flight complete, so that their clients get a definite result.
    node.cluster().finish_writes().await;
    running.stop().await;
    ports.drain().await;
    // Last, so that the requests that the stop has failed have their lines.
    if let Some(log) = node.process().audit_log() {
        log.close().await;
    }
}

/// Keeps serving while the quorum needs this member, until `limit` or another signal.
async fn wait_for_quorum(node: &Node, limit: Duration) {
    shutdown::enter(Phase::WaitingForQuorum);
    let waiting = async {
        // Usually the other members respond at once.
        tokio::time::sleep(limit.min(node.config().election_timeout / 2)).await;
        tracing::warn!(
            limit_s = limit.as_secs(),
            "delaying shutdown: this member is needed for quorum until another one returns; send \
             a second signal to stop now"
        );
        // This branch only logs, and must not end the wait.
        std::future::pending().await
    };
    tokio::select! {
        () = node.cluster().wait_until_dispensable() => {}
        () = tokio::time::sleep(limit) => {
            tracing::warn!("stopping anyway; cluster may lose quorum");
        }
        () = shutdown::reached(Phase::Stopping) => {}
        () = waiting => {}
    }
}

/// Publishes the member's name and addresses once there is a leader.
///
/// # Errors
/// [`ServeError`], also if the data is that of another cluster.
async fn publish(config: &Config, running: &Running) -> Result<(), ServeError> {
    running.publish().await?;
    if let Some(warning) = bootstrap::check_alone(config, &running.node).await? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Starts the member in the data directory, or a new one. Ignores `--join` and [`crate::layout`].
///
/// # Errors
/// [`ServeError`].
pub async fn start(config: &Config) -> Result<Running, ServeError> {
    let (settings, dir, tls) = open(config, &config.member.data_dir)?;
    start_in(config, settings, dir, tls, None).await
}

/// Locks the data directory, and reads the certificates. As in etcd, self-signed ones are in
/// `root`, the value of `--data-dir`.
fn open(
    config: &Config,
    root: &Path,
) -> Result<(quorate_node::Config, MemberDir, Arc<Tls>), ServeError> {
    let settings = quorate_node::Config {
        network_listeners: config.network_listeners(),
        import_flags: bootstrap::import_flags(config),
        ..config.member.clone()
    };
    let dir = MemberDir::open(&settings)?;
    let urls = [&config.listen_client_urls[..], &config.listen_peer_urls];
    let tls = Tls::load(&config.tls, root, urls)?;
    for warning in tls.wrong_hosts(&settings.advertise_client_urls, &settings.advertise_peer_urls) {
        tracing::warn!("{warning}");
    }
    Ok((settings, dir, tls))
}

async fn start_in(
    config: &Config,
    settings: quorate_node::Config,
    mut dir: MemberDir,
    tls: Arc<Tls>,
    takeover: Option<&mut Takeover>,
) -> Result<Running, ServeError> {
    match (&config.join, dir.has_member()) {
        // With --join, `join::wait` has already created the member.
        (Some(_), _) => {}
        (None, true) => bootstrap::warn_of_ignored(config),
        (None, false) => {
            let plan = bootstrap::plan(config, dir.is_retry(), &tls).await?;
            if let Some(obstacle) = Obstacle::of_bootstrap(dir.disk(), plan.joining)? {
                return Err(OpenError::blocked(obstacle, &settings.data_dir).into());
            }
            dir.check_room(&settings)?;
            // If this start failed and etcd took over, the empty member would later hide its data.
            takeover.map(Takeover::lock_out_etcd).transpose()?;
            dir.create_member(&settings, &plan)?;
        }
    }
    let running = Running::start(settings, dir, tls).await?;
    if let Some(warning) = bootstrap::check_first_settings(config, &running.node).await {
        tracing::warn!("{warning}");
    }
    Ok(running)
}

/// The address of the console, for the log.
fn console_url(config: &Config) -> Option<String> {
    if config.console == Console::Off {
        return None;
    }
    let url = config.member.advertise_client_urls.first()?;
    Some(format!("{url}/ui/"))
}

/// Logs etcd's lines, which tools look for.
fn log_client_urls(listener: &Listener) {
    for url in listener.urls() {
        let address = url.to_string();
        match url.scheme {
            Scheme::Https | Scheme::Unixs => {
                tracing::info!(address, "serving client traffic securely");
            }
            Scheme::Http | Scheme::Unix => tracing::info!(
                address,
                "serving client traffic insecurely; this is strongly discouraged!"
            ),
        }
    }
}
