//! Admits calls: enforces the [`Policy`] of their method, before a handler sees them.
//!
//! ENTRY-1: every call passes [`Api::admit`], whether it arrives as gRPC, through the gateway or
//!     from the console: only it creates an [`Admitted`], and a call cannot be served without one.
//!
//! Source: docs/spec/v3-api.md §1.3, §2.13.

use quorate_auth::Caller;
use quorate_net::tls::ClientCertificate;
use quorate_node::Unavailable;
use quorate_node::trace::RequestSpan;
use quorate_proto::method::Method;
use quorate_store::Requester;
use quorate_store::auth::Refusal;
use tonic::Status;

use super::encoding::Encoding;
use super::policy::{Permission, Policy, Requires};
use super::{Api, status};

/// A call whose method and metadata were accepted (ENTRY-1).
pub struct Admitted {
    pub(super) caller: Caller,
    /// Present if the call is traced.
    pub(super) span: Option<RequestSpan>,
    /// Whether the call ends when there is no leader.
    pub(super) needs_leader: bool,
    pub(super) encoding: Encoding,
}

impl Api {
    /// Checks whether this member serves a call now, reads its credentials, and starts its span.
    ///
    /// # Errors
    /// The status to respond with.
    pub(crate) fn admit<'a>(
        &self,
        method: Method,
        header: impl Fn(&str) -> Option<&'a [u8]>,
        certificate: Option<&ClientCertificate>,
    ) -> Result<Admitted, Status> {
        let node = &self.node;
        let policy = Policy::of(method);
        let state = match policy.requires {
            Requires::Nothing => Ok(()),
            Requires::TrustedState => node.state().admit(),
            Requires::AllKeys => node.reader().admit_reader(),
        };
        state.map_err(|error| refusal(method, error))?;
        if header("client-api-version").is_some_and(|text| std::str::from_utf8(text).is_err()) {
            return Err(Status::invalid_argument("etcdserver: invalid client api version"));
        }
        // etcd's Go client sends this header for a context made by `WithRequireLeader`.
        let needs_leader = header("hasleader") == Some(b"true");
        if policy.needs_apply {
            node.cluster().check_not_stalled().map_err(|error| refusal(method, error))?;
        }
        if needs_leader
            && !node.cluster().has_leader()
            && let raft = node.cluster().status()
            && raft.lacks_leader()
        {
            if raft.is_cut_off_replica {
                return Err(status::unavailable(Unavailable::Stalled));
            }
            return Err(status::unavailable(Unavailable::NoLeader));
        }
        if policy.needs_apply && !policy.may_be_local {
            node.cluster().check_not_leaderless().map_err(|error| match method {
                Method::Stream(_) => status::unavailable(error),
                Method::Unary(_) => status::write_without_leader(self.source),
            })?;
        }
        let tracer = node.process().tracer();
        Ok(Admitted {
            caller: caller(&header, certificate),
            encoding: Encoding::of(header("grpc-encoding")),
            span: tracer.and_then(|tracer| tracer.call(method.service(), method.name(), header)),
            needs_leader,
        })
    }

    /// Identifies the user of a call, and checks the permission that its method declares.
    pub(super) async fn authorize(
        &self,
        method: Method,
        caller: &Caller,
    ) -> Result<Requester, Status> {
        let Policy { permission, accepts_password, .. } = Policy::of(method);
        let needs_root = match permission {
            Permission::Public | Permission::Login => return Ok(Requester::Anonymous),
            Permission::Keys | Permission::User => false,
            Permission::Root => true,
        };
        let requester = if accepts_password {
            // Boxed to keep the future of the frequent calls small.
            Box::pin(self.requester_by_password_or_token(caller)).await
        } else {
            self.requester(caller).await
        };
        let requester = requester.map_err(|status| error_of(method, status))?;
        // Key permissions depend on the request, so they are checked when the keys are accessed.
        if permission != Permission::Keys && self.node.logins().identities().is_enabled() {
            // Boxed to keep the future of the frequent calls small.
            Box::pin(self.permit(&requester, |_, rights| !needs_root || rights.is_root())).await?;
        }
        Ok(requester)
    }

    /// Checks the caller of a long message before it is read, so that anonymous clients cannot fill
    /// this member's memory.
    pub(crate) async fn admit_long(&self, method: Method, caller: &Caller) -> Result<(), Status> {
        let permission = Policy::of(method).permission;
        let admitted = async {
            match permission {
                // The caller cannot be logged in yet, and a name and a password are short.
                Permission::Login if self.node.logins().identities().is_enabled() => {
                    Err(status::auth(Refusal::LoginFailed))
                }
                Permission::Login => Ok(()),
                Permission::User | Permission::Root => {
                    self.authorize(method, caller).await.map(drop)
                }
                // The keys are not known yet.
                Permission::Public | Permission::Keys => {
                    let requester = self.requester(caller).await?;
                    self.permit(&requester, |_, _| true).await
                }
            }
        };
        let admitted = admitted.await.map_err(|status| error_of(method, status));
        // A rejected call never reaches `execute_audited`, so it is logged here.
        if let Err(status) = &admitted {
            self.audit_unread(method, caller, status).await;
        }
        admitted
    }

    /// Maximum size of a request, in bytes.
    pub(crate) fn max_request_bytes(&self, method: Method) -> usize {
        let declared = Policy::of(method).max_bytes;
        declared.map_or(self.receive_bytes, |bytes| bytes as usize)
    }
}

/// The status of a call that this member does not admit.
fn refusal(method: Method, error: Unavailable) -> Status {
    let is_write = matches!(method, Method::Unary(_)) && Policy::of(method).needs_apply;
    if is_write && error == Unavailable::Stalled {
        // Nothing has been proposed yet, so the client can safely retry on another member.
        return status::write_elsewhere();
    }
    status::unavailable(error)
}

/// Reads the caller's credentials. gRPC clients send their token in the header `token`, clients of
/// the HTTP gateway in `authorization`.
pub(crate) fn caller<'a>(
    header: impl Fn(&str) -> Option<&'a [u8]>,
    certificate: Option<&ClientCertificate>,
) -> Caller {
    let token = header("token").or_else(|| header("authorization"));
    Caller::of(token, certificate)
}

/// Returns an error of authentication as the method reports it.
fn error_of(method: Method, status: Status) -> Status {
    if Policy::of(method).hides_codes {
        return status::without_code(status);
    }
    status
}
