//! Logs security events: failed logins, changes of users, roles and members, snapshots, and changes
//! in the console. All APIs use the same fields. An event can also get a line in the audit log
//! ([`quorate_audit`]), which has its own limit on refusals.
//!
//! AUDIT-1: an event has one line of bounded length, with user, address and outcome, also if the
//!     client disconnects before the outcome is known. It never has a value or a password.
//! AUDIT-2: only refusals are rate-limited ([`mod@limiter`]), and the number of omitted ones is
//!     logged.

mod limiter;
mod source;

use std::fmt::{self, Write as _};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use quorate_audit::{Client, Verdict};
use quorate_net::CONNECTION;
use quorate_node::Node;
use quorate_store::Requester;

use limiter::{Decision, Limiter, WINDOW};
pub(crate) use source::Source;

/// Maximum length of a name, a key or an error in a line, in bytes.
const MAX_FIELD_BYTES: usize = 256;
/// Maximum length of the description of a request, in bytes.
const MAX_REQUEST_BYTES: usize = 1 << 10;

/// Shared by all members of a process, like the log.
static LIMITER: Mutex<Limiter> = Mutex::new(Limiter::new());

/// The result of a request.
#[derive(Clone, Copy)]
pub(crate) enum Outcome<'a> {
    Done,
    /// The comparison of a transaction failed, so its other branch was executed.
    ComparisonFailed,
    /// The request had no effect.
    Refused(&'a str),
    /// The request may have taken effect, completely or in part.
    Unknown(&'a str),
}

/// An event whose outcome is not known yet. Dropping it logs an unknown outcome.
pub(crate) struct AuditEntry {
    source: Source,
    call: &'static str,
    user: String,
    /// Whether the client is logged in, or authentication is disabled. Otherwise, its request
    /// cannot take effect.
    is_authenticated: bool,
    /// Whether the client has proved that it is `user`.
    is_logged_in: bool,
    address: Option<SocketAddr>,
    common_name: Option<Arc<str>>,
    request: String,
    /// Whether the event gets a line in the server's log.
    is_security_event: bool,
    /// Present if it gets a line in this member's audit log.
    audited: Option<(Node, Client)>,
    is_finished: bool,
}

impl AuditEntry {
    /// Starts an event of an unknown user on this task's connection.
    pub(crate) fn new(source: Source, call: &'static str) -> Self {
        // Capture the connection's details now: the entry may be finished on another thread, as a
        // snapshot's is.
        let connection = CONNECTION.try_with(Arc::clone).ok();
        let address = connection.as_ref().map(|connection| connection.address);
        Self {
            source,
            call,
            user: "unknown".to_owned(),
            is_authenticated: false,
            is_logged_in: false,
            // A dual-stack listener reports IPv4 clients as `::ffff:a.b.c.d`.
            address: address.map(|from| SocketAddr::new(from.ip().to_canonical(), from.port())),
            common_name: connection.and_then(|connection| connection.common_name.get().cloned()),
            request: String::new(),
            is_security_event: true,
            audited: None,
            is_finished: false,
        }
    }

    /// Also adds the event to the audit log, if `node` has one.
    pub(crate) fn with_audit_log(mut self, node: &Node) -> Self {
        if node.process().audit_log().is_some() {
            let client = Client::new(self.source.name(), &Requester::Anonymous);
            self.audited = Some((node.clone(), client));
        }
        self
    }

    /// Adds the event only to the audit log.
    pub(crate) fn only_audit_log(mut self, node: &Node) -> Self {
        self.is_security_event = false;
        self.with_audit_log(node)
    }

    /// Sets the user. `is_authenticated` is false if the store refuses all of this user's requests.
    pub(crate) fn set_requester(&mut self, requester: &Requester, is_authenticated: bool) {
        match requester {
            Requester::User { name, .. } => self.set_claimed_user(name),
            Requester::Anonymous | Requester::Guest | Requester::Member => {
                self.set_claimed_user("anonymous");
            }
        }
        self.is_authenticated = is_authenticated;
        self.is_logged_in = matches!(requester, Requester::User { .. });
    }

    /// Sets the name under which the client has tried to log in.
    pub(crate) fn set_claimed_user(&mut self, name: &str) {
        self.user = excerpt(format_args!("{name}"), MAX_FIELD_BYTES);
    }

    /// Adds a part to the description of the request, as far as there is room.
    pub(crate) fn describe(&mut self, part: fmt::Arguments<'_>) {
        if self.is_full() {
            return;
        }
        if !self.request.is_empty() {
            self.request.push(' ');
        }
        self.request += &excerpt(part, MAX_FIELD_BYTES);
        if self.is_full() {
            self.request += " ...";
        }
    }

    /// Whether the description of the request takes no more parts.
    pub(crate) fn is_full(&self) -> bool {
        self.request.len() >= MAX_REQUEST_BYTES
    }

    /// Logs the event. Await the result before the response, which must follow the line in the
    /// audit log (AUDITLOG-6).
    pub(crate) fn finish(mut self, outcome: Outcome<'_>) -> impl Future<Output = ()> + use<> {
        let node = self.audited.as_ref().map(|(node, _)| node.clone());
        self.log(outcome);
        async move {
            if let Some(log) = node.as_ref().and_then(|node| node.process().audit_log()) {
                log.flush().await;
            }
        }
    }

    /// Logs a request that had no effect. Its response need not wait for the line.
    pub(crate) fn refuse(mut self, reason: &str) {
        self.log(Outcome::Refused(reason));
    }

    /// Logs nothing: the request has turned out not to be an event.
    pub(crate) fn discard(mut self) {
        self.is_finished = true;
    }

    fn log(&mut self, outcome: Outcome<'_>) {
        assert!(!self.is_finished, "AUDIT-1: an event has one line");
        self.is_finished = true;
        // This comes before the rate limit, which applies only to the server's log.
        self.add_to_audit_log(outcome);
        if !self.is_security_event {
            return;
        }
        let is_refused = match outcome {
            Outcome::Done | Outcome::ComparisonFailed => false,
            // An unauthenticated request cannot have taken effect. Treating it as rejected also
            // rate-limits clients that disconnect on purpose to flood the log.
            Outcome::Unknown(_) => !self.is_authenticated,
            Outcome::Refused(_) => true,
        };
        if is_refused && !self.admit_refusal() {
            return;
        }
        match outcome {
            Outcome::Done => self.write(format_args!("ok"), true),
            Outcome::ComparisonFailed => {
                self.write(format_args!("ok: the comparison failed"), true)
            }
            Outcome::Refused(reason) | Outcome::Unknown(reason) => {
                let result = if is_refused { "refused" } else { "unknown" };
                self.write(format_args!("{result}: {reason}"), false);
            }
        }
    }

    fn add_to_audit_log(&mut self, outcome: Outcome<'_>) {
        let Some((node, mut client)) = self.audited.take() else {
            return;
        };
        let verdict = match outcome {
            Outcome::Done | Outcome::ComparisonFailed => Verdict::Done,
            Outcome::Unknown(reason) if self.is_authenticated => Verdict::Unknown(reason),
            Outcome::Refused(reason) | Outcome::Unknown(reason) => Verdict::Refused(reason),
        };
        client.set_user(&self.user, self.is_logged_in);
        if let Some(log) = node.process().audit_log() {
            let revision = node.reader().revision();
            log.call(&client, self.call, &self.request, revision, verdict);
        }
    }

    fn write(&self, outcome: fmt::Arguments<'_>, is_done: bool) {
        let api = self.source.name();
        let name = self.common_name.as_ref();
        let common_name = name.map(|name| excerpt(format_args!("{name}"), MAX_FIELD_BYTES));
        let address = self.address.map(|address| address.to_string());
        macro_rules! log_line {
            ($level:ident, $message:literal) => {
                tracing::$level!(
                    user = self.user,
                    remote_addr = address.as_deref().unwrap_or("unknown"),
                    common_name,
                    api,
                    call = self.call,
                    request = self.request,
                    outcome = excerpt(outcome, MAX_FIELD_BYTES),
                    $message
                )
            };
        }
        match (is_done, self.source) {
            (true, Source::ConsoleChange) => log_line!(info, "console change"),
            (true, _) => log_line!(info, "security event"),
            (false, _) => log_line!(warn, "security event"),
        }
    }

    /// Whether a refusal is logged (AUDIT-2).
    fn admit_refusal(&self) -> bool {
        let key = (self.address.map(|from| from.ip()), self.source, self.call);
        let decision = limiter().admit(key, Instant::now());
        // The first omitted event schedules one summary line for all that follow it.
        if decision == Decision::OmitFirst
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async {
                tokio::time::sleep(WINDOW).await;
                let count = limiter().take_omitted();
                tracing::warn!(count, "too many security events: some were not logged");
            });
        }
        decision == Decision::Log
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        // AUDIT-1: a client that disconnects drops the request's future, and this entry with it.
        if !self.is_finished {
            self.log(Outcome::Unknown("the request was cancelled"));
        }
    }
}

