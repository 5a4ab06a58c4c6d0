//! An expensive random request for each v3 method. No wildcard: a new method needs a request.

use fastrand::Rng;
use prost::Message;
use prost_reflect::DynamicMessage;
use quorate_proto::etcdserverpb::{request_op::Request as Op, *};
use quorate_proto::method::*;
use quorate_proto::{authpb, inspect, v3electionpb as election, v3lockpb as lock};

use super::calls::Call;
use crate::grpc;

/// Requests name the leases from 1 to this.
pub(super) const LEASES: i64 = 200;

/// The path in the JSON gateway, or an empty one to use only gRPC; and the encoded message.
type Request = (&'static str, Vec<u8>);

pub(super) struct Generator {
    pub(super) rng: Rng,
    /// A recent revision of the cluster.
    pub(super) revision: i64,
    /// The revision of the latest compaction attack.
    pub(super) compacted: i64,
    /// The number of small keys that have not been deleted yet.
    pub(super) keys: u32,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Rng::with_seed(seed), revision: 1, compacted: 1, keys: 0 }
    }

    /// Returns the same request for gRPC and for the gateway.
    pub(super) fn calls(&mut self, method: Method) -> Vec<Call> {
        let (path, message) = match method {
            Method::Unary(method) => self.unary(method),
            Method::Stream(method) => self.stream(method),
        };
        let mut calls = vec![Call::Grpc(method, grpc::framed(&message).into())];
        if !path.is_empty() {
            let json = to_json(method, &message).expect("a valid message");
            calls.push(Call::Http(format!("POST /v3/{path}"), json.into()));
        }
        calls
    }

    /// Random text. `bytes` is rounded up to a multiple of 16.
    pub(super) fn text(&mut self, bytes: usize) -> String {
        format!("{:016x}", self.rng.u64(..)).repeat(bytes.div_ceil(16))
    }

    /// Text of 16 B to 128 KiB.
    pub(super) fn value(&mut self) -> String {
        let bytes = 16 << self.rng.u32(..14);
        self.text(bytes)
    }

    fn old_revision(&mut self) -> i64 {
        (self.revision - self.rng.i64(1..32)).max(1)
    }

    fn lease_id(&mut self) -> i64 {
        self.rng.i64(1..=LEASES)
    }

    fn range(&mut self) -> RangeRequest {
        message!(RangeRequest; key: "\0", range_end: "\0", keys_only: self.rng.bool(),
            sort_order: self.rng.i32(0..3), sort_target: self.rng.i32(0..5),
            revision: self.old_revision() * self.rng.i64(0..2), serializable: self.rng.bool())
    }

    fn put(&mut self) -> PutRequest {
        message!(PutRequest; key: format!("/x{}", self.rng.u8(..128)), value: self.value(),
            prev_kv: true, lease: self.lease_id() * self.rng.i64(0..2))
    }

    fn nested_txn(&mut self) -> TxnRequest {
        // A thousand small keys, so that most txns succeed.
        let (key, end) = ("/small/", "/small/00001");
        let range = RangeRequest { key: key.into(), range_end: end.into(), ..self.range() };
        let compare = message!(Compare; key: key, range_end: end,
            result: compare::CompareResult::Greater);
        let mut txn = grpc::txn([Op::RequestPut(self.put()), Op::RequestRange(range)]);
        for _ in 0..self.rng.u32(..40) {
            txn = grpc::txn([Op::RequestTxn(txn)]);
            txn.compare = vec![compare.clone(); usize::from(self.rng.u8(..8) == 0)];
        }
        txn
    }

    fn unary(&mut self, method: UnaryMethod) -> Request {
        use {ClusterMethod as C, MaintenanceMethod as M, MirrorMethod as R, UnaryMethod as U};
        match method {
            U::Kv(method) => self.kv(method),
            U::Lease(method) => self.lease(method),
            U::Auth(method) => self.auth(method),
            U::Election(method) => self.election(method),
            U::Inspect(method) => self.inspect(method),
            U::Lock(LockMethod::Lock) => {
                ("lock/lock", encode!(lock::LockRequest; name: "/lock", lease: self.lease_id()))
            }
            U::Lock(LockMethod::Unlock) => {
                ("lock/unlock", encode!(lock::UnlockRequest; key: self.value()))
            }
            U::Cluster(C::MemberList) => ("cluster/member/list", Vec::new()),
            U::Maintenance(M::Alarm) => {
                ("maintenance/alarm", encode!(AlarmRequest; action: 2, alarm: AlarmType::Nospace))
            }
            U::Maintenance(M::Status) => ("maintenance/status", Vec::new()),
            U::Maintenance(M::Defragment) => ("maintenance/defragment", Vec::new()),
            U::Maintenance(M::Hash) => ("maintenance/hash", Vec::new()),
            U::Maintenance(M::HashKV) => ("maintenance/hashkv", Vec::new()),
            U::Health(HealthMethod::Check | HealthMethod::List) => Request::default(),
            // Administrative calls. An empty message only reads, or is refused.
            U::Cluster(C::MemberAdd | C::MemberRemove | C::MemberUpdate | C::MemberPromote)
            | U::Maintenance(M::MoveLeader | M::Downgrade)
            | U::Mirror(R::Status | R::Begin | R::Write | R::WriteV2 | R::SetLeases | R::End)
            | U::Mirror(R::Freeze | R::SetUsers | R::ResumeExpiry) => Request::default(),
        }
    }

    fn stream(&mut self, method: StreamMethod) -> Request {
        use StreamMethod as S;
        let id = self.lease_id();
        let watch = message!(WatchCreateRequest; key: "\0", range_end: "\0", prev_kv: true,
            start_revision: self.old_revision(), fragment: self.rng.bool());
        match method {
            S::KvRangeStream => ("", self.range().encode_to_vec()),
            S::Watch => ("watch", grpc::watch(watch).encode_to_vec()),
            S::LeaseKeepAlive => ("lease/keepalive", encode!(LeaseKeepAliveRequest; id: id)),
            S::MaintenanceSnapshot => ("maintenance/snapshot", Vec::new()),
            S::ElectionObserve => ("election/observe", self.election(ElectionMethod::Leader).1),
            S::HealthWatch => Request::default(),
        }
    }

    fn kv(&mut self, method: KvMethod) -> Request {
        let delete = encode!(DeleteRangeRequest; key: "/x", range_end: "/y", prev_kv: true);
        let compact = grpc::compaction(self.old_revision());
        match method {
            KvMethod::Range => ("kv/range", self.range().encode_to_vec()),
            KvMethod::Put => ("kv/put", self.put().encode_to_vec()),
            KvMethod::DeleteRange => ("kv/deleterange", delete),
            KvMethod::Txn => ("kv/txn", self.nested_txn().encode_to_vec()),
            KvMethod::Compact => ("kv/compaction", compact.encode_to_vec()),
        }
    }

    fn lease(&mut self, method: LeaseMethod) -> Request {
        let (id, ttl) = (self.lease_id(), self.rng.i64(1..10));
        let keys = encode!(LeaseTimeToLiveRequest; id: id, keys: true);
        match method {
            LeaseMethod::LeaseGrant => ("lease/grant", encode!(LeaseGrantRequest; ttl: ttl)),
            LeaseMethod::LeaseRevoke => ("lease/revoke", encode!(LeaseRevokeRequest; id: id)),
            LeaseMethod::LeaseTimeToLive => ("lease/timetolive", keys),
            LeaseMethod::LeaseLeases => ("lease/leases", Vec::new()),
        }
    }

    fn auth(&mut self, method: AuthMethod) -> Request {
        use AuthMethod as A;
        let name = self.rng.u8(..2).to_string().repeat(200);
        // Requests with one name have the same encoding, and so do those with two strings.
        let one = encode!(AuthUserGetRequest; name: &name);
        let two = |second: &str| encode!(AuthUserGrantRoleRequest; user: &name, role: second);
        let login = encode!(AuthenticateRequest; name: "root", password: self.text(64));
        let permission = message!(authpb::Permission; key: self.value(), range_end: "\0");
        let grant = encode!(AuthRoleGrantPermissionRequest; name: &name, perm: permission);
        match method {
            A::AuthEnable => ("auth/enable", Vec::new()),
            A::AuthDisable => ("auth/disable", Vec::new()),
            A::AuthStatus => ("auth/status", Vec::new()),
            A::Authenticate => ("auth/authenticate", login),
            A::UserAdd => ("auth/user/add", two(&self.text(64))),
            A::UserGet => ("auth/user/get", one),
            A::UserList => ("auth/user/list", Vec::new()),
            A::UserDelete => ("auth/user/delete", one),
            A::UserChangePassword => ("auth/user/changepw", two(&self.text(64))),
            A::UserGrantRole => ("auth/user/grant", two(&name)),
            A::UserRevokeRole => ("auth/user/revoke", two(&name)),
            A::RoleAdd => ("auth/role/add", one),
            A::RoleGet => ("auth/role/get", one),
            A::RoleList => ("auth/role/list", Vec::new()),
            A::RoleDelete => ("auth/role/delete", one),
            A::RoleGrantPermission => ("auth/role/grant", grant),
            A::RoleRevokePermission => ("auth/role/revoke", two(&self.value())),
        }
    }

    fn election(&mut self, method: ElectionMethod) -> Request {
        use {ElectionMethod as E, election::*};
        let (name, lease) = ("/election", self.lease_id());
        let leader = message!(LeaderKey; name: name, key: format!("{name}/{lease:x}"),
            lease: lease, rev: self.old_revision());
        let campaign = encode!(CampaignRequest; name: name, lease: lease, value: self.value());
        let proclaim = encode!(ProclaimRequest; leader: leader.clone(), value: self.value());
        match method {
            E::Campaign => ("election/campaign", campaign),
            E::Proclaim => ("election/proclaim", proclaim),
            E::Leader => ("election/leader", encode!(LeaderRequest; name: name)),
            E::Resign => ("election/resign", encode!(ResignRequest; leader: leader)),
        }
    }

    fn inspect(&mut self, method: InspectMethod) -> Request {
        use {InspectMethod as I, inspect::*};
        let revision = self.old_revision();
        let object = format!(r#"{{"apiVersion":"v1","kind":"A","a":[{}0]}}"#, "[],".repeat(20_000));
        let recover = encode!(RecoverRequest; keys: ["/".into()], is_prefix: true);
        match method {
            I::Names => ("inspect/names", encode!(NamesRequest; limit: 10_000)),
            I::Usage => ("inspect/usage", encode!(UsageRequest; depth: 1_000)),
            I::Writes => ("inspect/writes", encode!(WritesRequest; depth: 1_000)),
            I::Leases => ("inspect/leases", encode!(LeasesRequest; limit: 10_000)),
            I::Locks => ("inspect/locks", encode!(LocksRequest; limit: 10_000)),
            I::Logout => ("inspect/logout", encode!(LogoutRequest; token: "unknown")),
            I::Decode => ("inspect/decode", encode!(DecodeRequest; value: object)),
            I::Revisions => ("inspect/revisions", encode!(RevisionsRequest; key_limit: 1_000_u32)),
            I::BulkWrite => ("inspect/bulk-write", encode!(BulkWriteRequest; delete_prefix: "/")),
            I::RangeAt => {
                let range = RangeRequest::of("/x0");
                let at = Moment { revision, time: 0 };
                ("inspect/range-at", encode!(RangeAtRequest; range: range, at: at))
            }
            I::Deletions => ("inspect/deletions", encode!(DeletionsRequest; with_backup: true)),
            I::Recover => ("inspect/recover", recover),
            I::Undo => ("inspect/undo", encode!(UndoRequest; revision: revision)),
            // Administrative calls. An empty message only reads, or is refused.
            I::Members | I::Resize | I::FinishUpgrade | I::Activity | I::Backups => {
                Request::default()
            }
            I::BackupPeriods | I::Clients | I::CloseClient | I::Watches => Request::default(),
        }
    }
}

fn to_json(method: Method, message: &[u8]) -> Option<Vec<u8>> {
    let input = grpc::descriptor(method.service(), method.name()).input();
    serde_json::to_vec(&DynamicMessage::decode(input, message).ok()?).ok()
}
