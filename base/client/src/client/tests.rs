//! Which requests are retried when a server fails once, and what concurrent requests share.

use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use quorate_proto::etcdserverpb::*;
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, yield_now};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::*;
use crate::lock::watch_key;
use crate::{Contender, Events, LockGrant, LockGuard, Session, Txn, Watcher};

/// Fails the first request with this status and executes the others.
#[derive(Clone)]
struct FailsOnce {
    with: Status,
    requests: Arc<AtomicUsize>,
    /// If so, it refuses the requests that require a leader, and does not count them.
    is_cut_off: Arc<AtomicBool>,
}

impl FailsOnce {
    /// Serves logins, and the unary methods of the KV service.
    async fn serve(self, request: hyper::Request<Incoming>) -> hyper::Response<Body> {
        if self.is_cut_off.load(Ordering::Relaxed) && request.headers().contains_key("hasleader") {
            return Status::unavailable("etcdserver: no leader").into_http();
        }
        let is_txn = match request.uri().path() {
            TxnRequest::PATH => true,
            RangeRequest::PATH
            | PutRequest::PATH
            | DeleteRangeRequest::PATH
            | CompactionRequest::PATH
            | AuthenticateRequest::PATH => false,
            _ => return Status::unimplemented("").into_http(),
        };
        let method = service_fn(|_: Request<()>| ready(self.respond(is_txn)));
        Grpc::new(ProstCodec::default()).unary(method, request).await
    }

    /// An empty `TxnResponse` is also the empty response of every other method.
    fn respond(&self, is_txn: bool) -> Result<Response<TxnResponse>, Status> {
        let earlier_requests = self.requests.fetch_add(1, Ordering::Relaxed);
        if earlier_requests == 0 {
            return Err(self.with.clone());
        }
        // The conditions hold only for the first request after the failure.
        let succeeded = is_txn && earlier_requests == 1;
        Ok(Response::new(TxnResponse { succeeded, ..TxnResponse::default() }))
    }
}

/// A server whose first request fails.
struct Server {
    address: String,
    requests: Arc<AtomicUsize>,
    is_cut_off: Arc<AtomicBool>,
    connections: Arc<Mutex<Vec<AbortHandle>>>,
}

impl Server {
    async fn start(with: &Status) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            address: listener.local_addr().unwrap().to_string(),
            requests: Arc::default(),
            is_cut_off: Arc::default(),
            connections: Arc::default(),
        };
        let fails = FailsOnce {
            with: with.clone(),
            requests: server.requests.clone(),
            is_cut_off: server.is_cut_off.clone(),
        };
        let connections = server.connections.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let fails = fails.clone();
                let serve = move |request| fails.clone().serve(request).map(Ok::<_, !>);
                let service = TowerToHyperService::new(service_fn(serve));
                let task = tokio::spawn(async move {
                    let builder = Builder::new(TokioExecutor::new()).http2_only();
                    builder.serve_connection(TokioIo::new(stream), service).await
                });
                connections.lock().unwrap().push(task.abort_handle());
            }
        });
        server
    }

    /// A server whose failure is over.
    async fn healthy() -> Self {
        let server = Self::start(&Status::unknown("")).await;
        server.requests.store(1, Ordering::Relaxed);
        server
    }

    /// A server without a leader.
    async fn cut_off() -> Self {
        let server = Self::healthy().await;
        server.is_cut_off.store(true, Ordering::Relaxed);
        server
    }

    /// The requests that a healthy or cut-off server has accepted.
    fn accepted(&self) -> usize {
        self.requests.load(Ordering::Relaxed) - 1
    }

    fn client(&self) -> Client {
        client(&[&self.address], LONG)
    }

    fn connections(&self) -> usize {
        self.connections.lock().unwrap().len()
    }
}

/// A timeout that no test reaches.
const LONG: Duration = Duration::from_secs(60);

fn client(endpoints: &[&str], dial_timeout: Duration) -> Client {
    let builder = Client::builder(endpoints.iter().copied()).request_timeout(LONG);
    builder.dial_timeout(dial_timeout).build().unwrap()
}

