//! Formats a line of the audit log.
//!
//! A line is appended to a buffer field by field: a put may spend less than 1 µs here. The methods
//! that take a name are inlined, so that copying it needs no call.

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
    /// False if it only claims to be that user.
    is_logged_in: bool,
    connection: Option<Arc<OpenConnection>>,
}

impl Client {
    /// The client of this task's connection. `api` names the API that it uses.
    pub fn new(api: &'static str, requester: &Requester) -> Self {
        let user = match requester {
            Requester::User { name, .. } => Some(name.clone()),
            Requester::Anonymous | Requester::Guest | Requester::Member => None,
        };
        let connection = CONNECTION.try_with(Arc::clone).ok();
        Self { api, is_logged_in: user.is_some(), user, connection }
    }

    /// Replaces the name of the user. Without `is_logged_in`, the client has only claimed it.
    pub fn set_user(&mut self, name: &str, is_logged_in: bool) {
        self.user = Some(name.into());
        self.is_logged_in = is_logged_in;
    }

    /// Whether it has logged in, or has presented a trusted certificate.
    pub(super) fn has_credentials(&self) -> bool {
        let connection = self.connection.as_deref();
        self.is_logged_in || connection.is_some_and(|open| open.common_name.get().is_some())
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
        Self::note("lost_lines", count)
    }

    /// The line that reports `count` refusals without lines (AUDITLOG-7).
    pub(super) fn omitted_refusals(count: u64) -> Vec<u8> {
        Self::note("omitted_refusals", count)
    }

    /// The line that reports that the previous run may have lost lines (AUDITLOG-8).
    pub(super) fn unclean_start() -> Vec<u8> {
        let mut line = Self::now();
        line.raw(",\"unclean_start\":true}\n");
        line.0
    }

    fn note(name: &str, count: u64) -> Vec<u8> {
        let mut line = Self::now();
        line.number(name, count);
        line.raw("}\n");
        line.0
    }

    fn now() -> Self {
        thread_local! {
            /// The last time, and its text. Formatting costs more than the rest of a line.
            static LAST: RefCell<(u64, String)> = RefCell::new((0, rfc3339(0)));
        }
        let mut line = Self(Vec::with_capacity(320));
        let now_ms = unix_ms(SystemTime::now());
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

    /// Returns this line, and replaces it by one with only its first `head_bytes`.
    pub(super) fn restart(&mut self, head_bytes: usize) -> Self {
        let head = Self(self.0[..head_bytes].to_vec());
        std::mem::replace(self, head)
    }

    /// Appends JSON.
    #[inline(always)]
    pub(super) fn raw(&mut self, json: &str) {
        self.0.extend_from_slice(json.as_bytes());
    }

    /// Appends a text, of which at most [`MAX_FIELD_BYTES`] are kept.
    #[inline(always)]
    pub(super) fn text(&mut self, name: &str, text: &str) {
        self.key(name, text.as_bytes());
    }

    /// Appends a key as text or, if it is not UTF-8, in base64 under the name `NAME_base64`.
    #[inline(always)]
    pub(super) fn key(&mut self, name: &str, key: &[u8]) {
        if key.len() > MAX_FIELD_BYTES || !is_verbatim(key) {
            return self.encode(name, key);
        }
        self.name(name, "");
        self.raw("\"");
        self.0.extend_from_slice(key);
        self.raw("\"");
    }

    #[inline(always)]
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
        self.text("reason", reason);
    }

    /// Appends a field that must be escaped, encoded or cut. If it is cut, `NAME_bytes` has its
    /// whole length.
    #[cold]
    fn encode(&mut self, name: &str, bytes: &[u8]) {
        if let Ok(text) = str::from_utf8(bytes) {
            self.name(name, "");
            self.string(&text[..text.floor_char_boundary(MAX_FIELD_BYTES)]);
        } else {
            self.name(name, "_base64");
            self.string(&STANDARD.encode(&bytes[..bytes.len().min(MAX_FIELD_BYTES)]));
        }
        if bytes.len() > MAX_FIELD_BYTES {
            self.number(&format!("{name}_bytes"), bytes.len() as u64);
        }
    }

    #[inline(always)]
    fn name(&mut self, name: &str, suffix: &str) {
        self.raw(",\"");
        self.raw(name);
        self.raw(suffix);
        self.raw("\":");
    }

    fn string(&mut self, text: &str) {
        serde_json::to_writer(&mut self.0, text).expect(INFALLIBLE);
    }
}

/// Whether these bytes are a JSON string as they are.
fn is_verbatim(bytes: &[u8]) -> bool {
    let is_plain = |byte: &u8| (b' '..=b'~').contains(byte) & (*byte != b'"') & (*byte != b'\\');
    // Without an early exit, the compiler checks many bytes at once.
    bytes.iter().fold(true, |all, byte| all & is_plain(byte))
}
