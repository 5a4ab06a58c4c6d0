//! A member in this process with a metrics port, and a plain HTTP client.

use std::net::SocketAddr;

use quorate::config::Config;
use quorate::serve::{self, ServeError};
use quorate_node::Node;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};

use super::text::Scrape;
use crate::ports::{free_port, listen};

/// Maximum attempts when waiting for something.
const MAX_ATTEMPTS: usize = 2_000;

pub(crate) struct Member {
    pub(crate) node: Node,
    client: SocketAddr,
    pub(crate) metrics: SocketAddr,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<Result<(), ServeError>>,
    _directory: tempfile::TempDir,
}

pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

/// Runs a test on the same kind of runtime as the server.
pub(crate) fn block_on<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(test)
}

impl Member {
    /// Starts a member and waits until it serves.
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    pub(crate) async fn start_with(set: impl FnOnce(&mut Config)) -> Self {
        let [client, peer, metrics] = [(); 3].map(|()| listen(free_port()));
        let (client_address, metrics_address) = (client.address, metrics.address);
        let directory = tempfile::tempdir().expect("a directory");
        let mut config = Config {
            listen_client_urls: vec![client],
            listen_peer_urls: vec![peer],
            listen_metrics_urls: vec![metrics],
            client_threads: crate::ports::CLIENT_THREADS,
            ..Config::default()
        };
        config.member.data_dir = directory.path().join("member");
        config.member.advertise_client_urls = vec![config.listen_client_urls[0].url.clone()];
        set(&mut config);
        let (stop, stopped) = oneshot::channel();
        let (ready, started) = oneshot::channel();
        let serving = tokio::spawn(async move {
            let stopped = async { drop(stopped.await) };
            serve::run(&config, stopped, |node| drop(ready.send(node.clone()))).await
        });
        let Ok(node) = started.await else {
            panic!("the member did not start: {:?}", serving.await);
        };
        Self {
            node,
            client: client_address,
            metrics: metrics_address,
            stop,
            serving,
            _directory: directory,
        }
    }

    pub(crate) async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.client)).expect("a URL");
        endpoint.connect().await.expect("the member listens")
    }

    /// Sends `METHOD TARGET` to the client port.
    pub(crate) async fn ask(&self, request: &str) -> HttpResponse {
        ask(self.client, request, "", "").await
    }

    pub(crate) async fn send(&self, request: &str, body: &str) -> HttpResponse {
        ask(self.client, request, "", body).await
    }

    /// Sends as a user, with base64 credentials for HTTP Basic.
    pub(crate) async fn send_as(&self, basic: &str, request: &str, body: &str) -> HttpResponse {
        let header = format!("Authorization: Basic {basic}\r\n");
        ask(self.client, request, &header, body).await
    }

    /// Sends a JSON body.
    pub(crate) async fn send_json(&self, request: &str, body: &str) -> HttpResponse {
        ask(
            self.client,
            request,
            "Content-Type: application/json\r\n",
            body,
        )
        .await
    }

    /// Gets `target` from the metrics port.
    pub(crate) async fn ask_metrics(&self, target: &str) -> HttpResponse {
        ask(self.metrics, &format!("GET {target}"), "", "").await
    }

    /// Reads `/metrics`.
    pub(crate) async fn scrape(&self) -> Scrape {
        let answer = self.ask_metrics("/metrics").await;
        assert_eq!(answer.status, 200);
        let kind = Some("text/plain; version=0.0.4; charset=utf-8");
        assert_eq!(answer.header("content-type"), kind);
        Scrape::parse(&answer.body)
    }

    /// Reads `/metrics` until `shows` is true.
    pub(crate) async fn scrape_until(&self, shows: impl Fn(&Scrape) -> bool) -> Scrape {
        for _ in 0..MAX_ATTEMPTS {
            let scrape = self.scrape().await;
            if shows(&scrape) {
                return scrape;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        panic!("the awaited metrics did not appear");
    }

    /// Waits until the member fails, and returns the reason.
    pub(crate) async fn ended(self) -> String {
        let ended = self.serving.await.expect("no panic");
        ended.expect_err("it gives a reason").to_string()
    }

    pub(crate) async fn stop(self) {
        let panics = self.node.metrics().network.panics.get();
        assert_eq!(panics, 0, "a handler panicked");
        self.stop.send(()).expect("it runs");
        let ended = self.serving.await.expect("no panic");
        ended.expect("it stops cleanly");
    }
}

impl HttpResponse {
    /// A header, by its lower-case name.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        let found = fields.find(|(field, _)| field.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value)
    }
}

async fn ask(address: SocketAddr, request: &str, headers: &str, body: &str) -> HttpResponse {
    let (method, target) = request.split_once(' ').expect("METHOD TARGET");
    let len = body.len();
    let text = format!(
        "{method} {target} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\
         Content-Length: {len}\r\n\r\n{body}"
    );
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    stream.write_all(text.as_bytes()).await.expect("it reads");
    let mut received = Vec::new();
    stream.read_to_end(&mut received).await.expect("it answers");
    let received = String::from_utf8(received).expect("text");
    let (head, body) = received.split_once("\r\n\r\n").expect("an answer");
    let status = head.split(' ').nth(1).and_then(|word| word.parse().ok());
    assert!(
        !head.to_ascii_lowercase().contains("transfer-encoding"),
        "{head}"
    );
    HttpResponse {
        status: status.expect("a status"),
        head: head.to_owned(),
        body: body.to_owned(),
    }
}
