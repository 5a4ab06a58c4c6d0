//! The v2 API and HTTP/1.1, on both ports.

use anyhow::{Context, Result, ensure};

use super::{Case, Target, noise};
use quorate_testkit::http;

pub(super) const CASES: &[Case] = &[
    ("v2 parameters that are none", parameters),
    ("v2 keys and forms that are too large", oversized),
    ("v2 bodies that lie", bodies),
    ("HTTP heads that are none", heads),
    ("garbage on both ports", garbage),
    ("a TLS hello on both ports", tls),
    ("the peer port", peers),
];

fn parameters(target: &Target) -> Result<String> {
    #[rustfmt::skip]
    let cases = [
        ("GET", "/v2/keys/a?recursive", 400, r#""errorCode":209"#),
        ("GET", "/v2/keys/a?wait=maybe", 400, r#""errorCode":209"#),
        ("GET", "/v2/keys/a?waitIndex=-1", 400, r#""errorCode":203"#),
        ("GET", "/v2/keys/a?waitIndex=18446744073709551616", 400, r#""errorCode":203"#),
        ("GET", "/v2/keys/a?x=%zz", 400, r#""errorCode":210"#),
        ("GET", "/v2/keys/a?x=1;y=2", 400, r#""errorCode":210"#),
        ("PUT", "/v2/keys/a?prevIndex=x", 400, r#""errorCode":203"#),
        ("PUT", "/v2/keys/a?ttl=1.5", 400, r#""errorCode":202"#),
        ("PUT", "/v2/keys/a?ttl=99999999999999999999", 400, r#""errorCode":202"#),
        ("PUT", "/v2/keys/a?prevValue=", 400, r#""errorCode":201"#),
        ("PUT", "/v2/keys/a?refresh=true&value=x", 400, r#""errorCode":211"#),
        ("PUT", "/v2/keys/a?refresh=true", 400, r#""errorCode":212"#),
        ("PUT", "/v2/keys/?value=x", 400, r#""errorCode":107"#),
        ("DELETE", "/v2/keys", 400, r#""errorCode":107"#),
        ("DELETE", "/v2/keys/kept", 403, r#""errorCode":102"#),
        ("DELETE", "/v2/keys/kept?dir=true", 403, r#""errorCode":108"#),
        ("PATCH", "/v2/keys/a", 405, "Method Not Allowed"),
        ("BREW", "/v2/keys/a", 405, "Method Not Allowed"),
        ("GET", "/v2/keys//a", 301, "Moved Permanently"),
        ("GET", "/v2/keys/../../../etc/passwd", 301, "Moved Permanently"),
        ("GET", "/v2/keys/%2e%2e/%2e%2e/x", 301, "Moved Permanently"),
        ("GET", "/v2/keys/%00%ff%0d%0a", 404, r#""errorCode":100"#),
        ("GET", "/v2/keysfoo", 404, "404 page not found"),
        ("GET", "/%zz", 400, ""),
        ("GET", "/v2/nothing", 404, "404 page not found"),
        ("GET", "/v2/stats/nothing", 404, ""),
    ];
    for (method, path, status, text) in cases {
        let response = http::request(target.client, &format!("{method} {path} HTTP/1.1"), b"");
        is(response, status, text).with_context(|| format!("{method} {path}"))?;
    }
    Ok(format!("{} answered as they should be", cases.len()))
}

/// Compares the status and a part of the body.
fn is(response: Result<http::HttpResponse>, status: u16, text: &str) -> Result<()> {
    let response = response?;
    let is_right = response.status == status && response.body.contains(text);
    let start: String = response.body.chars().take(300).collect();
    ensure!(is_right, "{} {start} instead of {status} {text}", response.status);
    Ok(())
}

fn oversized(target: &Target) -> Result<String> {
    const TOO_LARGE: &str = "http: POST too large";
    const NOT_A_FORM: &str = "\"errorCode\":210";
    let value = |len: usize| format!("value={}", "x".repeat(len));
    let escaped = |len: usize| format!("value={}", "%41".repeat(len));
    let pairs = format!("{}value=x", "a=b&".repeat(200_000));
    #[rustfmt::skip]
    let cases = [
        (value(1_572_864), 400, TOO_LARGE),
        (value(10 << 20), 400, TOO_LARGE),
        (value(40 << 20), 400, TOO_LARGE),
        (escaped(1_572_864), 400, TOO_LARGE),
        (escaped(1_500_000), 201, ""),
        (pairs, 400, "too many parameters"),
        ("=".repeat(100_000), 400, NOT_A_FORM),
        ("%zz".repeat(100_000), 400, NOT_A_FORM),
        (format!("prevValue={}", "x".repeat(1_000_000)), 412, "\"errorCode\":101"),
    ];
    for (form, status, text) in &cases {
        let response = http::form(target.client, "PUT", "/v2/keys/a", form);
        is(response, *status, text).with_context(|| format!("a form of {} bytes", form.len()))?;
    }
    let path = |elements: usize, len: usize| {
        let element = format!("/{}", "e".repeat(len));
        format!("/v2/keys{}", element.repeat(elements))
    };
    for (path, status, text) in [
        (path(129, 1), 400, "path too long"),
        (path(1, 4_097), 400, "path too long"),
        (path(5_000, 2), 400, "path too long"),
        (path(128, 1), 201, ""),
        (path(1, 70_000), 414, ""),
        (path(1, 5 << 20), 414, ""),
    ] {
        let response = http::form(target.client, "PUT", &path, "value=1");
        let response = response.with_context(|| format!("a path of {} bytes", path.len()))?;
        let is_long = response.status == status || (status == 414 && response.status == 431);
        ensure!(is_long && response.body.contains(text), "{status} {response:?}");
    }
    http::form(target.client, "DELETE", "/v2/keys/e?recursive=true", "")?;
    http::form(target.client, "DELETE", "/v2/keys/a", "")?;
    Ok(format!("{} answered as they should be", cases.len() + 6))
}

fn bodies(target: &Target) -> Result<String> {
    const CHUNKED: &str = "Transfer-Encoding: chunked\r\n";
    const CUT_OFF: &str = "unexpected EOF";
    const FORM: &str = "PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
                        Content-Type: application/x-www-form-urlencoded\r\n";
    #[rustfmt::skip]
    let cases: [(&str, &str, u16, &str); 9] = [
        ("Content-Length: 100\r\n", "value=1", 400, CUT_OFF),
        (CHUNKED, "zz\r\nvalue=1", 400, CUT_OFF),
        (CHUNKED, "7\r\nvalue=1", 400, CUT_OFF),
        (CHUNKED, "ffffffffffffffffff\r\nvalue=1", 400, CUT_OFF),
        ("Transfer-Encoding: gzip\r\n", "value=1", 400, ""),
        ("Content-Length: 7\r\nContent-Length: 8\r\n", "value=1", 400, ""),
        ("Content-Length: -7\r\n", "value=1", 400, ""),
        ("Content-Length: 18446744073709551616\r\n", "value=1", 400, ""),
        ("Content-Length: seven\r\n", "value=1", 400, ""),
    ];
    for (headers, body, status, text) in cases {
        let bytes = format!("{FORM}{headers}\r\n{body}");
        let response = http::parse(&http::exchange_and_end(target.client, bytes.as_bytes())?);
        is(response, status, text).with_context(|| format!("{headers:?} {body:?}"))?;
    }
    smuggled(target)?;
    let odd = "application/x-www-form-urlencoded; charset";
    let head = format!("PUT /v2/keys/a HTTP/1.1\r\nContent-Type: {odd}\r\nContent-Length: 7");
    let response = http::request(target.client, &head, b"value=1")?;
    is(Ok(response), 400, "mime: invalid media parameter")?;
    Ok(format!("{} answered as they should be", cases.len() + 2))
}

/// Request smuggling: a second request inside a chunked body that also has a Content-Length.
fn smuggled(target: &Target) -> Result<()> {
    let inner = "PUT /v2/keys/smuggled?value=1 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let bytes = format!(
        "POST /v2/keys/q HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\
         Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{inner}\r\n0\r\n\r\n",
        inner.len()
    );
    http::exchange_and_end(target.client, bytes.as_bytes())?;
    let response = http::get(target.client, "/v2/keys/smuggled")?;
    is(Ok(response), 404, "").context("a request within a body was done")
}

fn heads(target: &Target) -> Result<String> {
    let long = "x".repeat(3 << 20);
    let many: String = (0..5_000).map(|n| format!("X-{n}: y\r\n")).collect();
    #[rustfmt::skip]
    let cases = [
        ("GET / HTTP/9.9\r\n\r\n".to_owned(), 0..=505),
        ("GET /\r\n\r\n".to_owned(), 400..=400),
        ("GET  /  HTTP/1.1\r\n\r\n".to_owned(), 400..=400),
        ("GET / HTTP/1.1\r\nno colon\r\n\r\n".to_owned(), 400..=400),
        ("GET / HTTP/1.1\r\n: empty\r\n\r\n".to_owned(), 400..=400),
        ("GET / HTTP/1.1\r\nA\0: b\r\n\r\n".to_owned(), 400..=400),
        ("GET / HTTP/1.1\nHost: localhost\nConnection: close\n\n".to_owned(), 404..=404),
        (format!("GET / HTTP/1.1\r\nX: {long}\r\n\r\n"), 431..=431),
        (format!("GET / HTTP/1.1\r\n{many}\r\n"), 431..=431),
        (format!("{} / HTTP/1.1\r\nConnection: close\r\n\r\n", "M".repeat(100_000)), 400..=431),
        (format!("GET /{long} HTTP/1.1\r\n\r\n"), 414..=431),
        ("CONNECT localhost:80 HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".to_owned(), 400..=405),
    ];
    for (head, statuses) in &cases {
        // A client that closes its side first may get no response to a valid request: hyper ends
        // such a connection.
        let exchange = if head.contains("Connection: close") {
            http::exchange
        } else {
            http::exchange_and_end
        };
        let bytes = exchange(target.client, head.as_bytes())?;
        let excerpt: String = head.chars().take(40).collect();
        let status = if bytes.is_empty() { 0 } else { http::parse(&bytes)?.status };
        let is_right = statuses.contains(&status);
        ensure!(is_right, "{excerpt:?}: {status}, not {statuses:?}");
    }
    Ok(format!("{} refused", cases.len()))
}

fn garbage(target: &Target) -> Result<String> {
    let mut count = 0;
    for port in [target.client, target.peer] {
        for seed in 0..100 {
            let len = [1, 10, 100, 5_000, 200_000][seed as usize % 5];
            count += 1;
            http::exchange_and_end(port, &noise(seed, len))?;
        }
        for text in [
            &b"\r\n\r\n\r\n"[..],
            b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
            b"SSH-2.0-OpenSSH_9.2\r\n",
            b"EHLO example.com\r\n",
            b"*1\r\n$4\r\nPING\r\n",
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nnot a frame, is it?",
            b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n",
        ] {
            count += 1;
            http::exchange_and_end(port, text)?;
        }
    }
    Ok(format!("{count} connections were ended"))
}

/// The start of a real ClientHello: a TLS 1.0 record that contains a TLS 1.2 hello.
fn tls(target: &Target) -> Result<String> {
    let mut hello = vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
    hello.extend(noise(1, 505));
    for port in [target.client, target.peer] {
        let response = http::exchange(port, &hello)?;
        let text = String::from_utf8_lossy(&response).into_owned();
        let is_refused = text.is_empty() || text.starts_with("HTTP/1.1 400");
        ensure!(is_refused, "{text:?}");
    }
    Ok("refused".to_owned())
}

fn peers(target: &Target) -> Result<String> {
    let body = noise(7, 3 << 20);
    for (head, status) in [
        ("GET /version HTTP/1.1", 200),
        ("GET /v2/keys/kept HTTP/1.1", 404),
        ("GET /nothing HTTP/1.1", 404),
        ("GET /raft HTTP/1.1", 501),
    ] {
        let response = http::request(target.peer, head, b"")?;
        ensure!(response.status == status, "{head}: {response:?}");
    }
    for path in ["/raft", "/raft/snapshot", "/raft/stream/msgapp/1", "/x"] {
        let head = format!("POST {path} HTTP/1.1\r\nContent-Length: {}", body.len());
        let response = http::request(target.peer, &head, &body);
        // The response may be lost if the server closes the connection with unread input.
        if let Ok(response) = response {
            ensure!(matches!(response.status, 404 | 501), "{response:?}");
        }
    }
    Ok("answers HTTP as a member of no cluster of etcd's".to_owned())
}
