//! The API of a member, for the calls of workers. It uses the server's conversions.

use quorate_migrate::{Request, RequestError, Response};
use quorate_proto::Reason;
use quorate_proto::convert::{job, mirror, tenant};
use quorate_proto::etcdserverpb::{self as pb, ResponseHeader, WatchResponse};
use quorate_proto::inspect;
use quorate_proto::mvccpb::Event;
use quorate_store::command::RequestId;
use quorate_store::job::JobId;
use quorate_store::{Operation, Refusal, ReplicatedState, Requester, Revision, Store, StoreId};

use crate::cluster::Cluster;
use crate::member::SimMember;
use crate::node::ReadKey;
use crate::worker::api::{check_readable, error, hash_kv, mirror_operation, names, permanent};
use crate::worker::client::{Call, Header, ResponseSlot};
use crate::worker::data::Reader;

/// Time after which a member fails a call, in milliseconds, as in the server.
const TIMEOUT_MS: u64 = 7_000;
/// Versions in a chunk of a snapshot.
pub(super) const CHUNK_VERSIONS: usize = 7;

/// A call on its way to a cluster, or in one of its members.
pub(super) struct PendingCall {
    header: Header,
    call: Call,
    pub(super) arrives_ms: u64,
    /// The member that has it, and the number of that process.
    member: Option<(u64, u64)>,
    wait: Option<Wait>,
    pub(super) slot: ResponseSlot,
}

#[derive(Clone, Copy)]
enum Wait {
    ReadIndex(ReadKey),
    Outcome(RequestId, StoreId),
}

impl Header {
    fn find(&self, state: &ReplicatedState) -> Result<StoreId, Refusal> {
        match self {
            Self::None => Ok(StoreId::DEFAULT),
            Self::Tenant(name) => tenant::find(state, name),
            Self::Job(id) => Ok(state.job_store(*id)?),
        }
    }

    fn requester(&self) -> Requester {
        match self {
            Self::None | Self::Tenant(_) => Requester::Member,
            Self::Job(id) => Requester::Job(*id),
        }
    }
}

impl PendingCall {
    pub(super) fn new(header: Header, call: Call, arrives_ms: u64) -> Self {
        Self { header, call, arrives_ms, member: None, wait: None, slot: ResponseSlot::default() }
    }

    /// Returns whether the call has ended.
    pub(super) fn advance(&mut self, cluster: &mut Cluster) -> bool {
        if cluster.now_ms < self.arrives_ms {
            return false;
        }
        let result = self.poll(cluster).transpose();
        let has_ended = result.is_some();
        self.slot.replace(result);
        has_ended
    }

    fn poll(&mut self, cluster: &mut Cluster) -> Result<Option<Response>, RequestError> {
        self.member =
            self.member.or_else(|| cluster.pick_awake().map(|id| (id, cluster.nodes[&id].life)));
        let (id, life) = self.member.ok_or_else(no_response)?;
        if !cluster.is_running((id, life)) || cluster.now_ms > self.arrives_ms + TIMEOUT_MS {
            return Err(no_response());
        } else if !cluster.nodes[&id].is_awake(cluster.now_ms) {
            return Ok(None);
        }
        match self.wait {
            Some(Wait::ReadIndex(key)) if cluster.requests.is_reading(&key) => Ok(None),
            Some(Wait::Outcome(request, _)) if cluster.requests.is_pending(&request) => Ok(None),
            Some(Wait::Outcome(request, store)) => {
                let outcome = cluster.outcome_of(&request).ok_or_else(no_response)?;
                outcome.result.map_err(error)?;
                self.respond(cluster.running(id), store).map(Some)
            }
            Some(Wait::ReadIndex(_)) | None => self.execute(cluster, id),
        }
    }

    fn execute(
        &mut self,
        cluster: &mut Cluster,
        id: u64,
    ) -> Result<Option<Response>, RequestError> {
        let store = self.header.find(cluster.running(id).state_machine.state());
        let operation = self.operation().map_err(error)?;
        // The server also waits for the read index before it looks up the store of a header.
        if self.wait.is_none() && (operation.is_none() || !matches!(self.header, Header::None)) {
            let key = cluster.start_read(id).ok_or_else(no_response)?;
            self.wait = Some(Wait::ReadIndex(key));
            return Ok(None);
        }
        let store = store.map_err(error)?;
        let Some(operation) = operation else {
            return self.respond(cluster.running(id), store).map(Some);
        };
        let request = cluster.propose_as(&self.header.requester(), id, store, &operation);
        self.wait = Some(Wait::Outcome(request.ok_or_else(no_response)?, store));
        Ok(None)
    }

