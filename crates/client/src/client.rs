//! Sends requests to the cluster. Tries the endpoints in turn until the command timeout.
//!
//! Reads are retried after any failure. Writes are retried only if they certainly were not
//! executed: no connection existed yet, or the server says so. Otherwise only the user can decide
//! whether to repeat the write, so the error says that it may have been executed.
//!
//! CLIENT-1: A write that may have been executed is never retried automatically.

#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use quorate_net::tls::{
    CertificateFile, TlsError, authority_error, client_certificates, client_config, dial,
};
use quorate_net::{Url, UrlError};
use quorate_proto::Unary;
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::inspect::TenantsRequest;
use quorate_proto::inspect::inspect_client::InspectClient;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tokio_util::io::InspectReader;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::failure::{Failure, is_response_too_large, status_text};
use crate::note;
use crate::settings::Settings;

/// Pause after all endpoints have failed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Go's gRPC servers close connections that send keepalive pings more often.
const MIN_KEEPALIVE: Duration = Duration::from_secs(10);
/// Errors that mean that the server did not execute the request. It may succeed on another member
/// or later.
const NOT_EXECUTED: [&str; 3] = [
    "etcdserver: no leader",
    "etcdserver: leader changed",
    // A stalled member says this about a write.
    "there is no connection available",
];
/// The leader's refusal of a membership change. Its code is Unavailable, but it is final.
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
/// Errors after which the request, which was not executed either, needs a new token.
const TOKEN_REFUSED: [&str; 2] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
];

/// A client of a cluster, or of one of its members.
pub struct Client {
    /// The settings that it was created with.
    pub settings: Settings,
    tls: Option<Arc<ClientConfig>>,
    /// Whether endpoints without a scheme use TLS.
    tls_by_default: bool,
    /// Index of the current endpoint.
    current: Cell<usize>,
    connection: RefCell<Option<Connection>>,
    /// See [`Self::bind_tenant`].
    tenant_instance: Cell<Option<u64>>,
}

/// A connection that adds the user's token to each request.
pub type Connection = InterceptedService<Channel, Token>;

/// The token that the server returned for the password, and the tenant of an operator, if any.
#[derive(Clone, Debug)]
pub struct Token {
    token: Option<MetadataValue<Ascii>>,
    tenant: Option<MetadataValue<Ascii>>,
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in [("token", &self.token), ("quorate-tenant", &self.tenant)] {
            if let Some(value) = value {
                request.metadata_mut().insert(name, value.clone());
            }
        }
        Ok(request)
    }
}

/// Why a request failed.
#[derive(Debug)]
pub enum RequestError {
    /// No server was reached, so the request was not sent.
    NotSent(String),
    /// The server's error, or that of the connection.
    Status(Status),
}

impl RequestError {
    /// Whether the same request may succeed later, without a change of the request or of users.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::NotSent(_) => true,
            Self::Status(status) => {
                let is_busy = matches!(status.code(), Code::Aborted | Code::ResourceExhausted);
                is_not_executed(status) || may_be_executed(status) || is_busy
            }
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NotSent(text) => Self::error(text),
            RequestError::Status(status) => status.into(),
        }
    }
}

impl Client {
    /// Creates a client and reads the certificate files. It connects when the first request is
    /// sent.
    ///
    /// # Errors
    /// If there is no endpoint, or a file is invalid.
    pub fn new(mut settings: Settings) -> Result<Self, Failure> {
        for endpoint in &mut settings.endpoints {
            // etcdctl parses endpoints as CSV, so scripts may quote them.
            let surrounding = |c: char| c.is_whitespace() || c == '"';
            *endpoint = endpoint.trim_matches(surrounding).to_owned();
        }
        settings.endpoints.retain(|endpoint| !endpoint.is_empty());
        if settings.endpoints.is_empty() {
            let text = "no available endpoints: set --endpoints";
            return Err(Failure::connection(text));
        }
        // Messages and results contain the endpoints.
        let has_login = |endpoint: &String| {
            endpoint.contains('@') && !Url::parse(endpoint).is_ok_and(|url| url.scheme.is_unix())
        };
        if settings.endpoints.iter().any(has_login) {
            let text = "an endpoint contains a user or password: remove it, and set --user";
            return Err(Failure::arguments(text));
        }
        for file in [&mut settings.cacert, &mut settings.cert, &mut settings.key] {
            // From a script's `--cacert "$CA"` with an empty variable.
            file.take_if(|path| path.as_os_str().is_empty());
        }
        let cacert = settings.cacert.as_deref();
        let identity = settings.cert.as_deref().zip(settings.key.as_deref());
        if settings.cert.is_some() != settings.key.is_some() {
            return Err(Failure::arguments("--cert and --key must both be set"));
        }
        let tls_by_default = cacert.is_some() || identity.is_some() || !settings.insecure_transport;
        let is_secure = |endpoint: &String| {
            parse(endpoint, tls_by_default).is_ok_and(|url| url.scheme.is_secure())
        };
        let tls = if settings.endpoints.iter().any(is_secure) {
            let config = client_config(cacert, identity, settings.insecure_skip_tls_verify);
            let config = config.map_err(tls_failure)?;
            Some(Arc::new(config))
        } else {
            None
        };
        Ok(Self {
            settings,
            tls,
            tls_by_default,
            current: Cell::new(0),
            connection: RefCell::new(None),
            tenant_instance: Cell::new(None),
        })
    }

