//! Selects the store that a connection reaches, and checks the host of each request against it.
//!
//! A connection has up to two selectors: the URI in its certificate, and its host. With TLS, that
//! is the server name of the handshake; without, the host of its first request that is served. The
//! store is looked up once. A later request only has its host compared with that of the first.
//!
//! SELECT-1: a connection reaches one store. A request whose host names another one is refused.
//! SELECT-2: a selector that is unknown, malformed or contradictory never reaches a store.
//! SELECT-3: without a certificate of a tenant, a client gets the same refusal whether the tenant
//!     is unknown, suspended, moved, or has no users.
//!
//! Source: docs/decisions/020-tenants.md.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use http::header::{CONNECTION, HOST};
use http::{HeaderValue, Request, Response, StatusCode};
use quorate_net::tls::InvalidTenantUri;
use quorate_net::{ClientInfo, OpenConnection};
use quorate_node::{Access, Node, Scope, StoreHandle, Unavailable};
use quorate_store::ReplicatedState;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::Config;
use crate::audit::{AuditEntry, Outcome, Source};
use crate::domain::{endpoints, host_name};
use crate::gateway::Gateway;
use crate::grpc::{Api, ClusterApi};
use crate::tenant::Selection;
use crate::web::text_response;

/// How long a connection beyond its tenant's limit stays open, so that its first request can get
/// the error.
const EXCESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Selects the store of one connection.
pub(super) struct Selector {
    config: Arc<Config>,
    /// The API of the default store, for a trusted client.
    pub(super) default: Arc<Api>,
    client: ClientInfo,
    target: OnceLock<Target>,
}

/// The store of a connection.
pub(super) struct Target {
    pub(super) grpc: Api,
    /// The name of its tenant.
    name: Option<String>,
    /// The host of the first request, as it was sent.
    host: Option<Box<[u8]>>,
    /// Drains the connection when the store is closed.
    _drainer: Option<JoinSet<()>>,
}

/// Every host that a request names: in its URL, and in its headers.
pub(super) struct Hosts<'a>(Option<&'a str>, http::header::GetAll<'a, HeaderValue>);

/// Why a request reaches no store.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(transparent)]
    Certificate(#[from] InvalidTenantUri),
    #[error("invalid tenant host name: use NAME.{0} or NAME.MEMBER.{0}")]
    Malformed(crate::TenantDomain),
    #[error(
        "the request's host, the TLS server name, and the client certificate select different \
         tenants: use a separate connection for each tenant, with that tenant's host name"
    )]
    Contradictory,
    /// SELECT-3.
    #[error(
        "no tenant is served for this host name or certificate: check that the tenant exists in \
         this cluster and is active; to connect without a tenant certificate, the tenant must \
         have users or be open"
    )]
    NotServed,
    #[error("etcdserver: {0}")]
    Unavailable(Unavailable),
    /// The tenant has too many connections.
    #[error(transparent)]
    Exceeded(Unavailable),
}

impl Selector {
    pub(super) fn new(config: Arc<Config>, default: Arc<Api>, client: ClientInfo) -> Self {
        let selector = Self { config, default, client, target: OnceLock::new() };
        // Without a tenant domain or a tenant certificate, only the default store is reachable.
        if selector.config.tenant_domain.is_none() && selector.certified() == Ok(None) {
            selector.target.get_or_init(|| selector.default_target(None));
        }
        selector
    }

    /// The selector of another connection to the same port.
    pub(super) fn for_connection(&self, client: ClientInfo) -> Self {
        Self::new(self.config.clone(), self.default.clone(), client)
    }

