//! The ordinary requests of each method, which touch the large part of a [`LargeState`].

use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::{request_op::Request as Op, *};
use quorate_proto::method::*;
use quorate_proto::{inspect, mirrorpb, v3electionpb as election, v3lockpb as lock};

use super::case::{Case, Request, http_case};
use super::dimension::{self, DIRECTORY, ELECTION, KEY, LEASE, LOCK, PREFIX, ROLE, TTL_S, USER};
use super::dimension::{Dimension, Dimension::*};
use super::fixture::end_of;
use super::large_state::{HOLDER_LEASE, LargeState, SPARE};
use crate::grpc;

/// The largest `limit` of the Inspect service.
const LIMIT: i64 = 10_000;
/// The dimensions with a key below [`PREFIX`] for each item.
const WITH_KEYS: [Dimension; 4] = [KeysOnLease, LongRevisions, LockWaiters, ElectionWaiters];
/// The dimensions with a lease for each item.
const WITH_LEASES: [Dimension; 3] = [Leases, LockWaiters, ElectionWaiters];
/// A user and a role that one call adds, and a later one deletes.
const NEW: &str = "new";

/// When a request is sent. After the first two stages, each one removes a part of the state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stage {
    /// In their order, these requests keep the state, so they can be repeated.
    Repeatable,
    /// The member must have a backup.
    Backup,
    /// Removes the lease, the role, the user, the directory and the holders.
    Revoke,
    /// Deletes all keys.
    Delete,
    /// Reads and undoes that deletion.
    Undo,
    /// Compacts the history, and disables authentication.
    End,
}

/// Builds the requests for one stage of a state.
pub(super) struct Requests<'a> {
    pub(super) state: &'a LargeState,
    /// The revision at the start of the stage.
    pub(super) revision: i64,
}

type Staged = (Stage, Request);

/// A repeatable request that must succeed.
fn request(label: &str, message: &impl Message) -> Staged {
    let message = message.encode_to_vec();
    (Stage::Repeatable, Request { label: label.to_owned(), message, min_bytes: 1 })
}

/// A request that must succeed, in its stage.
fn once(stage: Stage, label: &str, message: &impl Message) -> Staged {
    (stage, request(label, message).1)
}

/// An empty request, for a method that cannot touch a large part. It may be refused.
fn empty(stage: Stage) -> Vec<Staged> {
    vec![(stage, Request { label: "empty".to_owned(), message: Vec::new(), min_bytes: 0 })]
}

fn all_keys() -> RangeRequest {
    grpc::range_between(PREFIX, end_of(PREFIX))
}