/// The kernel accepts connections for a suspended process.
async fn silent() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Returns how many requests a server that fails once with `status` receives for a read and for a
/// write, and the write's result.
async fn count_requests(status: Status) -> ([usize; 2], Result<i64, Error>) {
    let servers = [Server::start(&status).await, Server::start(&status).await];
    servers[0].client().get("k").await.unwrap();
    let result = servers[1].client().put("k", "v").await;
    (servers.map(|server| server.requests.load(Ordering::Relaxed)), result)
}

#[tokio::test]
async fn a_write_that_may_have_been_executed_is_not_retried() {
    let (requests, result) =
        count_requests(Status::unavailable("etcdserver: request timed out")).await;
    assert_eq!(requests, [2, 1], "CLIENT-1");
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::OutcomeUnknown);
    assert!(error.to_string().contains("may have been executed"));
}

#[tokio::test]
async fn a_write_that_was_not_executed_is_retried() {
    let (requests, result) = count_requests(Status::unavailable("etcdserver: no leader")).await;
    assert_eq!(requests, [2, 2]);
    result.unwrap();
}

#[tokio::test]
async fn an_endpoint_that_does_not_respond_is_skipped() {
    let (_listener, silent) = silent().await;
    let server = Server::start(&Status::unavailable("etcdserver: no leader")).await;
    let client = client(&[&silent, &server.address], Duration::from_millis(100));
    client.put("k", "v").await.unwrap();
}

#[tokio::test]
async fn writes_and_logins_skip_a_member_without_a_leader() {
    for (user, requests) in [("", 1), ("ann", 2)] {
        let servers = [Server::cut_off().await, Server::healthy().await];
        let builder = Client::builder(servers.iter().map(|server| server.address.as_str()));
        let client =
            builder.request_timeout(LONG).dial_timeout(LONG).user(user, "").build().unwrap();
        client.put("k", "v").await.unwrap();
        assert_eq!(servers.map(|server| server.accepted()), [0, requests], "CLIENT-4");
    }
}

#[tokio::test]
async fn a_request_stops_requiring_a_leader_once_all_endpoints_have_refused_it() {
    let servers = [Server::cut_off().await, Server::cut_off().await];
    let client = client(&[&servers[0].address, &servers[1].address], LONG);
    client.get("k").await.unwrap();
    assert_eq!(servers.map(|server| server.accepted()), [1, 0]);
}

#[tokio::test]
async fn a_serializable_read_stays_on_a_member_without_a_leader() {
    let servers = [Server::cut_off().await, Server::healthy().await];
    let client = client(&[&servers[0].address, &servers[1].address], LONG);
    client.read(RangeRequest { serializable: true, ..RangeRequest::default() }).await.unwrap();
    assert_eq!(servers.map(|server| server.accepted()), [1, 0]);
}

/// So a session renews its lease at another member, although an ordinary request hangs.
#[tokio::test]
async fn a_short_timeout_fails_over_while_another_request_hangs() {
    let (listener, silent) = silent().await;
    let server = Server::healthy().await;
    let client = client(&[&silent, &server.address], LONG * 100).with_timeout(Duration::MAX);
    let clone = client.clone();
    let hanging = tokio::spawn(async move { clone.get("k").await });
    let _socket = listener.accept().await.unwrap();

    let impatient = client.with_timeout(Duration::from_millis(1));
    let error = impatient.put("k", "v").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    client.with_timeout(LONG).put("k", "v").await.unwrap();
    assert!(!hanging.is_finished());
}

#[tokio::test]
async fn concurrent_requests_share_one_connection() {
    let server = Server::healthy().await;
    let client = server.client();
    let tasks = (0..100).map(|_| {
        let client = client.clone();
        tokio::spawn(async move { client.put("k", "v").await })
    });
    for result in join_all(tasks).await {
        result.unwrap().unwrap();
    }
    assert_eq!(server.connections(), 1);
}

