//! Server-sent events: a watch stream in the format that a browser's `EventSource` reads.
//!
//! An event is named `put` or `delete`, and its data is the line that a plain stream would contain.
//! A client that reconnects sends the last id that it read, and resumes after it.
//!
//! An id is an index up to which every event was sent. It is sent with the last event of an
//! index, and with keepalives.
//!
//! Source: HTML Living Standard §9.2.

use std::time::Duration;

use http::HeaderMap;
use http::header::ACCEPT;
use quorate_store::tree::Event;
use quorate_store::{Action, Revision};

use super::error::{Code, Error};
use super::params::number;
use super::render;

/// Content type of the stream.
pub(super) const KIND: &str = "text/event-stream";
/// Interval of keepalives. Some proxies disconnect after half a minute without data.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// A client that accepts server-sent events.
pub(crate) struct EventSource {
    /// The last id that it read, as it was sent.
    last_id: Option<Vec<u8>>,
}

impl EventSource {
    /// Returns the client of this request, if it accepts server-sent events.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let accepted = headers.get_all(ACCEPT).into_iter();
        let mut accepted = accepted.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        let is_event_source = accepted.any(|kind| {
            // Ignore parameters such as `;q=0.9`.
            let kind = kind.split(|byte| *byte == b';').next().unwrap_or_default();
            kind.trim_ascii().eq_ignore_ascii_case(KIND.as_bytes())
        });
        let last_id = headers.get("last-event-id");
        is_event_source.then(|| Self { last_id: last_id.map(|id| id.as_bytes().to_vec()) })
    }

    /// Returns the index to watch from: the one after the last id, or `first` if there is none.
    pub(super) fn resumes_at(&self, first: u64) -> Result<u64, Error> {
        let Some(id) = &self.last_id else {
            return Ok(first);
        };
        let cause = "invalid value for \"Last-Event-ID\"";
        let id = number(id).ok_or_else(|| Error::of_request(Code::IndexNotANumber, cause))?;
        Ok(id.saturating_add(1))
    }
}

/// Writes an event. `is_last` means that it is the last one of its index.
pub(super) fn event(out: &mut Vec<u8>, event: &Event, is_last: bool) {
    let name = match event.action {
        Action::Set | Action::Create | Action::Update | Action::CompareAndSwap => "put",
        Action::Delete | Action::CompareAndDelete | Action::Expire => "delete",
    };
    out.extend_from_slice(format!("event: {name}\n").as_bytes());
    // With an ID on an earlier event, a client that reconnects would skip the rest of the index.
    if is_last {
        out.extend_from_slice(format!("id: {}\n", event.revision.get()).as_bytes());
    }
    out.extend_from_slice(b"data: ");
    render::event(out, event, 0);
    out.extend_from_slice(b"\n\n");
}

/// Formats an error that ends the stream. `body` is JSON.
pub(super) fn error(body: &[u8]) -> Vec<u8> {
    [b"event: error\ndata: ", body, b"\n"].concat()
}

/// Formats a keepalive. Every event up to `sent_up_to` was sent.
pub(super) fn keepalive(sent_up_to: Revision) -> Vec<u8> {
    // A message without data updates the client's last ID, but fires no event.
    format!(":\nid: {}\n\n", sent_up_to.get()).into_bytes()
}
