//! TLS handshakes, and the thread that performs them.
//!
//! A handshake that waits for its client holds nothing but its connection, so stalled ones delay
//! nobody. The addresses of clients take turns for the key exchange and the signature.
//!
//! Source: etcd gives a handshake ten seconds and logs `rejected connection on … endpoint`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use rustls::{AlertDescription, CertificateError};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, client, server};

use super::authority::PROTOCOL;
use super::endpoint::Endpoint;
use super::secret::{JoinSecrets, SecretError};
use super::stream::Socket;
use super::unsupported::Unsupported;
use super::verify::authority_error;
use super::{ClientCertificate, TlsError, address, certificate, certificate_error};
use crate::Scheme;
use crate::limits::Role;
use crate::protocol::TLS_HANDSHAKE;
use crate::timeouts::close_with;

/// The response to HTTP on a TLS port. The text is Go's.
const HTTP_TO_TLS_PORT: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
    Connection: close\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
/// The response to TLS on an HTTP port.
pub(crate) const TLS_TO_HTTP_PORT: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
    Connection: close\r\nContent-Length: 43\r\n\r\nClient sent a TLS hello to an HTTP server.\n";
/// A TLS record with the fatal alert `access_denied`. Source: RFC 8446 §6.
const ACCESS_DENIED: &[u8] = &[21, 3, 3, 0, 2, 2, 49];
/// Timeout for a handshake, including the time that it waits to start. Source: etcd.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a connection is not served.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// It did not begin with TLS.
    #[error("tls: first record does not look like a TLS handshake")]
    Cleartext,
    /// The handshake took too long.
    #[error("the handshake did not finish within {} seconds", TIMEOUT.as_secs())]
    TimedOut,
    /// It was closed before its first byte, for example by a health check of the port.
    #[error("EOF")]
    Closed,
    /// A certificate was not accepted, or the handshake was malformed.
    #[error("{0}")]
    Failed(String),
    /// The server that this member has dialled, or this member, has refused the other one. The
    /// second text is from [`refusal_cause`].
    #[error("{0}")]
    Refused(String, &'static str),
    /// The peer did not prove a join secret.
    #[error(transparent)]
    Secret(#[from] SecretError),
}

impl HandshakeError {
    /// Converts the error of a handshake with the join secret.
    fn with_secret(error: io::Error) -> Self {
        SecretError::of(&error).map_or_else(|| error.into(), Self::Secret)
    }

    /// Converts the error of a handshake with certificates, which this member has begun.
    fn with_certificates(error: io::Error) -> Self {
        let cause = refusal_cause(&error);
        let failed = Self::from(error);
        let text = failed.to_string();
        cause.map_or(failed, |cause| Self::Refused(text, cause))
    }
}

impl From<rustls::Error> for HandshakeError {
    fn from(error: rustls::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<TlsError> for HandshakeError {
    fn from(error: TlsError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        Self::Failed(certificate_error(&error).unwrap_or_else(|| error.to_string()))
    }
}

impl From<HandshakeError> for io::Error {
    fn from(refused: HandshakeError) -> Self {
        let kind = match refused {
            HandshakeError::TimedOut => io::ErrorKind::TimedOut,
            HandshakeError::Closed => io::ErrorKind::UnexpectedEof,
            HandshakeError::Cleartext
            | HandshakeError::Failed(_)
            | HandshakeError::Refused(..)
            | HandshakeError::Secret(_) => io::ErrorKind::InvalidData,
        };
        Self::new(kind, refused)
    }
}

/// Why TLS with a running peer has failed; `None` for an error of the network. The text contains
/// nothing that the peer has sent, and no secret.
pub fn peer_refusal(error: &io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref() {
        Some(HandshakeError::Secret(error)) => Some(error.to_string()),
        Some(HandshakeError::Refused(_, cause)) => Some((*cause).to_owned()),
        // With TLS 1.3, the server's alert arrives after the client has finished its handshake.
        Some(_) | None => refusal_cause(error).map(str::to_owned),
    }
}

fn refusal_cause(error: &io::Error) -> Option<&'static str> {
    use CertificateError::{ExpiredContext, NotValidYetContext};
    let cause = match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => {
            "its certificate has expired or is not valid yet: renew it, or correct the clock of \
             the queried member"
        }
        rustls::Error::InvalidCertificate(_) if Unsupported::of(error).is_some() => {
            "its certificate has a feature that Quorate does not support: see the log of the \
             queried member"
        }
        rustls::Error::InvalidCertificate(_) => {
            "its certificate is not accepted: check its host names and --peer-trusted-ca-file"
        }
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "it refuses the certificate of the queried member as expired or not valid yet: renew \
             that certificate, or correct the clocks"
        }
        rustls::Error::AlertReceived(_) => {
            "it refuses the certificate or the TLS settings of the queried member: see its log"
        }
        _ => "it does not respond with TLS: check the scheme and the port of its peer URL",
    };
    Some(authority_error(error).unwrap_or(cause))
}

