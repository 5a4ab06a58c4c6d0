//! The ports of a server, while it waits to become a member and while it is one.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::join::WaitingRouter;
use quorate_api::{Router, Survivor, accept, grpc};
use quorate_net::limits::Role;
use quorate_net::tls::Tls;
use quorate_net::{ClientThreads, Counters, Handler, ListenError, Listener, Port, Url};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::join::WaitingServer;
use crate::logging;
use crate::rescue::LocalServer;

/// Time for open requests to end when the server stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The sockets of all ports.
pub(super) struct Listeners {
    pub(super) clients: Vec<Listener>,
    pub(super) peers: Vec<Listener>,
    pub(super) metrics: Vec<Listener>,
}

impl Listeners {
    pub(super) fn bind(config: &Config) -> Result<Self, ListenError> {
        let bind = |urls| Listener::bind(urls, config.socket_reuse_port);
        Ok(Self {
            clients: bind(&config.listen_client_urls)?,
            peers: bind(&config.listen_peer_urls)?,
            metrics: bind(&config.listen_metrics_urls)?,
        })
    }

    /// Replaces port 0 in the client URLs by the port that the system has chosen. The member then
    /// advertises a URL that works, and keeps its port if it restarts within this process.
    pub(super) fn record_client_ports(&self, config: &mut Config) {
        let is_configured = |url: &Url| config.listen_client_urls.iter().any(|one| one.url == *url);
        let bound = self.clients.iter().flat_map(Listener::urls);
        let chosen: Vec<&Url> = bound.filter(|url| !is_configured(url)).collect();
        for listen in &mut config.listen_client_urls {
            replace_port_zero(&mut listen.url, &chosen);
            listen.address.set_port(listen.url.port);
        }
        for url in &mut config.member.advertise_client_urls {
            replace_port_zero(url, &chosen);
        }
    }
}

/// Takes the port from a URL with the same scheme, and if possible with the same host.
fn replace_port_zero(url: &mut Url, chosen: &[&Url]) {
    if url.port != 0 {
        return;
    }
    let candidates = chosen.iter().filter(|candidate| candidate.scheme == url.scheme);
    if let Some(best) = candidates.min_by_key(|candidate| candidate.host != url.host) {
        url.port = best.port;
    }
}

/// The tasks that accept connections.
pub(super) struct Ports {
    config: Arc<Config>,
    tls: Arc<Tls>,
    counters: Arc<Counters>,
    client_threads: Arc<ClientThreads>,
    survivor: Arc<dyn Survivor>,
    listeners: JoinSet<()>,
    pub(super) stopping: watch::Sender<bool>,
}

impl Ports {
    pub(super) fn new(
        config: &Arc<Config>,
        tls: &Arc<Tls>,
        counters: Arc<Counters>,
        client_threads: Arc<ClientThreads>,
        survivor: Arc<dyn Survivor>,
    ) -> Self {
        crate::memory::guard(&counters);
        Self {
            config: config.clone(),
            tls: tls.clone(),
            counters,
            client_threads,
            survivor,
            listeners: JoinSet::new(),
            stopping: watch::Sender::new(false),
        }
    }

    pub(super) fn listen_member(&mut self, role: Role, listeners: Vec<Listener>, grpc: &grpc::Api) {
        let config = &self.config;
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
            console_pages: Some(&quorate_inspect::console::Pages),
            survivor: Some(self.survivor.clone()),
            set_log_level: logging::set_level,
        };
        let port = self.port(role, Router::new(role, api, grpc.clone()));
        let threads = match role {
            Role::Client => self.client_threads.clone(),
            // These stay on the main thread, so that Raft messages do not queue behind client
            // threads' work.
            Role::Peer | Role::Metrics => Arc::default(),
        };
        for listener in listeners {
            let stopping = self.stopping.subscribe();
            let serving = accept(listener, port.clone(), threads.clone(), stopping);
            self.listeners.spawn(serving);
        }
    }

    /// Opens the ports of a server whose member does not run.
    pub(super) fn waiting(
        config: &Arc<Config>,
        tls: &Arc<Tls>,
        client_threads: Arc<ClientThreads>,
        local: &Arc<LocalServer>,
        listeners: Listeners,
        server: &Arc<WaitingServer>,
    ) -> Self {
        let mut ports = Self::new(config, tls, Arc::default(), client_threads, local.clone());
        let Listeners { clients, peers, metrics } = listeners;
        for (role, listeners) in
            [(Role::Client, clients), (Role::Peer, peers), (Role::Metrics, metrics)]
        {
            let server = server.clone();
            let survivor = ports.survivor.clone();
            let port = ports.port(role, WaitingRouter { role, server, survivor });
            for listener in listeners {
                let stopping = ports.stopping.subscribe();
                let serving = quorate_net::accept(listener, port.clone(), Arc::default(), stopping);
                ports.listeners.spawn(serving);
            }
        }
        ports
    }

    fn port<H: Handler>(&self, role: Role, handler: H) -> Arc<Port<H>> {
        let max_streams = self.config.member.max_concurrent_streams;
        Port::new(role, handler, self.tls.clone(), self.counters.clone(), max_streams)
    }

    /// Closes all sockets at once.
    pub(super) async fn close(mut self) {
        self.listeners.shutdown().await;
    }

    /// Waits until the open connections have finished their requests and closed, for at most
    /// [`DRAIN_TIMEOUT`].
    pub(super) async fn drain(mut self) {
        let drained = async { while self.listeners.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!("closing connections still open after drain timeout");
        }
        self.close().await;
    }
}
