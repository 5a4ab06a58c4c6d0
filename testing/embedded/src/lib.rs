//! A member in this process, with a new directory and reserved ports on loopback.
//!
//! Tests are threads of one process, so they must not measure or change the process as a whole.
//! The tests in `tools/quorate/tests/process` can.

mod panic_check;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use axum_core::body::Body;
use http::{Request, Response};
use quorate_api::{Router, grpc};
use quorate_daemon::config::Config;
use quorate_daemon::serve::{self, ServeError};
use quorate_net::Handler as _;
use quorate_net::limits::Role;
use quorate_net::memory::CallMemory;
use quorate_net::{ListenUrl, Url};
use quorate_node::{Node, Running};
use quorate_testkit::Port;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};

use crate::panic_check::PanicCheck;

/// As on a small disk. With the default, each start of a member would write 128 MiB of zeros.
pub const SEGMENT_BYTES: u32 = 4 << 20;

/// Runs a test on the same kind of runtime as the server.
pub fn block_on<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(test)
}

/// A URL on loopback whose port is reserved until this is dropped.
pub struct ReservedUrl {
    /// The URL.
    pub url: Url,
    /// The address of its port.
    pub address: SocketAddr,
    _port: Port,
}

impl ReservedUrl {
    /// Reserves a port.
    #[expect(clippy::new_without_default, reason = "it has a side effect")]
    pub fn new() -> Self {
        let port = Port::reserve();
        Self {
            url: Url::parse(&port.url()).expect("a URL"),
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, port.number)),
            _port: port,
        }
    }

    /// The URL as a setting.
    pub fn to_listen_url(&self) -> ListenUrl {
        ListenUrl { url: self.url.clone(), address: self.address }
    }
}

/// A running member. Dropping it fails the test if the server has panicked.
pub struct Member {
    /// Its node, to which a test can propose directly.
    pub node: Node,
    /// The client URL.
    pub url: String,
    /// The port for clients.
    pub client: ReservedUrl,
    /// The port for other members.
    pub peer: ReservedUrl,
    /// The port for metrics.
    pub metrics: ReservedUrl,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<Result<(), ServeError>>,
    _panic_check: PanicCheck,
    directory: TempDir,
}

impl Member {
    /// Starts a member and waits until it serves.
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    /// The same, with a data directory that may exist, and is not deleted.
    pub async fn start_on(directory: PathBuf) -> Self {
        Self::start_with(|config| config.member.data_dir = directory).await
    }

    /// The same, with other settings.
    pub fn start_with(configure: impl FnOnce(&mut Config)) -> impl Future<Output = Self> {
        let urls = [(); 3].map(|()| ReservedUrl::new());
        let [client, peer, metrics] = &urls;
        let directory = TempDir::new().expect("a directory");
        let mut config = Config {
            listen_client_urls: vec![client.to_listen_url()],
            listen_peer_urls: vec![peer.to_listen_url()],
            listen_metrics_urls: vec![metrics.to_listen_url()],
            // Also on small machines: only with threads can a request overtake the driver.
            client_threads: 2,
            ..Config::default()
        };
        config.member.data_dir = directory.path().join("member");
        config.member.max_segment_bytes = SEGMENT_BYTES;
        config.member.advertise_client_urls = vec![client.url.clone()];
        configure(&mut config);
        Self::serve(config, urls, directory)
    }

    async fn serve(config: Config, urls: [ReservedUrl; 3], directory: TempDir) -> Self {
        // As in the program. All members and their clients share the limit, which may be 256.
        quorate_net::limits::raise_max_open_files();
        let panic_check = PanicCheck::start();
        let (stop, stopped) = oneshot::channel();
        let (ready, started) = oneshot::channel();
        let serving = tokio::spawn(async move {
            let stopped = async { drop(stopped.await) };
            serve::run(&config, stopped, |node| drop(ready.send(node.clone()))).await
        });
        let Ok(node) = started.await else {
            panic!("the member did not start: {:?}", serving.await);
        };
        let [client, peer, metrics] = urls;
        Self {
            node,
            url: client.url.to_string(),
            client,
            peer,
            metrics,
            stop,
            serving,
            _panic_check: panic_check,
            directory,
        }
    }

    /// Connects a gRPC client.
    pub async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.url.clone()).expect("a URL");
        endpoint.connect().await.expect("the member listens")
    }

    /// Waits until the member fails, and returns the reason.
    pub async fn ended(self) -> String {
        let result = self.serving.await.expect("no panic");
        result.expect_err("it gives a reason").to_string()
    }

    /// Stops the member, and asserts that it stops cleanly.
    pub async fn stop(self) {
        let panics = self.node.metrics().network.panics.get();
        assert_eq!(panics, 0, "a handler panicked");
        self.stop.send(()).expect("it runs");
        let result = self.serving.await.expect("no panic");
        result.expect("it stops cleanly");
        self.directory.close().expect("its directory");
    }
}

/// Runs `test` after the first step of a start, when there are no listeners and may be no leader.
pub async fn with_node<T>(config: &Config, test: impl AsyncFnOnce(&Running) -> T) -> T {
    let _panic_check = PanicCheck::start();
    let running = serve::start(config).await.expect("a member");
    let result = test(&running).await;
    running.stop().await;
    result
}

/// The router of a client port, with the default settings.
pub fn router(node: &Node) -> Router {
    let grpc = grpc::Api::new(node.clone(), Duration::MAX).with_inspect(quorate_inspect::handle);
    let config = quorate_api::Config {
        console_pages: Some(&quorate_inspect::console::Pages),
        survivor: None,
        ..quorate_api::Config::default()
    };
    Router::new(Role::Client, config, grpc)
}

/// Serves an HTTP request without a connection.
pub async fn respond(node: &Node, request: Request<Body>) -> Response<Body> {
    router(node).respond(&CallMemory::for_member(), request).await
}