/// A thread with its own runtime. It starts when it is first used, and stops when this is dropped.
#[derive(Default)]
pub(super) struct Thread(OnceLock<(Handle, oneshot::Sender<()>)>);

impl Thread {
    /// Runs `work` on the thread.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let handle = self.handle()?;
        // Dropping the future aborts the handshake; a detached task would continue.
        let mut task = JoinSet::new();
        task.spawn_on(work, handle);
        let done = task.join_next().await.expect("there is one");
        done.map_err(io::Error::other)
    }

    /// The thread's runtime.
    pub(super) fn handle(&self) -> io::Result<&Handle> {
        let (handle, _) = match self.0.get() {
            Some(running) => running,
            None => {
                let started = start()?;
                // If two callers race, the loser's sender is dropped, which stops its thread.
                self.0.get_or_init(|| started)
            }
        };
        Ok(handle)
    }
}

fn start() -> io::Result<(Handle, oneshot::Sender<()>)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(4)
        .build()?;
    let handle = runtime.handle().clone();
    let (end, ended) = oneshot::channel::<()>();
    let name = "tls-handshakes".to_owned();
    std::thread::Builder::new().name(name).spawn(move || {
        // An error means that the sender was dropped, which ends this thread.
        let _ = runtime.block_on(ended);
        runtime.shutdown_background();
    })?;
    Ok((handle, end))
}

/// Detects TLS by the first byte. A silent connection counts as HTTP, which has its own timeout.
pub(crate) async fn detect_scheme(stream: &TcpStream) -> Scheme {
    let mut first = [0];
    let peeked = tokio::time::timeout(TIMEOUT, stream.peek(&mut first)).await;
    match peeked {
        Ok(Ok(1)) if first[0] == TLS_HANDSHAKE => Scheme::Https,
        _ => Scheme::Http,
    }
}

/// The handshakes that a listener accepts.
#[derive(Clone, Copy)]
pub(super) enum Accepts<'a> {
    Certificates(&'a Endpoint),
    /// The join secret, and the certificates of an endpoint if there is one.
    Secret(&'a JoinSecrets, Option<&'a Endpoint>),
}

/// A connection after its handshake, and the socket that it has left.
type Established = (server::TlsStream<Socket>, std::net::TcpStream, Option<ClientCertificate>);

/// Accepts a connection. Runs on the thread for handshakes.
pub(super) async fn accept(
    accepts: Accepts<'_>,
    turn: impl Future<Output = ()>,
    stream: std::net::TcpStream,
    from: SocketAddr,
    role: Role,
) -> Result<Established, HandshakeError> {
    let stream = TcpStream::from_std(stream)?;
    let steps = async {
        let mut first = [0];
        // Peek, so that rustls still gets the whole record.
        match stream.peek(&mut first).await {
            Ok(0) | Err(_) => return Err(HandshakeError::Closed),
            Ok(_) if first[0] != TLS_HANDSHAKE => {
                close_with(stream, HTTP_TO_TLS_PORT).await;
                return Err(HandshakeError::Cleartext);
            }
            Ok(_) => {}
        }
        let endpoint = match accepts {
            Accepts::Certificates(endpoint) => endpoint,
            Accepts::Secret(secrets, endpoint) => {
                return accept_with_secret(secrets, endpoint, stream, from).await;
            }
        };
        // Read the ClientHello before queuing, so that a silent client does not use up a turn.
        let start = LazyConfigAcceptor::new(Acceptor::default(), Socket::new(stream)).await?;
        // Members do not wait behind clients. Connections to the peer port are limited by
        // `limits::max_connections`.
        if role != Role::Peer {
            turn.await;
        }
        let mut stream = start.into_stream(endpoint.server()?).await?;
        let client = check_client(&mut stream, from, role, endpoint).await?;
        let socket = stream.get_mut().0.leave()?;
        Ok((stream, socket, client))
    };
    let in_time = tokio::time::timeout(TIMEOUT, steps).await;
    in_time.unwrap_or(Err(HandshakeError::TimedOut))
}

