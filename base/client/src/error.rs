//! The error of a request: what the caller may do next, and the cause.
//!
//! etcd's texts are part of its protocol, and this is the only module that compares them.
//! Quorate's own errors carry their [`Reason`] in a header.
//!
//! Source: docs/spec/v3-api.md §2.14.

use quorate_proto::Reason;
use tonic::{Code, Status};

/// The start of tonic's error for a message above the receive limit. It has no code of its own.
const RESPONSE_TOO_LARGE: &str = "Error, decoded message length too large: ";

const NO_LEADER: &str = "etcdserver: no leader";

/// How the errors of etcd and of the gRPC libraries begin. The first match counts.
#[rustfmt::skip]
const ETCD_TEXTS: &[(&str, Reason)] = &[
    (NO_LEADER, Reason::NoLeader),
    ("etcdserver: leader changed", Reason::LeaderChanged),
    ("there is no connection available", Reason::Stalled),
    ("etcdserver: unhealthy cluster", Reason::Unhealthy),
    ("etcdserver: too many requests", Reason::TooManyRequests),
    ("raft proposal dropped", Reason::ProposalDropped),
    ("etcdserver: request timed out, leader transfer took too long", Reason::TransferFailed),
    ("etcdserver: request timed out", Reason::TimedOut),
    ("context deadline exceeded", Reason::TimedOut),
    ("etcdserver: server stopped", Reason::Interrupted),
    ("context canceled", Reason::Interrupted),
    ("etcdserver: request is too large", Reason::RequestTooLarge),
    ("grpc: received message larger than max", Reason::RequestTooLarge),
    (RESPONSE_TOO_LARGE, Reason::ResponseTooLarge),
    ("unknown service", Reason::UnknownMethod),
    ("unknown method", Reason::UnknownMethod),
    ("etcdserver: mvcc: database space exceeded", Reason::NoSpace),
    ("etcdserver: mvcc: required revision has been compacted", Reason::Compacted),
    ("etcdserver: mvcc: required revision is a future revision", Reason::FutureRevision),
    ("etcdserver: requested lease not found", Reason::LeaseNotFound),
    ("etcdserver: lease already exists", Reason::LeaseExists),
    ("etcdserver: user name is empty", Reason::NoUser),
    ("etcdserver: authentication failed", Reason::LoginFailed),
    ("etcdserver: invalid auth token", Reason::InvalidToken),
    ("etcdserver: revision of auth store is old", Reason::InvalidToken),
    ("etcdserver: permission denied", Reason::PermissionDenied),
    ("etcdserver: authentication is not enabled", Reason::AuthDisabled),
    ("etcdserver: root user does not have root role", Reason::RootLacksRole),
    ("etcdserver: role name already exists", Reason::RoleExists),
];

/// How the refusals begin that etcd and Quorate send with the code Unknown.
#[rustfmt::skip]
const REFUSAL_PREFIXES: &[&str] = &[
    "etcdserver: ", "auth: ", "mvcc: ", "membership: ", "mutex: ", "election: ", "\"leader\" field",
];

/// The reason for an error text of etcd, for callers that get one without this library, as from
/// the JSON gateway.
pub fn etcd_reason(text: &str) -> Option<Reason> {
    let row = ETCD_TEXTS.iter().find(|(start, _)| text.starts_with(start));
    row.map(|(_, reason)| *reason)
}

/// What the caller may do after an [`Error`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ErrorKind {
    /// No client can be created: correct the settings.
    InvalidSettings,
    /// The request was not executed, and would be refused again: change it, or the cluster.
    Refused,
    /// The request was not executed: repeat it later.
    Unavailable,
    /// The request may have been executed, or may still be: repeat it only if that is harmless.
    OutcomeUnknown,
    /// The request may have been executed, but there is no usable response, and no reason to expect
    /// one from another attempt.
    BadResponse,
    /// The session has ended, or may have: open a new one.
    SessionExpired,
}