    /// The command of a write; `None` for a read.
    fn operation(&self) -> Result<Option<Operation>, Refusal> {
        match self.call.clone() {
            Call::Grpc(Request::ChangeJob(request)) => {
                Ok(Some(Operation::Tenant(job::change(request)?)))
            }
            Call::Grpc(request) => mirror_operation(request),
            Call::Http(_) | Call::Snapshot | Call::Renew(_) => Ok(None),
        }
    }

    /// The response to a read, or to a write that has succeeded.
    fn respond(&self, member: &SimMember, id: StoreId) -> Result<Response, RequestError> {
        let state = member.state_machine.state();
        let store = state.get(id).ok_or_else(no_response)?;
        let values = &member.values;
        let reader = Reader { store, values };
        let Call::Grpc(request) = &self.call else {
            check_readable(store, 0)?;
            let file = reader.snapshot(member.state_machine.time());
            return Ok(Box::new(file.map_err(|_| no_response())?.open(CHUNK_VERSIONS)));
        };
        let header = Some(header_of(store));
        Ok(match request {
            Request::Tenants(request) => Box::new(tenants(state, &request.name)?),
            Request::Jobs(request) => {
                Box::new(inspect::JobsResponse { header, jobs: job::list(state, request) })
            }
            Request::ChangeJob(request) => Box::new(inspect::ChangeJobResponse {
                header,
                job: state.job(JobId(request.id)).map(job::describe),
            }),
            Request::MirrorStatus(request) => {
                Box::new(mirror::status(store, header_of(store), request.with_leases))
            }
            Request::Begin(_)
            | Request::Write(_)
            | Request::WriteV2(_)
            | Request::SetLeases(_)
            | Request::SetUsers(_) => Box::new(mirror::status(store, header_of(store), false)),
            Request::Range(request) => {
                check_readable(store, request.revision)?;
                Box::new(pb::RangeResponse { header, ..Default::default() })
            }
            Request::HashKv(request) => {
                let hash_at = |revision| reader.hash(revision).map_err(|_| no_response());
                Box::new(pb::HashKvResponse {
                    header,
                    ..hash_kv(store, request.revision, hash_at)?
                })
            }
            Request::Names(request) => Box::new(names(store, request)),
            Request::AuthStatus(_) => Box::new(pb::AuthStatusResponse {
                header,
                enabled: store.auth().is_enabled(),
                auth_revision: store.auth().revision(),
            }),
            Request::Users(_) => Box::new(pb::AuthUserListResponse {
                header,
                users: store.auth().users().keys().cloned().collect(),
            }),
            Request::Roles(_) => Box::new(pb::AuthRoleListResponse {
                header,
                roles: store.auth().roles().keys().cloned().collect(),
            }),
            request => panic!("the worker of a job sends {request:?}"),
        })
    }
}

impl Cluster {
    /// The next response of any member to a watch that is at the revision `next`, if it has one.
    pub(super) fn poll_watch(
        &mut self,
        header: &Header,
        next: &mut i64,
    ) -> Option<Result<WatchResponse, RequestError>> {
        // Only a member that is not behind can tell that the store is gone.
        if let Err(refusal) = header.find(self.ledger.state()) {
            return Some(Err(error(refusal)));
        }
        let id = self.pick_awake()?;
        let member = self.member(id)?;
        let (state, values) = (member.state_machine.state(), &member.values);
        let store = state.get(header.find(state).ok()?)?;
        let mut response = WatchResponse::default();
        if *next < store.compacted() {
            (response.canceled, response.compact_revision) = (true, store.compacted());
            return Some(Ok(response));
        }
        let writes = Reader { store, values }.changes(Revision::from_wire(*next)?);
        let events =
            writes.ok()?.into_iter().map(|write| Event { kv: write.kv, ..Event::default() });
        response.events = events.collect();
        *next = response.events.last()?.kv.as_ref()?.mod_revision + 1;
        Some(Ok(response))
    }
}

/// The error of a call that has timed out, or whose connection has broken.
pub(super) fn no_response() -> RequestError {
    RequestError { is_temporary: true, ..permanent(Reason::TimedOut) }
}

fn header_of(store: &Store) -> ResponseHeader {
    ResponseHeader {
        cluster_id: store.tenant().map_or(0, |tenant| tenant.id),
        revision: store.revision().to_wire(),
        ..ResponseHeader::default()
    }
}

fn tenants(state: &ReplicatedState, name: &str) -> Result<inspect::TenantsResponse, RequestError> {
    let stores = if name.is_empty() {
        state.stores(StoreId::DEFAULT).map(|(id, _)| id).collect()
    } else {
        vec![tenant::find(state, name).map_err(error)?]
    };
    let tenants = stores.into_iter();
    Ok(inspect::TenantsResponse {
        tenants: (tenants.filter_map(|store| tenant::describe(state, state.get(store)?))).collect(),
        ..Default::default()
    })
}
