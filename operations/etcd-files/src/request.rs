//! Requests in etcd's log. Each becomes a command of the store.
//!
//! Source: etcd's raft_internal.proto and etcdserver.proto; docs/formats/etcd.md.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::{DecodeError, Message, Oneof};
use quorate_proto::convert;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use quorate_store::auth::Change;
use quorate_store::{Alarm, AlarmBy, ClusterTime, KeyRange, Operation, Requester};

/// The shortest lease of an etcd with the default election timeout.
const MIN_TTL_S: i64 = 2;
/// Levels of a transaction that are decoded one by one. By default, etcd allows 128.
const TXN_LEVELS: usize = 256;

/// The data of a log entry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(message, optional, tag = "100")]
    header: Option<Header>,
    #[prost(
        oneof = "Action",
        tags = "2, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204, 1300, 1301"
    )]
    pub(crate) action: Option<Action>,
}

/// Requests that change the state.
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Action {
    #[prost(message, tag = "2")]
    V2(V2Request),
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(pb::DeleteRangeRequest),
    /// For [`decode_txn`].
    #[prost(bytes = "bytes", tag = "6")]
    Txn(Bytes),
    #[prost(message, tag = "7")]
    Compact(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),
    #[prost(message, tag = "11")]
    LeaseCheckpoints(LeaseCheckpoints),
    #[prost(message, tag = "1000")]
    AuthEnable(pb::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    AuthDisable(pb::AuthDisableRequest),
    #[prost(message, tag = "1100")]
    UserAdd(pb::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(pb::AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(pb::AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    /// From etcd 3.5 on. It increments the v2 index, as the next one does.
    #[prost(message, tag = "1300")]
    SetClusterVersion(SetClusterVersion),
    #[prost(message, tag = "1301")]
    SetMemberAttributes(SetMemberAttributes),
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(string, tag = "2")]
    username: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// A `TxnRequest` whose operations are not decoded.
#[derive(Clone, PartialEq, Message)]
struct TxnLevel {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<pb::Compare>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    success: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    failure: Vec<Bytes>,
}

/// The transaction in a `RequestOp`.
#[derive(Clone, PartialEq, Message)]
struct NestedTxn {
    #[prost(bytes = "bytes", optional, tag = "4")]
    txn: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct V2Request {
    #[prost(string, tag = "2")]
    pub(crate) method: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) value: Bytes,
    #[prost(bool, tag = "5")]
    pub(crate) dir: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) prev_value: Bytes,
    #[prost(uint64, tag = "7")]
    pub(crate) prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub(crate) prev_exist: Option<bool>,
    /// Nanoseconds since 1970, 0 for never.
    #[prost(int64, tag = "9")]
    pub(crate) expiration: i64,
    #[prost(bool, tag = "12")]
    pub(crate) recursive: bool,
    #[prost(int64, tag = "15")]
    pub(crate) time: i64,
    #[prost(bool, optional, tag = "17")]
    pub(crate) refresh: Option<bool>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseCheckpoints {
    #[prost(message, repeated, tag = "1")]
    checkpoints: Vec<LeaseCheckpoint>,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseCheckpoint {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    remaining_s: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SetClusterVersion {
    #[prost(string, tag = "1")]
    pub(crate) version: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SetMemberAttributes {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
}

impl V2Request {
    /// The time up to which a `SYNC` expires keys, in nanoseconds since 1970. 0 for other requests.
    pub(crate) fn time_ns(&self) -> u64 {
        u64::try_from(self.time).unwrap_or(0)
    }
}

impl Request {
    /// Decodes the data of an entry. Up to etcd 3.4, a v2 request is not wrapped.
    pub(crate) fn read(data: Bytes) -> Result<Self, DecodeError> {
        Self::decode(data.clone()).or_else(|error| match V2Request::decode(data) {
            // Many v3 requests can be decoded as a v2 request without a method.
            Ok(request) if !request.method.is_empty() => {
                Ok(Self { header: None, action: Some(Action::V2(request)) })
            }
            Ok(_) | Err(_) => Err(error),
        })
    }

    /// The auth revision of its client's login; 0 without one.
    pub(crate) fn auth_revision(&self) -> u64 {
        self.header.as_ref().map_or(0, |header| header.auth_revision)
    }

    /// Whether it can change the v2 store.
    pub(crate) fn is_v2(&self) -> bool {
        use Action::{SetClusterVersion, SetMemberAttributes, V2};
        matches!(self.action, Some(V2(_) | SetClusterVersion(_) | SetMemberAttributes(_)))
    }

    /// The command on the v3 store, with its client. `None` if there is none or it can never be
    /// valid. A transaction may be one that only etcd accepts.
    ///
    /// `time` is the cluster time of the store. `salt` must be different for each entry.
    pub(crate) fn command(
        self,
        time: ClusterTime,
        salt: [u8; 16],
    ) -> Result<Option<(Requester, Operation)>, DecodeError> {
        let user = match self.header.unwrap_or_default() {
            header if header.username.is_empty() => Requester::Anonymous,
            header => {
                Requester::User { name: header.username.into(), revision: header.auth_revision }
            }
        };
        Ok(match self.action {
            Some(Action::Txn(data)) => {
                let txn = convert::unchecked_txn(decode_txn(data, TXN_LEVELS)?);
                txn.ok().map(|txn| (user, Operation::Txn(Box::new(txn))))
            }
            action => action.and_then(|action| action.command(user, time, salt)),
        })
    }
}

/// Decodes `levels` levels one by one, because prost alone stops at about 50.
fn decode_txn(data: Bytes, levels: usize) -> Result<pb::TxnRequest, DecodeError> {
    let Some(levels) = levels.checked_sub(1) else {
        return pb::TxnRequest::decode(data);
    };
    let decode_op = |data: Bytes| -> Result<pb::RequestOp, DecodeError> {
        let mut request = match NestedTxn::decode(data.clone())?.txn {
            Some(txn) => Some(Op::RequestTxn(decode_txn(txn, levels)?)),
            None => pb::RequestOp::decode(data)?.request,
        };
        if let Some(Op::RequestRange(range)) = &mut request {
            // Older versions of etcd accept an unknown order, and nobody reads the result.
            range.sort_order = 0;
        }
        Ok(pb::RequestOp { request })
    };
    let decode_ops = |ops: Vec<Bytes>| ops.into_iter().map(decode_op).collect::<Result<_, _>>();
    let level = TxnLevel::decode(data)?;
    Ok(pb::TxnRequest {
        compare: level.compare,
        success: decode_ops(level.success)?,
        failure: decode_ops(level.failure)?,
    })
}

impl LeaseCheckpoints {
    fn command(self, time: ClusterTime) -> Operation {
        let end = |lease: LeaseCheckpoint| {
            let left_ms = u64::try_from(lease.remaining_s).ok()?.saturating_mul(1_000);
            (left_ms > 0).then(|| (lease.id, ClusterTime(time.0.saturating_add(left_ms))))
        };
        Operation::LeaseEnds { leases: self.checkpoints.into_iter().filter_map(end).collect() }
    }
}

impl Action {
    /// As [`Request::command`], for all but a transaction.
    fn command(
        self,
        user: Requester,
        time: ClusterTime,
        salt: [u8; 16],
    ) -> Option<(Requester, Operation)> {
        // etcd checks the permissions for these before it logs them.
        let member = |operation| Some((Requester::Member, operation));
        let operation = match self {
            Self::Put(request) => Operation::Put(convert::put(request).ok()?),
            Self::DeleteRange(request) => Operation::DeleteRange(convert::delete(request).ok()?),
            Self::LeaseRevoke(pb::LeaseRevokeRequest { id }) => Operation::LeaseRevoke { id },
            Self::Compact(pb::CompactionRequest { revision, .. }) => {
                return member(Operation::Compact { revision });
            }
            Self::LeaseGrant(pb::LeaseGrantRequest { id, ttl }) => {
                return member(Operation::LeaseGrant { id, ttl_s: ttl.max(MIN_TTL_S) });
            }
            Self::LeaseCheckpoints(checkpoints) => return member(checkpoints.command(time)),
            Self::Alarm(request) => return member(alarm(&request)?),
            other => Operation::Auth(other.auth_change(salt)?),
        };
        Some((user, operation))
    }

    fn auth_change(self, salt: [u8; 16]) -> Option<Change> {
        Some(match self {
            Self::AuthEnable(_) => Change::Enable,
            Self::AuthDisable(_) => Change::Disable,
            Self::UserAdd(request) => {
                let has_no_password = request.options.is_some_and(|options| options.no_password);
                let password = if has_no_password {
                    None
                } else {
                    Some(hash(&request.password, &request.hashed_password, salt)?)
                };
                Change::AddUser { name: request.name, password }
            }
            Self::UserChangePassword(request) => Change::SetPassword {
                password: hash(&request.password, &request.hashed_password, salt)?,
                name: request.name,
            },
            Self::UserDelete(pb::AuthUserDeleteRequest { name }) => Change::DeleteUser { name },
            Self::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }) => {
                Change::GrantRole { user, role }
            }
            Self::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name: user, role }) => {
                Change::RevokeRole { user, role }
            }
            Self::RoleAdd(pb::AuthRoleAddRequest { name }) => Change::AddRole { name },
            Self::RoleDelete(pb::AuthRoleDeleteRequest { role: name }) => {
                Change::DeleteRole { name }
            }
            Self::RoleGrantPermission(request) => {
                let (range, access) = convert::access(request.perm?)?;
                Change::GrantPermission { role: request.name, range, access }
            }
            Self::RoleRevokePermission(request) => Change::RevokePermission {
                role: request.role,
                range: KeyRange::from_parts(request.key, request.range_end),
            },
            _ => return None,
        })
    }
}

fn alarm(request: &pb::AlarmRequest) -> Option<Operation> {
    let raise = match AlarmAction::try_from(request.action).ok()? {
        AlarmAction::Get => return None,
        AlarmAction::Activate => true,
        AlarmAction::Deactivate => false,
    };
    Some(Operation::Alarm {
        alarm: Alarm { member: request.member_id, kind: convert::alarm_kind(request.alarm)? },
        raise,
        by: AlarmBy::Client,
    })
}

/// The hash of a new password. Up to etcd 3.4 the log has the password itself, and each member
/// hashes it with a random salt; here, all data directories made from one log must be equal.
fn hash(password: &str, hashed_base64: &str, salt: [u8; 16]) -> Option<String> {
    if hashed_base64.is_empty() {
        let hash = bcrypt::non_truncating_hash_with_salt(password, bcrypt::DEFAULT_COST, salt);
        return Some(hash.ok()?.format_for_version(bcrypt::Version::TwoA));
    }
    String::from_utf8(STANDARD.decode(hashed_base64).ok()?).ok()
}
