//! How to connect to a cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_net::tls::ClientTls;

use crate::error::Error;

/// All settings of a client. [`Builder`](crate::Builder) sets the usual ones.
///
/// It is not `Debug`, because it contains a password. Error texts name its fields in backticks.
#[derive(Clone)]
pub struct Settings {
    /// Client URLs of the members, which are tried in turn. The scheme is optional.
    pub endpoints: Vec<String>,
    /// Timeout for connecting to one endpoint. Default: 2 s.
    pub dial_timeout: Duration,
    /// Timeout for a request, including connecting, logging in and retries. Default: 5 s.
    pub request_timeout: Duration,
    /// Idle time after which a connection is checked with a ping. At least 10 s are used.
    pub keepalive_time: Duration,
    /// Timeout for that ping. Default: 6 s.
    pub keepalive_timeout: Duration,
    /// Maximum length of a request; 0 for the limit of the server.
    pub max_request_bytes: usize,
    /// Maximum length of a response; 0 for no limit.
    pub max_response_bytes: usize,
    /// The user; empty for none.
    pub user: String,
    /// The user's password.
    pub password: String,
    /// A token that the cluster has issued, instead of the user; empty for none. It is not renewed.
    pub token: String,
    /// A file of trusted CA certificates, instead of those of the system.
    pub cacert: Option<PathBuf>,
    /// The file of the client certificate.
    pub cert: Option<PathBuf>,
    /// The file of its private key.
    pub key: Option<PathBuf>,
    /// The contents of these three files, in [`Client::settings`](crate::Client::settings). A
    /// client that is created from a copy of those uses them, unless it names other files. With
    /// `None`, it reads the files.
    pub loaded_tls: Option<Arc<ClientTls>>,
    /// Use TLS for endpoints without a scheme. Each of the three files implies it.
    pub tls_by_default: bool,
    /// The name that the servers' certificates must have, instead of the host of the endpoint.
    pub server_name: Option<String>,
    /// Accept any server certificate: for tests only.
    pub insecure_skip_tls_verify: bool,
    /// The URL of an HTTP proxy for endpoints on other machines, as in `HTTPS_PROXY`; empty for
    /// none.
    pub proxy: String,
    /// Comma-separated hosts, domains and networks that are reached directly, as in `NO_PROXY`.
    pub no_proxy: String,
    /// If a server is not a member, put its advice for operators into the error, instead of one
    /// short line.
    pub includes_advice: bool,
    /// Receives the events that cause no error.
    pub on_notice: Option<NoticeHandler>,
}

/// A callback for [`Notice`]s. It must not block.
pub type NoticeHandler = Arc<dyn Fn(Notice<'_>) + Send + Sync>;

/// An event that a program may want to log.
#[derive(Clone, Copy, Debug)]
pub enum Notice<'a> {
    /// The client has connected, or repeats a request.
    Debug(&'a str),
    /// Why no endpoint has accepted a connection. A request keeps trying until its timeout.
    Unreachable(&'a str),
    /// A watch cannot reach the cluster, and keeps trying.
    WatchRetry(&'a Error),
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            dial_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            keepalive_time: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(6),
            max_request_bytes: 0,
            max_response_bytes: 0,
            user: String::new(),
            password: String::new(),
            token: String::new(),
            cacert: None,
            cert: None,
            key: None,
            loaded_tls: None,
            tls_by_default: false,
            server_name: None,
            insecure_skip_tls_verify: false,
            proxy: String::new(),
            no_proxy: String::new(),
            includes_advice: false,
            on_notice: None,
        }
    }
}

impl Settings {
    /// The length limit of a received message, in bytes.
    pub fn receive_limit(&self) -> usize {
        match self.max_response_bytes {
            0 => usize::MAX,
            limit => limit,
        }
    }

    pub(crate) fn notify(&self, notice: Notice<'_>) {
        if let Some(on_notice) = &self.on_notice {
            on_notice(notice);
        }
    }
}
