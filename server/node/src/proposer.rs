//! Proposes writes, and waits for their outcome.
//!
//! A proposal is answered with the result of applying its entry on this member, or with
//! [`Unavailable`]. Only the `Member` retries it, when it knows that this is safe (P1).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Instant;

use quorate_accounts::{Decision, LaneId, Weight};
use quorate_audit::{Client, LeaseKeys, PendingWrite, Verdict};
use quorate_auth::Identities;
use quorate_member::admission::{NoRoom, Pools, SpaceCheck, SpaceStep};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{Cost, CostLimits, Outcome, Refusal, Requester, Store, StoreId, tenant};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::timeout;
use tracing::Instrument as _;

use crate::base::Base;
use crate::error::{TIMED_OUT, TimeoutCause, Unavailable};
use crate::inbox::Queue;
use crate::process::wall_clock;
use crate::reader::{Reader, check_cost};
use crate::scope::{NoSpace, Scope};
use crate::waiters::{ProposalResult, Responder, WaitingWrite};

/// A write with a longer response waits until there is memory for it.
const SHORT_RESPONSE_BYTES: u64 = 16 << 10;
/// The approximate memory of a decoded operation or comparison of a txn, in bytes.
const OPERATION_BYTES: u64 = 256;

/// Number and size of the unanswered proposals.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// Number of unanswered proposals.
    pub requests: usize,
    /// Their total size in bytes.
    pub bytes: usize,
    /// The total size at which further requests are refused, in bytes.
    pub max_bytes: usize,
    /// The limit on `requests`.
    pub max_requests: usize,
}

/// Proposes writes.
pub struct Proposer {
    pub(crate) base: Arc<Base>,
    pub(crate) reader: Arc<Reader>,
}

/// What [`Proposer::submit`] did with a write.
enum Submitted {
    Refused(Outcome),
    /// With its deadline.
    Queued(oneshot::Receiver<ProposalResult>, Instant),
}

/// What bounds the memory of a write.
enum Room {
    /// The operator's write, with a permit if its response is long.
    Response(Option<OwnedSemaphorePermit>),
    /// A tenant's write, and the memory that its writes in flight may add to its store, in bytes.
    Lane(Cost, u64),
}

/// A write that gets a line in the audit log. If this is dropped while the write is queued, because
/// the client has disconnected, a task waits for the outcome instead (AUDITLOG-3).
struct Audited {
    /// Only `drop` takes it.
    pending: Option<PendingWrite>,
    /// Present while the write is queued.
    receiver: Option<oneshot::Receiver<ProposalResult>>,
}

impl Drop for Audited {
    fn drop(&mut self) {
        if let Some(receiver) = self.receiver.take()
            && let Some(mut pending) = self.pending.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                let result = receiver.await.unwrap_or(Err(TIMED_OUT));
                log_result(&mut pending, result.as_ref().map(|(outcome, _)| outcome));
            });
        }
    }
}

/// Adds the line of a write to the audit log.
fn log_result(pending: &mut PendingWrite, result: Result<&Outcome, &Unavailable>) {
    match result {
        Ok(outcome) => pending.finish(outcome),
        // The entry may already be in the log, so the write can still take effect.
        Err(error @ (Unavailable::TimedOut(_) | Unavailable::Stopped)) => {
            pending.fail(Verdict::Unknown(&error.to_string()));
        }
        Err(error) => pending.fail(Verdict::Refused(&error.to_string())),
    }
}

impl Proposer {
    /// The proposer for the store that `reader` reads.
    pub(crate) fn new(reader: Arc<Reader>) -> Arc<Self> {
        Arc::new(Self { base: reader.base.clone(), reader })
    }

