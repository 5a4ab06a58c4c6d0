//! Connects to another member and exchanges hellos.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_member::Advice;
use quorate_member::handshake::{Dial, Hello, PROTOCOL, PeerRefusal};
use quorate_member::join::ServerStatus;

use super::hello;
use super::peers::Peers;
use crate::data_dir::advise;
use crate::inbox::Connected;
use crate::reader::Reader;
use quorate_net::tls::{Tls, peer_refusal};
use quorate_net::{Url, dns};
use quorate_proto::Reason;
use quorate_proto::inspect::{DialFailure, LastWrite};

/// Timeout for connecting to a peer, from the end of the DNS lookup to its hello.
pub(super) const CONNECT_TIMEOUT: Duration =
    Duration::from_millis(quorate_driver::CONNECT_TIMEOUT_MS);
/// Election timeouts that a member waits for a leader before it reports that it has none. The
/// caller may have been the leader until a moment ago.
const LEADER_WAIT_ELECTIONS: u32 = 4;
/// Longest error text that is read from a peer, in bytes.
const MAX_TEXT: usize = 4 << 10;
/// Timeout of [`exchange_status`], with the DNS lookup. An applicant waits for it.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_STATUS_BYTES: usize = 64 << 10;

/// Why a member cannot be reached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("the peer URL is unknown")]
    NoAddress,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("no response within {} s", CONNECT_TIMEOUT.as_secs())]
    TimedOut,
    #[error("{}", describe_http_error(.0))]
    Http(#[from] hyper::Error),
    #[error(
        "the peer is not a Quorate member; etcd and Quorate cannot be members of the same cluster"
    )]
    NotQuorate,
    /// It refused the connection, with this reason.
    #[error("the peer rejected the connection: {text}")]
    Refused { status: u16, text: String },
    /// It is not the expected member.
    #[error("{0}")]
    WrongMember(PeerRefusal),
    /// One of the two has refused the other as a member of another cluster.
    #[error("{0}. {1}")]
    OtherCluster(Box<Self>, String),
}

impl LinkError {
    /// The error of a dial of `url` for operators. Unlike the log, it repeats nothing that the peer
    /// has sent, because clients see it without a login.
    pub(super) fn failure(&self, url: &str) -> DialFailure {
        let io_error = match self {
            Self::Io(error) => Some(error),
            Self::Http(error) => std::iter::successors(error.source(), |&error| error.source())
                .find_map(|error| error.downcast_ref()),
            _ => None,
        };
        if let Some(cause) = io_error.and_then(peer_refusal) {
            return DialFailure { cause, is_alive: true, is_host_reachable: true };
        }
        let closed = "it closes the connection: see its log";
        let (is_alive, cause) = match self {
            Self::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                (false, "nothing listens at its peer URL")
            }
            // A proxy does that, too, if the member behind it is down. But it cannot finish TLS.
            Self::Io(error) if error.kind() == io::ErrorKind::InvalidData => (false, closed),
            Self::Http(_) => (url.starts_with("https:"), closed),
            Self::NoAddress | Self::Io(_) => {
                (false, "its address does not resolve or has no route: check DNS and its peer URL")
            }
            Self::TimedOut => (false, "connections time out: check its host and the network"),
            Self::OtherCluster(..) => (true, "it belongs to another cluster"),
            Self::Refused { status: 412, .. }
            | Self::WrongMember(PeerRefusal::WrongMember { .. }) => {
                (false, "another member responds at its address: check its peer URL")
            }
            Self::Refused { status: 500.., .. } => {
                (false, "the server at its address is not a member: its log and /readyz say why")
            }
            Self::NotQuorate => {
                (false, "another program responds at its address: check its peer URL")
            }
            Self::Refused { .. } | Self::WrongMember(_) => {
                (true, "it and the queried member refuse each other: see their logs")
            }
        };
        let is_host_reachable = match self {
            Self::Io(error) => error.kind() == io::ErrorKind::ConnectionRefused,
            Self::NoAddress | Self::TimedOut | Self::Http(_) => false,
            Self::NotQuorate
            | Self::Refused { .. }
            | Self::WrongMember(_)
            | Self::OtherCluster(..) => true,
        };
        DialFailure { cause: cause.to_owned(), is_alive, is_host_reachable }
    }
}

