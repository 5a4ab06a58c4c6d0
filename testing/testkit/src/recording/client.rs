//! An HTTP/1.1 client, as the recordings were made with. Unlike [`crate::request`], it checks the
//! framing of a body, and tells a silent stream from one that has ended.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::TIMEOUT;

pub(super) struct Client {
    port: u16,
    pub(super) host: String,
    /// The longest time from a request to the headers of its response.
    pub(super) max_latency: Duration,
}

#[derive(Default)]
pub(super) struct Request<'a> {
    pub(super) method: &'a str,
    pub(super) target: String,
    pub(super) headers: Vec<(&'a str, String)>,
    pub(super) body: Option<String>,
    /// Sent unless `headers` has one.
    pub(super) content_type: Option<&'a str>,
    /// For the response's headers, if none are expected.
    pub(super) timeout: Option<Duration>,
}

pub(super) struct Response {
    pub(super) status: u16,
    head: String,
    stream: BufReader<TcpStream>,
    /// Bytes of the body that were received, but not returned yet.
    buffer: Vec<u8>,
    is_complete: bool,
}

/// What follows in a streamed body.
#[derive(Debug)]
pub(super) enum Next {
    Message(Value),
    End,
    Silence,
}

impl Client {
    pub(super) fn new(port: u16) -> Self {
        Self { port, host: "127.0.0.1".to_owned(), max_latency: Duration::ZERO }
    }

    /// Sends a request on a new connection, and reads the response's headers.
    pub(super) fn send(&mut self, request: &Request) -> io::Result<Response> {
        let (method, target, port) = (request.method, &request.target, self.port);
        let host = &self.host;
        let mut text = format!("{method} {target} HTTP/1.1\r\nHost: {host}:{port}\r\n");
        for (name, value) in &request.headers {
            text += &format!("{name}: {value}\r\n");
        }
        if let Some(default) = request.content_type
            && !text.contains("\nContent-Type:")
        {
            text += &format!("Content-Type: {default}\r\n");
        }
        text += &match &request.body {
            Some(body) => format!("Content-Length: {}\r\n\r\n{body}", body.len()),
            None => "\r\n".into(),
        };

        let start = Instant::now();
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_read_timeout(request.timeout.or(Some(TIMEOUT)))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.write_all(text.as_bytes())?;
        let (mut head, mut stream) = (String::new(), BufReader::new(stream));
        while stream.read_line(&mut head)? > 2 {}
        self.max_latency = self.max_latency.max(start.elapsed());

        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        let status = status.ok_or(ErrorKind::UnexpectedEof)?;
        Ok(Response {
            status,
            head,
            stream,
            buffer: Vec::new(),
            is_complete: method == "HEAD" || status == 204,
        })
    }
}

impl Response {
    /// Returns all values of a header, joined by commas.
    pub(super) fn header(&self, name: &str) -> Option<String> {
        let headers = self.head.lines().filter_map(|line| line.split_once(':'));
        let headers = headers.filter(|(each, _)| each.eq_ignore_ascii_case(name));
        let values: Vec<_> = headers.map(|(_, value)| value.trim()).collect();
        (!values.is_empty()).then(|| values.join(", "))
    }

    /// Reads the whole body.
    pub(super) fn text(&mut self) -> io::Result<String> {
        while !self.is_complete {
            self.receive()?;
        }
        Ok(String::from_utf8_lossy(&self.buffer).into_owned())
    }

    /// Reads the next line of the body as JSON. After a silence, nothing more can be read.
    pub(super) fn next(&mut self, timeout: Duration) -> io::Result<Next> {
        // On macOS, this fails if the connection is closed. Then no read blocks.
        let _ = self.stream.get_ref().set_read_timeout(Some(timeout));
        while !self.is_complete && !self.buffer.contains(&b'\n') {
            match self.receive() {
                Err(error) if is_timeout(&error) => return Ok(Next::Silence),
                result => result?,
            }
        }
        let length = self.buffer.as_slice().skip_until(b'\n')?;
        let line: Vec<_> = self.buffer.drain(..length).collect();
        if line.is_empty() {
            return Ok(Next::End);
        }
        Ok(Next::Message(serde_json::from_slice(&line)?))
    }

    /// Appends the next chunk to the buffer, or the whole body if it has no chunks.
    fn receive(&mut self) -> io::Result<()> {
        let start = self.buffer.len();
        if self.header("Transfer-Encoding").as_deref() == Some("chunked") {
            let mut line = String::new();
            self.stream.read_line(&mut line)?;
            let length = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
            self.buffer.resize(start + length, 0);
            self.stream.read_exact(&mut self.buffer[start..])?;
            self.stream.read_line(&mut line)?;
            self.is_complete = length == 0;
            return Ok(());
        }
        if let Some(length) = self.header("Content-Length") {
            self.buffer = vec![0; length.parse().map_err(io::Error::other)?];
            self.stream.read_exact(&mut self.buffer)?;
        } else {
            self.stream.read_to_end(&mut self.buffer)?;
        }
        self.is_complete = true;
        Ok(())
    }
}

pub(super) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}
