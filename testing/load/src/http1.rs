//! An HTTP/1.1 connection without I/O: one request at a time.

use httparse::Status;

use crate::event::{Event, ResponseError};

/// The pending request and the received part of its response.
#[derive(Default)]
pub(crate) struct Http1 {
    min_response_bytes: Option<usize>,
    incoming: Vec<u8>,
}

impl Http1 {
    /// Records that a request was sent.
    pub(crate) fn request(&mut self, min_response_bytes: usize) {
        assert!(
            self.min_response_bytes.replace(min_response_bytes).is_none(),
            "one request at a time"
        );
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.min_response_bytes.is_none()
    }

    /// Processes received bytes.
    ///
    /// # Errors
    /// If they are not a valid response, or no request is pending.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), ResponseError> {
        self.incoming.extend(bytes);
        let Some((length, response)) = parse(&self.incoming)? else {
            return Ok(());
        };
        let min_bytes = self
            .min_response_bytes
            .take()
            .ok_or(ResponseError::Invalid("an answer that nobody asked for"))?;
        let result = match response.status {
            200 | 201 if response.body_bytes >= min_bytes => Ok(()),
            200 | 201 => Err(ResponseError::TooShort(response.body_bytes)),
            _ => Err(ResponseError::Refused(
                String::from_utf8_lossy(&self.incoming[..length]).into_owned(),
            )),
        };
        self.incoming.drain(..length);
        events.push(Event::Done { slot: 0, result });
        Ok(())
    }
}

struct HttpResponse {
    status: u16,
    body_bytes: usize,
}

/// Parses a response. Returns its total length; `None` if it is incomplete.
fn parse(bytes: &[u8]) -> Result<Option<(usize, HttpResponse)>, ResponseError> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    let parsed = response.parse(bytes);
    let parsed = parsed.map_err(|_| ResponseError::Invalid("not HTTP"))?;
    let (Status::Complete(body), Some(status)) = (parsed, response.code) else {
        return Ok(None);
    };
    let value = |name: &str| {
        let mut headers = response.headers.iter();
        let header = headers.find(|header| header.name.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(header.value).ok()
    };
    if value("transfer-encoding").is_some() {
        return Ok(chunks(&bytes[body..])?
            .map(|(length, body_bytes)| (body + length, HttpResponse { status, body_bytes })));
    }
    let length =
        value("content-length").ok_or(ResponseError::Invalid("an answer without a length"))?;
    let body_bytes: usize =
        length.parse().map_err(|_| ResponseError::Invalid("a length that is no number"))?;
    let is_complete = bytes.len() - body >= body_bytes;
    Ok(is_complete.then_some((body + body_bytes, HttpResponse { status, body_bytes })))
}

/// Returns the length of a chunked body with and without the chunk headers.
fn chunks(bytes: &[u8]) -> Result<Option<(usize, usize)>, ResponseError> {
    let (mut at, mut body_bytes) = (0, 0);
    loop {
        let size = httparse::parse_chunk_size(&bytes[at..]);
        let Status::Complete((begin, size)) =
            size.map_err(|_| ResponseError::Invalid("a malformed chunk"))?
        else {
            return Ok(None);
        };
        let size = size as usize;
        at += begin + size + 2;
        body_bytes += size;
        if at > bytes.len() {
            return Ok(None);
        }
        if size == 0 {
            return Ok(Some((at, body_bytes)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Http1;
    use crate::event::{Event, ResponseError};

    /// The result of a response that arrives byte by byte.
    fn parse_response(text: &str, min_response_bytes: usize) -> Result<(), ResponseError> {
        let mut http = Http1::default();
        let mut events = Vec::new();
        http.request(min_response_bytes);
        for byte in text.as_bytes() {
            assert!(events.is_empty(), "done too early");
            http.receive(&[*byte], &mut events)?;
        }
        match events.pop() {
            Some(Event::Done { slot: 0, result }) => result,
            _ => Err(ResponseError::Invalid("not done")),
        }
    }

    #[test]
    fn content_length_and_chunked_bodies_are_read() {
        assert_eq!(parse_response("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc", 3), Ok(()));
        let chunked = "HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\n\r\n\
                       a\r\n0123456789\r\n1\r\nx\r\n0\r\n\r\n";
        assert_eq!(parse_response(chunked, 11), Ok(()));
        assert!(parse_response(chunked, 12).is_err());
    }

    #[test]
    fn an_error_status_fails_with_the_body_text() {
        let text = parse_response("HTTP/1.1 404 Not Found\r\ncontent-length: 4\r\n\r\nnone", 0);
        assert!(text.is_err_and(|error| error.to_string().ends_with("none")));
        assert!(parse_response("not http at all\r\n\r\n", 0).is_err());
    }
}
