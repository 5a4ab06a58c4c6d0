//! Runs the server: starts the member, listens on its ports, and stops both in order.
//!
//! `quorate_net` serves the connections, and `quorate_api` answers the requests.
//!
//! [`Startup`] decides when a member runs. A process may have several in turn: after a rescue, or
//! with `--join`. Each goes through these phases:
//!
//! 1. `steps` locks the data directory, and joins or forms a cluster if the member is new. If the
//!    member must not run, the server waits there with open ports.
//! 2. `become_ready` waits for a leader, opens the client port, and reports that the server is
//!    ready once the member has caught up.
//! 3. `wait_for_end` waits for a halt, a stop or a restart, which may also interrupt phase 2.
//! 4. `shut_down` transfers leadership, and stops the member and its ports.

mod error;
mod ports;
mod steps;

use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::grpc;
use quorate_backup::BackupError;
use quorate_member::startup::{Contents, Event, Startup, Step};
use quorate_net::limits::Role;
use quorate_net::tls::{Tls, UnsupportedCertificates};
use quorate_net::{ClientThreads, Listener, Scheme, Url};
use quorate_node::data_dir::aside;
use quorate_node::{MemberDir, Node, OpenError, Running};
use quorate_proto::inspect::LastWrite;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::error::ServeError;
use self::ports::{Listeners, Ports};
use self::steps::Attempt;
use crate::bootstrap;
use crate::config::{ClusterState, Config, Console};
use crate::join::{self};
use crate::layout::{self, Takeover};
use crate::rescue::{LocalServer, MemberState};
use crate::root_password::RootPassword;
use crate::shutdown::{self, Phase};
use crate::traces::Provider;
use crate::{exposure, memory, systemd};

/// How long a stop waits for the checkpoint that shortens the next start.
const LAST_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a leader before clients are served without one.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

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

/// How one run of a member has ended, unless the process must end with an error.
enum End {
    /// The server was asked to stop.
    Stopped,
    /// The cluster no longer accepts the data directory, for this reason.
    Expelled(ServeError),
    /// [`Event::Blocked`] or [`Event::Changed`].
    Event(Event),
}

/// What lasts as long as the process, while members may come and go.
struct Server<'a> {
    /// Its data directory is that of Quorate's files, which may be below `data_dir`.
    config: Arc<Config>,
    /// The value of `--data-dir`.
    data_dir: PathBuf,
    root_password: Option<RootPassword>,
    unsupported_certificates: UnsupportedCertificates,
    threads: Arc<ClientThreads>,
    stop: Pin<&'a mut (dyn Future<Output = ()> + Send)>,
    ready: Option<Ready<'a>>,
    /// Exists from the first time that the data directory is locked.
    local: Option<Arc<LocalServer>>,
    /// The task that serves the commands for it.
    requests: JoinSet<!>,
    /// Signals a fence, or a decision to replace the member's files.
    restarts: (watch::Sender<()>, watch::Receiver<()>),
    /// That of the previous member, if it has run.
    last_write: Option<LastWrite>,
    /// Why the cluster has refused the previous member.
    expulsion: Option<ServeError>,
}

async fn serve<'a>(
    config: &Config,
    stop: Pin<&'a mut (dyn Future<Output = ()> + Send)>,
    ready: Ready<'a>,
) -> Result<(), ServeError> {
    // Check the settings before touching the data directory, so that a typo leaves nothing behind.
    let unsupported = Tls::check(&config.tls)?;
    for warning in unsupported.clients.iter().chain(&unsupported.peers) {
        tracing::warn!("{warning}");
    }
    let root_password = config.root_password_file.as_deref().map(RootPassword::read);
    check_secrets(config, root_password.as_ref())?;
    let mut config = config.clone();
    config.member.root_password_flaw = root_password.as_ref().and_then(|password| password.flaw);
    join::fill_defaults(&mut config).await?;
    let threads = ClientThreads::start(config.client_threads, memory::return_unused);
    // Keep the provider alive across in-process restarts.
    let _traces = config.traces.as_ref().map(Provider::start).transpose()?;
    let mut server = Server {
        data_dir: config.member.data_dir.clone(),
        config: Arc::new(config),
        root_password,
        unsupported_certificates: unsupported,
        threads: Arc::new(threads.map_err(ServeError::Threads)?),
        stop,
        ready: Some(ready),
        local: None,
        requests: JoinSet::new(),
        restarts: watch::channel(()),
        last_write: None,
        expulsion: None,
    };
    let mut startup =
        Startup::new(server.config.join.is_some(), server.config.member.force_new_cluster);
    while let Some(event) = server.run_once(&mut startup).await? {
        let event = match event {
            Event::Changed => server.local().take_move().unwrap_or(Event::Changed),
            event => event,
        };
        if let Step::Exit(exit) = startup.step(event) {
            return Err(server.exit_error(exit));
        }
    }
    Ok(())
}

