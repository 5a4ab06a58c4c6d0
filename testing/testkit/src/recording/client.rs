//! Sends requests over HTTP/1.1, with exactly the headers that the recordings were made with.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crate::{Response, TIMEOUT, http};

pub(super) struct Client {
    port: u16,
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

impl Client {
    pub(super) fn new(port: u16) -> Self {
        Self { port, max_latency: Duration::ZERO }
    }

    /// Sends a request on a new connection, and reads the response's headers.
    pub(super) fn send(&mut self, request: &Request) -> io::Result<Response> {
        let (method, target, port) = (request.method, &request.target, self.port);
        let mut text = format!("{method} {target} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n");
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
        let mut stream = http::connect(port)?;
        stream.set_read_timeout(request.timeout.or(Some(TIMEOUT)))?;
        stream.write_all(text.as_bytes())?;
        let mut response = Response::read(stream)?;
        self.max_latency = self.max_latency.max(start.elapsed());
        response.is_complete = method == "HEAD" || response.status == 204;
        Ok(response)
    }
}
