//! Opens connections to one endpoint: URLs, TLS, HTTP/2 for gRPC, and HTTP/1.1.

use std::future::ready;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use quorate_net::tls::{CertificateFile, ClientFiles, ClientTls, TlsError, certificate_error};
use quorate_net::{Url, UrlError};
use quorate_proto::Reason;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tokio_util::io::InspectReader;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::error::{Error, ErrorKind};
use crate::proxy;
use crate::settings::Settings;

/// Go's gRPC servers close connections that send keepalive pings more often.
const MIN_KEEPALIVE: Duration = Duration::from_secs(10);

/// Valid settings, and the certificates that they name.
pub(crate) struct Transport {
    pub(crate) settings: Settings,
    tls: Option<Arc<ClientConfig>>,
    /// Whether endpoints without a scheme use TLS.
    tls_by_default: bool,
    /// The certificates that a server has presented in the latest handshake.
    server_chain: Mutex<Vec<CertificateDer<'static>>>,
}

/// An HTTP/2 connection. It never reconnects: the caller decides what a broken connection means.
pub(crate) struct Socket {
    pub(crate) channel: Channel,
    /// Its owner is dropped together with the stream.
    alive: Weak<()>,
}

impl Socket {
    pub(crate) fn is_closed(&self) -> bool {
        self.alive.strong_count() == 0
    }
}

impl Transport {
    /// Checks the settings, and reads the certificate files.
    pub(crate) fn new(mut settings: Settings) -> Result<Self, Error> {
        for endpoint in &mut settings.endpoints {
            *endpoint = trim(endpoint).to_owned();
        }
        settings.endpoints.retain(|endpoint| !endpoint.is_empty());
        if settings.endpoints.is_empty() {
            let text = "no available endpoints: set `endpoints`";
            return Err(Error::new(ErrorKind::InvalidSettings, Some(Reason::NoEndpoints), text));
        }
        // Messages and results contain the endpoints.
        let has_login = |endpoint: &String| {
            endpoint.contains('@') && !Url::parse(endpoint).is_ok_and(|url| url.scheme.is_unix())
        };
        if settings.endpoints.iter().any(has_login) {
            return Err(invalid(
                "an endpoint contains a user or password: remove it, and set `user`",
            ));
        }
        for file in [&mut settings.cacert, &mut settings.cert, &mut settings.key] {
            // From an environment variable that is empty.
            file.take_if(|path| path.as_os_str().is_empty());
        }
        if settings.cert.is_some() != settings.key.is_some() {
            return Err(invalid("`cert` and `key` must both be set"));
        }
        let files = tls_files(&settings);
        settings.loaded_tls.take_if(|tls| *tls.files() != files);
        let has_files = files.cacert.is_some() || files.identity.is_some();
        let tls_by_default = has_files || settings.tls_by_default;
        let is_secure = |endpoint: &String| {
            parse(endpoint, tls_by_default).is_ok_and(|url| url.scheme.is_secure())
        };
        if settings.loaded_tls.is_none() && settings.endpoints.iter().any(is_secure) {
            settings.loaded_tls = Some(Arc::new(ClientTls::load(files).map_err(tls_error)?));
        }
        let tls = settings.loaded_tls.as_ref().map(|tls| tls.config());
        Ok(Self { settings, tls, tls_by_default, server_chain: Mutex::default() })
    }

    /// Describes the files of the CA and the certificate. Without TLS, it has to read them now, and
    /// omits invalid ones.
    pub(crate) fn certificates(&self) -> Vec<CertificateFile> {
        if let Some(tls) = &self.settings.loaded_tls {
            return tls.certificates();
        }
        let mut files = tls_files(&self.settings);
        // The authorities of the system are not described.
        files.skip_verify = files.cacert.is_none();
        ClientTls::load(files).map(|tls| tls.certificates()).unwrap_or_default()
    }

    /// See [`Client::unsupported_certificates`](crate::Client::unsupported_certificates).
    pub(crate) fn unsupported_certificates(&self) -> Option<Vec<String>> {
        Some(self.settings.loaded_tls.as_ref()?.unsupported(&self.server_chain()))
    }

    fn server_chain(&self) -> MutexGuard<'_, Vec<CertificateDer<'static>>> {
        self.server_chain.lock().expect("nothing panics with this lock")
    }

    /// Adds what may have made the server end a new TLS connection. Its alert has no cause, and
    /// with TLS 1.3 it arrives only after the handshake.
    fn explain_close(&self, error: io::Error) -> io::Error {
        if self.settings.cert.is_none() {
            return refused(
                "the server closed the connection: if it requires a client certificate, use `cert` \
                 and `key`",
            );
        }
        let warnings = self.unsupported_certificates().unwrap_or_default();
        let advice = match warnings.first() {
            Some(warning) => &format!("it may have refused the client certificate: {warning}"),
            None => "if the server has refused the client certificate, its log names the cause",
        };
        io::Error::new(error.kind(), format!("{error}: {advice}"))
    }

