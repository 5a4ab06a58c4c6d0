//! Maps errors to etcd's gRPC codes and texts, which clients compare.
//!
//! Our own programs match on a [`Reason`] instead. An error that etcd also has carries a reason
//! only if the console needs one, or if it promises more than etcd's error. For the others, the
//! client library knows etcd's texts.
//!
//! Source: docs/spec/v3-api.md §2.14.

use std::fmt::Display;

use quorate_member::NotDone;
use quorate_store::{ReadError, Refusal, Reply, ValueError, auth, mirror};
use tonic::{Code, Status};

use crate::audit::Source;
use quorate_net::body::BodyError;
use quorate_net::memory;
use quorate_node::IdentifyError;
use quorate_node::Unavailable;
use quorate_proto::Reason;
use quorate_proto::method::Method;

pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub(super) const NO_LEADER: &str = "etcdserver: no leader";

/// Status with one of etcd's texts.
fn of_etcd(code: Code, text: impl Display) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}

fn with_reason(status: Status, reason: Option<Reason>) -> Status {
    match reason {
        Some(reason) => reason.attach(status),
        None => status,
    }
}

/// Drops the code of an error, as etcd does in the services that are KV clients themselves.
pub(super) fn without_code(status: Status) -> Status {
    let reason = Reason::of_status(&status);
    with_reason(Status::unknown(status.message()), reason)
}

/// Status of a request that the store refused.
pub fn refused(refusal: Refusal) -> Status {
    use Code::{FailedPrecondition, InvalidArgument, NotFound, OutOfRange};
    use Refusal as R;
    let (code, text) = match refusal {
        R::EmptyKey => (InvalidArgument, "key is not provided"),
        R::KeyNotFound => (InvalidArgument, "key not found"),
        R::ValueProvided => (InvalidArgument, "value is provided"),
        R::LeaseProvided => (InvalidArgument, "lease is provided"),
        R::TooManyOps => (InvalidArgument, "too many operations in txn request"),
        R::DuplicateKey => (InvalidArgument, "duplicate key given in txn request"),
        R::InvalidSort => (InvalidArgument, "invalid sort option"),
        R::TooLarge => (InvalidArgument, "request is too large"),
        R::Compacted { .. } => return Status::out_of_range(COMPACTED),
        R::Future { .. } => (OutOfRange, "mvcc: required revision is a future revision"),
        R::LeaseNotFound { .. } => (NotFound, "requested lease not found"),
        R::LeaseExists { .. } => (FailedPrecondition, "lease already exists"),
        R::LeaseTtlTooLarge { .. } => (OutOfRange, "too large lease TTL"),
        R::MemberNotFound { .. } | R::MemberRemoved { .. } => (NotFound, "member not found"),
        R::MemberExists => (FailedPrecondition, "member ID already exist"),
        R::PeerUrlExists => (FailedPrecondition, "Peer URLs already exists"),
        R::TooManyLearners => (FailedPrecondition, "too many learner members in cluster"),
        R::NotLearner => (FailedPrecondition, "can only promote a learner member"),
        // The same status as if the `Member` had refused the change.
        R::LastVoter => return unavailable(Unavailable::NotDone(NotDone::NotEnoughStarted)),
        // The reason tells the client that, unlike in etcd, the write was not applied.
        R::NoSpace => {
            let status = of_etcd(Code::ResourceExhausted, "mvcc: database space exceeded");
            return Reason::NoSpace.attach(status);
        }
        // Kubernetes shows this text to its user, and does not retry.
        R::KindFull(_) | R::ReserveFull | R::AuthMemoryFull => {
            return Reason::NoSpace.attach(Status::resource_exhausted(refusal.to_string()));
        }
        R::Corrupt => (Code::DataLoss, "corrupt cluster"),
        R::NoClusterSize
        | R::MembersTooLarge(_)
        | R::TooManyAlarms(_)
        | R::TooManyPermissions(_)
        | R::TooManyRoles(_) => {
            return Status::failed_precondition(refusal.to_string());
        }
        R::Auth(refusal) => return auth(refusal),
        R::Mirror(refusal) => return mirror(&refusal),
        // Only members register themselves, never through this API.
        R::MemberOtherDirectory | R::MemberOutdated | R::ClusterFull(_) | R::NameRemoved => {
            return Status::internal(refusal.to_string());
        }
        // Only v2 commands are refused with this, and none are proposed here.
        R::Tree(refusal) => return Status::internal(refusal.to_string()),
    };
    of_etcd(code, text)
}