#[tokio::test]
async fn a_late_failure_does_not_replace_a_newer_connection() {
    let servers = [Server::healthy().await, Server::healthy().await];
    let client = client(&[&servers[0].address, &servers[1].address], LONG);
    client.connect().await.unwrap();
    let old = client.links.current();
    for _ in 0..3 {
        client.links.fail(&old, Status::unavailable("broken"));
        client.put("k", "v").await.unwrap();
    }
    assert_eq!(servers.map(|server| server.connections()), [1, 1], "CLIENT-2");
}

#[tokio::test]
async fn a_write_is_not_sent_on_a_connection_that_was_closed_while_idle() {
    let server = Server::healthy().await;
    let client = server.client();
    client.put("k", "v").await.unwrap();
    server.connections.lock().unwrap()[0].abort();
    let closed = async {
        while !client.links.current().is_closed() {
            yield_now().await;
        }
    };
    timeout(LONG, closed).await.unwrap();
    client.put("k", "v").await.unwrap();
    assert_eq!(server.connections(), 2);
}

#[tokio::test]
async fn the_last_error_remembers_that_an_earlier_attempt_may_have_been_executed() {
    let client = Server::healthy().await.client();
    let timed_out = "etcdserver: request timed out";
    let no_leader = "etcdserver: no leader";
    let refusal = Status::not_found("etcdserver: requested lease not found");
    let overload = Status::resource_exhausted("etcdserver: too many requests");
    for (first, last, kind) in [
        (no_leader, &refusal, ErrorKind::Refused),
        (timed_out, &refusal, ErrorKind::BadResponse),
        (timed_out, &overload, ErrorKind::OutcomeUnknown),
    ] {
        let statuses = Mutex::new(vec![last.clone(), Status::unavailable(first)]);
        let rpc = |_| std::future::ready(Err(statuses.lock().unwrap().pop().unwrap()));
        let error = client.call::<(), _>(rpc, true).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{first}, {last}");
        assert_eq!(error.reason(), Error::from(last.clone()).reason());
        assert_eq!(error.to_string(), last.message());
    }
}

/// The server has no watch service.
#[tokio::test]
async fn a_holder_polls_its_key_if_the_watch_is_refused() {
    let server = Server::healthy().await;
    let grant = LockGrant { key: "l/1".into(), revision: 2 };
    let is_deleted = tokio::sync::watch::Sender::new(false);
    watch_key(server.client(), grant, is_deleted.clone()).await;
    assert!(*is_deleted.borrow());
    assert_eq!(server.requests.load(Ordering::Relaxed), 3);
}

/// The compiler checks this test.
#[test]
fn all_types_and_futures_can_be_sent_to_other_threads() {
    fn shared<T: Send + Sync + 'static>() {}
    fn sent(_: impl Future + Send) {}
    shared::<(Client, Error, Settings, Session, LockGuard, Events, Watcher)>();
    let _ = |client: Client, txn: Txn| {
        sent(client.connect());
        sent(client.get("k"));
        sent(client.get_prefix("k"));
        sent(client.put("k", "v"));
        sent(client.delete("k"));
        sent(client.txn(&txn));
        sent(client.watch("k", 0).next());
        sent(client.http_get("/"));
        sent(client.session(LONG));
        sent(client.lock("k", LONG));
    };
    let _ = |session: Session, contender: Contender, lock: LockGuard| {
        sent(session.put("k", "v"));
        sent(session.acquire(contender));
        sent(session.expired());
        sent(session.close());
        sent(lock.lost());
        sent(lock.release());
    };
}

/// Otherwise each command would use 50 ms more CPU: see .cargo/config.toml.
#[test]
fn random_numbers_are_not_seeded_from_the_cpus_timing() {
    let program = std::fs::read(std::env::current_exe().unwrap()).unwrap();
    // In upper case, because the search would otherwise find this string itself.
    let seeding = b"JENT_ENTROPY_INIT".to_ascii_lowercase();
    assert!(!program.windows(seeding.len()).any(|bytes| bytes == seeding));
}
