//! The Lock and Election services: run the recipes of `quorate_proto::recipes` on this member.
//!
//! A call does nothing that its client could not do with KV calls, and each step is checked against
//! the client's current rights. `waiter` has the calls that wait in a queue.
//!
//! Source: docs/spec/v3-api.md §2.9.

mod waiter;

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::task::Poll;

use bytes::Bytes;
use futures_util::stream;
use quorate_net::memory::{ALLOWANCE_BYTES, CallMemory, Client, Purpose, Reservation};
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, ResponseHeader};
use quorate_proto::method::{ElectionMethod, LockMethod};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::recipes::{
    Contender, LeaderStatus, LockGrant, Op, Row, Txn, TxnResponse, below, leader,
};
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_store::command::Range;
use quorate_store::{KeyKind, KeyRange, ReadError, Refusal, Revision};
use tokio::task::coop::consume_budget;
use tonic::Status;

use super::messages::{self, Responses};
use super::status::without_code;
use super::unary::{decode, framed};
use super::{Api, status};
use quorate_auth::Caller;
use quorate_stream::Inbox;

/// TTL in seconds of a lease created for a call that has none. It is not renewed after the call has
/// ended.
const LEASE_S: i64 = 60;
/// How many copies of a key a call keeps while it watches that, at most.
const WATCHED_COPIES: u64 = 4;

/// The leader that an observer has last been sent.
struct ObservedLeader {
    key: Bytes,
    /// The first revision whose changes of the key are new to the observer.
    from: i64,
}

/// The handlers of locks and elections. Some of their work outlives the call.
#[derive(Clone)]
pub(super) struct RecipeApi {
    api: Api,
}

impl RecipeApi {
    pub(super) fn new(api: &Api) -> Self {
        Self { api: api.clone() }
    }

    /// Executes a call of the Lock service.
    pub(super) async fn lock(
        self,
        memory: &CallMemory<'_>,
        method: LockMethod,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        Ok(match method {
            LockMethod::Lock => {
                let LockRequest { name, lease } = decode(message)?;
                let contender = |lease| Contender::lock(&name, lease);
                let (_, grant) = self.acquire(memory, caller, &name, lease, contender).await?;
                let (header, grant) =
                    grant.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
                framed(&LockResponse {
                    header: Some(header),
                    key: grant.key,
                    create_revision: grant.revision,
                })
            }
            LockMethod::Unlock => {
                let UnlockRequest { key } = decode(message)?;
                let (header, _) =
                    self.run_step(memory, caller, &Txn::always(Op::Delete(key))).await?;
                framed(&UnlockResponse { header: Some(header) })
            }
        })
    }

    /// Executes a unary call of the Election service.
    pub(super) async fn election(
        self,
        memory: &CallMemory<'_>,
        method: ElectionMethod,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        Ok(match method {
            ElectionMethod::Campaign => {
                let CampaignRequest { name, lease, value } = decode(message)?;
                let contender = |lease| Contender::campaign(&name, lease, value);
                let (lease, grant) = self.acquire(memory, caller, &name, lease, contender).await?;
                let (header, grant) = grant.ok_or_else(not_leader)?;
                let leader = LeaderKey { name, key: grant.key, rev: grant.revision, lease };
                framed(&CampaignResponse { header: Some(header), leader: Some(leader) })
            }
            ElectionMethod::Proclaim => {
                let ProclaimRequest { leader, value } = decode(message)?;
                let (grant, lease) = claimed_leadership(leader)?;
                let lease = Box::pin(self.lease_or_new(memory, caller, lease)).await?;
                let (header, response) =
                    self.run_step(memory, caller, &grant.proclaim(value, lease)).await?;
                if !response.succeeded {
                    return Err(not_leader());
                }
                framed(&ProclaimResponse { header: Some(header) })
            }
            ElectionMethod::Resign => {
                let ResignRequest { leader } = decode(message)?;
                let (grant, _) = claimed_leadership(leader)?;
                // The comparison's result is ignored: resigning succeeds even if leadership is
                // already lost.
                let (header, _) = self.run_step(memory, caller, &grant.release()).await?;
                framed(&ResignResponse { header: Some(header) })
            }
            ElectionMethod::Leader => {
                let LeaderRequest { name } = decode(message)?;
                let (header, response) = self.run_step(memory, caller, &leader(&name)).await?;
                match LeaderStatus::new(&name, &response) {
                    LeaderStatus::Leader { row, .. } => framed(&leader_response(header, row)),
                    LeaderStatus::NoLeader { .. } => {
                        return Err(Status::unknown("election: no leader"));
                    }
                }
            }
        })
    }