    /// Proposes a write that gets no line in the audit log: one of this member itself, with
    /// [`Requester::Member`], or an administrative call that the API logs.
    ///
    /// # Errors
    /// [`Unavailable`]; after [`Unavailable::TimedOut`] or [`Unavailable::Stopped`] the write may
    /// still happen.
    pub async fn propose(
        &self,
        requester: &Requester,
        operation: Operation,
    ) -> Result<Outcome, Unavailable> {
        let result = match self.submit(requester, &operation, None).await {
            Ok(Submitted::Refused(outcome)) => Ok(outcome),
            Ok(Submitted::Queued(receiver, deadline)) => {
                let result = receiver.await.unwrap_or(Err(TIMED_OUT));
                self.conclude(result, deadline).await
            }
            Err(error) => Err(error),
        };
        self.count_refusal(requester, &result);
        result
    }

    /// Remembers for the operator that a limit has refused a client's write.
    fn count_refusal(&self, requester: &Requester, result: &Result<Outcome, Unavailable>) {
        let is_client = || *requester != Requester::Member;
        match result.as_ref().map(|outcome| &outcome.result) {
            Ok(Err(Refusal::Tenant(refusal))) if is_client() => {
                self.reader.scope.meter.count_refusal(refusal);
            }
            Err(error) if is_client() => _ = self.reader.scope.meter.refuse(*error),
            Ok(_) | Err(_) => {}
        }
    }