fn describe_http_error(error: &hyper::Error) -> String {
    if error.is_parse() {
        return format!("the response is not from a Quorate member: {error}");
    }
    // hyper's own text omits the system's error.
    match error.source() {
        Some(cause) => format!("connection lost: {error}: {cause}"),
        None => format!("connection lost: {error}"),
    }
}

/// The other members run etcd.
#[derive(Debug, thiserror::Error)]
#[error(
    "the member at {url} is running etcd; etcd and Quorate cannot be members of the same cluster. \
     To migrate, stop all members and copy one member's data directory to every machine. Import \
     each copy (on this machine: `quorate util import ETCD-DATA-DIR --data-dir=NEW{flags}`), then \
     start Quorate everywhere with --data-dir=NEW"
)]
pub struct EtcdMember {
    /// The peer URL of one of them.
    pub url: String,
    /// Flags for `quorate util import`, each after a space.
    pub flags: String,
}

/// Whether the member at `url` runs etcd, determined by a path that only etcd serves.
pub async fn is_etcd(tls: &Arc<Tls>, url: &str, timeout: Duration) -> bool {
    let Ok(url) = resolve(url).await else {
        return false;
    };
    let probe = async {
        let request = Request::get("/raft/probing").header(HOST, url.authority());
        let request = request.body(Empty::new()).map_err(invalid)?;
        let mut sender = open(tls, &url).await?;
        let response = sender.send_request(request).await?;
        let is_ok = response.status() == StatusCode::OK;
        let body = Limited::new(response.into_body(), MAX_TEXT).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        Ok::<_, LinkError>(is_ok && body.starts_with(br#"{"OK":true"#))
    };
    matches!(tokio::time::timeout(timeout, probe).await, Ok(Ok(true)))
}

/// Asks the member at `url` whether its cluster has a leader.
///
/// # Errors
/// If no member responds there.
pub(super) async fn has_leader(
    tls: &Arc<Tls>,
    url: &str,
    election_timeout: Duration,
) -> Result<bool, LinkError> {
    let url = resolve(url).await?;
    let probe = async {
        let request = Request::get(hello::LEADER).header(HOST, url.authority());
        let request = request.body(Empty::new()).map_err(invalid)?;
        match open(tls, &url).await?.send_request(request).await?.status() {
            StatusCode::NO_CONTENT => Ok(true),
            StatusCode::SERVICE_UNAVAILABLE => Ok(false),
            status => Err(LinkError::Refused { status: status.as_u16(), text: status.to_string() }),
        }
    };
    // Add the time for which the peer waits in `confirm_leader`.
    let timeout = CONNECT_TIMEOUT + LEADER_WAIT_ELECTIONS * election_timeout;
    let result = tokio::time::timeout(timeout, probe).await;
    result.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
}

/// Returns the status of the server at `url`; `None` if no server with the join secret responds.
pub(crate) async fn exchange_status(
    tls: &Arc<Tls>,
    url: &str,
    ours: &ServerStatus,
) -> Option<ServerStatus> {
    let exchange = async {
        let url = resolve(url).await.ok()?;
        let request = Request::post(hello::STATUS).header(HOST, url.authority());
        let request = request.body(Full::new(Bytes::from(ours.encode()))).ok()?;
        let stream = tls.connect_with_secret(&url).await.ok()?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await.ok()?;
        if response.status() != StatusCode::OK {
            return None;
        }
        let body = Limited::new(response.into_body(), MAX_STATUS_BYTES).collect().await.ok()?;
        ServerStatus::decode(body.to_bytes()).ok()
    };
    tokio::time::timeout(STATUS_TIMEOUT, exchange).await.ok()?
}

/// Returns the response status for [`hello::LEADER`]. A linearizable read decides, because the
/// leader that a member remembers may have lost its quorum.
pub async fn confirm_leader(reader: &Reader) -> StatusCode {
    let timeout = LEADER_WAIT_ELECTIONS * reader.base.process.config().election_timeout;
    match tokio::time::timeout(timeout, reader.wait_for_read_index()).await {
        Ok(Ok(())) => StatusCode::NO_CONTENT,
        Ok(Err(_)) | Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Connects to the peer at `url` for the stream at `path`. Also returns the peer's hello.
pub(super) async fn connect(
    peers: &Peers,
    dial: &Dial,
    url: &str,
    path: &'static str,
) -> Result<(Connected, Hello), LinkError> {
    let url = resolve(url).await?;
    let connecting = exchange_hellos(peers, dial, &url, path);
    tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or(Err(LinkError::TimedOut))
}

/// Parses a URL and looks up its host, which may take longer than the timeout for connecting.
async fn resolve(url: &str) -> io::Result<Url> {
    let url = Url::parse(url).map_err(invalid)?;
    dns::prefetch(&url).await?;
    Ok(url)
}

fn invalid(error: impl Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

async fn open(tls: &Arc<Tls>, url: &Url) -> Result<http1::SendRequest<Empty<Bytes>>, LinkError> {
    let stream = tls.connect(url).await?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // hyper does no I/O unless the connection future is polled.
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

fn hello_request(
    url: &Url,
    path: &'static str,
    ours: &Hello,
    last_write: &LastWrite,
) -> io::Result<Request<Empty<Bytes>>> {
    let request = Request::get(path).header(HOST, url.authority());
    let request = request.header(CONNECTION, "upgrade").header(UPGRADE, PROTOCOL);
    let mut request = request.body(Empty::new()).map_err(invalid)?;
    hello::write(ours, request.headers_mut());
    hello::write_last_write(request.headers_mut(), last_write);
    Ok(request)
}

/// Tells the member at `url`, which has another timeline, that a stopped one has `ours`. That
/// member only reports it, for some seconds.
pub async fn report_stop(tls: &Arc<Tls>, url: &str, ours: &LastWrite) {
    let hello = Hello { cluster: ours.cluster_id, member: ours.member_id, ..Hello::default() };
    let report = async {
        let url = resolve(url).await?;
        let request = hello_request(&url, hello::LINK, &hello, ours)?;
        Ok::<_, LinkError>(open(tls, &url).await?.send_request(request).await?)
    };
    // The response is always a refusal.
    let _ = tokio::time::timeout(CONNECT_TIMEOUT, report).await;
}

async fn exchange_hellos(
    peers: &Peers,
    dial: &Dial,
    url: &Url,
    path: &'static str,
) -> Result<(Connected, Hello), LinkError> {
    let admission = &peers.admission;
    let mut sender = open(peers.tls(), url).await?;
    let mut request = hello_request(url, path, &dial.hello, &peers.inspector.last_write().await)?;
    hello::write_urls(request.headers_mut(), &admission.peer_urls().await);
    let mut response = sender.send_request(request).await?;
    if let Some(theirs) = hello::read_rescue_proof(response.headers()) {
        let check = admission.decide(|handshake, view| handshake.check_rescue(view, dial, &theirs));
        check.await.into_iter().for_each(|fence| admission.retire(fence));
    }
    let last_write = hello::read_last_write(response.headers(), dial.hello.recipient);
    let other_cluster = |error| {
        if dial.hello.hint.is_none() {
            peers.inspector.contacts.lock().note_other(Instant::now(), last_write);
        }
        let advice = advise(Advice::Rescue, &admission.base.process.config().data_dir);
        LinkError::OtherCluster(Box::new(error), advice)
    };
    // Members serve this path, so some other server has answered.
    if response.status() == StatusCode::NOT_FOUND {
        return Err(LinkError::NotQuorate);
    }
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let status = response.status().as_u16();
        let body = Limited::new(response.body_mut(), MAX_TEXT).collect().await;
        let text = body.map(|body| body.to_bytes()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).trim().to_owned();
        let text = match status {
            // Envoy's response to an unknown upgrade. No member refuses an upgrade with it.
            403 => format!("{status}: {text} (a proxy must allow `Upgrade: {PROTOCOL}`)"),
            _ => format!("{status}: {text}"),
        };
        let error = LinkError::Refused { status, text };
        if Reason::of_headers(response.headers()) == Some(Reason::OtherCluster) {
            return Err(other_cluster(error));
        }
        return Err(error);
    }
    let theirs =
        hello::read(response.headers()).ok_or(LinkError::WrongMember(PeerRefusal::InvalidHello))?;
    // The check is mutual: this address may now belong to another member or cluster.
    admission
        .decide(|handshake, view| handshake.check_response(view, dial, &theirs))
        .await
        .map_err(|refusal| {
            if refusal.is_other_cluster() {
                other_cluster(LinkError::WrongMember(refusal))
            } else {
                LinkError::WrongMember(refusal)
            }
        })?;
    Ok((TokioIo::new(hyper::upgrade::on(response).await?), theirs))
}
