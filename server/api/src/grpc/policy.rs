//! Declares for each method who may call it, when, and within which limits.
//!
//! [`Policy::of`] is the only declaration, and admission enforces it. The gateway takes its paths
//! from the policy. The console and the origin check use it to find the methods that only read.
//!
//! POLICY-1: while authentication is enabled, a call without credentials succeeds only if its
//!     method is [`Permission::Public`] or [`Permission::Login`].
//!
//! Source: docs/spec/v3-api.md §2.10, "who needs what"; §1.3, §2.13.

use quorate_proto::method::{
    AuthMethod, ClusterMethod, ElectionMethod, HealthMethod, InspectMethod, KvMethod, LeaseMethod,
    LockMethod, MaintenanceMethod, Method, MirrorMethod, StreamMethod, UnaryMethod,
};

use Permission::{Keys, Login, Public, Root, User};
use Requires::{AllKeys, Nothing};

/// Who may call a method while authentication is enabled.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Permission {
    /// Every client. Credentials are ignored.
    Public,
    /// Like `Public`, for the login itself: its request must be short.
    Login,
    /// Every user. The handler may require more for some requests.
    User,
    /// Users with rights for the keys and leases that the request names. These are checked where
    /// the keys are read or written, so that a range takes the store's lock only once.
    Keys,
    /// Users with the role `root`.
    Root,
}

/// What a call does.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Effect {
    /// It only reads. The read-only console may call it, and web pages under any host name.
    Read,
    /// It may change something, or be expensive.
    Other,
}

/// The state that this member must have to serve a call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Requires {
    /// None: it is also served in quarantine.
    Nothing,
    /// A state that is not in quarantine.
    TrustedState,
    /// A trusted state that is not an incomplete copy of another cluster.
    AllKeys,
}

/// The permission and the limits of a method.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Who may call it.
    pub permission: Permission,
    /// Its paths in the JSON gateway, after `/v3/`. The gateway does not serve a method without
    /// one.
    pub paths: &'static [&'static str],
    pub(crate) effect: Effect,
    pub(super) requires: Requires,
    /// Whether it waits for entries that this member applies, so that a stalled member must send
    /// its client elsewhere. A write would be executed there, and then time out.
    pub(super) needs_apply: bool,
    /// Whether some of its calls need no leader despite `needs_apply`, so that a leaderless member
    /// admits them.
    pub(super) may_be_local: bool,
    /// Whether a call is a security event, which is logged. A login is logged only if it fails.
    pub(super) is_audited: bool,
    /// Whether it waits by design, so that a long call is not logged as slow.
    pub(super) may_wait: bool,
    /// Whether errors of authentication have the code `Unknown`, as in etcd's recipes.
    pub(super) hides_codes: bool,
    /// Whether it accepts a name and a password in place of a token, as in HTTP Basic
    /// authentication. Unlike a login, that writes nothing and needs no quorum.
    pub(super) accepts_password: bool,
    /// Maximum size of a request in bytes, if it does not follow from `--max-request-bytes`.
    pub(super) max_bytes: Option<u32>,
}

impl Policy {
    /// Returns the declaration of a method.
    #[inline]
    pub const fn of(method: Method) -> Self {
        match method {
            Method::Unary(UnaryMethod::Kv(method)) => kv(method),
            Method::Unary(UnaryMethod::Lease(method)) => lease(method),
            Method::Unary(UnaryMethod::Cluster(method)) => cluster(method),
            Method::Unary(UnaryMethod::Maintenance(method)) => {
                maintenance(method).needs_apply(false)
            }
            Method::Unary(UnaryMethod::Auth(method)) => auth(method),
            Method::Unary(UnaryMethod::Lock(LockMethod::Lock)) => recipe(&["lock/lock"]),
            Method::Unary(UnaryMethod::Lock(LockMethod::Unlock)) => recipe(&["lock/unlock"]),
            Method::Unary(UnaryMethod::Election(method)) => election(method),
            Method::Unary(UnaryMethod::Health(method)) => health(method),
            Method::Unary(UnaryMethod::Inspect(method)) => inspect(method),
            Method::Unary(UnaryMethod::Mirror(method)) => mirror(method),
            Method::Stream(method) => stream(method),
        }
    }

    const fn requires(self, requires: Requires) -> Self {
        Self { requires, ..self }
    }

    const fn needs_apply(self, needs_apply: bool) -> Self {
        Self { needs_apply, ..self }
    }

    const fn may_be_local(self) -> Self {
        Self { may_be_local: true, ..self }
    }

    const fn audited(self) -> Self {
        Self { is_audited: true, ..self }
    }

    const fn accepts_password(self) -> Self {
        Self { accepts_password: true, ..self }
    }

