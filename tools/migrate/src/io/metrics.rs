//! Serves the metrics of `--verify`.

use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch::Receiver;
use tokio::time::{sleep, timeout};

const MAX_CONNECTIONS: usize = 16;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Serves the latest text of `metrics` until the runtime ends.
pub(super) async fn listen(address: SocketAddr, metrics: Receiver<String>) -> Result<(), String> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| format!("--listen-metrics {address}: {error}"))?;
    let connections = stream::poll_fn(move |context| listener.poll_accept(context).map(Some));
    let serve = move |accepted| respond(accepted, metrics.clone());
    tokio::spawn(connections.for_each_concurrent(MAX_CONNECTIONS, serve));
    Ok(())
}

async fn respond(accepted: std::io::Result<(TcpStream, SocketAddr)>, metrics: Receiver<String>) {
    let Ok((socket, _)) = accepted else {
        return sleep(ACCEPT_RETRY_PAUSE).await;
    };
    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let mut response = Response::new(String::new());
        if request.uri().path() == "/metrics" {
            let format = HeaderValue::from_static("text/plain; version=0.0.4");
            response.headers_mut().insert(CONTENT_TYPE, format);
            response.body_mut().push_str(&metrics.borrow());
        } else {
            *response.status_mut() = StatusCode::NOT_FOUND;
        }
        ready(Ok::<_, !>(response))
    });
    let mut builder = quorate_net::http1_builder();
    builder.keep_alive(false);
    let connection = builder.serve_connection(TokioIo::new(socket), service);
    // A failed scrape is the scraper's to report.
    let _ = timeout(CONNECTION_TIMEOUT, connection).await;
}