/// Checks the backup's settings and the root password. A member that has data starts without their
/// files, or else a deleted file would stop the whole cluster at its next restart.
fn check_secrets(config: &Config, root_password: Option<&RootPassword>) -> Result<(), ServeError> {
    let files = layout::files(&config.member.data_dir).ok();
    let files = files.as_deref();
    let has_member = files.is_some_and(|files| aside::has_member_files(files).unwrap_or(false));
    if let Some(backup) = &config.member.backup {
        match backup.location.check() {
            // Each request to the location reads the key first, so nothing is written without it.
            Err(error @ BackupError::File(..)) if has_member => {
                tracing::error!(%error, "cannot write backups until the key file is back");
            }
            result => result?,
        }
        crate::config::check_backup_location(&backup.location, files)?;
    }
    // A new member of an existing cluster gets the users from its leader.
    let may_join = config.join.is_some() || config.initial_cluster_state == ClusterState::Existing;
    if let Some(password) = root_password
        && !has_member
        && !may_join
    {
        password.text()?;
    }
    Ok(())
}

impl Server<'_> {
    /// Performs the steps from one [`Step::Lock`] to the next. Returns the event that ends them, or
    /// `None` if the server was asked to stop.
    async fn run_once(&mut self, startup: &mut Startup) -> Result<Option<Event>, ServeError> {
        // The end of the previous member says nothing about files that were replaced since.
        if self.restarts.1.borrow_and_update().has_changed() {
            return Ok(Some(Event::Changed));
        }
        let mut attempt = self.lock()?;
        let mut step = startup.step(Event::Locked { needs_import: attempt.takeover.is_import() });
        let end = loop {
            if step == Step::Run {
                break None;
            }
            attempt.intent = startup.intent();
            match self.perform(step, &mut attempt).await? {
                None => return Ok(None),
                Some(Event::Changed) => break Some(Event::Changed),
                Some(event) => step = startup.step(event),
            }
        };
        // The accept tasks of a waiting server own the sockets, so a member binds them again.
        attempt.stop_waiting().await;
        self.local().set_member(MemberState::Changing);
        if end.is_some() {
            return Ok(end);
        }
        if let Some(backup) = &mut Arc::make_mut(&mut self.config).member.backup {
            backup.may_share_location = startup.may_share_location();
        }
        let end = self.start_member(attempt).await;
        self.local().set_member(MemberState::Changing);
        Ok(match end? {
            End::Stopped => None,
            End::Expelled(error) => {
                self.expulsion = Some(error);
                Some(Event::Expelled)
            }
            End::Event(event) => Some(event),
        })
    }

    fn local(&self) -> &Arc<LocalServer> {
        self.local.as_ref().expect("the directory was inspected")
    }

    async fn start_member(&mut self, attempt: Attempt) -> Result<End, ServeError> {
        let Attempt { listeners, mut takeover, dir, tls, .. } = attempt;
        let listeners = listeners.map_or_else(|| Listeners::bind(&self.config), Ok)?;
        let dir = dir.expect("the directory was inspected");
        self.last_write = None;
        let running = match start_in(&self.config, dir, tls).await {
            Err(ServeError::Open(OpenError::Blocked(obstacle, _))) => {
                return Ok(End::Event(Event::Blocked(obstacle)));
            }
            started => started?,
        };
        if let Some(end) = self.take_over(&mut takeover, &running).await.transpose() {
            running.stop().await;
            return end;
        }
        drop(takeover);
        let local = self.local().clone();
        local.set_member(MemberState::Running(running.node.clone()));
        self.run_member(running, &local, listeners).await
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
        let open_client_port = async {
            let urls: Vec<_> = listeners.clients.iter().flat_map(Listener::urls).cloned().collect();
            // Probes and operators reach the member meanwhile. It refuses other requests at once.
            ports.listen_member(Role::Client, listeners.clients, &grpc);
            node.cluster().wait_until_caught_up().await;
            let console = console_url(config);
            // Other software waits for this line (docs/compat.md, "Log lines").
            tracing::info!(status = "SERVING", console, "ready to serve client requests");
            urls.iter().for_each(log_client_url);
            systemd::notify_ready();
            // The callback runs only once, even if the member restarts within this process.
            self.ready.take().into_iter().for_each(|ready| ready(&node));
        };
        let startup = become_ready(config, &running, self.root_password.as_ref(), open_client_port);
        let end =
            wait_for_end(config, &node, self.stop.as_mut(), &mut self.restarts.1, startup).await;
        let is_restart = end.as_ref().is_ok_and(|end| match end {
            End::Stopped => false,
            End::Expelled(_) => config.join.is_some(),
            End::Event(_) => true,
        });
        if matches!(end, Ok(End::Event(Event::Blocked(_)))) {
            self.last_write = Some(node.inspector().last_write().await);
        }
        shut_down(running, ports, is_restart).await;
        end
    }
}