    /// Proposes a write of the client that this task serves, and adds it to the audit log. `api`
    /// names the API that the client uses.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn propose_for_client(
        &self,
        api: &'static str,
        requester: &Requester,
        operation: Operation,
    ) -> Result<Outcome, Unavailable> {
        let Some(log) = self.base.process.audit_log() else {
            return self.propose(requester, operation).await;
        };
        // The write stays in one place: each move would make the future of every request larger.
        let mut audited = Audited {
            pending: Some(PendingWrite::new(
                log.clone(),
                self.audit_client(api, requester),
                operation,
            )),
            receiver: None,
        };
        let pending = audited.pending.as_mut().expect("it was set above");
        // Collect the keys now: after the revocation, the lease is gone.
        if let Operation::LeaseRevoke { id } = *pending.operation() {
            let keys = self.reader.view(|store| LeaseKeys::of(store, id)).await;
            let keys = keys.inspect_err(|closed| log_result(pending, Err(&(*closed).into())))?;
            pending.set_lease_keys(keys);
        }
        // It is dropped with this future, when the client disconnects (RETRY-3).
        let client = Arc::new(());
        let submitted = self.submit(requester, pending.operation(), Some(Arc::downgrade(&client)));
        let result = match submitted.await {
            Ok(Submitted::Queued(receiver, deadline)) => {
                // Await the receiver inside `audited`, so that its `Drop` can take over on
                // cancellation.
                let result = audited.receiver.insert(receiver).await;
                audited.receiver = None;
                self.conclude(result.unwrap_or(Err(TIMED_OUT)), deadline).await
            }
            Ok(Submitted::Refused(outcome)) => Ok(outcome),
            Err(error) => Err(error),
        };
        log_result(pending, result.as_ref());
        self.count_refusal(requester, &result);
        result
    }

    /// The client that this task serves, for a line of the audit log.
    pub fn audit_client(&self, api: &'static str, requester: &Requester) -> Client {
        let client = Client::new(api, requester);
        let Some(user) = self.reader.identities.operator() else {
            return client;
        };
        let tenant = self.reader.scope.tenant();
        client.in_tenant(tenant.as_ref().map_or("", |tenant| &tenant.name), user)
    }

    /// Checks a write, and queues it for the driver.
    async fn submit(
        &self,
        requester: &Requester,
        operation: &Operation,
        client: Option<Weak<()>>,
    ) -> Result<Submitted, Unavailable> {
        self.reader.admit()?;
        let mut checked = self.check(requester, operation).await?;
        if matches!(checked, Err(Refusal::Auth(_))) {
            // Another member may have granted the permission just now.
            self.reader.read_index().await?;
            checked = self.check(requester, operation).await?;
        }
        let cost = match checked {
            Ok(cost) => cost,
            Err(Refusal::Tenant(tenant::Refusal::Closed)) => return Err(Unavailable::TenantClosed),
            Err(refusal) => {
                let (revision, result) = (self.reader.revision(), Err(refusal));
                return Ok(Submitted::Refused(Outcome { revision, result }));
            }
        };
        let room = if self.reader.is_limited() {
            let free_bytes = self.free_memory(operation, &cost).await;
            free_bytes.map(|free_bytes| Room::Lane(cost, free_bytes))
        } else if cost.response_bytes > SHORT_RESPONSE_BYTES {
            // Boxed to keep the future of other writes small.
            let permit = Box::pin(self.reserve_response(cost.response_bytes)).await?;
            Ok(Room::Response(Some(permit)))
        } else {
            Ok(Room::Response(None))
        };
        // ADMISSION-1: nothing waits between this check and the queue. NOSPACE comes before the
        // errors of `room`, because clients know it.
        if let Some(outcome) = self.refuse_for_space(operation).await? {
            return Ok(Submitted::Refused(outcome));
        }
        self.queue(requester, operation, room?, client)
    }

    /// The memory that a tenant's writes in flight may add to its store, in bytes. Fails if this
    /// write alone has no room.
    async fn free_memory(&self, operation: &Operation, cost: &Cost) -> Result<u64, Unavailable> {
        let free_bytes = self.base.state.view(|state_machine| {
            let store = self.reader.store_in(state_machine);
            let store = store.ok_or(Unavailable::TenantClosed)?;
            let pools = Pools {
                resources: self.base.space.shortages.resources(),
                usage: self.base.space.shortages.memory_use(),
                tenants: state_machine.state().tenant_count() as u64,
            };
            let admitted = pools.admit(store, operation, cost.memory_bytes);
            admitted.map_err(|reason| match reason {
                NoRoom::MemoryLimit => self.reader.scope.meter.exceeded(tenant::Limit::MemoryBytes),
                NoRoom::ShareUsed => Unavailable::ShareUsed,
            })
        });
        free_bytes.await
    }

    /// Waits until the responses of earlier writes leave room for one of this length (APPLY-2).
    async fn reserve_response(&self, bytes: u64) -> Result<OwnedSemaphorePermit, Unavailable> {
        let kib = u32::try_from(bytes >> 10).expect("`check` has limited it");
        let room = self.base.space.response_room.clone().acquire_many_owned(kib);
        let room = timeout(self.base.process.request_timeout(), room).await;
        let room = room.map_err(|_| self.too_many_requests())?;
        Ok(room.expect("it is never closed"))
    }

    /// Checks the permission, the limits and the cost of a write, under one lock of the state.
    async fn check(
        &self,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<Result<Cost, Refusal>, Unavailable> {
        let limits = self.reader.cost_limits();
        let check = |store: &Store| {
            let mut lease_checks = 0;
            if store.auth().is_enabled() {
                // First, because it bounds the work of checking the permission.
                lease_checks = store.lease_checks(requester, operation);
                if lease_checks > limits.lease_checks {
                    return Err(Unavailable::TooMuchWork);
                } else if let Err(refusal) = store.permit(requester, operation) {
                    return Ok(Err(refusal.into()));
                }
            }
            let mut admitted = store.admit(requester, operation, limits);
            if let Ok(cost) = &mut admitted {
                check_cost(cost, &limits)?;
                cost.work = cost.work.saturating_add(lease_checks);
            }
            Ok(admitted)
        };
        let checked =
            self.base.state.view(|state_machine| self.reader.store_in(state_machine).map(check));
        checked.await.ok_or(Unavailable::TenantClosed)?
    }

    /// Queues a write for the driver, or in its tenant's lane.
    fn queue(
        &self,
        requester: &Requester,
        operation: &Operation,
        room: Room,
        client: Option<Weak<()>>,
    ) -> Result<Submitted, Unavailable> {
        let (store, deadline) = (self.reader.scope.store(), self.base.process.deadline());
        let (responder, receiver) = Responder::new(client);
        // Hold the lock from numbering the proposal to adding its waiter, so that the counter
        // matches the waiter's slot.
        let mut inbox = self.base.inbox.lock();
        let proposal = self.proposal(&inbox, store, requester, operation)?;
        let mut lane = None;
        if let Room::Lane(cost, free_bytes) = &room {
            // The member's own commands use a separate lane, so a tenant's backlog cannot block
            // them.
            let is_upkeep = *requester == Requester::Member;
            let id = self.reader.scope.meter.lane(is_upkeep);
            let bytes = proposal.len() as u64 + cost.operations * OPERATION_BYTES;
            let weight = Weight::new(bytes, cost.response_bytes, cost.work, cost.memory_bytes);
            // Writes in flight are not in the store yet, but will need their memory too.
            if cost.memory_bytes > free_bytes.saturating_sub(inbox.waiters.lanes.growth_bytes(id)) {
                return Err(self.too_many_requests());
            } else if self.enter_lane(&mut inbox, id, weight, &proposal)? == Decision::Wait {
                // Store the operation, not `proposal`: it gets a new counter when it leaves the
                // lane.
                let write = WaitingWrite {
                    scope: self.reader.scope.clone(),
                    requester: requester.clone(),
                    operation: operation.clone(),
                    responder,
                    deadline,
                };
                inbox.waiters.lanes.push(id, weight, write);
                return Ok(Submitted::Queued(receiver, deadline));
            }
            lane = Some((id, weight));
        }
        inbox.waiters.add(responder, proposal.len(), lane, deadline);
        if let Room::Response(Some(room)) = room {
            inbox.waiters.reserve_for_last(room);
        }
        // Only the first request of a turn needs to wake the driver.
        let is_first = !inbox.arrived.has_requests();
        inbox.arrived.proposals.push(proposal);
        drop(inbox);
        if is_first {
            self.base.inbox.request_turn();
        }
        Ok(Submitted::Queued(receiver, deadline))
    }

    fn enter_lane(
        &self,
        inbox: &mut Queue,
        lane: LaneId,
        weight: Weight,
        proposal: &Proposal,
    ) -> Result<Decision, Unavailable> {
        let (is_crowded, is_disk_full) = (self.is_crowded(inbox), self.is_disk_full());
        let decision = self.base.state.scopes.ledger.with(|accounts| {
            if is_disk_full && !lane.is_upkeep {
                accounts.use_reserve(lane.account, proposal.len() as u64)?;
            }
            inbox.waiters.lanes.submit(accounts, lane, weight, is_crowded)
        });
        decision.map_err(|refusal| {
            self.base.process.metrics().requests_refused.increment();
            self.reader.scope.meter.error(refusal)
        })
    }

    /// Encodes the next proposal, if the member's queue has room for it.
    fn proposal(
        &self,
        inbox: &Queue,
        store: StoreId,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<Proposal, Unavailable> {
        if inbox.closed {
            return Err(Unavailable::Stopped);
        }
        let (requests, bytes) = (inbox.waiters.len(), inbox.waiters.bytes());
        if !(self.base.space.queue).admits(operation, requests, bytes, inbox.others) {
            return Err(self.too_many_requests());
        }
        let id = RequestId {
            member: self.base.process.member_id(),
            incarnation: self.base.process.incarnation(),
            counter: inbox.waiters.next_counter(),
        };
        let proposal = Proposal::for_store(store, requester, id, wall_clock(), operation);
        if proposal.len() > self.base.space.longest_entry {
            Err(Unavailable::TooLarge)
        } else {
            Ok(proposal)
        }
    }

    /// Whether this member or another one has only its reserve left.
    fn is_disk_full(&self) -> bool {
        self.base.space.is_low_on_space()
            || self.base.state.scopes.default.no_space.borrow().in_cluster
    }

    fn is_crowded(&self, inbox: &Queue) -> bool {
        inbox.waiters.len() >= self.base.space.queue.max_requests() / 2
            || inbox.waiters.bytes() >= self.base.space.queue.max_bytes(inbox.others) / 2
    }

    fn too_many_requests(&self) -> Unavailable {
        self.base.process.metrics().requests_refused.increment();
        Unavailable::TooManyRequests
    }

    /// Queues the waiting writes of all tenants that fit into their windows now, for the driver's
    /// next turn.
    pub(crate) fn release_lanes(&self) {
        if !self.base.inbox.lock().waiters.lanes.has_ready() {
            return;
        }
        // ADMISSION-1: the disk's reserve has no room for the writes that wait in lanes.
        let is_full = self.is_disk_full();
        let (now, mut inbox) = (Instant::now(), self.base.inbox.lock());
        loop {
            let is_crowded = self.is_crowded(&inbox);
            let next = self
                .base
                .state
                .scopes
                .ledger
                .with(|accounts| inbox.waiters.lanes.next(accounts, is_crowded));
            let Some((lane, weight, write, admitted)) = next else {
                break;
            };
            // Nothing was proposed yet, so an abandoned write can simply be dropped.
            let proposal = if write.deadline <= now || !write.responder.has_client() {
                Err(TIMED_OUT)
            } else if let Err(refusal) = admitted {
                Err(write.scope.meter.error(refusal))
            } else if is_full && !lane.is_upkeep {
                Err(self.too_many_requests())
            } else {
                self.proposal(&inbox, write.scope.store(), &write.requester, &write.operation)
            };
            match proposal {
                Ok(proposal) => {
                    let lane = Some((lane, weight));
                    (inbox.waiters).add(write.responder, proposal.len(), lane, write.deadline);
                    inbox.arrived.proposals.push(proposal);
                }
                Err(error) => {
                    // `next` counted the write as in flight, and no waiter will release it.
                    inbox.waiters.lanes.end(lane, weight);
                    write.responder.send(Err(error));
                }
            }
        }
        if inbox.arrived.has_requests() {
            self.base.inbox.wake();
        }
    }

    /// Traces a write that was applied, or counts and explains its failure.
    async fn conclude(
        &self,
        result: ProposalResult,
        deadline: Instant,
    ) -> Result<Outcome, Unavailable> {
        let began = || deadline - self.base.process.request_timeout();
        match result {
            // Clients retry this elsewhere, or later.
            Ok((Outcome { result: Err(Refusal::Tenant(tenant::Refusal::Closed)), .. }, _)) => {
                Err(Unavailable::TenantClosed)
            }
            Ok((outcome, times)) => {
                if let (Some(tracer), Some(times)) = (self.base.process.tracer(), times) {
                    tracer.write(began(), &times);
                }
                Ok(outcome)
            }
            Err(error) => {
                self.base.process.metrics().proposals_failed.increment();
                Err(match error {
                    Unavailable::TimedOut(_) => {
                        Unavailable::TimedOut(self.timeout_cause(began()).await)
                    }
                    other => other,
                })
            }
        }
    }

    /// Number and size of the unanswered proposals.
    pub fn waiting(&self) -> Waiting {
        let inbox = self.base.inbox.lock();
        Waiting {
            requests: inbox.waiters.len(),
            bytes: inbox.waiters.bytes(),
            max_requests: self.base.space.queue.max_requests(),
            max_bytes: self.base.space.queue.max_bytes(inbox.others),
        }
    }

    /// Performs the waits of a [`SpaceCheck`]. Returns the outcome of a write that it refuses.
    async fn refuse_for_space(
        &self,
        operation: &Operation,
    ) -> Result<Option<Outcome>, Unavailable> {
        let Some(mut check) = SpaceCheck::of(operation) else {
            return Ok(None);
        };
        let (space, local_id) = (&self.base.space, self.base.process.member_id());
        loop {
            let advanced = self.base.state.view(|state_machine| {
                let (state, store) = (state_machine.state(), self.reader.store_in(state_machine)?);
                let step = check.advance(
                    local_id,
                    &space.limits,
                    (state, store),
                    space.is_low_on_space() || space.shortages.is_memory_full(),
                );
                Some((step, store.revision()))
            });
            let (step, revision) = advanced.await.ok_or(Unavailable::TenantClosed)?;
            match step {
                SpaceStep::Admit => return Ok(None),
                SpaceStep::AwaitReadIndex => self.reader.read_index().await?,
                SpaceStep::AwaitPurge(limit) => {
                    // The full quota of a tenant must not abort the walks of others.
                    let is_default = self.reader.scope.store() == StoreId::DEFAULT;
                    space.delayed_writes.fetch_add(is_default.into(), Relaxed);
                    let _ = timeout(limit, self.reader.purged()).await;
                }
                SpaceStep::AwaitAlarm(refusal, limit) => {
                    // Disk alarms live in the default store, quota alarms in the store that is
                    // full.
                    let scope = if refusal.refused_for_disk {
                        &self.base.state.scopes.default
                    } else {
                        &self.reader.scope
                    };
                    // Have the driver raise the alarm, and wait for it, so that a client that gets
                    // the error also sees the alarm.
                    let mut no_space = scope.no_space.subscribe();
                    space.refuse(self.reader.scope.store(), refusal);
                    self.base.inbox.wake();
                    let is_raised = |alarm: &NoSpace| {
                        alarm.in_cluster || alarm.in_store && !refusal.refused_for_disk
                    };
                    let raised = async { no_space.wait_for(is_raised).await.is_ok() };
                    let _ = timeout(limit, raised).await;
                }
                SpaceStep::Refuse => {
                    let result = Err(Refusal::NoSpace);
                    return Ok(Some(Outcome { revision, result }));
                }
            }
        }
    }

    /// The same for another store, whose clients are identified by `identities`.
    pub(crate) fn for_scope(
        &self,
        scope: Arc<Scope>,
        identities: Arc<Identities>,
        is_operator: bool,
    ) -> Arc<Self> {
        let mut reader = Reader { scope, identities, is_operator, ..Reader::clone(&self.reader) };
        if reader.is_limited() {
            (reader.limits, reader.scans) = (CostLimits::TENANT, reader.scope.scans.clone());
        }
        Self::new(Arc::new(reader))
    }

    /// Proposes a command that this member has decided on.
    pub(super) fn propose_upkeep(self: &Arc<Self>, operation: Operation) {
        let proposer = self.clone();
        let span = match self.reader.scope.tenant() {
            Some(tenant) => tracing::info_span!("tenant", name = tenant.name),
            None => tracing::Span::none(),
        };
        let task = async move {
            let outcome = proposer.propose(&Requester::Member, operation.clone()).await;
            match (&operation, outcome.map(|outcome| outcome.result)) {
                (Operation::Tick, Ok(_)) | (_, Err(Unavailable::Stopped)) => {}
                (Operation::Alarm { alarm, raise: true, .. }, Ok(Ok(_))) => {
                    tracing::warn!(kind = ?alarm.kind, "raised an alarm");
                }
                (_, Ok(Ok(_))) => {
                    tracing::info!(command = ?operation, "applied an automatic command")
                }
                (_, Ok(Err(refusal))) => {
                    tracing::warn!(
                        command = ?operation,
                        %refusal,
                        "automatic command was rejected"
                    );
                }
                (_, Err(error)) => {
                    tracing::warn!(
                        command = ?operation,
                        %error,
                        "automatic command failed; retrying"
                    );
                }
            }
        };
        // The event loop calls this, and would deadlock if it waited for its own proposal.
        tokio::spawn(task.instrument(span));
    }

    /// The likely reason why a request that was made at `began` timed out.
    async fn timeout_cause(&self, began: Instant) -> TimeoutCause {
        let election = self.base.process.config().election_timeout;
        if self.base.cluster.leadership.was_between(began, election) {
            return TimeoutCause::LeaderLost;
        }
        let local_id = self.base.process.member_id();
        // A link that reconnected in the meantime may have dropped the request.
        let is_connected =
            |member: u64| member == local_id || self.base.links.is_up_since(member, began);
        let is_cut_off = match self.base.cluster.status().leader {
            None => false,
            Some(leader) if leader == local_id => {
                let voters = self
                    .reader
                    .view_cluster(|state| state.membership().voters().collect::<Vec<_>>());
                let voters = voters.await;
                voters.iter().filter(|id| is_connected(**id)).count() <= voters.len() / 2
            }
            Some(leader) => !is_connected(leader),
        };
        if is_cut_off { TimeoutCause::ConnectionLost } else { TimeoutCause::Unknown }
    }
}