    /// Creates a client of the member at this endpoint, with the same settings.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn member(&self, endpoint: &str) -> Result<Self, Failure> {
        Self::new(Settings {
            endpoints: vec![endpoint.to_owned()],
            ..self.settings.clone()
        })
    }

    /// Creates a client for requests that may take `timeout`. It first connects within the usual
    /// timeout, so that a wrong endpoint fails as early as in other commands.
    ///
    /// # Errors
    /// If no server is reached, or the login fails.
    pub async fn with_min_timeout(&self, timeout: Duration) -> Result<Self, Failure> {
        let command_timeout = self.settings.command_timeout;
        let connection = self.connection(Instant::now() + command_timeout).await?;
        Ok(Self {
            settings: Settings {
                command_timeout: command_timeout.max(timeout),
                ..self.settings.clone()
            },
            tls: self.tls.clone(),
            tls_by_default: self.tls_by_default,
            current: self.current.clone(),
            connection: RefCell::new(Some(connection)),
            tenant_instance: self.tenant_instance.clone(),
        })
    }

    /// Makes later connections reach only this instance of `--tenant`; 0 means the one that the
    /// next connection finds. So a copy does not continue in a later tenant of that name, or in a
    /// restored one. The holder of a lock must not be bound: it would not see its key disappear.
    pub fn bind_tenant(&self, instance: u64) {
        self.tenant_instance.set(Some(instance));
    }

    /// Describes the files of `--cacert` and `--cert`.
    pub fn certificates(&self) -> Vec<CertificateFile> {
        let Settings { cacert, cert, .. } = &self.settings;
        client_certificates(cacert.as_deref(), cert.as_deref())
    }

    /// Sends a request that is safe to repeat.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn read<R: Unary>(&self, request: R) -> Result<R::Response, Failure> {
        Ok(self.request(request, true).await?)
    }

    /// Sends a request that must not be executed twice.
    ///
    /// # Errors
    /// The error text says whether the request may have been executed.
    pub async fn write<R: Unary>(&self, request: R) -> Result<R::Response, Failure> {
        self.request(request, false).await.map_err(|error| {
            let is_unknown = matches!(&error, RequestError::Status(status)
                if may_be_executed(status) || is_response_too_large(status));
            let mut failure = Failure::from(error);
            if is_unknown {
                let warning = "; the write may have been executed: check before you repeat it";
                failure.text.push_str(warning);
            }
            failure
        })
    }

    /// Sends a request, and retries after any failure only if `is_repeatable`.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn request<R: Unary>(
        &self,
        request: R,
        is_repeatable: bool,
    ) -> Result<R::Response, RequestError> {
        self.check_length(&request)?;
        let limit = self.settings.receive_limit();
        let rpc = async |connection| unary(connection, request.clone(), limit).await;
        self.call(rpc, is_repeatable).await
    }

    /// Checks a request against `--max-request-bytes`.
    ///
    /// # Errors
    /// If it is longer.
    pub fn check_length(&self, request: &impl Unary) -> Result<(), RequestError> {
        let limit = self.settings.max_request_bytes;
        if limit == 0 || request.encoded_len() <= limit {
            return Ok(());
        }
        Err(RequestError::Status(Status::out_of_range(format!(
            "trying to send message larger than max ({} vs. {limit}): raise --max-request-bytes",
            request.encoded_len()
        ))))
    }

    /// Calls any gRPC method, including streaming ones. Retries after any failure only if
    /// `is_repeatable`.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn call<T>(
        &self,
        rpc: impl AsyncFn(Connection) -> Result<Response<T>, Status>,
        is_repeatable: bool,
    ) -> Result<T, RequestError> {
        let deadline = Instant::now() + self.settings.command_timeout;
        loop {
            let connection = self.connection(deadline).await?;
            let status = match timeout_at(deadline, rpc(connection)).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("context deadline exceeded"),
            };
            let fails_over = self.fail_over(&status);
            let can_retry = fails_over && (is_repeatable || is_not_executed(&status));
            if !can_retry || Instant::now() + RETRY_PAUSE >= deadline {
                return Err(RequestError::Status(status));
            }
            self.debug(&format!("{}; retrying", status_text(&status)));
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Selects the next endpoint if another member may be able to respond, and returns whether it
    /// did so.
    pub fn fail_over(&self, status: &Status) -> bool {
        // Without a password, a new connection would send the same token again.
        if !self.settings.auth_jwt_token.is_empty() && TOKEN_REFUSED.contains(&status.message()) {
            return false;
        }
        let fails_over = may_be_executed(status) || is_not_executed(status);
        if fails_over {
            self.disconnect();
        }
        fails_over
    }

    /// Closes the connection and selects the next endpoint.
    pub fn disconnect(&self) {
        self.connection.take();
        let next = (self.current.get() + 1) % self.settings.endpoints.len();
        self.current.set(next);
    }

    fn debug(&self, text: &str) {
        if self.settings.debug {
            note!("debug: {text}");
        }
    }

    /// Returns the current connection, or connects to the first endpoint that responds.
    async fn connection(&self, deadline: Instant) -> Result<Connection, RequestError> {
        if let Some(connection) = &*self.connection.borrow() {
            return Ok(connection.clone());
        }
        let (mut errors, mut is_running) = (Vec::new(), false);
        loop {
            for position in 0..self.settings.endpoints.len() {
                let endpoint = &self.settings.endpoints[self.current.get()];
                let dial_deadline = deadline.min(Instant::now() + self.settings.dial_timeout);
                let connected = timeout_at(dial_deadline, self.connect(endpoint)).await;
                match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                    Ok(channel) => {
                        self.debug(&format!("connected to {endpoint}"));
                        let Ok(token) = timeout_at(deadline, self.log_in(channel.clone())).await
                        else {
                            self.disconnect();
                            let text = format!("context deadline exceeded: log in at {endpoint}");
                            return Err(RequestError::NotSent(text));
                        };
                        // Another member may be able to log in, for example if this one is stalled.
                        let has_more = position + 1 < self.settings.endpoints.len();
                        if has_more && token.as_ref().is_err_and(may_be_executed) {
                            self.disconnect();
                            continue;
                        }
                        let token = token.map_err(RequestError::Status)?;
                        let connection = InterceptedService::new(channel, token);
                        self.connection.replace(Some(connection.clone()));
                        return Ok(connection);
                    }
                    Err(error) => {
                        let reason = match error.kind() {
                            io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut => None,
                            _ => timeout_at(dial_deadline, self.wait_reason(endpoint))
                                .await
                                .ok()
                                .flatten(),
                        };
                        is_running |=
                            reason.is_some() || error.kind() == io::ErrorKind::InvalidData;
                        let reason = reason.unwrap_or_else(|| error.to_string());
                        let error = format!("{endpoint} ({reason})");
                        match errors.get_mut(position) {
                            None => errors.push(error),
                            // An attempt that the deadline has cut short has learned less.
                            Some(_) if Instant::now() >= deadline => {}
                            Some(earlier) => *earlier = error,
                        }
                    }
                }
                self.disconnect();
            }
            let text = format!("cannot connect to {}", errors.join(", "));
            self.debug(&text);
            if Instant::now() + RETRY_PAUSE >= deadline {
                let action = match is_running {
                    true => "",
                    false => "; check that the server is running and --endpoints is correct",
                };
                let text = format!("context deadline exceeded: {text}{action}");
                return Err(RequestError::NotSent(text));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Why a server with `--join` is not a member yet. Until it is, it refuses gRPC.
    async fn wait_reason(&self, endpoint: &str) -> Option<String> {
        let request = hyper::Request::get("/readyz").body(String::new()).ok()?;
        let response = self.http(endpoint, request).await.ok()?;
        let text = str::from_utf8(response.body()).ok()?.trim_end();
        text.starts_with("this server is not a member yet")
            .then(|| text.to_owned())
    }

    /// Returns the body at a path of the first endpoint.
    ///
    /// # Errors
    /// If the server does not respond.
    pub async fn get(&self, path: &str) -> Result<String, Failure> {
        let request = hyper::Request::get(path).body(String::new());
        let request = request.map_err(|error| Failure::error(format!("{path}: {error}")))?;
        let response = self.http(&self.settings.endpoints[0], request).await?;
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    }

    /// Sends a request to an endpoint with HTTP/1.1, on a new connection. Its URI has only a path
    /// and a query.
    ///
    /// # Errors
    /// If there is no complete response within the command timeout.
    pub async fn http(
        &self,
        endpoint: &str,
        mut request: hyper::Request<String>,
    ) -> Result<hyper::Response<Bytes>, Failure> {
        let what = format!("{} {} at {endpoint}", request.method(), request.uri());
        let response = async {
            let url = parse(endpoint, self.tls_by_default)?;
            let tls = self.tls.clone().map(|mut config| {
                Arc::make_mut(&mut config).alpn_protocols.clear();
                config
            });
            let stream = TokioIo::new(connect(&url, &self.settings, tls).await?);
            let (mut sender, connection) = http1::handshake(stream).await?;
            tokio::spawn(connection);
            request.headers_mut().insert(HOST, url.authority().parse()?);
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            Ok::<_, Box<dyn std::error::Error>>(hyper::Response::from_parts(head, body))
        };
        let response = timeout(self.settings.command_timeout, response).await;
        let response = response.unwrap_or_else(|_| Err("timed out".into()));
        response.map_err(|error| Failure::error(format!("cannot {what}: {error}")))
    }

    /// Connects and waits for the server's first bytes: the kernel also accepts connections for a
    /// suspended process.
    async fn connect(&self, endpoint: &str) -> io::Result<Channel> {
        let url = parse(endpoint, self.tls_by_default).map_err(io::Error::other)?;
        let (sender, first_bytes) = oneshot::channel();
        let mut sender = Some(sender);
        let stream = connect(&url, &self.settings, self.tls.clone()).await?;
        let stream = InspectReader::new(stream, move |bytes: &[u8]| {
            if !bytes.is_empty() {
                let is_http1 = bytes.starts_with(b"HTTP/1");
                // The receiver may have timed out.
                sender.take().map(|sender| sender.send(is_http1));
            }
        });
        // Never reconnect automatically: the caller decides what a broken connection means.
        let mut stream = Some(TokioIo::new(stream));
        let not_connected = || io::Error::from(io::ErrorKind::NotConnected);
        let once = tower::service_fn(move |_: Uri| ready(stream.take().ok_or_else(not_connected)));
        let is_secure = url.scheme.is_secure();
        let scheme = if is_secure { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{}", url.authority()))
            .map_err(io::Error::other)?
            .http2_keep_alive_interval(self.settings.keepalive_time.max(MIN_KEEPALIVE))
            .keep_alive_timeout(self.settings.keepalive_timeout);
        let channel = endpoint.connect_with_connector(once).await;
        let channel = channel.map_err(io::Error::other)?;
        let lacks_certificate = is_secure && self.settings.cert.is_none();
        match first_bytes.await {
            Ok(false) => Ok(channel),
            Ok(true) => Err(refused(
                "it refuses gRPC without TLS: use an https URL and --cacert",
            )),
            Err(_) if lacks_certificate => Err(refused(
                "it closes the connection: if it requires a client certificate, use --cert and --key",
            )),
            Err(_) => Err(io::ErrorKind::ConnectionReset.into()),
        }
    }

    async fn log_in(&self, channel: Channel) -> Result<Token, Status> {
        let (token, tenant) = (self.token(channel.clone()).await?, None);
        let mut login = Token { token, tenant };
        let Some(name) = &self.settings.tenant else {
            return Ok(login);
        };
        // An etcd or an older member would ignore the header, and serve its only store.
        let mut inspect = InspectClient::new(InterceptedService::new(channel, login.clone()));
        let found = inspect
            .tenants(TenantsRequest { name: name.clone() })
            .await?;
        let current = found.get_ref().tenants.first().map_or(0, |it| it.instance);
        if self.tenant_instance.get() == Some(0) {
            self.bind_tenant(current);
        }
        let header = format!("{name}/{:x}", self.tenant_instance.get().unwrap_or(0));
        let invalid = |_| Status::invalid_argument("--tenant is not ASCII");
        login.tenant = Some(header.parse().map_err(invalid)?);
        Ok(login)
    }

    async fn token(&self, channel: Channel) -> Result<Option<MetadataValue<Ascii>>, Status> {
        if !self.settings.auth_jwt_token.is_empty() {
            let token = self.settings.auth_jwt_token.parse();
            let token =
                token.map_err(|_| Status::invalid_argument("--auth-jwt-token is not ASCII"))?;
            return Ok(Some(token));
        }
        let (name, password) = (self.settings.user.clone(), self.settings.password.clone());
        if name.is_empty() {
            return Ok(None);
        }
        let request = AuthenticateRequest { name, password };
        match AuthClient::new(channel).authenticate(request).await {
            Ok(response) => {
                let token = response.into_inner().token.parse();
                let token = token.map_err(|_| Status::internal("the token is not ASCII"))?;
                Ok(Some(token))
            }
            Err(status) if status.message() == "etcdserver: authentication is not enabled" => {
                Ok(None)
            }
            Err(status) => Err(status),
        }
    }
}

/// Parses an endpoint as etcdctl does: `a:2379`, `:2379` for this machine, an IPv4 address in
/// brackets, and any path.
fn parse(endpoint: &str, tls_by_default: bool) -> Result<Url, UrlError> {
    if let Ok(url) = Url::parse(endpoint)
        && url.scheme.is_unix()
    {
        return Ok(url);
    }
    let scheme = if tls_by_default { "https" } else { "http" };
    let (scheme, rest) = endpoint.split_once("://").unwrap_or((scheme, endpoint));
    let address = rest.split('/').next().unwrap_or_default();
    let in_brackets = address.strip_prefix('[').and_then(|it| it.split_once(']'));
    Url::parse(&match in_brackets {
        Some((host, port)) if !host.contains(':') => format!("{scheme}://{host}{port}"),
        _ if address.starts_with(':') => format!("{scheme}://127.0.0.1{address}"),
        _ => format!("{scheme}://{address}"),
    })
}

/// Whether the server says that it has not executed the request.
fn is_not_executed(status: &Status) -> bool {
    NOT_EXECUTED.contains(&status.message()) || TOKEN_REFUSED.contains(&status.message())
}

/// Whether a failed request may have been executed.
fn may_be_executed(status: &Status) -> bool {
    let unknown = [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled];
    let is_broken = std::error::Error::source(status).is_some();
    let is_refused = is_not_executed(status) || status.message() == UNHEALTHY;
    (unknown.contains(&status.code()) || is_broken) && !is_refused
}

/// Connects to a URL, over TLS if its scheme says so.
async fn connect(
    url: &Url,
    settings: &Settings,
    tls: Option<Arc<ClientConfig>>,
) -> io::Result<Either<TcpStream, TlsStream<TcpStream>>> {
    let stream = dial(url).await?;
    let Some(config) = tls.filter(|_| url.scheme.is_secure()) else {
        return Ok(Either::Left(stream));
    };
    let name =
        ServerName::try_from(settings.server_name(url).to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(config).connect(name, stream).await;
    Ok(Either::Right(stream.map_err(explain)?))
}

/// Why the TLS settings cannot be used.
fn tls_failure(error: TlsError) -> Failure {
    let action = match error {
        TlsError::NoAuthorities => ": set --cacert to the file of the servers' authority",
        _ => "",
    };
    Failure::arguments(format!("{error}{action}"))
}

/// An error of a server that responds, so that it is running.
fn refused(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Replaces errors of the handshake that a wrong URL or a missing flag causes.
fn explain(error: io::Error) -> io::Error {
    if let Some(text) = authority_error(&error) {
        return refused(text);
    }
    let cause = error.get_ref();
    let cause = cause.and_then(|cause| cause.downcast_ref::<rustls::Error>());
    match cause {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => refused(
            "its certificate is from an unknown authority: set --cacert to the file of this authority",
        ),
        Some(rustls::Error::InvalidMessage(_)) => refused("it does not use TLS: use an http URL"),
        _ => error,
    }
}

/// Sends one request. `limit` is the maximum length of the response, in bytes.
async fn unary<R: Unary>(
    connection: Connection,
    request: R,
    limit: usize,
) -> Result<Response<R::Response>, Status> {
    let mut grpc = Grpc::new(connection).max_decoding_message_size(limit);
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
    let path = PathAndQuery::from_static(R::PATH);
    grpc.unary(Request::new(request), path, ProstCodec::default())
        .await
}