    /// Connects and waits for the server's first bytes: the kernel also accepts connections for a
    /// suspended process.
    pub(crate) async fn connect(&self, endpoint: &str) -> io::Result<Socket> {
        let url = parse(endpoint, self.tls_by_default).map_err(io::Error::other)?;
        let (sender, first_bytes) = oneshot::channel();
        let mut sender = Some(sender);
        let owner = Arc::new(());
        let alive = Arc::downgrade(&owner);
        let stream = self.stream(&url, self.tls.clone()).await?;
        let stream = InspectReader::new(stream, move |bytes: &[u8]| {
            let _owner = &owner;
            if !bytes.is_empty() {
                let is_http1 = bytes.starts_with(b"HTTP/1");
                // The receiver may have timed out.
                sender.take().map(|sender| sender.send(is_http1));
            }
        });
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
        match first_bytes.await {
            Ok(false) => Ok(Socket { channel, alive }),
            Ok(true) => {
                Err(refused("the server requires TLS for gRPC: use an https URL and `cacert`"))
            }
            Err(_) if is_secure => Err(self.explain_close(io::ErrorKind::ConnectionReset.into())),
            Err(_) => Err(io::ErrorKind::ConnectionReset.into()),
        }
    }

    /// Sends a request with HTTP/1.1, on a new connection.
    pub(crate) async fn http(
        &self,
        endpoint: &str,
        mut request: hyper::Request<String>,
    ) -> Result<hyper::Response<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
        let url = parse(endpoint, self.tls_by_default)?;
        let tls = self.tls.clone().map(|mut config| {
            Arc::make_mut(&mut config).alpn_protocols.clear();
            config
        });
        let stream = TokioIo::new(self.stream(&url, tls).await?);
        let (mut sender, connection) = http1::handshake(stream).await?;
        tokio::spawn(connection);
        request.headers_mut().insert(HOST, url.authority().parse()?);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok(hyper::Response::from_parts(head, body))
    }

    /// Why a server with `--join` is not a member yet. Until it is, it refuses gRPC.
    pub(crate) async fn wait_reason(&self, endpoint: &str) -> Option<(Reason, String)> {
        let path = if self.settings.includes_advice { "/readyz" } else { "/version" };
        let request = hyper::Request::get(path).body(String::new()).ok()?;
        let response = self.http(endpoint, request).await.ok()?;
        let reason = Reason::of_headers(response.headers())?;
        let text = str::from_utf8(response.body()).ok()?.trim_end();
        matches!(reason, Reason::NotMember | Reason::MemberRemoved)
            .then(|| (reason, text.to_owned()))
    }

    /// Connects to a URL, over TLS if its scheme says so.
    async fn stream(
        &self,
        url: &Url,
        tls: Option<Arc<ClientConfig>>,
    ) -> io::Result<Either<TcpStream, TlsStream<TcpStream>>> {
        let stream = proxy::connect(&self.settings, url).await?;
        if !url.scheme.is_secure() {
            return Ok(Either::Left(stream));
        }
        let Some(config) = tls else {
            return Ok(Either::Left(stream));
        };
        let name = self.server_name(url).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        let stream = match stream {
            Err(error) if self.settings.cert.is_some() && is_alert(&error) => {
                return Err(self.explain_close(error));
            }
            result => result.map_err(explain)?,
        };
        *self.server_chain() = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok(Either::Right(stream))
    }

    /// The name that the certificate of the server at `url` must have.
    fn server_name<'a>(&'a self, url: &'a Url) -> &'a str {
        let name = self.settings.server_name.as_deref();
        name.unwrap_or_else(|| url.server_name())
    }
}

/// Checks the syntax of an endpoint. A client accepts an invalid one, and never reaches it.
///
/// # Errors
/// Why it is not an address.
pub fn check_endpoint(endpoint: &str) -> Result<(), UrlError> {
    match trim(endpoint) {
        "" => Ok(()),
        endpoint => parse(endpoint, false).map(drop),
    }
}

/// etcdctl parses endpoints as CSV, so scripts may quote them.
fn trim(endpoint: &str) -> &str {
    endpoint.trim_matches(|c: char| c.is_whitespace() || c == '"')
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
    let in_brackets = address.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    Url::parse(&match in_brackets {
        Some((host, port)) if !host.contains(':') => format!("{scheme}://{host}{port}"),
        _ if address.starts_with(':') => format!("{scheme}://127.0.0.1{address}"),
        _ => format!("{scheme}://{address}"),
    })
}

fn tls_files(settings: &Settings) -> ClientFiles {
    ClientFiles {
        cacert: settings.cacert.clone(),
        identity: settings.cert.clone().zip(settings.key.clone()),
        skip_verify: settings.insecure_skip_tls_verify,
    }
}

fn is_alert(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(rustls::Error::AlertReceived(_)))
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidSettings, None, text)
}

