//! Runs the server: starts the member, listens on its ports, and stops both in order.
//!
//! `quorate_net` serves the connections, and `quorate_api` answers the requests.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::{Router, accept, grpc};
use quorate_net::limits::Role;
use quorate_net::tls::{Tls, TlsError};
use quorate_net::{ClientThreads, ListenError, Listener, Port, Scheme};
use quorate_node::{ForceError, MemberDir, Node, OpenError, Running};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::bootstrap::{self, BootError};
use crate::config::{Config, Console};
use crate::traces::{Provider, TracesError};
use crate::{logging, memory, systemd};

/// How long to wait for a leader before clients are served without one.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for open requests to end when the server stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the server did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// A port cannot be listened on.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The TLS settings cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The member cannot join or bootstrap its cluster.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The member did not start.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The member had to stop.
    #[error("the member stopped: {0}")]
    Halted(String),
    /// The threads for clients cannot be created.
    #[error("cannot start the threads for clients: {0}")]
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
            Self::Open(OpenError::Force(ForceError::HasLeader(_))) => 3,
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

type Serving<'a> = Pin<Box<dyn Future<Output = Result<(), ServeError>> + Send + 'a>>;

/// Replaces the generic types of [`run`] by trait objects, so that the server is compiled once, in
/// this crate.
fn boxed<'a>(
    config: &'a Config,
    stop: Pin<&'a mut (dyn Future<Output = ()> + Send)>,
    ready: Box<dyn FnOnce(&Node) + Send + 'a>,
) -> Serving<'a> {
    Box::pin(serve(config, stop, ready))
}

async fn serve(
    config: &Config,
    mut stop: Pin<&mut (dyn Future<Output = ()> + Send)>,
    ready: Box<dyn FnOnce(&Node) + Send + '_>,
) -> Result<(), ServeError> {
    Tls::check(&config.tls)?;
    if let Some(backup) = &config.member.backup {
        backup.location.check()?;
    }
    // Bind the ports first, so that a second server fails before it touches the data directory.
    let bind = |urls| Listener::bind(urls, config.socket_reuse_port);
    let clients = bind(&config.listen_client_urls)?;
    let peers = bind(&config.listen_peer_urls)?;
    let metrics = bind(&config.listen_metrics_urls)?;
    let threads = ClientThreads::start(config.client_threads, memory::return_unused);
    let threads = Arc::new(threads.map_err(ServeError::Threads)?);
    let traces = config.traces.as_ref().map(Provider::start).transpose()?;
    let running = start(config).await?;
    let node = running.node.clone();
    let mut ports = Ports::new(&node, config, threads);
    // Other members must reach this one before there can be a leader.
    ports.listen(Role::Peer, peers);
    ports.listen(Role::Metrics, metrics);
    let halted = {
        let mut publishing = pin!(publish(config, &running));
        let mut is_published = false;
        let early = tokio::select! {
            // Check for a halt first, because a halt also makes `publishing` fail.
            biased;
            reason = node.halted() => Some(Some(reason)),
            published = &mut publishing => { published?; is_published = true; None }
            () = tokio::time::sleep(LEADER_WAIT_TIMEOUT) => {
                tracing::warn!("no leader yet: serving only what needs none until there is a quorum");
                None
            }
            () = &mut stop => Some(None),
        };
        match early {
            Some(halted) => halted,
            None => {
                let console = console_url(config);
                tracing::info!(console, "ready to serve client requests");
                clients.iter().for_each(log_client_urls);
                ports.listen(Role::Client, clients);
                systemd::notify_ready();
                ready(&node);
                loop {
                    tokio::select! {
                        biased;
                        reason = node.halted() => break Some(reason),
                        () = &mut stop => break None,
                        published = &mut publishing, if !is_published => {
                            published?;
                            is_published = true;
                        }
                    }
                }
            }
        }
    };
    node.cluster().hand_over().await;
    systemd::notify_stopping();
    ports.stopping.send_replace(true);
    running.stop().await;
    ports.drain().await;
    drop(traces);
    match halted {
        None => Ok(()),
        Some(reason) if node.members().is_removed().await => Err(ServeError::Removed(reason)),
        Some(reason) => Err(ServeError::Halted(reason)),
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

/// Starts the member in the data directory, or a new one.
///
/// # Errors
/// [`ServeError`].
pub async fn start(config: &Config) -> Result<Running, ServeError> {
    let settings = quorate_node::Config {
        network_listeners: config.network_listeners(),
        import_flags: bootstrap::import_flags(config),
        ..config.member.clone()
    };
    let mut dir = MemberDir::open(&settings)?;
    let urls = [&config.listen_client_urls[..], &config.listen_peer_urls];
    let tls = Tls::load(&config.tls, &settings.data_dir, urls)?;
    let advertised = (
        &settings.advertise_client_urls,
        &settings.advertise_peer_urls,
    );
    for warning in tls.wrong_hosts(advertised.0, advertised.1) {
        tracing::warn!("{warning}");
    }
    if dir.has_member() {
        bootstrap::warn_of_ignored(config);
    } else {
        let plan = bootstrap::plan(config, dir.is_retry(), &tls).await?;
        dir.create_member(&settings, &plan)?;
    }
    let running = Running::start(settings, dir, tls).await?;
    if let Some(warning) = bootstrap::check_first_settings(config, &running.node).await {
        tracing::warn!("{warning}");
    }
    Ok(running)
}

/// The address of the console, for the log.
fn console_url(config: &Config) -> Option<String> {
    let url = config.member.advertise_client_urls.first();
    let url = url.filter(|_| config.console != Console::Off);
    url.map(|url| format!("{url}/ui/"))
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

/// The ports of a running member.
struct Ports<'a> {
    config: &'a Config,
    node: Node,
    grpc: grpc::Api,
    client_threads: Arc<ClientThreads>,
    listeners: JoinSet<()>,
    stopping: watch::Sender<bool>,
}

impl<'a> Ports<'a> {
    fn new(node: &Node, config: &'a Config, client_threads: Arc<ClientThreads>) -> Self {
        Self {
            config,
            node: node.clone(),
            grpc: grpc::Api::new(node.clone(), config.member.watch_progress_interval),
            client_threads,
            listeners: JoinSet::new(),
            stopping: watch::Sender::new(false),
        }
    }

    fn listen(&mut self, role: Role, listeners: Vec<Listener>) {
        let (node, config) = (&self.node, self.config);
        let api = quorate_api::Config {
            advertise_urls: [
                &config.member.advertise_client_urls[..],
                &config.member.advertise_peer_urls,
            ]
            .concat(),
            cors: config.cors.clone(),
            host_whitelist: config.host_whitelist.clone(),
            enable_v2: config.enable_v2,
            enable_grpc_gateway: config.enable_grpc_gateway,
            console: config.console,
            set_log_level: logging::set_level,
        };
        let port = Port::new(
            role,
            Router::new(role, api, self.grpc.clone()),
            node.peers().tls().clone(),
            node.metrics().network.clone(),
            config.member.max_concurrent_streams,
        );
        let threads = match role {
            Role::Client => self.client_threads.clone(),
            Role::Peer | Role::Metrics => Arc::default(),
        };
        for listener in listeners {
            let stopping = self.stopping.subscribe();
            let serving = accept(listener, port.clone(), threads.clone(), stopping);
            self.listeners.spawn(serving);
        }
    }

    /// Waits until the open connections have finished their requests and closed, for at most
    /// [`DRAIN_TIMEOUT`].
    async fn drain(mut self) {
        let drained = async { while self.listeners.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!("closed connections that did not end by themselves");
        }
    }
}
