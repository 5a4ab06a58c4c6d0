//! HTTP requests with a timeout, each on a connection of its own.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::uri::{InvalidUri, PathAndQuery};
use http::{HeaderMap, Request, Uri, request};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_net::tls::Tls;
use quorate_net::{Scheme, Url, dns};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BODY_BYTES: usize = 4 << 20;

/// Connects as members do: with the join secret if there is one, else as the URL requires.
#[derive(Clone)]
pub(crate) struct Client(pub(crate) Arc<Tls>);

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("{}", with_causes(.0.as_ref()))]
    Failed(Box<dyn Error + Send + Sync>),
    #[error("no response within {} s", .0.as_secs_f32())]
    Timeout(Duration),
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// A response of any status.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Client {
    /// Requests `path` below the URL `base`.
    pub(crate) async fn get(
        &self,
        base: &str,
        path: &str,
        limit: Duration,
    ) -> Result<Response, RequestError> {
        self.send(base, path, Request::builder(), String::new(), limit).await
    }

    /// Sends a request for `path` below the URL `base`. `limit` begins after the DNS lookup.
    pub(crate) async fn send(
        &self,
        base: &str,
        path: &str,
        request: request::Builder,
        body: impl Into<Bytes>,
        limit: Duration,
    ) -> Result<Response, RequestError> {
        let (url, path) = target(base, path).map_err(|error| RequestError::Failed(error.into()))?;
        let resolved = dns::prefetch(&url).await;
        resolved.map_err(|error| RequestError::Failed(error.into()))?;
        let response = timeout(limit, self.exchange(url, path, request, body.into())).await;
        let response = response.map_err(|_| RequestError::Timeout(limit))?;
        response.map_err(RequestError::Failed)
    }

    async fn exchange(
        &self,
        url: Url,
        path: PathAndQuery,
        request: request::Builder,
        body: Bytes,
    ) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let request = request.uri(path).header(HOST, url.authority());
        let request = request.body(Full::<Bytes>::from(body))?;
        let stream = timeout(CONNECT_TIMEOUT, self.0.connect_with_secret(&url)).await;
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out");
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream.map_err(late)??)).await?;
        // hyper does no I/O unless the connection is polled.
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_BODY_BYTES).collect().await?;
        Ok(Response { status: head.status.as_u16(), headers: head.headers, body: body.to_bytes() })
    }
}

/// The server of the URL `base`, and the path of the request: that of `base`, followed by `path`.
fn target(base: &str, path: &str) -> Result<(Url, PathAndQuery), InvalidUri> {
    // The path of a Unix URL is the socket's, and must not end up in the request.
    let unix = Url::parse(base).ok().filter(|url| url.scheme.is_unix());
    let uri: Uri = match unix {
        Some(_) => path.parse()?,
        None => format!("{base}{path}").parse()?,
    };
    let (scheme, usual_port) = match uri.scheme_str() {
        Some("https") => (Scheme::Https, 443),
        _ => (Scheme::Http, 80),
    };
    let url = unix.unwrap_or_else(|| Url {
        scheme,
        // `:2379` is a port on localhost.
        host: uri.host().filter(|host| !host.is_empty()).unwrap_or("127.0.0.1").to_owned(),
        port: uri.port_u16().unwrap_or(usual_port),
    });
    let path = uri.into_parts().path_and_query;
    Ok((url, path.unwrap_or(PathAndQuery::from_static("/"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_appended_to_the_base_url() {
        for (base, url, path) in [
            ("unix:///run/q.sock:1", "unix:///run/q.sock:1", "/members?a"),
            ("unixs://q.sock", "unixs://q.sock", "/members?a"),
            ("http://a:1", "http://a:1", "/members?a"),
            ("https://[::1]:2", "https://[::1]:2", "/members?a"),
            ("https://a/token", "https://a:443", "/token/members?a"),
            ("http://:1", "http://127.0.0.1:1", "/members?a"),
        ] {
            let (server, full_path) = target(base, "/members?a").expect(base);
            assert_eq!((server.to_string().as_str(), full_path.as_str()), (url, path));
        }
    }
}