fn limiter() -> MutexGuard<'static, Limiter> {
    LIMITER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Formats the first `max_bytes` of a text, and marks a cut. Formatting stops there.
fn excerpt(text: fmt::Arguments<'_>, max_bytes: usize) -> String {
    struct Bounded {
        text: String,
        max_bytes: usize,
    }
    impl fmt::Write for Bounded {
        fn write_str(&mut self, part: &str) -> fmt::Result {
            let end = part.floor_char_boundary(self.max_bytes - self.text.len());
            self.text += &part[..end];
            // The error aborts formatting, so a huge key is never formatted in full.
            if end == part.len() { Ok(()) } else { Err(fmt::Error) }
        }
    }
    let mut bounded = Bounded { text: String::new(), max_bytes };
    if bounded.write_fmt(text).is_err() {
        bounded.text += "...";
    }
    assert!(bounded.text.len() <= max_bytes + "...".len(), "AUDIT-1: the field is too long");
    bounded.text
}

#[cfg(test)]
impl AuditEntry {
    /// The description of the request.
    pub(crate) fn request(&self) -> &str {
        &self.request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_1_names_and_descriptions_are_bounded() {
        let long = "\u{20ac}".repeat(100 * MAX_FIELD_BYTES);
        let mut entry = AuditEntry::new(Source::Grpc, "UserAdd");
        entry.set_claimed_user(&long);
        assert_eq!(entry.user, "\u{20ac}".repeat(MAX_FIELD_BYTES / 3) + "...");
        for _ in 0..MAX_REQUEST_BYTES {
            entry.describe(format_args!("name={long}"));
        }
        assert!(entry.request.len() < MAX_REQUEST_BYTES + 2 * MAX_FIELD_BYTES);
        assert!(entry.request.ends_with(" ..."));
    }
}