/// Why a request has failed. Its text is for people, and may change.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub(crate) kind: ErrorKind,
    pub(crate) reason: Option<Reason>,
    pub(crate) message: String,
    /// Whether another member, or a new login, may help.
    pub(crate) fails_over: bool,
    code: Option<Code>,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, reason: Option<Reason>, message: impl Into<String>) -> Self {
        Self {
            kind,
            reason,
            message: message.into(),
            fails_over: kind == ErrorKind::Unavailable,
            code: None,
        }
    }

    /// The error of a watch that the server has cancelled with this text.
    pub fn of_cancel_reason(text: &str) -> Self {
        // etcd prints a status as `rpc error: code = CODE desc = TEXT`.
        let description = text.split_once(" desc = ").map_or(text, |(_, rest)| rest);
        Self::new(ErrorKind::Refused, etcd_reason(description), text)
    }

    /// Makes [`Self::may_be_executed`] true, and changes nothing else.
    pub(crate) fn possibly_executed(mut self) -> Self {
        self.kind =
            if self.is_temporary() { ErrorKind::OutcomeUnknown } else { ErrorKind::BadResponse };
        self
    }

    /// What the caller may do next.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The cause, if it is one that programs need to recognize.
    pub fn reason(&self) -> Option<Reason> {
        self.reason
    }

    /// The gRPC code; `None` if the error is not that of a call, as when no member was reached.
    pub fn code(&self) -> Option<Code> {
        self.code
    }

    /// Whether any attempt of the request may have changed the store.
    pub fn may_be_executed(&self) -> bool {
        matches!(self.kind, ErrorKind::OutcomeUnknown | ErrorKind::BadResponse)
    }

    /// Whether the same request may succeed later. Before you repeat a write, also check
    /// [`Self::may_be_executed`].
    pub fn is_temporary(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::OutcomeUnknown)
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        use Reason as R;
        let code = status.code();
        let header = Reason::of_status(&status);
        let text = status.message();
        let reason = header.or_else(|| etcd_reason(text));
        let is_from_server = REFUSAL_PREFIXES.iter().any(|start| text.starts_with(start));
        let is_rejected =
            matches!(reason, Some(R::NoLeader | R::LeaderChanged | R::Stalled | R::InvalidToken));
        let is_broken = std::error::Error::source(&status).is_some();
        let is_cut_short =
            matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled);
        // The leader's refusal of a membership change has the code Unavailable, but is final.
        let fails_over = is_rejected || (is_broken || is_cut_short) && reason != Some(R::Unhealthy);
        let kind = match (reason, code) {
            _ if is_rejected => ErrorKind::Unavailable,
            _ if fails_over => ErrorKind::OutcomeUnknown,
            // etcd may send these with the code Unknown.
            (Some(R::TimedOut | R::Interrupted), _) => ErrorKind::OutcomeUnknown,
            (Some(R::TooManyRequests | R::ProposalDropped), _) => ErrorKind::Unavailable,
            // These have the code of a temporary error.
            (Some(R::RequestTooLarge | R::TooMuchWork), _) => ErrorKind::Refused,
            (Some(R::ResponseTooLarge), _) | (_, Code::Internal) => ErrorKind::BadResponse,
            (_, Code::Aborted | Code::ResourceExhausted) => ErrorKind::Unavailable,
            // A proxy has reset the stream, or has responded with HTTP 500.
            (None, Code::Unknown) if !is_from_server => ErrorKind::BadResponse,
            _ => ErrorKind::Refused,
        };
        let error = Self { kind, reason, message: describe(&status), fails_over, code: Some(code) };
        // etcd may apply a write before it finds the quota exceeded. Quorate refuses it first.
        if reason == Some(R::NoSpace) && header.is_none() {
            return error.possibly_executed();
        }
        error
    }
}