/// Publishes the member, and runs `open_client_port` once clients may connect.
async fn become_ready(
    config: &Config,
    running: &Running,
    root_password: Option<&RootPassword>,
    open_client_port: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    // Prefer to open the client port with a leader, but do not wait forever: operators need to
    // reach a member that has no quorum. Publishing continues after the timeout.
    let mut publishing = pin!(publish(config, running));
    let published = tokio::time::timeout(LEADER_WAIT_TIMEOUT, &mut publishing).await;
    let is_published = published.ok().transpose()?.is_some();
    if !is_published && !running.node.cluster().has_leader() {
        tracing::warn!("no leader yet; serving only requests that do not need a quorum");
    }
    let opening = async {
        // Create the root user, if needed, before accepting any client connection (ROOT-1).
        if let Some(password) = root_password {
            password.establish(&running.node).await?;
        }
        open_client_port.await;
        Ok::<_, ServeError>(())
    };
    let opening = async {
        tokio::select! {
            biased;
            result = opening => result,
            never = report_transfer(&running.node) => match never {},
        }
    };
    let publishing = async { if is_published { Ok(()) } else { publishing.await } };
    // Run both concurrently, so that the client port does not wait for publishing.
    tokio::try_join!(opening, publishing)?;
    if let Some(password) = root_password {
        password.warn_if_different(&running.node).await;
    }
    exposure::warn_if_open(config, &running.node).await;
    Ok(())
}

/// Extends systemd's timeout for the start while the member catches up (LAG-4).
async fn report_transfer(node: &Node) -> ! {
    loop {
        if node.cluster().status().is_catching_up() {
            systemd::notify_waiting("waiting for the cluster's state from the leader", false);
        }
        tokio::time::sleep(systemd::WAIT_INTERVAL).await;
    }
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
        wait_for_checkpoint(node).await;
        if let Some(join) = &config.join {
            wait_for_quorum(node, join.shutdown_wait).await;
        }
    };
    let has_join = config.join.is_some();
    let end = tokio::select! {
        // Check for a halt first, because a halt also makes `startup` fail.
        biased;
        reason = node.halted() => end_of_halt(node, reason).await,
        () = stopping => Ok(End::Stopped),
        // If it succeeds, the wait continues: the ports run in their own tasks.
        Err(error) = startup => match error {
            ServeError::Open(OpenError::Refused(..)) => Ok(End::Expelled(error)),
            error => Err(error),
        },
        _ = restarts.changed() => Ok(End::Event(Event::Changed)),
        never = join::search(node), if has_join => match never {},
    };
    // The member may have ended for another reason while it waited for the quorum.
    match end? {
        End::Expelled(error) if !has_join => Ok(End::Expelled(error)),
        _ if is_stopping => Ok(End::Stopped),
        end => Ok(end),
    }
}