    const fn may_wait(self) -> Self {
        Self { may_wait: true, ..self }
    }
}

const fn other(permission: Permission, paths: &'static [&'static str]) -> Policy {
    Policy {
        permission,
        paths,
        effect: Effect::Other,
        requires: Requires::TrustedState,
        needs_apply: true,
        may_be_local: false,
        is_audited: false,
        may_wait: false,
        hides_codes: false,
        accepts_password: false,
        max_bytes: None,
    }
}

const fn read(permission: Permission, paths: &'static [&'static str]) -> Policy {
    Policy { effect: Effect::Read, needs_apply: false, ..other(permission, paths) }
}

/// A method that only root may call, and that is logged.
const fn privileged(paths: &'static [&'static str]) -> Policy {
    other(Root, paths).audited()
}

/// A method of the Lock or Election service.
const fn recipe(paths: &'static [&'static str]) -> Policy {
    Policy { hides_codes: true, ..other(Keys, paths).requires(AllKeys).may_wait() }
}

const fn kv(method: KvMethod) -> Policy {
    let policy = match method {
        KvMethod::Range => read(Keys, &["kv/range"]),
        KvMethod::Put => other(Keys, &["kv/put"]),
        KvMethod::DeleteRange => other(Keys, &["kv/deleterange"]),
        // It may have only serializable reads.
        KvMethod::Txn => other(Keys, &["kv/txn"]).may_be_local(),
        KvMethod::Compact => other(Root, &["kv/compaction"]).may_wait(),
    };
    policy.requires(AllKeys)
}

const fn lease(method: LeaseMethod) -> Policy {
    match method {
        LeaseMethod::LeaseGrant => other(User, &["lease/grant"]),
        LeaseMethod::LeaseRevoke => other(Keys, &["lease/revoke", "kv/lease/revoke"]),
        LeaseMethod::LeaseTimeToLive => read(User, &["lease/timetolive", "kv/lease/timetolive"]),
        LeaseMethod::LeaseLeases => read(Keys, &["lease/leases", "kv/lease/leases"]),
    }
}

const fn cluster(method: ClusterMethod) -> Policy {
    match method {
        ClusterMethod::MemberList => read(User, &["cluster/member/list"]),
        ClusterMethod::MemberAdd => privileged(&["cluster/member/add"]),
        ClusterMethod::MemberRemove => privileged(&["cluster/member/remove"]),
        ClusterMethod::MemberUpdate => privileged(&["cluster/member/update"]),
        ClusterMethod::MemberPromote => privileged(&["cluster/member/promote"]),
    }
}

const fn maintenance(method: MaintenanceMethod) -> Policy {
    use MaintenanceMethod as M;
    match method {
        // Only root may raise or clear an alarm.
        M::Alarm => other(User, &["maintenance/alarm"]),
        M::Status => read(User, &["maintenance/status"]).requires(Nothing),
        M::Defragment => privileged(&["maintenance/defragment"]),
        M::Hash => other(Root, &["maintenance/hash"]).requires(AllKeys),
        M::HashKV => other(Root, &["maintenance/hashkv"]).requires(AllKeys),
        M::MoveLeader => privileged(&["maintenance/transfer-leadership"]),
        M::Downgrade => privileged(&["maintenance/downgrade"]),
    }
}

const fn auth(method: AuthMethod) -> Policy {
    match method {
        AuthMethod::Authenticate => read(Login, &["auth/authenticate"]).audited(),
        // Otherwise a client could not find out that it must log in.
        AuthMethod::AuthStatus => read(Public, &["auth/status"]),
        // Users other than root see only themselves and their own roles.
        AuthMethod::UserGet => read(User, &["auth/user/get"]),
        AuthMethod::RoleGet => read(User, &["auth/role/get"]),
        AuthMethod::UserList => read(Root, &["auth/user/list"]),
        AuthMethod::RoleList => read(Root, &["auth/role/list"]),
        AuthMethod::AuthEnable => privileged(&["auth/enable"]),
        AuthMethod::AuthDisable => privileged(&["auth/disable"]),
        AuthMethod::UserAdd => privileged(&["auth/user/add"]),
        AuthMethod::UserDelete => privileged(&["auth/user/delete"]),
        AuthMethod::UserChangePassword => privileged(&["auth/user/changepw"]),
        AuthMethod::UserGrantRole => privileged(&["auth/user/grant"]),
        AuthMethod::UserRevokeRole => privileged(&["auth/user/revoke"]),
        AuthMethod::RoleAdd => privileged(&["auth/role/add"]),
        AuthMethod::RoleDelete => privileged(&["auth/role/delete"]),
        AuthMethod::RoleGrantPermission => privileged(&["auth/role/grant"]),
        AuthMethod::RoleRevokePermission => privileged(&["auth/role/revoke"]),
    }
}