/// The text of a status. Statuses that are not etcd's get their code appended.
fn describe(status: &Status) -> String {
    let text = status.message();
    if let Some(sizes) = text.strip_prefix(RESPONSE_TOO_LARGE) {
        format!("received message larger than max: raise `max_response_bytes` ({sizes})")
    } else if Reason::of_status(status) == Some(Reason::NoLeader) {
        // The server's text for a write is meant for etcd's Go client, and hides the cause.
        NO_LEADER.to_owned()
    } else if text.starts_with("etcdserver: ") || status.code() == Code::DeadlineExceeded {
        text.to_owned()
    } else {
        format!("{text} ({:?})", status.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_decides_the_kind_and_the_failover() {
        use ErrorKind::{BadResponse, OutcomeUnknown, Refused, Unavailable};
        #[rustfmt::skip]
        let cases = [
            (Code::Unavailable, "etcdserver: no leader", Unavailable, true),
            (Code::Unavailable, "there is no connection available", Unavailable, true),
            (Code::Unauthenticated, "etcdserver: invalid auth token", Unavailable, true),
            (Code::Unavailable, "etcdserver: request timed out, possibly", OutcomeUnknown, true),
            (Code::Unavailable, "a text of a proxy", OutcomeUnknown, true),
            (Code::Unavailable, "etcdserver: unhealthy cluster", Refused, false),
            (Code::Unknown, "etcdserver: server stopped", OutcomeUnknown, false),
            (Code::Unknown, "etcdserver: too many requests", Unavailable, false),
            (Code::ResourceExhausted, "a limit of the server", Unavailable, false),
            (Code::ResourceExhausted, "grpc: received message larger than max", Refused, false),
            (Code::Unknown, "grpc-status header missing", BadResponse, false),
            (Code::Unknown, "etcdserver: re-configuration failed", Refused, false),
            (Code::Unknown, "auth: permission denied", Refused, false),
            (Code::Unknown, "election: not leader", Refused, false),
            (Code::OutOfRange, RESPONSE_TOO_LARGE, BadResponse, false),
            (Code::PermissionDenied, "etcdserver: permission denied", Refused, false),
        ];
        for (code, text, kind, fails_over) in cases {
            let error = Error::from(Status::new(code, text));
            assert_eq!((error.kind, error.fails_over), (kind, fails_over), "{text}");
        }
    }

    #[test]
    fn only_the_header_names_the_reason_of_our_own_errors() {
        let status = || Status::failed_precondition("not a mirror");
        assert_eq!(Error::from(status()).reason(), None);
        let error = Error::from(Reason::NotMirror.attach(status()));
        assert_eq!(error.reason(), Some(Reason::NotMirror));
        assert_eq!(error.to_string(), "not a mirror (FailedPrecondition)");
    }

    #[test]
    fn only_quorate_promises_that_a_write_beyond_the_quota_was_not_executed() {
        let status = || Status::resource_exhausted("etcdserver: mvcc: database space exceeded");
        let errors = [status(), Reason::NoSpace.attach(status())].map(Error::from);
        let kinds = errors.each_ref().map(Error::kind);
        assert_eq!(kinds, [ErrorKind::OutcomeUnknown, ErrorKind::Unavailable]);
        assert_eq!(errors.map(|error| error.reason), [Some(Reason::NoSpace); 2]);
    }

    #[test]
    fn a_request_that_is_too_much_work_is_refused_for_good() {
        let status = Reason::TooMuchWork.attach(Status::resource_exhausted("split it"));
        assert_eq!(Error::from(status).kind(), ErrorKind::Refused);
    }

    #[test]
    fn no_text_of_etcd_is_hidden_by_an_earlier_one() {
        for (text, reason) in ETCD_TEXTS {
            assert_eq!(etcd_reason(text), Some(*reason), "{text}");
        }
    }

    #[test]
    fn a_cancelled_watch_has_the_reason_of_the_status_in_its_text() {
        let text = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        let reason = Error::of_cancel_reason(text).reason();
        assert_eq!(reason, Some(Reason::PermissionDenied));
    }
}
