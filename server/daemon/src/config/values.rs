//! The checked settings of a server.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_net::{ListenUrl, tls};
use quorate_proto::inspect::Listener;
use tracing::Level;

use super::{AllowList, ClusterState, Console, InitialCluster, Join, RestoreSource, Traces};

/// Values by the name of their environment variable.
pub type Variables = BTreeMap<String, String>;

/// All settings of a server.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Config {
    /// The settings of the member.
    pub member: quorate_node::Config,
    /// URLs to listen on for clients; not empty.
    pub listen_client_urls: Vec<ListenUrl>,
    /// URLs to listen on for other members; empty only for a test server.
    pub listen_peer_urls: Vec<ListenUrl>,
    /// Additional URLs for `/metrics` and `/health`.
    pub listen_metrics_urls: Vec<ListenUrl>,
    /// Set with `--join`. The three settings below are ignored then.
    pub join: Option<Join>,
    /// Where a member without data finds the other members.
    pub initial_cluster: InitialCluster,
    /// Whether a member without data creates a cluster or joins one.
    pub initial_cluster_state: ClusterState,
    /// Join a full discovered cluster as a learner, instead of exiting.
    pub learner_if_full: bool,
    /// The backup from which founders create a new cluster, instead of an empty one.
    pub restore_source: Option<RestoreSource>,
    /// The password of root, for a cluster that has no users.
    pub root_password_file: Option<PathBuf>,
    /// Whether a new cluster may serve the network without a password or client certificates.
    pub allows_unauthenticated: bool,
    /// Where an etcd with the same flags would look for its log: `--wal-dir`.
    pub etcd_wal_dir: Option<PathBuf>,
    /// An import in place may leave out history.
    pub import_drops_history: bool,
    /// An import in place may lock out clients whose certificates only etcd can verify.
    pub import_confirms_certificates: bool,
    /// TLS of all URLs and of the connections to other members.
    pub tls: tls::Settings,
    /// Hashed into the ids of the cluster and its initial members.
    pub initial_cluster_token: String,
    /// Allow other processes to listen on the same ports.
    pub socket_reuse_port: bool,
    /// Number of threads that serve clients. If there are none, the thread that runs Raft does.
    pub client_threads: usize,
    /// Whether `/v2` is served.
    pub enable_v2: bool,
    /// Whether v3 is also served as JSON over HTTP.
    pub enable_grpc_gateway: bool,
    /// Who may use the console, and for what.
    pub console: Console,
    /// Allowed origins of web pages.
    pub cors: AllowList,
    /// Allowed host names of HTTP requests. If empty, they depend on the address of the port.
    pub host_whitelist: AllowList,
    /// The lowest level that is logged.
    pub log_level: Level,
    /// The format of log messages.
    pub log_format: LogFormat,
    /// Where to log; not empty.
    pub log_outputs: Vec<LogOutput>,
    /// Where to send traces of requests; `None`: nowhere.
    pub traces: Option<Traces>,
    /// The settings that the server writes to its [`super::Record`].
    pub recorded_variables: Variables,
}

/// The format of log messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LogFormat {
    /// One JSON object per line, with etcd's fields.
    Json,
    /// Columns separated by tabs.
    Console,
}

/// A destination of log messages.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum LogOutput {
    /// Standard error, which systemd hands to its journal.
    Stderr,
    /// Standard output.
    Stdout,
    /// Appended to a file.
    File(PathBuf),
}

impl Config {
    /// The client and peer listeners that other machines can connect to.
    pub(crate) fn network_listeners(&self) -> Vec<Listener> {
        let ports = [
            (&self.listen_client_urls, &self.tls.clients, false),
            (&self.listen_peer_urls, &self.tls.peers, true),
        ];
        let listeners = ports.into_iter().flat_map(|(urls, tls, is_for_peers)| {
            let is_local = |listen: &ListenUrl| listen.address.ip().to_canonical().is_loopback();
            let urls = urls.iter().filter(move |listen| !is_local(listen));
            // Without certificates of its own, an https peer port accepts only the secret.
            let needs_secret =
                is_for_peers && self.join.is_some() && tls.cert_file.is_none() && !tls.auto;
            urls.map(move |ListenUrl { url, .. }| Listener {
                url: url.to_string(),
                is_for_peers,
                requires_certificate: url.scheme.is_secure()
                    && (tls.requires_certificates() || needs_secret),
                serves_v2: !is_for_peers && self.enable_v2,
            })
        });
        listeners.collect()
    }
}
