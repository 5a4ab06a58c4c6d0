//! The unary gRPC requests that a migration sends.

use quorate_proto::{Unary, etcdserverpb as etcd, inspect, mirrorpb as mirror};

/// Invokes a macro with the name and the type of each request.
macro_rules! with_requests {
    ($callback:ident) => {
        $callback! {
            Range(etcd::RangeRequest), Txn(etcd::TxnRequest), Compact(etcd::CompactionRequest),
            Grant(etcd::LeaseGrantRequest), Revoke(etcd::LeaseRevokeRequest),
            TimeToLive(etcd::LeaseTimeToLiveRequest), Leases(etcd::LeaseLeasesRequest),
            Alarm(etcd::AlarmRequest), Status(etcd::StatusRequest), HashKv(etcd::HashKvRequest),
            Members(etcd::MemberListRequest), MoveLeader(etcd::MoveLeaderRequest),
            Users(etcd::AuthUserListRequest), Roles(etcd::AuthRoleListRequest),
            AuthStatus(etcd::AuthStatusRequest),
            Names(inspect::NamesRequest), MirrorStatus(mirror::StatusRequest),
            Begin(mirror::BeginRequest), End(mirror::EndRequest), Freeze(mirror::FreezeRequest),
            Write(mirror::WriteRequest), WriteV2(mirror::WriteV2Request),
            SetLeases(mirror::SetLeasesRequest), SetUsers(mirror::SetUsersRequest),
            ResumeExpiry(mirror::ResumeExpiryRequest),
        }
    };
}
#[cfg(feature = "io")]
pub(crate) use with_requests;

/// A request that [`Request`] can contain.
pub(crate) trait Call: Unary + Into<Request> {}

impl<R: Unary + Into<Request>> Call for R {}

macro_rules! define_request {
    ($($name:ident($request:ty),)*) => {
        /// A request to either cluster.
        #[derive(Clone, Debug)]
        #[allow(missing_docs, reason = "the .proto files describe the requests")]
        pub enum Request {
            $($name($request),)*
        }

        $(impl From<$request> for Request {
            fn from(request: $request) -> Self {
                Self::$name(request)
            }
        })*
    };
}
with_requests!(define_request);

/// The response to a [`Request`], of the type [`Unary::Response`].
pub type Response = Box<dyn std::any::Any>;
