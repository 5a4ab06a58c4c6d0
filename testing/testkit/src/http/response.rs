//! Reads an HTTP/1 response: its head at once, and its body on request.

use std::fmt;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

/// A response that was read to its end.
#[derive(Debug)]
pub struct HttpResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The status line and the headers, with the final empty line.
    pub head: String,
    /// `X-Etcd-Index`; 0 if there is none.
    pub index: i64,
    /// The body, without the framing of chunks.
    pub body: String,
}

impl HttpResponse {
    /// Returns the first value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        values(&self.head, name).first().copied()
    }
}

impl fmt::Display for HttpResponse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.head, self.body)
    }
}

/// Parses a response that ended with its connection. The body may be incomplete.
pub fn parse(bytes: &[u8]) -> anyhow::Result<HttpResponse> {
    let Ok(response) = Response::read(bytes) else {
        anyhow::bail!("no HTTP response: {:?}", String::from_utf8_lossy(bytes));
    };
    let index = values(&response.head, "X-Etcd-Index").first().unwrap_or(&"0").parse()?;
    let (status, head) = (response.status, response.head.clone());
    Ok(HttpResponse { status, head, index, body: response.text() })
}

/// A response whose body has not been read yet.
pub struct Response<S = TcpStream> {
    /// The HTTP status code.
    pub status: u16,
    /// The status line and the headers, with the final empty line.
    pub head: String,
    stream: BufReader<S>,
    /// Bytes of the body that were received, but not returned yet.
    buffer: Vec<u8>,
    /// Whether the end of the body was received.
    pub(crate) is_complete: bool,
}

/// What follows in a streamed body.
#[derive(Debug)]
pub(crate) enum Next {
    Message(Value),
    End,
    Silence,
}

impl<S: Read> Response<S> {
    /// Reads the head. Fails if the connection ends before it is complete.
    pub(crate) fn read(stream: S) -> io::Result<Self> {
        let (mut head, mut stream) = (Vec::new(), BufReader::new(stream));
        while stream.read_until(b'\n', &mut head)? > 2 {}
        let head = String::from_utf8_lossy(&head).into_owned();
        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        let status = status.filter(|_| head.ends_with("\r\n\r\n"));
        let status = status.ok_or(ErrorKind::UnexpectedEof)?;
        Ok(Self { status, head, stream, buffer: Vec::new(), is_complete: false })
    }

    /// Returns all values of a header, joined by commas.
    pub(crate) fn header(&self, name: &str) -> Option<String> {
        let values = values(&self.head, name);
        (!values.is_empty()).then(|| values.join(", "))
    }

    /// Reads the body until the connection ends or fails.
    pub fn text(mut self) -> String {
        if self.is_chunked() {
            let _ = self.checked_text();
        } else {
            let _ = self.stream.read_to_end(&mut self.buffer);
        }
        String::from_utf8_lossy(&self.buffer).into_owned()
    }

    /// Reads the body to the end that its framing announces. Fails if it is incomplete.
    pub(crate) fn checked_text(&mut self) -> io::Result<String> {
        while !self.is_complete {
            self.receive()?;
        }
        Ok(String::from_utf8_lossy(&self.buffer).into_owned())
    }

    /// Reads the next line of a streamed response as JSON. `None` at its end.
    pub fn message(&mut self) -> Option<Value> {
        self.try_message().expect("the next message in JSON")
    }

    fn try_message(&mut self) -> io::Result<Option<Value>> {
        while !self.is_complete && !self.buffer.contains(&b'\n') {
            self.receive()?;
        }
        let length = self.buffer.as_slice().skip_until(b'\n')?;
        let line: Vec<_> = self.buffer.drain(..length).collect();
        Ok((length > 0).then(|| serde_json::from_slice(&line)).transpose()?)
    }

    fn is_chunked(&self) -> bool {
        self.header("Transfer-Encoding").as_deref() == Some("chunked")
    }

    /// Appends to the buffer: the next chunk, a body with a length, or else the next line.
    fn receive(&mut self) -> io::Result<()> {
        if self.is_chunked() {
            let mut line = String::new();
            self.stream.read_line(&mut line)?;
            let length = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
            self.receive_exactly(length)?;
            self.stream.read_line(&mut line)?;
            self.is_complete = length == 0;
        } else if let Some(length) = self.header("Content-Length") {
            self.receive_exactly(length.parse().map_err(io::Error::other)?)?;
            self.is_complete = true;
        } else {
            self.is_complete = self.stream.read_until(b'\n', &mut self.buffer)? == 0;
        }
        Ok(())
    }

    fn receive_exactly(&mut self, length: usize) -> io::Result<()> {
        let mut piece = vec![0; length];
        self.stream.read_exact(&mut piece)?;
        self.buffer.append(&mut piece);
        Ok(())
    }
}

impl Response {
    /// Like [`Self::message`], with a timeout. After a silence, nothing more can be read.
    pub(crate) fn next(&mut self, timeout: Duration) -> io::Result<Next> {
        // On macOS, this fails if the connection is closed. Then no read blocks.
        let _ = self.stream.get_ref().set_read_timeout(Some(timeout));
        match self.try_message() {
            Err(error) if is_timeout(&error) => Ok(Next::Silence),
            result => Ok(result?.map_or(Next::End, Next::Message)),
        }
    }
}

pub(crate) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

fn values<'a>(head: &'a str, name: &str) -> Vec<&'a str> {
    let headers = head.lines().filter_map(|line| line.split_once(':'));
    let headers = headers.filter(|(each, _)| each.eq_ignore_ascii_case(name));
    headers.map(|(_, value)| value.trim()).collect()
}