    fn cluster_api(&self) -> ClusterApi<'_> {
        let cluster = self.default.cluster_api();
        cluster.expect("`Api::new` serves the default store")
    }

    pub(super) fn node(&self) -> &Node {
        self.cluster_api().node
    }

    pub(super) fn target(&self) -> Option<&Target> {
        self.target.get()
    }

    /// The store of a request that needs no look at the state; otherwise [`Self::select`] decides.
    /// `host` returns its host, unless it has several.
    #[inline]
    pub(super) fn selected<'a>(&self, host: impl FnOnce() -> Option<&'a [u8]>) -> Option<&Target> {
        let target = self.target.get()?;
        let is_same = self.config.tenant_domain.is_none()
            || host().is_some_and(|host| target.host.as_deref() == Some(host));
        // Checked for every request: the tenant may be suspended while the connection is open.
        (is_same && target.is_served()).then_some(target)
    }

    /// Whether a request with this host reaches the default store, and needs no check there that a
    /// cluster without tenants lacks. If so, the connection is fixed to that store.
    pub(super) fn is_default(&self, host: &[u8]) -> bool {
        if self.target.get().is_none() {
            let text = String::from_utf8_lossy(host);
            let hosts = [self.client.server_name.as_deref(), Some(&text)];
            let is_plain = |host| matches!(self.tenant_of(host), Ok(None));
            if self.certified() == Ok(None) && hosts.into_iter().flatten().all(is_plain) {
                self.target.get_or_init(|| self.default_target(Some(host)));
            }
        }
        let target = self.selected(|| Some(host));
        target.is_some_and(|target| target.name.is_none() && !target.grpc.needs_login())
    }

    /// Charges a new connection to the tenant that its TLS handshake names. Its first request
    /// still selects the store, and gets the errors.
    pub(super) async fn charge_handshake(&self) {
        if !self.client.is_tls || self.target.get().is_some() {
            return;
        }
        let name = match &self.client.server_name {
            Some(server_name) => self.named_by(server_name).await.unwrap_or(None),
            None => None,
        };
        let id = self.certified().unwrap_or(None);
        // Prefer the certificate, which is verified. Any client can send any server name.
        let name = name.as_deref().filter(|_| id.is_none());
        if let Ok(target) = self.find_tenant(id, name).await
            && target.connect().is_err()
            && let Ok(open) = quorate_net::CONNECTION.try_with(Arc::clone)
        {
            tokio::spawn(async move {
                tokio::time::sleep(EXCESS_TIMEOUT).await;
                // The first request may have found a free slot in the meantime.
                if open.account().is_none() {
                    open.drain();
                }
            });
        }
    }

    /// Returns the store of any request. The first one that has a store fixes the connection.
    ///
    /// # Errors
    /// [`Refusal`], which is logged.
    pub(super) async fn select(
        &self,
        hosts: Hosts<'_>,
        is_keep_alive: bool,
    ) -> Result<&Target, Refusal> {
        let selected = self.try_select(&hosts, is_keep_alive).await;
        if let Err(refusal) = &selected {
            let mut entry = AuditEntry::new(Source::Connection, "SelectTenant");
            let server_name = self.client.server_name.as_deref().map(str::as_bytes);
            for host in server_name.into_iter().chain(hosts.all()) {
                entry.describe(format_args!("host={}", host.escape_ascii()));
            }
            entry.finish(Outcome::Refused(&refusal.to_string()));
        }
        if matches!(selected, Err(Refusal::NotServed)) {
            // The client resolves the name again, which may lead to another cluster by now.
            let _ = quorate_net::CONNECTION.try_with(OpenConnection::drain);
        }
        selected
    }

    async fn try_select(&self, hosts: &Hosts<'_>, is_keep_alive: bool) -> Result<&Target, Refusal> {
        let requested = self.requested(hosts).await?;
        let target = match self.target.get() {
            Some(target) => target,
            None => {
                let found = self.find(requested.as_deref(), hosts.single()).await?;
                // Another request may have been faster, with another host.
                match self.target.get() {
                    Some(target) => target,
                    None => {
                        let bound = found.bound()?;
                        let target = self.target.get_or_init(|| bound);
                        quorate_scheduler::await_rest(is_keep_alive).await;
                        target
                    }
                }
            }
        };
        // With TLS, a host need not name the tenant again: gRPC clients send arbitrary ones.
        let is_same = requested == target.name || self.client.is_tls && requested.is_none();
        match (is_same, target.is_served()) {
            (false, _) => Err(Refusal::Contradictory),
            (true, false) => Err(Refusal::NotServed),
            (true, true) => Ok(target),
        }
    }

    /// The tenant that all hosts of a request name.
    async fn requested(&self, hosts: &Hosts<'_>) -> Result<Option<String>, Refusal> {
        let mut first = None;
        for host in hosts.all() {
            let host = String::from_utf8_lossy(host);
            for endpoint in endpoints(&host) {
                let name = self.named_by(endpoint).await?;
                // SELECT-2: a host without a tenant also contradicts a host with one.
                if *first.get_or_insert_with(|| name.clone()) != name {
                    return Err(Refusal::Contradictory);
                }
            }
        }
        Ok(first.flatten())
    }

    /// The tenant that a host names, unless a member advertises that host. Clients send the host of
    /// one endpoint to all.
    async fn named_by(&self, host: &str) -> Result<Option<String>, Refusal> {
        let tenant = self.tenant_of(host);
        // Hosts outside the tenant domain need no lookup. Inside it, a member's host can look like
        // a tenant's.
        if matches!(tenant, Ok(None)) {
            return tenant;
        }
        let name = host_name(host);
        let is_member = self.node().view_cluster(|state| {
            let mut urls = state.members().values().flat_map(|member| &member.client_urls);
            urls.any(|url| host_name(url) == name)
        });
        if is_member.await { Ok(None) } else { tenant }
    }

    /// The same, but knows only the hosts of this member.
    fn tenant_of(&self, host: &str) -> Result<Option<String>, Refusal> {
        let Some(domain) = &self.config.tenant_domain else {
            return Ok(None);
        };
        let (name, mut local_urls) = (host_name(host), self.config.advertise_urls.iter());
        if local_urls.any(|url| host_name(&url.host) == name) {
            return Ok(None);
        }
        let tenant = domain.tenant(host);
        tenant.map_err(|_| Refusal::Malformed(domain.clone()))
    }

    /// The id of the tenant that the client's certificate names.
    fn certified(&self) -> Result<Option<u64>, InvalidTenantUri> {
        let certificate = self.client.certificate.as_ref();
        certificate.map_or(Ok(None), |certificate| certificate.tenant)
    }

    /// Finds the store that the selectors of this connection name. `requested` is the tenant that
    /// `host` names.
    async fn find(&self, requested: Option<&str>, host: Option<&[u8]>) -> Result<Target, Refusal> {
        // With TLS, only the handshake selects by name. The request's host counts only without TLS.
        let name = match &self.client.server_name {
            Some(server_name) => self.named_by(server_name).await?,
            None => requested.filter(|_| !self.client.is_tls).map(str::to_owned),
        };
        let id = self.certified()?;
        // Before the lookup, whose refusal would depend on the tenant.
        if id.is_none() && requested.is_some_and(|requested| name.as_deref() != Some(requested)) {
            return Err(Refusal::Contradictory);
        }
        if id.is_none() && name.is_none() {
            return Ok(self.default_target(host));
        }
        let mut found = self.find_tenant(id, name.as_deref()).await;
        if matches!(found, Err(Refusal::NotServed)) {
            // This member may lag behind the change that has made the tenant available.
            let caught_up = self.default.node.reader().read_index().await;
            caught_up.map_err(Refusal::Unavailable)?;
            found = self.find_tenant(id, name.as_deref()).await;
        }
        let mut target = found?;
        // Later requests are only compared with this host, so it must not be one that is refused.
        if requested.is_none_or(|requested| target.name.as_deref() == Some(requested)) {
            target.host = host.map(Box::from);
        }
        Ok(target)
    }

    /// Looks a tenant up in this member's state: by its `id`, or else by its `name`.
    async fn find_tenant(&self, id: Option<u64>, name: Option<&str>) -> Result<Target, Refusal> {
        let node = self.node();
        let find = |state: &ReplicatedState| match id {
            Some(id) => state.find_by_id(id),
            None => state.find_by_name(name?),
        };
        let store = node.view_cluster(find).await;
        let node = store.and_then(|store| node.for_tenant(store, Access::Client));
        let node = node.ok_or(Refusal::NotServed)?;
        // A restore may have given the store to another tenant since the lookup.
        let tenant = node.scope().tenant().ok_or(Refusal::NotServed)?;
        let is_named = name.is_none_or(|name| name == tenant.name);
        // SELECT-3: only a client with the tenant's certificate gets a more specific error.
        match (id, is_named) {
            (Some(id), _) if id != tenant.id => return Err(Refusal::NotServed),
            (Some(_), false) => return Err(Refusal::Contradictory),
            (None, false) => return Err(Refusal::NotServed),
            (_, true) => {}
        }
        let selection = match name.zip(self.config.tenant_domain.clone()) {
            Some((name, domain)) => Selection::Host {
                host: Arc::new((name.to_owned(), domain)),
                has_certificate: id.is_some(),
            },
            None => Selection::Certificate,
        };
        let target = Target {
            // Before the check below, so that no closing of the store is missed.
            _drainer: drainer(&node),
            grpc: self.cluster_api().for_tenant(node, selection, id.is_none()),
            name: Some(tenant.name.clone()),
            host: None,
        };
        if target.is_served() { Ok(target) } else { Err(Refusal::NotServed) }
    }

    fn default_target(&self, host: Option<&[u8]>) -> Target {
        let mut grpc = Api::clone(&self.default);
        grpc.store.is_untrusted =
            self.client.has_network_listener && self.client.certificate.is_none();
        Target { grpc, name: None, host: host.map(Box::from), _drainer: None }
    }
}

