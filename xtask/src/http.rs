//! A blocking HTTP client, which can also send arbitrary bytes. Each request has its own connection.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// Timeout of a response.
const LIMIT: Duration = Duration::from_secs(20);

/// A response that was read until the end of the connection.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    /// `X-Etcd-Index`; 0 if there is none.
    pub(crate) index: i64,
    pub(crate) body: String,
}

pub(crate) fn connect(port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.set_write_timeout(Some(LIMIT))?;
    Ok(stream)
}

/// Sends bytes and reads until the server closes the connection. The server may stop reading early.
pub(crate) fn exchange(port: u16, bytes: &[u8]) -> Result<Vec<u8>> {
    let mut stream = connect(port)?;
    let written = stream.write_all(bytes);
    let answer = to_end(&mut stream)?;
    if answer.is_empty() {
        written.or_else(gone)?;
    }
    Ok(answer)
}

/// Sends bytes, closes the sending side, and reads until the server closes.
pub(crate) fn exchange_and_end(port: u16, bytes: &[u8]) -> Result<Vec<u8>> {
    let mut stream = connect(port)?;
    stream.write_all(bytes).or_else(gone)?;
    let _ = stream.shutdown(Shutdown::Write);
    to_end(&mut stream)
}

/// Reads until the server closes.
pub(crate) fn to_end(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let (mut answer, mut piece) = (Vec::new(), [0; 64 << 10]);
    let started = Instant::now();
    loop {
        ensure!(started.elapsed() < LIMIT * 2, "the answer does not end");
        match stream.read(&mut piece) {
            Ok(0) => return Ok(answer),
            Ok(count) => answer.extend_from_slice(&piece[..count]),
            Err(error) => {
                gone(error).context("the connection was not closed")?;
                return Ok(answer);
            }
        }
    }
}

/// Ignores errors of closed connections.
fn gone(error: std::io::Error) -> Result<()> {
    match error.kind() {
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::ConnectionAborted => Ok(()),
        _ => Err(error.into()),
    }
}

/// Sends a request and reads the response. `head` has no final empty line.
pub(crate) fn request(port: u16, head: &str, body: &[u8]) -> Result<HttpResponse> {
    let head = format!("{head}\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n");
    parse(&exchange(port, &[head.as_bytes(), body].concat())?)
}

pub(crate) fn parse(bytes: &[u8]) -> Result<HttpResponse> {
    let text = String::from_utf8_lossy(bytes);
    let (head, body) = text
        .split_once("\r\n\r\n")
        .with_context(|| format!("no HTTP answer: {text:?}"))?;
    let header = |wanted: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        headers.find_map(|(name, value)| name.eq_ignore_ascii_case(wanted).then_some(value))
    };
    Ok(HttpResponse {
        status: head.split(' ').nth(1).context("no status")?.parse()?,
        index: header("x-etcd-index").unwrap_or("0").parse()?,
        body: match header("transfer-encoding") {
            Some("chunked") => unchunked(body),
            _ => body.to_owned(),
        },
    })
}

fn unchunked(mut rest: &str) -> String {
    let mut body = String::new();
    while let Some((size, after)) = rest.split_once("\r\n") {
        let size = usize::from_str_radix(size, 16).unwrap_or(0);
        let Some(piece) = after.get(..size).filter(|piece| !piece.is_empty()) else {
            break;
        };
        body.push_str(piece);
        rest = after.get(size + 2..).unwrap_or_default();
    }
    body
}

pub(crate) fn get(port: u16, path: &str) -> Result<HttpResponse> {
    request(port, &format!("GET {path} HTTP/1.1"), b"")
}

/// The body of a response.
pub(crate) fn read(port: u16, path: &str) -> Result<String> {
    Ok(get(port, path)?.body)
}

/// A value from `/metrics`. `name` includes the labels.
pub(crate) fn metric(port: u16, name: &str) -> Result<f64> {
    let text = read(port, "/metrics")?;
    let mut values = text.lines().filter_map(|line| line.strip_prefix(name));
    let value = values.find_map(|rest| rest.strip_prefix(' '));
    Ok(value
        .with_context(|| format!("no metric {name}"))?
        .parse()?)
}

/// Sends a form body.
pub(crate) fn form(port: u16, method: &str, path: &str, form: &str) -> Result<HttpResponse> {
    let content_type = "application/x-www-form-urlencoded";
    send(port, method, path, content_type, form.as_bytes())
}

/// Posts JSON.
pub(crate) fn post(port: u16, path: &str, json: &[u8]) -> Result<HttpResponse> {
    send(port, "POST", path, "application/json", json)
}

fn send(port: u16, method: &str, path: &str, kind: &str, body: &[u8]) -> Result<HttpResponse> {
    let (line, length) = (format!("{method} {path} HTTP/1.1"), body.len());
    let head = format!("{line}\r\nContent-Type: {kind}\r\nContent-Length: {length}");
    request(port, &head, body)
}