/// Formats a status as a text inside a message. As in etcd, that is how Go prints a gRPC error.
pub(super) fn go_error_text(status: &Status) -> String {
    let code = status.code();
    let text = status.message();
    format!("rpc error: code = {code:?} desc = {text}")
}

/// Status of a request refused because of the caller's rights, or of existing users and roles.
pub(crate) fn auth(refusal: auth::Refusal) -> Status {
    use Code::{FailedPrecondition, InvalidArgument};
    use auth::Refusal as R;
    let (code, text) = match refusal {
        R::NoUser => return Reason::NoUser.attach(of_etcd(InvalidArgument, "user name is empty")),
        R::NoRole => (InvalidArgument, "role name is empty"),
        R::Old => (InvalidArgument, "revision of auth store is old"),
        R::LoginFailed => (InvalidArgument, "authentication failed, invalid user ID or password"),
        R::Invalid => (InvalidArgument, "invalid auth management"),
        R::Denied => (Code::PermissionDenied, "permission denied"),
        R::NotEnabled => (FailedPrecondition, "authentication is not enabled"),
        R::RootMissing => (FailedPrecondition, "root user does not exist"),
        R::RootNotRoot => (FailedPrecondition, "root user does not have root role"),
        R::UserExists(_) => (FailedPrecondition, "user name already exists"),
        R::UserNotFound(_) => (FailedPrecondition, "user name not found"),
        R::RoleExists(_) => (FailedPrecondition, "role name already exists"),
        R::RoleNotFound(_) => (FailedPrecondition, "role name not found"),
        R::RoleNotGranted { .. } => (FailedPrecondition, "role is not granted to the user"),
        R::PermissionNotGranted => (FailedPrecondition, "permission is not granted to the role"),
        // Only v2 changes are refused with this, and none are proposed here.
        R::Tree(refusal) => return Status::internal(refusal.to_string()),
    };
    of_etcd(code, text)
}

/// Status of a call whose caller could not be authenticated.
pub(super) fn unauthenticated(cause: IdentifyError) -> Status {
    match cause {
        IdentifyError::Token => {
            Reason::InvalidToken.attach(of_etcd(Code::Unauthenticated, "invalid auth token"))
        }
        IdentifyError::Unavailable(error) => unavailable(error),
    }
}

/// Status of a request that a mirror refused. Its text is our own.
fn mirror(refusal: &mirror::Refusal) -> Status {
    use mirror::Refusal as R;
    let code = match refusal {
        R::ReadOnly
        | R::NotEmpty(_)
        | R::OtherSource(_)
        | R::NotMirror
        | R::OwnUsers
        | R::V2Conflict(_)
        | R::OtherAttempt => Code::FailedPrecondition,
        R::Incomplete(_) => return unavailable(Unavailable::Incomplete),
        R::OtherRevision(_) | R::LeaseMissing(_) => Code::Aborted,
        R::Invalid(_) => Code::InvalidArgument,
    };
    with_reason(Status::new(code, refusal.to_string()), Reason::of_mirror(refusal))
}