    /// Sends the current leader of an election, and then each new leader or value.
    pub(super) async fn observe(
        self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        request: LeaderRequest,
    ) -> Result<Responses, Status> {
        let caller = self.identified(caller).await?;
        memory.make_resident().map_err(status::no_memory)?;
        // The call gives up its own reservations with its first response.
        let reservation = reserve_for_watching(memory.client(), &request.name)?;
        let name = Reservation::attach(reservation, request.name);
        let start = (self, memory.share(), caller, name, None);
        let leaders =
            stream::try_unfold(start, |(recipes, memory, caller, name, seen)| async move {
                let (response, seen) = recipes.next_leader(&memory, &caller, &name, seen).await?;
                Ok(Some((response, (recipes, memory, caller, name, Some(seen)))))
            });
        Ok(messages::framed(leaders))
    }

    /// Identifies the user once, for a call that may outlast its token.
    async fn identified(&self, caller: &Caller) -> Result<Caller, Status> {
        let requester = self.api.requester(caller).await.map_err(without_code)?;
        Ok(caller.identified_as(requester))
    }

    /// Executes a step of a recipe for a caller.
    async fn run_step(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        txn: &Txn,
    ) -> Result<(ResponseHeader, TxnResponse), Status> {
        // Boxed, or each call that waits would have room for it.
        Box::pin(self.run_step_unboxed(memory, caller, txn)).await
    }

    /// For a waiter's task, whose reservation follows from the size of its future.
    async fn run_step_unboxed(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        txn: &Txn,
    ) -> Result<(ResponseHeader, TxnResponse), Status> {
        // The step has no encoded request, so the size limit applies to the data that it writes.
        let written = txn.then.iter().map(|op| match op {
            Op::Put { key, value, .. } => key.len() + value.len(),
            _ => 0,
        });
        let done = async {
            let requester = self.api.requester(caller).await?;
            let command = txn.command().map_err(status::refused)?;
            self.api.transact(memory, &requester, written.sum(), false, command).await
        };
        let (header, reply) = done.await.map_err(without_code)?;
        Ok((header, TxnResponse::new(header.revision, reply)))
    }

