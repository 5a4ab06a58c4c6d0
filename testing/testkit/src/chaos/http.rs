//! The HTTP client of the v2 clients and watchers: persistent connections, with streamed bodies.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use http_body_util::{BodyDataStream, BodyExt as _};
use hyper::body::Incoming;
use hyper::{Request, Response, header};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, Lines};
use tokio_stream::StreamExt as _;
use tokio_util::io::StreamReader;

use crate::http::HttpResponse;

/// Timeout of a request.
const LIMIT: Duration = Duration::from_secs(30);

/// A client of one server on this machine.
pub(super) struct Http {
    port: u16,
    client: Client<HttpConnector, String>,
}

impl Http {
    pub(super) fn new(port: u16) -> Self {
        let client = Client::builder(TokioExecutor::new()).build_http();
        Self { port, client }
    }

    /// Sends a request, and reads the whole response. `form` is the encoded body.
    pub(super) async fn request(
        &self,
        method: &str,
        path: &str,
        form: &str,
    ) -> Result<HttpResponse> {
        let exchange = async {
            let (head, body) = self.send(method, path, form).await?.into_parts();
            let index = head.headers.get("x-etcd-index");
            let index = index.map_or(Ok("0"), |index| index.to_str())?.parse()?;
            let body = body.collect().await?.to_bytes().to_vec();
            Ok(HttpResponse {
                status: head.status.as_u16(),
                // The histories need only the index.
                head: String::new(),
                index,
                body: String::from_utf8(body).context("a response that is not UTF-8")?,
            })
        };
        tokio::time::timeout(LIMIT, exchange).await?
    }

    /// Sends a request with an endless response, and returns its lines.
    pub(super) async fn stream(&self, path: &str) -> Result<Lines<impl AsyncBufRead + Unpin>> {
        let response = self.send("GET", path, "").await?;
        if response.headers().contains_key(header::CONTENT_LENGTH) {
            let status = response.status().as_u16();
            bail!("{path} is not streamed: HTTP {status}");
        }
        let pieces = BodyDataStream::new(response.into_body());
        let pieces = pieces.map(|piece| piece.map_err(std::io::Error::other));
        Ok(StreamReader::new(pieces).lines())
    }

    async fn send(&self, method: &str, path: &str, form: &str) -> Result<Response<Incoming>> {
        let request = Request::builder()
            .method(method)
            .uri(format!("http://127.0.0.1:{}{path}", self.port))
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.to_owned())?;
        Ok(self.client.request(request).await?)
    }
}
