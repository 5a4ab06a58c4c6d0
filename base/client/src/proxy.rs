//! Connections through an HTTP proxy, by the rules of etcdctl's gRPC library.
//!
//! `HTTPS_PROXY` applies to all endpoints, also those without TLS, except this machine and the
//! hosts in `NO_PROXY`. The proxy resolves the endpoint's name, and TLS is end-to-end.

use std::io;
use std::net::IpAddr;

use hyper::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use quorate_net::tls::dial;
use quorate_net::{Scheme, Url};
use tokio::net::TcpStream;
use tower::Service as _;

use crate::settings::Settings;

/// Opens a connection to `url`, through the proxy if the settings have one for it.
pub(crate) async fn connect(settings: &Settings, url: &Url) -> io::Result<TcpStream> {
    if url.scheme.is_unix() || settings.proxy.is_empty() {
        return dial(url).await;
    }
    let target = format!("https://{}", url.authority()).parse().map_err(io::Error::other)?;
    let Some(proxy) = choose(settings, url, &target)? else {
        return dial(url).await;
    };
    // The matcher has removed the user and the password from this URL.
    let name = proxy.uri();
    let tunnel = tunnel(&proxy, target).await;
    tunnel.map_err(|error| io::Error::other(format!("proxy {name}: {error}")))
}

/// Fails for a malformed proxy: a direct connection may be forbidden, or be observed.
fn choose(settings: &Settings, url: &Url, target: &Uri) -> io::Result<Option<Intercept>> {
    let host = url.server_name();
    if host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback()) {
        return Ok(None);
    }
    // Go also accepts `host:port` and `*.domain`, which the matcher does not know.
    let port = format!(":{}", url.port);
    let mut exceptions = Vec::new();
    for entry in settings.no_proxy.split(',').map(str::trim) {
        if entry == "*" {
            return Ok(None);
        }
        exceptions.push(entry.trim_start_matches('*').trim_end_matches(&port));
    }
    let matcher = Matcher::builder().https(&settings.proxy).no(exceptions.join(","));
    let matcher = matcher.build_strict().map_err(|_| malformed())?;
    Ok(matcher.intercept(target))
}

/// The text omits the URL, which may have a password.
fn malformed() -> io::Error {
    let text = "HTTPS_PROXY is not a valid proxy URL: set it to http://HOST:PORT, or unset it";
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

async fn tunnel(proxy: &Intercept, target: Uri) -> io::Result<TcpStream> {
    let uri = proxy.uri();
    if uri.scheme_str() != Some("http") {
        return Err(io::Error::other("only http proxies are supported"));
    }
    let host = uri.host().unwrap_or_default().to_owned();
    // `Uri` accepts any text as a port, and then reports none.
    let has_port = uri.authority().is_some_and(|authority| *authority != *host);
    let port = if has_port { uri.port_u16().ok_or_else(malformed)? } else { 80 };
    let url = Url { scheme: Scheme::Http, host, port };
    let mut stream = Some(TokioIo::new(dial(&url).await?));
    let once = tower::service_fn(move |_: Uri| {
        std::future::ready(stream.take().ok_or(io::Error::from(io::ErrorKind::NotConnected)))
    });
    let mut tunnel = Tunnel::new(uri.clone(), once);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    Ok(tunnel.call(target).await.map_err(io::Error::other)?.into_inner())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn this_machine_and_the_exceptions_are_reached_directly() {
        for (no_proxy, endpoint, is_proxied) in [
            ("", "http://db:2379", true),
            ("", "https://10.0.0.1:2379", true),
            ("", "https://localhost:2379", false),
            ("", "https://127.0.0.2:2379", false),
            ("", "https://[::1]:2379", false),
            ("*", "https://10.0.0.1:2379", false),
            ("a, 10.0.0.0/8", "https://10.0.0.1:2379", false),
            ("*.example.org", "https://db.example.org:2379", false),
            ("db:2379", "https://db:2379", false),
            ("db:443", "https://db:2379", true),
        ] {
            let proxy = "proxy:3128".to_owned();
            let settings = Settings { proxy, no_proxy: no_proxy.to_owned(), ..Settings::default() };
            let url = Url::parse(endpoint).unwrap();
            let target = format!("https://{}", url.authority()).parse().unwrap();
            let proxy = choose(&settings, &url, &target).unwrap();
            assert_eq!(proxy.is_some(), is_proxied, "{endpoint} with {no_proxy:?}");
        }
    }

    #[tokio::test]
    async fn a_malformed_proxy_is_an_error_that_shows_no_password() {
        let url = Url::parse("http://db.invalid:2379").unwrap();
        for proxy in ["htp://ann:secret@a.invalid:1", "http://", "a b", "http://a.invalid:99999"] {
            let settings = Settings { proxy: proxy.to_owned(), ..Settings::default() };
            let error = connect(&settings, &url).await.unwrap_err().to_string();
            assert!(error.contains("HTTPS_PROXY is not a valid"), "{proxy}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }

    /// Answers one request with `status`, and returns the request's head.
    async fn respond(listener: &TcpListener, status: &str) -> (String, TcpStream) {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
        }
        stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
        (head, stream.into_inner())
    }

    #[tokio::test]
    async fn the_proxy_gets_the_name_and_the_login_and_its_refusal_names_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let settings =
            Settings { proxy: format!("http://ann:pw@{address}"), ..Settings::default() };
        let url = Url::parse("http://db.invalid:2379").unwrap();

        let (client, (head, mut server)) =
            tokio::join!(connect(&settings, &url), respond(&listener, "200 OK"));
        assert!(head.starts_with("CONNECT db.invalid:2379 HTTP/1.1\r\n"), "{head}");
        assert!(head.contains("Proxy-Authorization: Basic YW5uOnB3\r\n"), "{head}");
        client.unwrap().write_u8(7).await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 7);

        let (client, _) = tokio::join!(connect(&settings, &url), respond(&listener, "403 No"));
        let error = client.unwrap_err().to_string();
        assert!(error.starts_with(&format!("proxy http://{address}")), "{error}");
    }
}