    async fn lease_or_new(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        lease: i64,
    ) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let requester = self.api.requester(caller).await.map_err(without_code)?;
        let granted =
            self.api.grant(memory, &requester, LeaseGrantRequest { ttl: LEASE_S, id: 0 }).await;
        Ok(granted.map_err(without_code)?.id)
    }

    /// Returns the next response for an observer: a new value of the leader in `seen`, or the
    /// current leader. Also returns the value of `seen` for the next call.
    async fn next_leader(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        name: &[u8],
        seen: Option<ObservedLeader>,
    ) -> Result<(LeaderResponse, ObservedLeader), Status> {
        // Follow the current leader's key one revision at a time, so that no proclaimed value is
        // skipped. If the key is deleted or the revision compacted, look up the leader again.
        if let Some(ObservedLeader { key, from }) = seen
            && let Some(at) = self.changed(&point(&key), from).await
            && let Some(row) = self.row(memory, caller, &key, at).await?
        {
            let seen = ObservedLeader { key, from: at.next().to_wire() };
            return Ok((leader_response(self.api.header(at), row), seen));
        }
        loop {
            let (header, response) = self.run_step(memory, caller, &leader(name)).await?;
            match LeaderStatus::new(name, &response) {
                LeaderStatus::Leader { row, from } => {
                    let key = row.key.clone();
                    return Ok((leader_response(header, row), ObservedLeader { key, from }));
                }
                LeaderStatus::NoLeader { prefix, from } => {
                    self.changed(&below(&prefix), from).await;
                }
            }
        }
    }

    /// Returns a key at a revision; `None` also if that revision was compacted.
    async fn row(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        key: &Bytes,
        at: Revision,
    ) -> Result<Option<Row>, Status> {
        let requester = self.api.requester(caller).await.map_err(without_code)?;
        let range = Range { revision: at.to_wire(), ..Range::all(point(key)) };
        let read = self.api.node.reader().read(memory, |store, values| {
            store.permit_read(&requester, &range.range)?;
            store.range_reply(&range, values)
        });
        match read.await {
            Ok(mut found) => Ok(found.kvs.pop().map(convert::key_value).map(Row::from)),
            Err(ReadError::Refused(Refusal::Compacted { .. })) => Ok(None),
            Err(error) => Err(without_code(status::read(error))),
        }
    }

    /// Waits for the first change in a range from revision `from` on, and returns its revision;
    /// `None` if `from` was compacted.
    async fn changed(&self, range: &KeyRange, from: i64) -> Option<Revision> {
        let mut from = Revision::from_wire(from)?;
        let bounds = range.bounds().expect("a recipe watches a key or a prefix");
        let inbox = Inbox::new(&self.api.node.watches().keys, quorate_net::connection_id());
        let registration = inbox.register(range, 0);
        let mut notifications = Vec::new();
        loop {
            // Listen before searching, so that a write between the search and the wait is not
            // missed.
            registration.listen();
            let searched = self.api.view(|store| {
                if from < store.oldest() {
                    return ControlFlow::Break(None);
                }
                let (mut changes, last) = store.changes_for(bounds, from, &mut 0);
                // Advance the cursor, so that no revision is searched twice.
                from = from.max(last.next());
                let first = changes
                    .find(|change| change.kind == KeyKind::Key && range.contains(change.key));
                match first {
                    Some(change) => ControlFlow::Break(Some(change.revision)),
                    None => ControlFlow::Continue(last < store.revision()),
                }
            });
            match searched.await {
                ControlFlow::Break(found) => return found,
                // More history is left: let other tasks run, then keep searching.
                ControlFlow::Continue(true) => {
                    consume_budget().await;
                    continue;
                }
                ControlFlow::Continue(false) => {}
            }
            poll_fn(|context| {
                inbox.take(context.waker(), &mut notifications);
                if notifications.is_empty() { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
            notifications.clear();
        }
    }
}

/// Reserves the memory for the copies of a long key in a watcher and in a transaction.
fn reserve_for_watching(client: &Client, key: &[u8]) -> Result<Reservation, Status> {
    let mut reservation = client.reservation(Purpose::Resident);
    let bytes = WATCHED_COPIES * key.len() as u64;
    if bytes > ALLOWANCE_BYTES {
        reservation.try_resize(bytes).map_err(status::no_memory)?;
    }
    Ok(reservation)
}

fn point(key: &Bytes) -> KeyRange {
    KeyRange::point(key.clone())
}

/// Returns the leadership that a client claims, and its lease.
fn claimed_leadership(leader: Option<LeaderKey>) -> Result<(LockGrant, i64), Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    let LeaderKey { key, rev, lease, .. } = leader;
    let grant = LockGrant { key, revision: rev };
    Ok((grant, lease))
}

fn leader_response(header: ResponseHeader, leader: Row) -> LeaderResponse {
    LeaderResponse {
        header: Some(header),
        kv: Some(KeyValue {
            key: leader.key,
            create_revision: leader.created,
            mod_revision: leader.modified,
            version: leader.version,
            value: leader.value,
            lease: leader.lease,
        }),
    }
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}