/// Status of a request that this member could not execute, or whose result it does not know.
pub fn unavailable(error: Unavailable) -> Status {
    let code = match error {
        Unavailable::TooLarge => Code::InvalidArgument,
        Unavailable::NotDone(NotDone::NotEnoughStarted) | Unavailable::ReplyDropped => {
            Code::Unknown
        }
        Unavailable::NotDone(NotDone::LearnerNotReady) => {
            let mut status = of_etcd(Code::FailedPrecondition, error);
            // The source never goes on the wire. `is_learner_not_ready` uses it instead of the
            // text.
            status.set_source(std::sync::Arc::new(NotDone::LearnerNotReady));
            return status;
        }
        Unavailable::NotDone(
            NotDone::NotUnderstood | NotDone::NameInUse | NotDone::AnotherIsJoining,
        ) => Code::FailedPrecondition,
        Unavailable::ResponseTooLong(_)
        | Unavailable::TooMuchWork
        | Unavailable::NoMemory(memory::Refusal::TooLarge { .. }) => {
            return Reason::TooMuchWork.attach(of_etcd(Code::ResourceExhausted, error));
        }
        // etcd declares this code, but sends Unknown by mistake.
        Unavailable::TooManyRequests
        | Unavailable::TooManyPasswords
        | Unavailable::NoMemory(memory::Refusal::Busy)
        | Unavailable::NotDone(NotDone::TooMany) => Code::ResourceExhausted,
        Unavailable::NoLeader
        | Unavailable::Incomplete
        | Unavailable::Quarantined
        | Unavailable::Stalled
        | Unavailable::NotDone(NotDone::LeaderChanged | NotDone::Unhealthy)
        | Unavailable::TimedOut(_)
        | Unavailable::Stopped => Code::Unavailable,
    };
    // The console tells a lost quorum from other outages by these.
    let reason = match error {
        Unavailable::NoLeader => Some(Reason::NoLeader),
        Unavailable::NotDone(NotDone::LeaderChanged) => Some(Reason::LeaderChanged),
        Unavailable::TimedOut(_) => Some(Reason::TimedOut),
        _ => None,
    };
    with_reason(of_etcd(code, error), reason)
}

/// Whether [`unavailable`] has refused a promotion because the learner has not caught up.
pub(crate) fn is_learner_not_ready(status: &Status) -> bool {
    let source = std::error::Error::source(status);
    let reason = source.and_then(|source| source.downcast_ref::<NotDone>());
    matches!(reason, Some(NotDone::LearnerNotReady))
}

/// Status of a write that a stalled or leaderless member has not begun. It is the only text after
/// which etcd's Go client repeats a write, at another endpoint. So it must never follow a write's
/// execution.
///
/// Source: etcd's Go client 3.4.23 and 3.7.1.
pub(super) fn write_elsewhere() -> Status {
    Status::unavailable("there is no connection available")
}

/// Status of a write that a leaderless member has not begun (LEADERLESS-1).
pub(super) fn write_without_leader(source: Source) -> Status {
    // Only etcd's Go client needs the less helpful text, and it uses only gRPC.
    if source == Source::Grpc {
        return Reason::NoLeader.attach(write_elsewhere());
    }
    unavailable(Unavailable::NoLeader)
}

/// Status of a request that was not received completely. Nothing was done.
pub(super) fn broken(cause: &BodyError) -> Status {
    match cause {
        BodyError::TimedOut => Status::cancelled(cause.to_string()),
        BodyError::NoMemory(refusal) => no_memory(*refusal),
        BodyError::Broken(error) => {
            Status::cancelled(format!("the request was interrupted: {error}"))
        }
    }
}

/// Status of a call that gets no memory. Nothing was done.
pub fn no_memory(refusal: memory::Refusal) -> Status {
    unavailable(refusal.into())
}

/// Status of a value that this member cannot read.
pub fn value(error: ValueError) -> Status {
    match error {
        ValueError::Corrupt(rotten) => Status::data_loss(format!("etcdserver: {rotten}")),
        ValueError::NoMemory(refusal) => no_memory(refusal),
        // `Reader::read` loads such a value, so this is not expected. Nothing was done.
        ValueError::NotResident(_) => unavailable(Unavailable::TooManyRequests),
    }
}

/// Status of a read that failed.
pub fn read(error: ReadError) -> Status {
    match error {
        ReadError::Refused(refusal) => refused(refusal),
        ReadError::Value(error) => value(error),
    }
}

/// Status of a call whose path names no known method.
pub(super) fn unknown_path(path: &str) -> Status {
    let path = path.trim_start_matches('/');
    let (service, method) = path.rsplit_once('/').unwrap_or((path, ""));
    let is_known = Method::ALL.iter().any(|known| known.service() == service);
    Status::unimplemented(if is_known {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    })
}

/// Status of a reply that does not match its command, which is a bug in this server.
pub fn mismatch(reply: &Reply) -> Status {
    Status::internal(format!("the store's reply does not match the request: {reply:?}"))
}
