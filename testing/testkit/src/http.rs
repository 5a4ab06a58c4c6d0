//! The HTTP/1 client of the tests. Each request has its own connection, to a port on loopback.
//!
//! | function | use |
//! |---|---|
//! | [`get`], [`form`], [`post`], [`call`], [`request`] | block until the response is complete |
//! | [`open`] | blocks until its head has arrived, so the body may be a stream |
//! | [`fetch`], [`exchange_async`] | do not block, for a member on the runtime of the test |
//! | [`connect`], [`exchange`], [`exchange_and_end`] | send arbitrary bytes |

mod response;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::TIMEOUT;
pub use response::{HttpResponse, Response, parse};
pub(crate) use response::{Next, is_timeout};

/// Opens a connection with timeouts.
pub fn connect(port: u16) -> io::Result<TcpStream> {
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
fn gone(error: io::Error) -> Result<()> {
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

/// Sends a request, and reads the response's head. `Host` is added unless `headers` has it. The
/// protocol is HTTP/1.0, so the body has no chunks and ends with the connection.
///
/// # Errors
/// If the connection fails before the response's head is complete.
pub fn open(
    port: u16,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Response> {
    let (mut stream, length) = (connect(port)?, body.len());
    let mut head = format!("{method} {path} HTTP/1.0\r\nContent-Length: {length}\r\n");
    if !headers.iter().any(|(name, _)| *name == "Host") {
        head += &format!("Host: 127.0.0.1:{port}\r\n");
    }
    for (name, value) in headers {
        head += &format!("{name}: {value}\r\n");
    }
    // The server may respond and close before it has read the whole request.
    let _ = stream.write_all(&[head.as_bytes(), b"\r\n", body].concat());
    Response::read(stream)
}

/// Makes a unary call of the JSON gateway, such as `kv/put`.
///
/// # Errors
/// The text of the error response, or of the connection's error.
pub fn call(
    port: u16,
    headers: &[(&str, &str)],
    path: &str,
    message: &Value,
) -> Result<Value, String> {
    let (path, body) = (format!("/v3/{path}"), message.to_string());
    let response = open(port, "POST", &path, headers, body.as_bytes());
    let response = response.map_err(|error| error.to_string())?;
    let (status, text) = (response.status, response.text());
    match serde_json::from_str(&text) {
        Ok(message) if status == 200 => Ok(message),
        _ => Err(text),
    }
}

/// Sends `METHOD TARGET` with these header lines, which end with CRLF.
///
/// # Panics
/// If the connection fails, or the response is not HTTP in UTF-8.
pub async fn fetch(address: SocketAddr, line: &str, headers: &str, body: &str) -> HttpResponse {
    let length = body.len();
    let head = format!("{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}");
    let request = format!("{head}Content-Length: {length}\r\n\r\n{body}");
    parse(exchange_async(address, &request).await.as_bytes()).expect("a response")
}

/// Sends text, and reads until the server closes the connection.
///
/// # Panics
/// If the connection fails, or the response is not UTF-8.
pub async fn exchange_async(address: SocketAddr, text: &str) -> String {
    let stream = tokio::net::TcpStream::connect(address).await;
    exchange_over(stream.expect("the server listens"), text).await
}

/// Like [`exchange_async`], on any kind of connection.
pub async fn exchange_over(mut stream: impl AsyncRead + AsyncWrite + Unpin, text: &str) -> String {
    stream.write_all(text.as_bytes()).await.expect("the server reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("a response in UTF-8");
    response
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

/// Whether a server responds, and reports that it is ready.
pub fn is_ready(port: u16) -> bool {
    get(port, "/readyz").is_ok_and(|response| response.status == 200)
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
