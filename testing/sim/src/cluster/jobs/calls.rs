//! The API of a member, for the calls of workers. It uses the server's conversions.

use std::cell::RefCell;
use std::rc::Rc;

use quorate_migrate::{Request, RequestError, Response};
use quorate_proto::Reason;
use quorate_proto::convert::{job, mirror, tenant};
use quorate_proto::etcdserverpb::{self as pb, ResponseHeader, WatchResponse};
use quorate_proto::inspect;
use quorate_proto::mvccpb::Event;
use quorate_store::command::RequestId;
use quorate_store::job::JobId;
use quorate_store::{
    Operation, Refusal, ReplicatedState, Requester, Revision, Store, StoreId, ValueError,
};

use super::data::Reader;
use crate::cluster::Cluster;
use crate::member::SimMember;
use crate::migration::{error, names, permanent};
use crate::node::ReadKey;

/// Time after which a member fails a call, in milliseconds, as in the server.
const TIMEOUT_MS: u64 = 7_000;

/// The header with which the operator selects a store.
#[derive(Clone, Debug)]
pub(super) enum Header {
    None,
    Tenant(String),
    Job(JobId),
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all messages are unary")]
pub(super) enum Message {
    Unary(Request),
    Snapshot,
}

/// Receives the response to a call.
pub(super) type ResponseSlot = Rc<RefCell<Option<Result<Response, RequestError>>>>;

/// A call on its way to a cluster, or in one of its members.
pub(super) struct Call {
    header: Header,
    message: Message,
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

impl Call {
    pub(super) fn new(header: Header, message: Message, arrives_ms: u64) -> Self {
        Self {
            header,
            message,
            arrives_ms,
            member: None,
            wait: None,
            slot: ResponseSlot::default(),
        }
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
        self.member = self.member.or_else(|| cluster.pick_endpoint());
        let (id, life) = self.member.ok_or_else(no_response)?;
        let node = &cluster.nodes[&id];
        let is_lost = node.member.is_none() || node.life != life;
        if is_lost || cluster.now_ms > self.arrives_ms + TIMEOUT_MS {
            return Err(no_response());
        } else if !node.is_awake(cluster.now_ms) {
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
        let Message::Unary(request) = self.message.clone() else {
            return Ok(None);
        };
        let change = match request {
            Request::ChangeJob(request) => {
                return Ok(Some(Operation::Tenant(job::change(request)?)));
            }
            Request::Begin(request) => mirror::begin(&request)?,
            Request::Write(request) => mirror::write(request)?,
            Request::WriteV2(request) => mirror::write_v2(request)?,
            Request::SetLeases(request) => mirror::leases(&request),
            Request::SetUsers(request) => mirror::users(request),
            _ => return Ok(None),
        };
        change.check()?;
        Ok(Some(Operation::Mirror(change)))
    }

    /// The response to a read, or to a write that has succeeded.
    fn respond(&self, member: &SimMember, id: StoreId) -> Result<Response, RequestError> {
        let state = member.state_machine.state();
        let store = state.get(id).ok_or_else(no_response)?;
        let values = &member.values;
        let reader = Reader { store, values };
        let Message::Unary(request) = &self.message else {
            check_readable(store, 0)?;
            let file = reader.snapshot(member.state_machine.time());
            return Ok(Box::new(file.map_err(unreadable)?.open()));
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
            Request::HashKv(request) => Box::new(hash(reader, request.revision)?),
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
    /// A member that a client can connect to, and the number of its process.
    fn pick_endpoint(&mut self) -> Option<(u64, u64)> {
        let awake = self.awake();
        let id = (!awake.is_empty()).then(|| *self.rng.pick(&awake))?;
        Some((id, self.nodes[&id].life))
    }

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
        let (id, _) = self.pick_endpoint()?;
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

fn unreadable(_: ValueError) -> RequestError {
    no_response()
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

/// A revision of 0 is the latest one.
fn check_readable(store: &Store, revision: i64) -> Result<(), RequestError> {
    if let Some(complete_at) = store.incomplete_until() {
        let refusal = quorate_store::mirror::Refusal::Incomplete(complete_at);
        Err(error(refusal.into()))
    } else if revision > store.revision().to_wire() {
        Err(permanent(Reason::FutureRevision))
    } else if (1..store.compacted()).contains(&revision) {
        Err(permanent(Reason::Compacted))
    } else {
        Ok(())
    }
}

fn hash(reader: Reader<'_>, revision: i64) -> Result<pb::HashKvResponse, RequestError> {
    let store = reader.store;
    check_readable(store, revision)?;
    let revision = match revision {
        0 => store.revision().to_wire(),
        _ if revision == store.compacted() => return Err(permanent(Reason::Compacted)),
        _ => revision,
    };
    Ok(pb::HashKvResponse {
        header: Some(header_of(store)),
        hash: reader.hash(revision).map_err(unreadable)?,
        compact_revision: store.compacted(),
        hash_revision: revision,
    })
}