const fn election(method: ElectionMethod) -> Policy {
    match method {
        ElectionMethod::Campaign => recipe(&["election/campaign"]),
        ElectionMethod::Proclaim => recipe(&["election/proclaim"]),
        ElectionMethod::Leader => recipe(&["election/leader"]),
        ElectionMethod::Resign => recipe(&["election/resign"]),
    }
}

const fn health(method: HealthMethod) -> Policy {
    match method {
        HealthMethod::Check => read(Public, &[]).requires(Nothing),
        HealthMethod::List => read(Public, &[]),
    }
}

const fn inspect(method: InspectMethod) -> Policy {
    match method {
        InspectMethod::Members => {
            read(Root, &["inspect/members"]).requires(Nothing).accepts_password()
        }
        InspectMethod::Resize => privileged(&["inspect/resize"]),
        InspectMethod::FinishUpgrade => privileged(&["inspect/upgrade/finish"]),
        InspectMethod::Activity => read(Root, &["inspect/activity"]).requires(Nothing).may_wait(),
        InspectMethod::BackupPeriods => read(Root, &["inspect/backup/periods"]),
        InspectMethod::Clients => read(Root, &["inspect/clients"]).requires(Nothing),
        InspectMethod::CloseClient => {
            privileged(&["inspect/client/close"]).requires(Nothing).needs_apply(false)
        }
        InspectMethod::Watches => read(Root, &["inspect/watches"]).requires(Nothing),
        // They leave out what the user may not read.
        InspectMethod::Leases => read(User, &["inspect/leases"]).requires(AllKeys).may_wait(),
        InspectMethod::Locks => read(User, &["inspect/locks"]).requires(AllKeys).may_wait(),
        // Like a login, it changes no data, so a read-only console may call it.
        InspectMethod::Logout => read(User, &["inspect/logout"]).audited(),
        // A request has two values of up to 4 MiB.
        InspectMethod::Decode => {
            Policy { max_bytes: Some(9 << 20), ..read(User, &["inspect/decode"]) }
        }
        // The request says whether it accepts an incomplete copy.
        InspectMethod::Names => read(Keys, &["inspect/names"]),
        InspectMethod::Usage => read(Keys, &["inspect/usage"]).requires(AllKeys),
        InspectMethod::Writes => read(Keys, &["inspect/writes"]).requires(AllKeys),
        // It leaves out the keys that the user may not read.
        InspectMethod::Revisions => read(User, &["inspect/revisions"]).requires(AllKeys).may_wait(),
        InspectMethod::RangeAt => read(Keys, &["inspect/range-at"]).requires(AllKeys).may_wait(),
        InspectMethod::Deletions => read(Keys, &["inspect/deletions"]).requires(AllKeys).may_wait(),
        InspectMethod::Recover => read(Keys, &["inspect/recover"]).requires(AllKeys).may_wait(),
        // A preview is not logged.
        InspectMethod::Undo => {
            other(Keys, &["inspect/undo"]).requires(AllKeys).audited().may_wait()
        }
        InspectMethod::BulkWrite => {
            other(Keys, &["inspect/bulk-write"]).requires(AllKeys).audited()
        }
        InspectMethod::Backups => other(Root, &["inspect/backups"]).needs_apply(false),
    }
}

const fn mirror(method: MirrorMethod) -> Policy {
    use MirrorMethod as M;
    let policy = match method {
        M::Status => read(Root, &[]),
        M::SetUsers => privileged(&[]),
        M::Begin | M::Write | M::WriteV2 | M::SetLeases | M::End | M::Freeze | M::ResumeExpiry => {
            other(Root, &[])
        }
    };
    // A request must contain all that one revision changes.
    Policy { max_bytes: Some(64 << 20), ..policy }
}

const fn stream(method: StreamMethod) -> Policy {
    match method {
        StreamMethod::KvRangeStream => read(Keys, &[]).requires(AllKeys),
        StreamMethod::Watch => {
            read(Keys, &["watch"]).requires(AllKeys).needs_apply(true).may_be_local()
        }
        // A renewal is logged once half of the lease's TTL has passed.
        StreamMethod::LeaseKeepAlive => other(Keys, &["lease/keepalive"]),
        StreamMethod::MaintenanceSnapshot => {
            read(Root, &["maintenance/snapshot"]).requires(AllKeys).audited()
        }
        StreamMethod::ElectionObserve => recipe(&["election/observe"]),
        StreamMethod::HealthWatch => read(Public, &[]),
    }
}
