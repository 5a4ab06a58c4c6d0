//! Formats a line of the audit log.
//!
//! A line is appended to a buffer field by field: a put may spend less than 1 µs here.

use std::cell::RefCell;
use std::io::Write as _;
use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_net::{CONNECTION, OpenConnection};
use quorate_proto::time::{rfc3339, unix_ms};
use quorate_store::{Requester, Revision};

/// Maximum length of a key in a line, and of a text, in bytes before escaping.
pub(super) const MAX_FIELD_BYTES: usize = 2 << 10;

const INFALLIBLE: &str = "writing to a vector does not fail";

/// The sender of a request.
pub struct Client {
    api: &'static str,
    /// `None` without a user name.
    user: Option<Arc<str>>,
    connection: Option<Arc<OpenConnection>>,
}

impl Client {
    /// The client of this task's connection. `api` names the API that it uses.
    pub fn new(api: &'static str, requester: &Requester) -> Self {
        Self {
            api,
            user: match requester {
                Requester::User { name, .. } => Some(name.clone()),
                Requester::Anonymous | Requester::Guest | Requester::Member => None,
            },
            connection: CONNECTION.try_with(Arc::clone).ok(),
        }
    }

    /// Replaces the name of the user.
    pub fn set_user(&mut self, name: &str) {
        self.user = Some(name.into());
    }
}

/// Whether a request took effect.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Verdict<'a> {
    /// It did.
    Done,
    /// It had no effect, for this reason.
    Refused(&'a str),
    /// It may have taken effect, completely or in part.
    Unknown(&'a str),
}

/// An incomplete line: a JSON object that is still open.
pub(super) struct Line(Vec<u8>);

impl Line {
    /// Starts a line with the time, the client and the name of the call.
    pub(super) fn begin(client: &Client, call: &str) -> Self {
        let mut line = Self::now();
        line.text("user", client.user.as_deref().unwrap_or("anonymous"));
        let connection = client.connection.as_deref();
        let address = connection.map_or("unknown", OpenConnection::address_text);
        line.text("remote_addr", address);
        if let Some(name) = connection.and_then(|open| open.common_name.get()) {
            line.text("common_name", name);
        }
        line.text("api", client.api);
        line.text("call", call);
        line
    }

    /// The line that reports a gap of `count` lines.
    pub(super) fn gap(count: u64) -> Vec<u8> {
        let mut line = Self::now();
        line.number("lost_lines", count);
        line.raw("}\n");
        line.0
    }

    fn now() -> Self {
        thread_local! {
            /// The last time, and its text. Formatting costs more than the rest of a line.
            static LAST: RefCell<(u64, String)> = RefCell::new((0, rfc3339(0)));
        }
        let (mut line, now_ms) = (Self(Vec::with_capacity(320)), unix_ms(SystemTime::now()));
        line.raw("{\"ts\":\"");
        LAST.with_borrow_mut(|last| {
            if last.0 != now_ms {
                *last = (now_ms, rfc3339(now_ms));
            }
            line.raw(&last.1);
        });
        line.raw("\"");
        line
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Appends JSON.
    pub(super) fn raw(&mut self, json: &str) {
        self.0.extend_from_slice(json.as_bytes());
    }

    /// Appends a text, of which at most [`MAX_FIELD_BYTES`] are kept.
    pub(super) fn text(&mut self, name: &str, text: &str) {
        self.name(name, "");
        self.string(&text[..text.floor_char_boundary(MAX_FIELD_BYTES)]);
        self.mark_cut(name, text.len());
    }

    /// Appends a key as text or, if it is not UTF-8, in base64 under the name `NAME_base64`.
    pub(super) fn key(&mut self, name: &str, key: &[u8]) {
        if let Ok(text) = str::from_utf8(key) {
            return self.text(name, text);
        }
        self.name(name, "_base64");
        self.string(&STANDARD.encode(&key[..key.len().min(MAX_FIELD_BYTES)]));
        self.mark_cut(name, key.len());
    }

    pub(super) fn number(&mut self, name: &str, number: u64) {
        self.name(name, "");
        serde_json::to_writer(&mut self.0, &number).expect(INFALLIBLE);
    }

    /// Appends the id of a lease as `quoratectl` prints it.
    pub(super) fn lease(&mut self, id: i64) {
        write!(self.0, ",\"lease\":\"{id:016x}\"").expect(INFALLIBLE);
    }

    /// Completes the line. Only a request that took effect has a revision.
    pub(super) fn end(mut self, revision: Revision, verdict: Verdict<'_>) -> Vec<u8> {
        match verdict {
            Verdict::Done => {
                self.number("revision", revision.get());
                self.raw(",\"outcome\":\"ok\"");
            }
            Verdict::Refused(reason) => self.failure("refused", reason),
            Verdict::Unknown(reason) => self.failure("unknown", reason),
        }
        self.raw("}\n");
        self.0
    }

    fn failure(&mut self, outcome: &str, reason: &str) {
        self.text("outcome", outcome);
        self.text("reason", &quorate_net::redact(reason));
    }

    /// Appends `NAME_bytes`, the whole length, if the field was cut.
    fn mark_cut(&mut self, name: &str, bytes: usize) {
        if bytes > MAX_FIELD_BYTES {
            self.number(&format!("{name}_bytes"), bytes as u64);
        }
    }

    fn name(&mut self, name: &str, suffix: &str) {
        for part in [",\"", name, suffix, "\":"] {
            self.raw(part);
        }
    }

    fn string(&mut self, text: &str) {
        serde_json::to_writer(&mut self.0, text).expect(INFALLIBLE);
    }
}