/// Accepts a peer by the join secret if its hello asks for that, otherwise by `endpoint`.
async fn accept_with_secret(
    secrets: &JoinSecrets,
    endpoint: Option<&Endpoint>,
    stream: TcpStream,
    from: SocketAddr,
) -> Result<Established, HandshakeError> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), Socket::new(stream)).await?;
    // ALPN is in the ClientHello, so we can choose the configuration before responding.
    let is_offered =
        (start.client_hello().alpn().into_iter().flatten()).any(|name| name == PROTOCOL);
    if is_offered {
        let handshake = secrets.handshake();
        let accepting = start.into_stream(handshake.server_config()?);
        let mut stream = accepting.await.map_err(HandshakeError::with_secret)?;
        let socket = stream.get_mut().0.leave()?;
        stream.get_mut().0.proof = Some(secrets.register(&handshake, &socket)?);
        return Ok((stream, socket, None));
    }
    let Some(endpoint) = endpoint else {
        // Send an alert, so that the peer sees a rejection instead of a bare disconnect.
        close_with(start.io, ACCESS_DENIED).await;
        return Err(SecretError::NotPresented.into());
    };
    let mut stream = start.into_stream(endpoint.server()?).await?;
    let client = check_client(&mut stream, from, Role::Peer, endpoint).await?;
    let socket = stream.get_mut().0.leave()?;
    Ok((stream, socket, client))
}

/// Returns the client's certificate. A member's certificate must be valid for its address (TLS-1).
async fn check_client(
    stream: &mut server::TlsStream<Socket>,
    from: SocketAddr,
    role: Role,
    endpoint: &Endpoint,
) -> Result<Option<ClientCertificate>, HandshakeError> {
    let (socket, session) = stream.get_mut();
    let Some(chain @ [cert, ..]) = session.peer_certificates() else {
        // If a certificate were required, rustls would already have failed the handshake.
        return Ok(None);
    };
    if role == Role::Peer && endpoint.checks_address() {
        let subjects = certificate::subjects(cert);
        let checked = address::check(&subjects, from.ip()).await;
        checked.map_err(|error| HandshakeError::Failed(error.to_string()))?;
    }
    socket.chain = endpoint.register(chain)?;
    Ok(Some(ClientCertificate::of(cert)))
}

/// Connects to a member. Runs on the thread for handshakes.
pub(super) async fn connect(
    endpoint: &Endpoint,
    stream: std::net::TcpStream,
    name: ServerName<'static>,
) -> Result<(client::TlsStream<Socket>, std::net::TcpStream), HandshakeError> {
    let stream = TcpStream::from_std(stream)?;
    let steps = async {
        let connector = TlsConnector::from(endpoint.client()?);
        let connected = connector.connect(name, Socket::new(stream)).await;
        let mut stream = connected.map_err(HandshakeError::with_certificates)?;
        if endpoint.verifies_servers() {
            let (socket, session) = stream.get_mut();
            socket.chain = endpoint.register(session.peer_certificates().unwrap_or_default())?;
        }
        let socket = stream.get_mut().0.leave()?;
        Ok((stream, socket))
    };
    let in_time = tokio::time::timeout(TIMEOUT, steps).await;
    in_time.unwrap_or(Err(HandshakeError::TimedOut))
}

/// Connects to a member by the join secret. Runs on the thread for handshakes.
pub(super) async fn connect_with_secret(
    secrets: &JoinSecrets,
    stream: std::net::TcpStream,
) -> Result<(client::TlsStream<Socket>, std::net::TcpStream), HandshakeError> {
    let stream = TcpStream::from_std(stream)?;
    let handshake = secrets.handshake();
    // rustls requires a name, but this one is neither sent nor checked.
    let name = ServerName::from(std::net::IpAddr::from(Ipv4Addr::UNSPECIFIED));
    let connector = TlsConnector::from(handshake.client_config()?);
    let connecting = tokio::time::timeout(TIMEOUT, connector.connect(name, Socket::new(stream)));
    let connected = connecting.await.map_err(|_| HandshakeError::TimedOut)?;
    let mut stream = connected.map_err(HandshakeError::with_secret)?;
    let socket = stream.get_mut().0.leave()?;
    stream.get_mut().0.proof = Some(secrets.register(&handshake, &socket)?);
    Ok((stream, socket))
}
