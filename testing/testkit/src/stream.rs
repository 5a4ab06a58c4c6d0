//! An HTTP/1.0 client: a response has no chunks, and ends with its connection.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use serde_json::Value;

use crate::TIMEOUT;

/// A response whose body has not been read yet.
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    body: BufReader<TcpStream>,
}

/// Sends a request to a port on loopback. `Host` is added unless `headers` has it.
///
/// # Errors
/// If the connection fails before the response's headers are complete.
pub fn request(
    port: u16,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Response> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let length = body.len();
    let mut head = format!("{method} {path} HTTP/1.0\r\nContent-Length: {length}\r\n");
    if !headers.iter().any(|(name, _)| *name == "Host") {
        head += &format!("Host: 127.0.0.1:{port}\r\n");
    }
    for (name, value) in headers {
        head += &format!("{name}: {value}\r\n");
    }
    // The server may respond and close before it has read the whole request.
    let _ = stream.write_all(&[head.as_bytes(), b"\r\n", body].concat());

    let (mut head, mut body) = (String::new(), BufReader::new(stream));
    while body.read_line(&mut head)? > 2 {}
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(Response { status, head, body })
}

impl Response {
    /// Reads the body until the connection ends or fails.
    pub fn text(mut self) -> String {
        let mut bytes = Vec::new();
        let _ = self.body.read_to_end(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Reads the next line of a streamed response as JSON. `None` at its end.
    pub fn message(&mut self) -> Option<Value> {
        let mut line = String::new();
        let length = self.body.read_line(&mut line).expect("the next message");
        (length > 0).then(|| serde_json::from_str(&line).expect("JSON"))
    }
}