/// Starts the task that drains this task's connection once `node`'s store is closed, which also
/// ends the requests that wait for a change. Dropping the result ends the task.
fn drainer(node: &StoreHandle) -> Option<JoinSet<()>> {
    let open = quorate_net::CONNECTION.try_with(Arc::clone).ok()?;
    // Unlike a `JoinHandle`, a `JoinSet` aborts its task when it is dropped.
    let (closed, mut task) = (node.closed(), JoinSet::new());
    task.spawn(async move {
        closed.await;
        open.drain();
    });
    Some(task)
}

impl Target {
    /// The gateway to the same store.
    pub(super) fn gateway(&self) -> Gateway {
        Gateway::new(self.grpc.clone())
    }

    /// Whether a tenant serves this client now. The default store decides for each API.
    #[inline]
    fn is_served(&self) -> bool {
        let (api, node) = (&self.grpc, &self.grpc.node);
        self.name.is_none()
            || node.scope().is_active()
                && (!api.is_untrusted || node.logins().identities().serves_untrusted())
    }

    /// The scope of its tenant, whose accounts are charged for its requests.
    #[inline]
    pub(super) fn metered_scope(&self) -> Option<&Arc<Scope>> {
        self.name.as_ref().map(|_| self.grpc.node.scope())
    }

