//! The ways in which a member's state can be large, and the calls that add and remove its items.
//!
//! All dimensions use the same names. So one request, such as a list of [`PREFIX`] or a change of
//! [`ROLE`], touches the large part of each state to which it applies.

use std::fmt;
use std::ops::Range;

use quorate_proto::authpb::{Permission, UserAddOptions, permission::Type};
use quorate_proto::etcdserverpb::{request_op::Request as Op, *};
use quorate_proto::v3electionpb::CampaignRequest;
use quorate_proto::v3lockpb::LockRequest;

use super::fixture::end_of;
use super::pipeline::Call;
use crate::grpc;

/// All keys, directories, locks and permissions are below it.
pub(super) const PREFIX: &str = "/large/";
pub(super) const KEY: &str = "/large/key";
pub(super) const DIRECTORY: &str = "/v2/keys/large/directories";
/// The first queues of their kinds.
pub(super) const LOCK: &str = "/large/queues/lock-0";
pub(super) const ELECTION: &str = "/large/queues/election-0";
pub(super) const QUEUES: &str = "/large/queues/";
pub(super) const LEASE: i64 = 1;
/// The user that is not root, and the role with which it may read and write [`PREFIX`].
pub(super) const USER: &str = "ann";
pub(super) const ROLE: &str = "shared";
/// No lease expires during a test.
pub(super) const TTL_S: i64 = 86_400;

/// The permissions of a role that many users share.
pub(super) const SHARED_PERMISSIONS: usize = 100;
/// The lease of the first item that has its own.
const FIRST_LEASE: i64 = 100;
/// The roles of [`USER`]: a little less than the limit, so that other calls can grant one more.
const USER_ROLES: usize = 9_000;
/// The waiters for one lock or election.
const QUEUE_LEN: usize = 1_000;
/// The puts of an ordinary transaction, and of each nested one in a long revision.
const TXN_PUTS: usize = 50;

/// A way in which a state can be large.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Dimension {
    /// Leases without keys.
    Leases,
    /// Keys that all have one lease.
    KeysOnLease,
    /// Users without roles.
    Users,
    /// Roles with one permission each. One user has the first 9,000.
    Roles,
    /// Permissions of one role.
    Permissions,
    /// Users that share one role with 100 permissions.
    SharedRole,
    /// Versions of one key.
    Versions,
    /// Keys that are written 2,000 in a revision.
    LongRevisions,
    /// Empty v2 directories in one directory.
    Directories,
    /// Watchers on one stream.
    Watchers,
    /// Watchers with a stream each.
    WatchStreams,
    /// Calls that wait for a lock, up to 1,000 for each one.
    LockWaiters,
    /// The same for elections.
    ElectionWaiters,
}

/// What adds the items of a batch. The steps of a batch run one after another.
pub(super) enum Step {
    /// Calls that end at once.
    Calls(Vec<Call>),
    /// Requests that create a watcher each, and whether all watchers share a stream.
    Watch { requests: Vec<Call>, shares_stream: bool },
    /// Calls that each create a key below [`QUEUES`], and then wait.
    Wait(Vec<Call>),
}

impl Dimension {
    const ALL: [Self; 13] = [
        Self::Leases,
        Self::KeysOnLease,
        Self::Users,
        Self::Roles,
        Self::Permissions,
        Self::SharedRole,
        Self::Versions,
        Self::LongRevisions,
        Self::Directories,
        Self::Watchers,
        Self::WatchStreams,
        Self::LockWaiters,
        Self::ElectionWaiters,
    ];

    /// Returns all dimensions, or those that `QUORATE_DIMENSIONS` lists with commas.
    ///
    /// # Panics
    /// If it has an unknown name.
    pub fn selected() -> Vec<Self> {
        let Ok(names) = std::env::var("QUORATE_DIMENSIONS") else { return Self::ALL.into() };
        let dimensions = names.split(',').map(|name| {
            let found = Self::ALL.into_iter().find(|dimension| dimension.to_string() == name);
            found.unwrap_or_else(|| panic!("QUORATE_DIMENSIONS: {name} is not in {:?}", Self::ALL))
        });
        dimensions.collect()
    }

