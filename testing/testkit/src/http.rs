//! A blocking HTTP client, which can also send arbitrary bytes. Each request has its own
//! connection, to a port on loopback.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::TIMEOUT;

/// A response that was read until the end of the connection.
#[derive(Debug)]
pub struct HttpResponse {
    /// The HTTP status code.
    pub status: u16,
    /// `X-Etcd-Index`; 0 if there is none.
    pub index: i64,
    /// The body, without the framing of chunks.
    pub body: String,
}

/// Opens a connection with timeouts.
pub fn connect(port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends bytes and reads until the server closes the connection. The server may stop reading early.
pub fn exchange(port: u16, bytes: &[u8]) -> Result<Vec<u8>> {
    let mut stream = connect(port)?;
    let written = stream.write_all(bytes);
    let response = to_end(&mut stream)?;
    if response.is_empty() {
        written.or_else(gone)?;
    }
    Ok(response)
}

/// Sends bytes, closes the sending side, and reads until the server closes.
pub fn exchange_and_end(port: u16, bytes: &[u8]) -> Result<Vec<u8>> {
    let mut stream = connect(port)?;
    stream.write_all(bytes).or_else(gone)?;
    let _ = stream.shutdown(Shutdown::Write);
    to_end(&mut stream)
}

/// Reads until the server closes.
pub fn to_end(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let (mut response, mut piece) = (Vec::new(), [0; 64 << 10]);
    let started = Instant::now();
    loop {
        ensure!(started.elapsed() < TIMEOUT, "the response does not end");
        match stream.read(&mut piece) {
            Ok(0) => return Ok(response),
            Ok(count) => response.extend_from_slice(&piece[..count]),
            Err(error) => {
                gone(error).context("the connection was not closed")?;
                return Ok(response);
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
pub fn request(port: u16, head: &str, body: &[u8]) -> Result<HttpResponse> {
    let head = format!("{head}\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n");
    parse(&exchange(port, &[head.as_bytes(), body].concat())?)
}

/// Parses a complete response.
pub fn parse(bytes: &[u8]) -> Result<HttpResponse> {
    let text = String::from_utf8_lossy(bytes);
    let (head, body) =
        text.split_once("\r\n\r\n").with_context(|| format!("no HTTP response: {text:?}"))?;
    let header = |field: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        headers.find_map(|(name, value)| name.eq_ignore_ascii_case(field).then_some(value))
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

/// Sends a GET request.
pub fn get(port: u16, path: &str) -> Result<HttpResponse> {
    request(port, &format!("GET {path} HTTP/1.1"), b"")
}

/// The body of a response.
pub fn read(port: u16, path: &str) -> Result<String> {
    Ok(get(port, path)?.body)
}

/// Whether a server responds, and reports that it is healthy.
pub fn is_healthy(port: u16) -> bool {
    get(port, "/health").is_ok_and(|response| response.status == 200)
}

/// A value from `/metrics`. `name` includes the labels.
pub fn metric(port: u16, name: &str) -> Result<f64> {
    let text = read(port, "/metrics")?;
    let mut values = text.lines().filter_map(|line| line.strip_prefix(name));
    let value = values.find_map(|rest| rest.strip_prefix(' '));
    Ok(value.with_context(|| format!("no metric {name}"))?.parse()?)
}

/// Sends a form body.
pub fn form(port: u16, method: &str, path: &str, form: &str) -> Result<HttpResponse> {
    let content_type = "application/x-www-form-urlencoded";
    send(port, method, path, content_type, form.as_bytes())
}

/// Posts JSON.
pub fn post(port: u16, path: &str, json: &[u8]) -> Result<HttpResponse> {
    send(port, "POST", path, "application/json", json)
}

fn send(port: u16, method: &str, path: &str, kind: &str, body: &[u8]) -> Result<HttpResponse> {
    let (line, length) = (format!("{method} {path} HTTP/1.1"), body.len());
    let head = format!("{line}\r\nContent-Type: {kind}\r\nContent-Length: {length}");
    request(port, &head, body)
}
