//! Why a request has failed, for programs: no decision may depend on the text of an error.
//!
//! A member sends the name of a reason in the header `quorate-reason`: in the metadata of a gRPC
//! status, and in the headers of an HTTP response. etcd sends none, so the client library finds
//! the reason of etcd's errors in a table of their texts.
//!
//! To add a reason, add a line below, and attach it where the server creates the error. A released
//! name never changes. Clients ignore names that they do not know.
//!
//! These names are retired (020), and are never used again: `TENANT_*`, `JOB_*`, `OPERATOR_ONLY`.

#[cfg(feature = "store")]
use quorate_store::mirror;
use tonic::Status;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataValue;

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// The cause of an error, where a program may need to tell it from others.
        #[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
        #[non_exhaustive]
        pub enum Reason {
            $($(#[$doc])* $variant,)*
        }

        impl Reason {
            const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The value of the header.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

reasons! {
    // Errors that only Quorate has.
    /// The request would return or examine more than the server allows: split it.
    TooMuchWork = "TOO_MUCH_WORK",
    /// The store is not being copied from another one, or no longer.
    NotMirror = "NOT_MIRROR",
    /// The server runs with `--join`, and is not a member yet.
    NotMember = "NOT_MEMBER",
    /// The same, because an operator or a resize has removed its member.
    MemberRemoved = "MEMBER_REMOVED",
    /// An undo has found that a key was written after the preview.
    KeyChanged = "KEY_CHANGED",
    /// The requested point is compacted, and the backup does not have it either.
    NotInBackup = "NOT_IN_BACKUP",
    /// Between members: the caller belongs to another cluster.
    OtherCluster = "OTHER_CLUSTER",

    // Errors that etcd has, too.
    /// The member has no leader.
    NoLeader = "NO_LEADER",
    /// The leader changed before it had the request.
    LeaderChanged = "LEADER_CHANGED",
    /// The member cannot apply the cluster's changes, and has not begun the request.
    Stalled = "STALLED",
    /// A membership change would endanger the quorum.
    Unhealthy = "UNHEALTHY",
    /// The member's queue of requests is full.
    TooManyRequests = "TOO_MANY_REQUESTS",
    /// Raft has not accepted the write.
    ProposalDropped = "PROPOSAL_DROPPED",
    /// The new leader was not elected in time.
    TransferFailed = "TRANSFER_FAILED",
    /// The request has timed out.
    TimedOut = "TIMED_OUT",
    /// The member has stopped, or has cancelled the request.
    Interrupted = "INTERRUPTED",
    /// The request is longer than the server or the client allows.
    RequestTooLarge = "REQUEST_TOO_LARGE",
    /// The server does not have this service or method.
    UnknownMethod = "UNKNOWN_METHOD",
    /// The quota or the disk is full.
    NoSpace = "NO_SPACE",
    /// The revision was compacted.
    Compacted = "COMPACTED",
    /// The revision does not exist yet.
    FutureRevision = "FUTURE_REVISION",
    /// The lease has expired, was revoked, or never existed.
    LeaseNotFound = "LEASE_NOT_FOUND",
    /// A lease has this id already.
    LeaseExists = "LEASE_EXISTS",
    /// Authentication is enabled, and the request names no user.
    NoUser = "NO_USER",
    /// The user or the password is wrong.
    LoginFailed = "LOGIN_FAILED",
    /// The token has expired, or is older than a change of users.
    InvalidToken = "INVALID_TOKEN",
    /// The user lacks a permission.
    PermissionDenied = "PERMISSION_DENIED",
    /// A login is not possible, because authentication is disabled.
    AuthDisabled = "AUTH_DISABLED",
    /// Authentication cannot be enabled, because the user root lacks the role root.
    RootLacksRole = "ROOT_LACKS_ROLE",
    /// A role has this name already.
    RoleExists = "ROLE_EXISTS",

    // Errors of the client library, which no server sends.
    /// The settings name no endpoint.
    NoEndpoints = "NO_ENDPOINTS",
    /// A member accepted the connection, but not the login in time. That needs a quorum.
    LoginTimedOut = "LOGIN_TIMED_OUT",
    /// The response is longer than the client allows.
    ResponseTooLarge = "RESPONSE_TOO_LARGE",
}

impl Reason {
    /// The name of the header.
    pub const HEADER: &str = "quorate-reason";

    /// The reason that a status carries.
    pub fn of_status(status: &Status) -> Option<Self> {
        Self::from_name(status.metadata().get(Self::HEADER)?.as_bytes())
    }

    /// The reason that an HTTP response carries.
    pub fn of_headers(headers: &HeaderMap) -> Option<Self> {
        Self::from_name(headers.get(Self::HEADER)?.as_bytes())
    }

    fn from_name(name: &[u8]) -> Option<Self> {
        let mut reasons = Self::ALL.iter().copied();
        reasons.find(|reason| reason.name().as_bytes() == name)
    }

    /// Adds the reason to a status, without changing its code or text.
    #[must_use]
    pub fn attach(self, mut status: Status) -> Status {
        let name = MetadataValue::from_static(self.name());
        status.metadata_mut().insert(Self::HEADER, name);
        status
    }
}

// The server and the simulator share this.
#[cfg(feature = "store")]
impl Reason {
    /// The reason that a member sends with a refusal of a mirror.
    pub fn of_mirror(refusal: &mirror::Refusal) -> Option<Self> {
        matches!(refusal, mirror::Refusal::NotMirror).then_some(Self::NotMirror)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_survives_the_headers_of_a_status() {
        for &reason in Reason::ALL {
            let mut headers = HeaderMap::new();
            let status = reason.attach(Status::not_found("text"));
            status.add_header(&mut headers).unwrap();
            assert_eq!(Reason::of_headers(&headers), Some(reason));
            let received = Status::from_header_map(&headers).unwrap();
            assert_eq!(Reason::of_status(&received), Some(reason));
            assert_eq!(received.message(), "text");
        }
    }

    #[test]
    fn the_reason_of_a_newer_server_is_ignored() {
        assert_eq!(Reason::from_name(b"NOT_INVENTED_YET"), None);
    }
}