    /// Whether its items outlast their connection, and so a restart.
    pub fn is_stored(self) -> bool {
        let is_watcher = matches!(self, Self::Watchers | Self::WatchStreams);
        !is_watcher && !matches!(self, Self::LockWaiters | Self::ElectionWaiters)
    }

    /// The number of items that are added at once, unless a test chooses more.
    pub(super) fn batch_len(self) -> usize {
        if matches!(self, Self::LongRevisions | Self::KeysOnLease) { 2_000 } else { 100 }
    }

    /// The steps that add a batch of items.
    pub(super) fn additions(self, items: Range<usize>) -> Vec<Step> {
        let each = |call: fn(usize) -> Call| items.clone().map(call).collect();
        match self {
            Self::Leases => vec![Step::Calls(each(grant_lease))],
            Self::KeysOnLease => {
                let txns = txns(items, LEASE).into_iter();
                vec![Step::Calls(txns.map(|txn| Call::grpc("etcdserverpb.KV/Txn", &txn)).collect())]
            }
            Self::Users => vec![Step::Calls(each(add_user))],
            Self::Roles => {
                let granted = items.start..items.end.min(USER_ROLES);
                vec![
                    Step::Calls(each(|item| add_role(&role(item)))),
                    Step::Calls(each(|item| grant_permission(&role(item), &tenant(item)))),
                    Step::Calls(granted.map(|item| grant_role(USER, &role(item))).collect()),
                ]
            }
            Self::Permissions => {
                vec![Step::Calls(each(|item| grant_permission(ROLE, &tenant(item))))]
            }
            Self::SharedRole => vec![
                Step::Calls(each(add_user)),
                Step::Calls(each(|item| grant_role(&user(item), ROLE))),
            ],
            Self::Versions => vec![Step::Calls(each(|item| put(KEY, &item.to_string())))],
            Self::LongRevisions => {
                let txn = grpc::txn(txns(items, 0).into_iter().map(Op::RequestTxn));
                vec![Step::Calls(vec![Call::grpc("etcdserverpb.KV/Txn", &txn)])]
            }
            Self::Directories => vec![Step::Calls(each(add_directory))],
            Self::Watchers => vec![Step::Watch { requests: each(watch), shares_stream: true }],
            Self::WatchStreams => vec![Step::Watch { requests: each(watch), shares_stream: false }],
            Self::LockWaiters => vec![Step::Calls(each(grant_lease)), Step::Wait(each(lock))],
            Self::ElectionWaiters => {
                vec![Step::Calls(each(grant_lease)), Step::Wait(each(campaign))]
            }
        }
    }

    /// The calls that remove a batch of items, once the calls that added them have ended.
    pub(super) fn removals(self, items: Range<usize>) -> Vec<Call> {
        let removal = match self {
            Self::Leases | Self::LockWaiters | Self::ElectionWaiters => revoke_lease,
            Self::Users | Self::SharedRole => delete_user,
            Self::Roles => delete_role,
            Self::Permissions => revoke_permission,
            Self::KeysOnLease | Self::LongRevisions => {
                let delete = grpc::delete_between(key(items.start), key(items.end));
                return vec![Call::grpc("etcdserverpb.KV/DeleteRange", &delete)];
            }
            Self::Directories => delete_directory,
            // The member compacts old versions by itself.
            Self::Versions | Self::Watchers | Self::WatchStreams => return Vec::new(),
        };
        items.map(removal).collect()
    }
}

impl fmt::Display for Dimension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}"))
    }
}

/// The id of an item's lease.
pub(super) fn lease(item: usize) -> i64 {
    FIRST_LEASE + item as i64
}

fn key(item: usize) -> String {
    format!("{PREFIX}keys/{item:08}")
}

fn user(item: usize) -> String {
    format!("service-account-{item:08}")
}

fn role(item: usize) -> String {
    format!("tenant-admin-{item:08}")
}

/// A prefix beside [`PREFIX`]. No two are adjacent, so their ranges cannot be merged.
pub(super) fn tenant(item: usize) -> String {
    format!("/tenants/{item:08}/")
}

fn txns(items: Range<usize>, lease: i64) -> Vec<TxnRequest> {
    let puts = items.map(|item| Op::RequestPut(PutRequest { lease, ..grpc::put(key(item), "v") }));
    let puts: Vec<_> = puts.collect();
    puts.chunks(TXN_PUTS).map(|puts| grpc::txn(puts.to_vec())).collect()
}