    fn connect(&self) -> Result<(), Unavailable> {
        self.grpc.node.scope().meter.connect(self.grpc.needs_login())
    }

    /// Counts this task's connection for the tenant, and notes the tenant in it, for logs and for
    /// the list of clients.
    fn bound(self) -> Result<Self, Refusal> {
        if let Some(name) = self.name.as_deref() {
            self.connect().map_err(Refusal::Exceeded)?;
            let _ = quorate_net::CONNECTION.try_with(|open| open.tenant.set(name.into()));
        }
        Ok(self)
    }
}

impl<'a> Hosts<'a> {
    pub(super) fn of(request: &'a Request<Body>) -> Self {
        let in_url = request.uri().authority().map(|authority| authority.as_str());
        Self(in_url, request.headers().get_all(HOST))
    }

    fn all(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let headers = self.1.iter().map(HeaderValue::as_bytes);
        self.0.map(str::as_bytes).into_iter().chain(headers)
    }

    /// The only host, which is empty if there is none; `None` if there are several.
    pub(super) fn single(&self) -> Option<&'a [u8]> {
        let mut all = self.all();
        let first = all.next().unwrap_or_default();
        all.next().is_none().then_some(first)
    }
}

impl Refusal {
    pub(super) fn into_response(self, is_grpc: bool) -> Response<Body> {
        let (code, status) = match self {
            Self::Certificate(_) => (Code::PermissionDenied, StatusCode::FORBIDDEN),
            // A browser then repeats the request on a connection of its own.
            Self::Malformed(_) | Self::Contradictory => {
                (Code::InvalidArgument, StatusCode::MISDIRECTED_REQUEST)
            }
            Self::Exceeded(_) => (Code::ResourceExhausted, StatusCode::TOO_MANY_REQUESTS),
            // Clients retry this, as they must while their tenant is moved.
            Self::NotServed | Self::Unavailable(_) => {
                (Code::Unavailable, StatusCode::SERVICE_UNAVAILABLE)
            }
        };
        if is_grpc {
            return Status::new(code, self.to_string()).into_http();
        }
        let text = text_response(status, format!("{self}\n"));
        ([(CONNECTION, "close")], text).into_response()
    }
}