/// Why the TLS settings cannot be used.
fn tls_error(error: TlsError) -> Error {
    invalid(match &error {
        TlsError::NoAuthorities => {
            format!("{error}: set `cacert` to the servers' CA certificate file")
        }
        TlsError::File { flag, path, reason } => format!("`{flag}`: {}: {reason}", path.display()),
        TlsError::OtherKey { .. }
        | TlsError::SelfSigned { .. }
        | TlsError::Thread(_)
        | TlsError::Verifier(_)
        | TlsError::Protocol(_) => error.to_string(),
    })
}

/// An error of a server that responds, so that it is running.
fn refused(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Replaces errors of the handshake that a wrong URL or a missing setting causes.
fn explain(error: io::Error) -> io::Error {
    if let Some(text) = certificate_error(&error) {
        return refused(&text);
    }
    let cause = error.get_ref();
    let cause = cause.and_then(|cause| cause.downcast_ref::<rustls::Error>());
    match cause {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => refused(
            "the server's certificate is signed by an unknown authority: set `cacert` to that CA's \
             certificate file",
        ),
        Some(rustls::Error::InvalidMessage(_)) => {
            refused("the server does not use TLS: use an http URL")
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    fn transport(endpoints: &[&str]) -> Transport {
        let transport = Transport::new(Settings {
            endpoints: endpoints.iter().map(ToString::to_string).collect(),
            ..Settings::default()
        });
        transport.unwrap()
    }

    #[test]
    fn an_endpoint_may_be_a_unix_socket() {
        for (endpoint, path, name) in [
            ("unix:///run/q.sock", "/run/q.sock", "q.sock"),
            ("unix:/run/q.sock", "/run/q.sock", "q.sock"),
            ("unixs://localhost:m1", "localhost:m1", "localhost"),
        ] {
            let url = parse(endpoint, false).expect("a socket");
            assert_eq!((&url.authority()[..], url.server_name()), ("localhost", name));
            assert!(url.scheme.is_unix() && url.host == path);
        }
    }

    #[test]
    fn endpoints_are_parsed_as_by_etcdctl() {
        for (written, address, is_secure) in [
            ("127.0.0.1:2379", "127.0.0.1:2379", false),
            (" https://a:1\n", "a:1", true),
            ("HTTPS://A:1/", "A:1", true),
            ("\"http://a:1\"", "a:1", false),
            (":2379", "127.0.0.1:2379", false),
            ("https://:2379", "127.0.0.1:2379", true),
            ("https://[127.0.0.1]:2379", "127.0.0.1:2379", true),
            ("[localhost]:2379", "localhost:2379", false),
            ("http://[fd00::2]:2379", "[fd00::2]:2379", false),
        ] {
            let transport = transport(&[" ", written]);
            let [endpoint] = &transport.settings.endpoints[..] else {
                panic!("an empty endpoint is ignored");
            };
            let url = parse(endpoint, false).expect("an endpoint");
            let found = (&url.authority()[..], url.scheme.is_secure());
            assert_eq!(found, (address, is_secure));
            assert!(written.contains(endpoint.as_str()), "as {written:?} is written");
        }
    }

    #[test]
    fn a_server_name_replaces_the_host_of_the_endpoint() {
        let mut transport = transport(&["a:1"]);
        let url = Url::parse("https://m1.example.net:2379").unwrap();
        assert_eq!(transport.server_name(&url), "m1.example.net");
        transport.settings.server_name = Some("example.org".to_owned());
        assert_eq!(transport.server_name(&url), "example.org");
    }

    #[tokio::test]
    async fn a_server_that_requires_tls_is_recognised() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let response = b"HTTP/1.0 400 Bad Request\r\n\r\n";
            stream.write_all(response).await.unwrap();
            // Closing the connection could discard the response.
            std::future::pending::<()>().await;
        });
        let result = transport(&[&address]).connect(&address).await;
        let error = result.map(drop).unwrap_err().to_string();
        assert!(error.contains("`cacert`"), "{error}");
    }

    #[test]
    fn a_copy_of_the_settings_shares_the_files_unless_it_names_others() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/certificates");
        let mut settings = transport(&["a:1"]).settings;
        settings.cacert = Some(format!("{folder}/rsa-2048.crt").into());
        let first = Transport::new(settings).unwrap();
        let second = Transport::new(first.settings.clone()).unwrap();
        assert!(Arc::ptr_eq(first.tls.as_ref().unwrap(), second.tls.as_ref().unwrap()));
        assert_eq!(second.unsupported_certificates(), Some(Vec::new()));

        let cacert = Some(format!("{folder}/rsa-1024-root.crt").into());
        let third = Transport::new(Settings { cacert, ..first.settings }).unwrap();
        assert_eq!(third.unsupported_certificates().unwrap().len(), 1);
    }

    #[test]
    fn tls_errors_name_the_missing_setting() {
        let unknown = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let text = explain(io::Error::new(io::ErrorKind::InvalidData, unknown)).to_string();
        assert!(text.contains("set `cacert`"), "{text}");
        let text = tls_error(TlsError::NoAuthorities).to_string();
        assert!(text.contains("set `cacert`"), "{text}");
        let other = explain(io::ErrorKind::ConnectionRefused.into());
        assert_eq!(other.kind(), io::ErrorKind::ConnectionRefused);
    }
}