pub(super) fn put(key: &str, value: &str) -> Call {
    Call::grpc("etcdserverpb.KV/Put", &grpc::put(key, value))
}

pub(super) fn grant(id: i64) -> Call {
    Call::grpc("etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { id, ttl: TTL_S })
}

fn grant_lease(item: usize) -> Call {
    grant(lease(item))
}

fn revoke_lease(item: usize) -> Call {
    Call::grpc("etcdserverpb.Lease/LeaseRevoke", &LeaseRevokeRequest { id: lease(item) })
}

/// Without a password, because hashing thousands would take most of a test's time.
fn add_user(item: usize) -> Call {
    let options = UserAddOptions { no_password: true };
    let request = message!(AuthUserAddRequest; name: user(item), options: options);
    Call::grpc("etcdserverpb.Auth/UserAdd", &request)
}

fn delete_user(item: usize) -> Call {
    Call::grpc("etcdserverpb.Auth/UserDelete", &AuthUserDeleteRequest { name: user(item) })
}

pub(super) fn add_role(name: &str) -> Call {
    Call::grpc("etcdserverpb.Auth/RoleAdd", &AuthRoleAddRequest { name: name.into() })
}

fn delete_role(item: usize) -> Call {
    Call::grpc("etcdserverpb.Auth/RoleDelete", &AuthRoleDeleteRequest { role: role(item) })
}

pub(super) fn grant_role(user: &str, role: &str) -> Call {
    let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    Call::grpc("etcdserverpb.Auth/UserGrantRole", &request)
}

/// Lets a role read and write a prefix.
pub(super) fn permission(role: &str, prefix: &str) -> AuthRoleGrantPermissionRequest {
    let permission = message!(Permission; perm_type: Type::Readwrite, key: prefix.to_owned(),
        range_end: end_of(prefix));
    AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(permission) }
}

/// Undoes [`permission`] for [`ROLE`].
pub(super) fn revocation(prefix: &str) -> AuthRoleRevokePermissionRequest {
    message!(AuthRoleRevokePermissionRequest; role: ROLE, key: prefix.to_owned(),
        range_end: end_of(prefix))
}

pub(super) fn grant_permission(role: &str, prefix: &str) -> Call {
    Call::grpc("etcdserverpb.Auth/RoleGrantPermission", &permission(role, prefix))
}

/// Lets [`ROLE`] read and write [`PREFIX`], and the v2 directory of that name.
pub(super) fn grant_all_keys() -> Call {
    let mut request = permission(ROLE, PREFIX);
    request.perm.get_or_insert_default().key = PREFIX.trim_end_matches('/').into();
    Call::grpc("etcdserverpb.Auth/RoleGrantPermission", &request)
}

fn revoke_permission(item: usize) -> Call {
    Call::grpc("etcdserverpb.Auth/RoleRevokePermission", &revocation(&tenant(item)))
}

pub(super) fn add_directory(item: usize) -> Call {
    Call::v2("PUT", format!("{DIRECTORY}/{item:08}?dir=true"))
}

fn delete_directory(item: usize) -> Call {
    Call::v2("DELETE", format!("{DIRECTORY}/{item:08}?dir=true"))
}

/// Every tenth watcher gets the events of all keys. Each other one has a key of its own.
fn watch(item: usize) -> Call {
    let watcher = if item.is_multiple_of(10) {
        grpc::watcher_between(PREFIX, end_of(PREFIX))
    } else {
        grpc::watcher(key(item))
    };
    Call::grpc("etcdserverpb.Watch/Watch", &grpc::watch(watcher))
}

fn lock(item: usize) -> Call {
    let name = format!("{QUEUES}lock-{}", item / QUEUE_LEN);
    Call::grpc("v3lockpb.Lock/Lock", &LockRequest { name: name.into(), lease: lease(item) })
}

fn campaign(item: usize) -> Call {
    let name = format!("{QUEUES}election-{}", item / QUEUE_LEN);
    let request = message!(CampaignRequest; name: name, lease: lease(item), value: user(item));
    Call::grpc("v3electionpb.Election/Campaign", &request)
}
