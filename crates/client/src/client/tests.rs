//! Which requests are retried when a server fails once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::{Args as _, Command, FromArgMatches as _};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use quorate_proto::etcdserverpb::kv_server::{Kv, KvServer};
use quorate_proto::etcdserverpb::*;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status, async_trait};

use super::*;

/// Fails the first request with this status and executes the others.
#[derive(Clone)]
struct FailsOnce {
    with: Status,
    requests: Arc<AtomicUsize>,
}

impl FailsOnce {
    fn respond<T: Default>(&self) -> Result<Response<T>, Status> {
        match self.requests.fetch_add(1, Ordering::Relaxed) {
            0 => Err(self.with.clone()),
            _ => Ok(Response::new(T::default())),
        }
    }
}

#[async_trait]
impl Kv for FailsOnce {
    type RangeStreamStream = tokio_stream::Empty<Result<RangeStreamResponse, Status>>;

    async fn range(&self, _: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        self.respond()
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.respond()
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.respond()
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.respond()
    }

    async fn compact(
        &self,
        _: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        self.respond()
    }

    async fn range_stream(
        &self,
        _: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("not here"))
    }
}

/// Returns how many requests a server that fails once with `status` receives for a read and for a
/// write, and the write's result.
fn count_requests(status: Status) -> (usize, usize, Result<(), String>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        let read = serve(&status).await;
        read.0.read(RangeRequest::default()).await.unwrap();
        let write = serve(&status).await;
        let written = write.0.write(PutRequest::default()).await;
        let written = written.map(drop).map_err(|failure| failure.text);
        (
            read.1.load(Ordering::Relaxed),
            write.1.load(Ordering::Relaxed),
            written,
        )
    })
}

async fn serve(with: &Status) -> (Client, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(AtomicUsize::new(0));
    let fails = FailsOnce {
        with: with.clone(),
        requests: requests.clone(),
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = TowerToHyperService::new(KvServer::new(fails.clone()));
            tokio::spawn(async move {
                let builder = Builder::new(TokioExecutor::new()).http2_only();
                builder
                    .serve_connection(TokioIo::new(stream), service)
                    .await
            });
        }
    });
    (client(vec![address], Duration::from_secs(60)), requests)
}

fn client(endpoints: Vec<String>, dial_timeout: Duration) -> Client {
    let matches = Settings::augment_args(Command::new("test")).get_matches_from(["test"]);
    let limit = Duration::from_secs(60);
    let client = Client::new(Settings {
        endpoints,
        dial_timeout,
        command_timeout: limit,
        keepalive_time: limit,
        keepalive_timeout: limit,
        ..Settings::from_arg_matches(&matches).unwrap()
    });
    client.unwrap()
}

#[test]
fn a_write_that_may_have_been_executed_is_not_retried() {
    let (reads, writes, written) =
        count_requests(Status::unavailable("etcdserver: request timed out"));
    assert_eq!((reads, writes), (2, 1), "CLIENT-1");
    assert!(written.unwrap_err().contains("may have been executed"));
}

#[test]
fn a_write_that_was_not_executed_is_retried() {
    let (reads, writes, written) = count_requests(Status::unavailable("etcdserver: no leader"));
    assert_eq!((reads, writes, written), (2, 2, Ok(())));
}

/// The kernel accepts connections for a suspended process.
#[test]
fn an_endpoint_that_does_not_respond_is_skipped() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(async {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = silent.local_addr().unwrap().to_string();
        let (healthy, _) = serve(&Status::unavailable("etcdserver: no leader")).await;
        let endpoints = vec![silent, healthy.settings.endpoints[0].clone()];
        let client = client(endpoints, Duration::from_millis(100));
        client.write(PutRequest::default()).await.unwrap();
    });
}

#[test]
fn an_endpoint_may_be_a_unix_socket() {
    for (endpoint, path, name) in [
        ("unix:///run/q.sock", "/run/q.sock", "q.sock"),
        ("unix:/run/q.sock", "/run/q.sock", "q.sock"),
        ("unixs://localhost:m1", "localhost:m1", "localhost"),
    ] {
        let url = parse(endpoint, false).expect("a socket");
        assert_eq!(
            (&url.authority()[..], url.server_name()),
            ("localhost", name)
        );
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
        let endpoints = vec![" ".to_owned(), written.to_owned()];
        let client = client(endpoints, Duration::from_secs(1));
        let [endpoint] = &client.settings.endpoints[..] else {
            panic!("an empty endpoint is ignored");
        };
        let url = parse(endpoint, false).expect("an endpoint");
        let found = (&url.authority()[..], url.scheme.is_secure());
        assert_eq!(found, (address, is_secure));
        assert!(
            written.contains(endpoint.as_str()),
            "as {written:?} is written"
        );
    }
}

/// Otherwise each command would use 50 ms more CPU: see .cargo/config.toml.
#[test]
fn random_numbers_are_not_seeded_from_the_cpus_timing() {
    let program = std::fs::read(std::env::current_exe().unwrap()).unwrap();
    // In upper case, because the search would otherwise find this string itself.
    let seeding = b"JENT_ENTROPY_INIT".to_ascii_lowercase();
    assert!(!program.windows(seeding.len()).any(|bytes| bytes == seeding));
}

#[test]
fn a_server_that_requires_tls_is_recognised() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let error = runtime.unwrap().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let response = b"HTTP/1.0 400 Bad Request\r\n\r\n";
            stream.write_all(response).await.unwrap();
            // Closing the connection could discard the response.
            std::future::pending::<()>().await;
        });
        let client = client(vec![address.clone()], Duration::from_secs(60));
        client.connect(&address).await.unwrap_err().to_string()
    });
    assert!(error.contains("--cacert"), "{error}");
}

#[test]
fn tls_errors_name_the_missing_flag() {
    let unknown = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
    let text = explain(io::Error::new(io::ErrorKind::InvalidData, unknown)).to_string();
    assert!(text.contains("set --cacert"), "{text}");
    let text = tls_failure(TlsError::NoAuthorities).text;
    assert!(text.contains("set --cacert"), "{text}");
    let other = explain(io::ErrorKind::ConnectionRefused.into());
    assert_eq!(other.kind(), io::ErrorKind::ConnectionRefused);
}