impl Requests<'_> {
    pub(super) fn of(&self, method: Method) -> Vec<Staged> {
        use {StreamMethod as S, UnaryMethod as U};
        match method {
            Method::Unary(U::Kv(method)) => self.kv(method),
            Method::Unary(U::Lease(method)) => self.lease(method),
            Method::Unary(U::Auth(method)) => self.auth(method),
            Method::Unary(U::Lock(method)) => vec![self.lock(method)],
            Method::Unary(U::Election(method)) => vec![self.election(method)],
            Method::Unary(U::Inspect(method)) => self.inspect(method),
            Method::Unary(U::Mirror(MirrorMethod::Status)) => {
                let status = mirrorpb::StatusRequest { with_leases: true };
                vec![self.list("with leases", &WITH_LEASES, &status)]
            }
            Method::Unary(U::Mirror(_)) => empty(Stage::End),
            Method::Unary(U::Maintenance(MaintenanceMethod::Hash | MaintenanceMethod::HashKV))
            | Method::Stream(S::MaintenanceSnapshot) => vec![request("all", &())],
            Method::Unary(U::Maintenance(_) | U::Cluster(_) | U::Health(_)) => {
                empty(Stage::Repeatable)
            }
            Method::Stream(S::HealthWatch) => vec![request("empty", &())],
            Method::Stream(S::KvRangeStream) => vec![self.list("all", &WITH_KEYS, &all_keys())],
            Method::Stream(S::Watch) => self.watches(),
            Method::Stream(S::LeaseKeepAlive) => {
                vec![request("the lease", &LeaseKeepAliveRequest { id: LEASE })]
            }
            Method::Stream(S::ElectionObserve) => vec![self.election(ElectionMethod::Leader)],
        }
    }

    /// The least length of a response that lists the items of these dimensions, in bytes.
    fn list_bytes(&self, dimensions: &[Dimension]) -> usize {
        if dimensions.contains(&self.state.dimension) { (3 * self.state.len).max(1) } else { 1 }
    }

    /// A request whose response must have all items of these dimensions.
    fn list(&self, label: &str, dimensions: &[Dimension], message: &impl Message) -> Staged {
        let (stage, request) = request(label, message);
        (stage, Request { min_bytes: self.list_bytes(dimensions), ..request })
    }

    fn kv(&self, method: KvMethod) -> Vec<Staged> {
        let put = PutRequest { lease: LEASE, prev_kv: true, ..grpc::put("/large/leased", "v") };
        match method {
            KvMethod::Range => {
                let sorted = RangeRequest { sort_order: 2, sort_target: 3, ..all_keys() };
                let old = RangeRequest { revision: self.state.first_revision, ..all_keys() };
                vec![
                    request("one key", &grpc::range(KEY)),
                    self.list("all", &WITH_KEYS, &all_keys()),
                    self.list("sorted", &WITH_KEYS, &sorted),
                    request("an old revision", &old),
                ]
            }
            KvMethod::Put => {
                vec![request("one key", &grpc::put(KEY, "v")), request("with the lease", &put)]
            }
            KvMethod::DeleteRange => {
                let delete = grpc::delete_between(PREFIX, end_of(PREFIX));
                vec![once(Stage::Delete, "all", &DeleteRangeRequest { prev_kv: true, ..delete })]
            }
            KvMethod::Txn => {
                let exists = grpc::compare(PREFIX, CompareResult::Greater, TargetUnion::Version(0));
                let compare = vec![Compare { range_end: end_of(PREFIX).into(), ..exists }];
                let txn = grpc::txn([Op::RequestPut(put), Op::RequestRange(all_keys())]);
                vec![self.list("all", &WITH_KEYS, &TxnRequest { compare, ..txn })]
            }
            KvMethod::Compact => vec![once(Stage::End, "all", &grpc::compaction(self.revision))],
        }
    }

    fn watches(&self) -> Vec<Staged> {
        let from = |start_revision| {
            let watcher = grpc::watcher_between(PREFIX, end_of(PREFIX));
            grpc::watch(WatchCreateRequest { start_revision, prev_kv: true, ..watcher })
        };
        let (stage, mut history) = request("the history", &from(self.state.first_revision));
        // An event is longer than this, so the client waits for a good part of them.
        history.min_bytes = 10 * self.list_bytes(&[&WITH_KEYS[..], &[Versions]].concat());
        let (_, deletion) = self.list("the deletion", &[LongRevisions], &from(self.revision));
        vec![(stage, history), (Stage::Undo, deletion)]
    }

    fn lease(&self, method: LeaseMethod) -> Vec<Staged> {
        vec![match method {
            LeaseMethod::LeaseGrant => request("new", &LeaseGrantRequest { id: 0, ttl: TTL_S }),
            LeaseMethod::LeaseRevoke => {
                once(Stage::Revoke, "the lease", &LeaseRevokeRequest { id: LEASE })
            }
            LeaseMethod::LeaseTimeToLive => {
                let with_keys = LeaseTimeToLiveRequest { id: LEASE, keys: true };
                self.list("with keys", &[KeysOnLease], &with_keys)
            }
            LeaseMethod::LeaseLeases => self.list("all", &WITH_LEASES, &()),
        }]
    }

    fn auth(&self, method: AuthMethod) -> Vec<Staged> {
        use AuthMethod as A;
        // Most requests have only these two names, in this order.
        let names =
            |name: &str, role: &str| message!(AuthUserGrantRoleRequest; user: name, role: role);
        match method {
            A::AuthEnable | A::AuthStatus => vec![request("empty", &())],
            A::AuthDisable => vec![once(Stage::End, "empty", &())],
            A::Authenticate => {
                let login = message!(AuthenticateRequest; name: USER, password: "pw");
                vec![request("the user", &login)]
            }
            A::UserAdd => vec![request("new", &grpc::new_user(NEW, "pw"))],
            A::UserChangePassword => vec![request("spare", &grpc::new_password(SPARE, "pw"))],
            A::UserGet => vec![self.list("the user", &[Roles], &names(USER, ""))],
            A::UserList => vec![self.list("all", &[Users, SharedRole], &())],
            A::UserDelete => vec![
                request("new", &names(NEW, "")),
                once(Stage::Revoke, "the user", &names(USER, "")),
            ],
            A::UserGrantRole | A::UserRevokeRole => vec![
                request("of the user", &names(USER, SPARE)),
                request("the role", &names(SPARE, ROLE)),
            ],
            A::RoleAdd => vec![request("new", &names(NEW, ""))],
            A::RoleGet => vec![self.list("the role", &[Permissions], &names(ROLE, ""))],
            A::RoleList => vec![self.list("all", &[Roles], &())],
            A::RoleDelete => vec![
                request("new", &names(NEW, "")),
                once(Stage::Revoke, "the role", &names(ROLE, "")),
            ],
            A::RoleGrantPermission => {
                vec![request("the role", &dimension::permission(ROLE, "/a/"))]
            }
            A::RoleRevokePermission => vec![request("the role", &dimension::revocation("/a/"))],
        }
    }

    fn lock(&self, method: LockMethod) -> Staged {
        match method {
            LockMethod::Lock => {
                request("the holder", &lock::LockRequest { name: LOCK.into(), lease: HOLDER_LEASE })
            }
            LockMethod::Unlock => {
                let unlock = lock::UnlockRequest { key: self.state.lock_key.clone() };
                once(Stage::Revoke, "the holder", &unlock)
            }
        }
    }

    fn election(&self, method: ElectionMethod) -> Staged {
        use election::*;
        let leader = self.state.leader.clone();
        let label = "the leader";
        match method {
            ElectionMethod::Campaign => {
                request(label, &message!(CampaignRequest; name: ELECTION, lease: HOLDER_LEASE))
            }
            ElectionMethod::Proclaim => request(label, &message!(ProclaimRequest; leader: leader)),
            ElectionMethod::Leader => request(label, &message!(LeaderRequest; name: ELECTION)),
            ElectionMethod::Resign => {
                once(Stage::Revoke, label, &message!(ResignRequest; leader: leader))
            }
        }
    }

    fn inspect(&self, method: InspectMethod) -> Vec<Staged> {
        use {InspectMethod as I, inspect::*};
        let by_key = Grouping::ByKey;
        let message = match method {
            I::Members | I::Deletions => Vec::new(),
            I::Activity => {
                let leases: Vec<_> = (0..LIMIT as usize).map(dimension::lease).collect();
                encode!(ActivityRequest; samples: 720_u32, events: 1_000_u32, methods: true,
                    clients: LIMIT as u32, watches: LIMIT as u32, leases: leases)
            }
            I::Clients => encode!(ClientsRequest; limit: LIMIT),
            I::Watches => encode!(WatchesRequest; limit: LIMIT),
            I::Leases => encode!(LeasesRequest; limit: LIMIT),
            I::Locks => encode!(LocksRequest; limit: LIMIT),
            I::Names => encode!(NamesRequest; prefix: "/large/keys/", with_details: true),
            I::Usage => encode!(UsageRequest; prefix: PREFIX, grouping: by_key),
            I::Writes => {
                encode!(WritesRequest; prefix: PREFIX, grouping: by_key, since_revision: 1)
            }
            I::Revisions => encode!(RevisionsRequest; prefix: PREFIX, key_limit: 1_000_u32),
            I::RangeAt => {
                let at = Moment { revision: self.revision, time: 0 };
                encode!(RangeAtRequest; range: all_keys(), at: at, with_expiring_keys: true)
            }
            I::BulkWrite => encode!(BulkWriteRequest; delete_prefix: PREFIX),
            I::Undo => return self.undos(),
            I::BackupPeriods => return vec![once(Stage::Backup, "all", &())],
            I::Backups => {
                return vec![once(
                    Stage::Backup,
                    "verify",
                    &message!(BackupsRequest; verify: true),
                )];
            }
            I::Resize | I::FinishUpgrade | I::CloseClient | I::Logout | I::Decode | I::Recover => {
                return empty(Stage::Repeatable);
            }
        };
        vec![(Stage::Repeatable, Request { label: "all".to_owned(), message, min_bytes: 1 })]
    }

    fn undos(&self) -> Vec<Staged> {
        use inspect::UndoRequest;
        let rollback = message!(UndoRequest; to_revision: self.state.first_revision, key: PREFIX,
            range_end: end_of(PREFIX), with_leased_keys: true);
        let preview = message!(UndoRequest; revision: self.revision, in_steps: true);
        let first_step = UndoRequest { shown_revision: self.revision, ..preview.clone() };
        vec![
            request("preview of a rollback", &rollback),
            once(Stage::Undo, "preview", &preview),
            once(Stage::Undo, "first step", &first_step),
        ]
    }

    /// The cases of v2, and of the endpoints for operators.
    pub(super) fn without_method(&self) -> Vec<(Stage, Case)> {
        let key_bytes = self.list_bytes(&[&WITH_KEYS[..], &[Directories]].concat());
        let user = format!("/v2/auth/users/{USER}");
        let role = format!("/v2/auth/roles/{ROLE}");
        let roles = |verb| format!(r#"{{"user":"{USER}","{verb}":["{SPARE}"]}}"#);
        let paths = |verb| format!(r#"{{"role":"{ROLE}","{verb}":{{"kv":{{"read":["/a/*"]}}}}}}"#);
        let first_index = self.state.first_revision;
        let watch = format!("/v2/keys/large?wait=true&recursive=true&waitIndex={first_index}");
        let mut cases = vec![
            http_case("GET", "/v2/keys/large?recursive=true&sorted=true", "", key_bytes),
            http_case("GET", DIRECTORY, "", self.list_bytes(&[Directories])),
            http_case("GET", &watch, "", 1),
            http_case("PUT", &format!("/v2/keys{KEY}"), "value=v", 1),
            http_case("PUT", DIRECTORY, "dir=true&prevExist=true&ttl=86400", 1),
            http_case("POST", DIRECTORY, "value=v", 1),
            http_case("GET", "/v2/auth/users", "", self.list_bytes(&[Users, SharedRole, Roles])),
            http_case("GET", &user, "", self.list_bytes(&[Roles, Permissions])),
            http_case("PUT", &user, &roles("grant"), 1),
            http_case("PUT", &user, &roles("revoke"), 1),
            http_case("GET", "/v2/auth/roles", "", self.list_bytes(&[Roles, Permissions])),
            http_case("GET", &role, "", self.list_bytes(&[Permissions])),
            http_case("PUT", &role, &paths("grant"), 1),
            http_case("PUT", &role, &paths("revoke"), 1),
            http_case("GET", "/diagnosis", "", 0),
        ];
        let pages = "/v2/auth/enable /v2/members /v2/machines /v2/stats/self /v2/stats/leader \
                     /v2/stats/store /metrics /health /livez /readyz /version /debug/vars /ui/";
        cases.extend(pages.split(' ').map(|path| http_case("GET", path, "", 1)));
        let mut cases: Vec<_> = cases.into_iter().map(|case| (Stage::Repeatable, case)).collect();
        let delete = http_case("DELETE", &format!("{DIRECTORY}?recursive=true"), "", 1);
        cases.push((Stage::Revoke, delete));
        cases
    }
}
