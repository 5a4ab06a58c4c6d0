//! The settings of a port.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use axum_core::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use quorate_net::Url;
use tracing::Level;

/// What a port serves, and which web pages and host names may use it.
#[derive(Clone, Debug)]
pub struct Config {
    /// All URLs at which clients and other members reach this member.
    pub advertise_urls: Vec<Url>,
    /// Allowed origins of web pages.
    pub cors: AllowList,
    /// Allowed host names of HTTP requests. If empty, they depend on the address of the listener.
    pub host_whitelist: AllowList,
    /// Whether `/v2` is served.
    pub enable_v2: bool,
    /// Whether v3 is also served as JSON over HTTP.
    pub enable_grpc_gateway: bool,
    /// Who may use the console, and for what.
    pub console: Console,
    /// The pages of the console. Without them, `/ui/` does not exist.
    pub console_pages: Option<&'static dyn ConsolePages>,
    /// Responds to rescues on the peer port.
    pub survivor: Option<Arc<dyn Survivor>>,
    /// Changes the log level of the process.
    pub set_log_level: fn(Level),
}

impl Default for Config {
    /// Serves all APIs, but only to loopback host names and to web pages of the same origin.
    fn default() -> Self {
        Self {
            advertise_urls: Vec::new(),
            cors: AllowList::Only(BTreeSet::new()),
            host_whitelist: AllowList::Only(BTreeSet::new()),
            enable_v2: true,
            enable_grpc_gateway: true,
            console: Console::ReadLocally,
            console_pages: None,
            survivor: None,
            set_log_level: |_| (),
        }
    }
}

/// A server whose files a rescue may read, whether or not its member runs.
pub trait Survivor: std::fmt::Debug + Send + Sync {
    /// Responds to an encoded request, and blocks meanwhile. `is_trusted`: the caller has proved
    /// the join secret. Otherwise the request must prove that it may read all data.
    fn respond(&self, request: Bytes, is_trusted: bool) -> Vec<u8>;
}

/// Who may use the console, and for what.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Console {
    /// Nobody.
    Off,
    /// Clients on this machine, for reading.
    ReadLocally,
    /// All clients, for reading.
    Read,
    /// All clients, also for changes.
    Write,
}

/// What browsers load from the console. The router has already admitted their requests.
pub trait ConsolePages: Debug + Sync {
    /// Responds to a request that reads `/`, `/ui` or a file below it. `None` if there is no such
    /// file.
    fn respond(&self, console: Console, request: &Request<Body>) -> Option<Response<Body>>;

    /// Adds the headers that all responses of the console have, also those to calls, and refusals.
    fn add_headers(&self, console: Console, headers: &mut HeaderMap);
}

/// Allowed origins or host names.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum AllowList {
    /// Everything, configured as `*`.
    All,
    /// Only these.
    Only(BTreeSet<String>),
}

impl AllowList {
    /// Creates the list. The item `*` allows everything.
    #[must_use]
    pub fn new(items: BTreeSet<String>) -> Self {
        if items.contains("*") { Self::All } else { Self::Only(items) }
    }

    /// Whether an origin or host name is allowed. Ignores case.
    #[must_use]
    pub fn allows(&self, text: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(items) => items.iter().any(|item| item.eq_ignore_ascii_case(text)),
        }
    }
}