/// What it means for the server that its member has halted.
async fn end_of_halt(node: &Node, reason: String) -> Result<End, ServeError> {
    if let Some(obstacle) = node.members().obstacle() {
        return Ok(End::Event(Event::Blocked(obstacle)));
    }
    let is_removed = node.members().is_removed().await;
    let error = if is_removed { ServeError::Removed(reason) } else { ServeError::Halted(reason) };
    if node.members().is_expelled() { Ok(End::Expelled(error)) } else { Err(error) }
}

/// Stops the member and its ports. With `is_restart`, this process then starts another member.
async fn shut_down(running: Running, ports: Ports, is_restart: bool) {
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

/// Keeps serving during the checkpoint that shortens the next start, if there is one, until its
/// timeout or another signal.
async fn wait_for_checkpoint(node: &Node) {
    let waiting = async {
        tokio::time::sleep(LAST_CHECKPOINT_TIMEOUT / 20).await;
        shutdown::enter(Phase::Waiting);
        tracing::info!(
            limit_s = LAST_CHECKPOINT_TIMEOUT.as_secs(),
            "delaying shutdown: writing a checkpoint for a faster start; send a second signal to \
             stop now"
        );
        shutdown::reached(Phase::Stopping).await;
    };
    tokio::select! {
        () = node.cluster().prepare_restart() => {}
        () = tokio::time::sleep(LAST_CHECKPOINT_TIMEOUT) => {}
        () = waiting => {}
    }
}

/// Keeps serving while the quorum needs this member, until `limit` or another signal.
async fn wait_for_quorum(node: &Node, limit: Duration) {
    shutdown::enter(Phase::Waiting);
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

/// Starts the member in the data directory, or a new one, for tests. Ignores `--join` and
/// [`crate::layout`], and fails where a server would wait.
///
/// # Errors
/// [`ServeError`].
pub async fn start(config: &Config) -> Result<Running, ServeError> {
    let (mut dir, tls) = open(config, &config.member.data_dir)?;
    let mut startup = Startup::new(false, false);
    startup.step(Event::Locked { needs_import: false });
    match startup.step(Event::Inspected(Contents::read(dir.disk())?)) {
        Step::Run => {}
        Step::Plan => {
            let plan = bootstrap::plan(config, dir.is_retry(), &tls).await?;
            dir.create_member(&config.member, &plan)?;
        }
        step => return Err(ServeError::Halted(format!("a server would not run it: {step:?}"))),
    }
    start_in(config, dir, tls).await
}

/// Locks the data directory, and reads the certificates. As in etcd, self-signed ones are in
/// `root`, the value of `--data-dir`.
fn open(config: &Config, root: &Path) -> Result<(MemberDir, Arc<Tls>), ServeError> {
    let settings = member_settings(config);
    let dir = MemberDir::open(&settings)?;
    let tls = load_tls(config, root)?;
    for warning in tls.wrong_hosts(&settings.advertise_client_urls, &settings.advertise_peer_urls) {
        tracing::warn!("{warning}");
    }
    Ok((dir, tls))
}

fn load_tls(config: &Config, root: &Path) -> Result<Arc<Tls>, ServeError> {
    let urls = [&config.listen_client_urls[..], &config.listen_peer_urls];
    Ok(Tls::load(&config.tls, root, urls)?)
}

fn member_settings(config: &Config) -> quorate_node::Config {
    quorate_node::Config {
        network_listeners: config.network_listeners(),
        import_flags: bootstrap::import_flags(config),
        ..config.member.clone()
    }
}

async fn start_in(config: &Config, dir: MemberDir, tls: Arc<Tls>) -> Result<Running, ServeError> {
    if config.join.is_none() && dir.has_member() {
        bootstrap::warn_of_ignored(config);
    }
    let running = Running::start(member_settings(config), dir, tls).await?;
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
fn log_client_url(url: &Url) {
    let address = url.to_string();
    match url.scheme {
        Scheme::Https | Scheme::Unixs => tracing::info!(address, "serving client traffic securely"),
        Scheme::Http | Scheme::Unix => tracing::info!(
            address,
            "serving client traffic insecurely; this is strongly discouraged!"
        ),
    }
}
