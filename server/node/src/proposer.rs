//! Proposes writes, and waits for their outcome.
//!
//! A proposal is answered with the result of applying its entry on this member, or with
//! [`Unavailable`]. Only the `Member` retries it, when it knows that this is safe (P1).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use quorate_audit::{Client, LeaseKeys, PendingWrite, Verdict};
use quorate_member::admission::{self, Admission, Event, Rejection, Step, Write};
use quorate_member::{KindSizes, MemoryRoom, StateLimits};
use quorate_net::memory::CallMemory;
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{Outcome, Requester};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::base::Base;
use crate::error::{TIMED_OUT, TimeoutCause, Unavailable};
use crate::inbox::Queue;
use crate::process::wall_clock;
use crate::reader::Reader;
use crate::wait_queue::Ticket;
use crate::waiters::{AppliedWrite, ProposalResult, ReplyMemory, Responder};

/// Number and size of the unanswered proposals.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// Number of unanswered proposals.
    pub requests: usize,
    /// Their total size in bytes.
    pub bytes: usize,
    /// The total size at which further requests are throttled, in bytes.
    pub max_bytes: usize,
    /// The limit on `requests`.
    pub max_requests: usize,
    /// Number of writes that wait for room.
    pub throttled_writes: u64,
    /// Their memory, in bytes.
    pub throttled_bytes: u64,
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

/// A write during its admission, and the resources that it has acquired.
struct UnadmittedWrite<'a> {
    base: &'a Base,
    memory: &'a CallMemory<'a>,
    /// When it first had to wait.
    began: Option<Instant>,
    ticket: Option<Ticket<'a>>,
    /// What its call has reserved for a long reply, in bytes.
    reply_bytes: u64,
}

impl UnadmittedWrite<'_> {
    /// When it times out if it is queued now. The time that it has waited counts, but a quarter of
    /// the timeout is left: its outcome is unknown if it times out now.
    fn deadline(&self) -> Instant {
        let timeout = self.base.process.request_timeout();
        let now = Instant::now();
        (self.began.unwrap_or(now) + timeout).max(now + timeout / 4)
    }
}

impl admission::Host for UnadmittedWrite<'_> {
    fn member_id(&self) -> u64 {
        self.base.process.member_id()
    }

    fn limits(&self) -> &StateLimits {
        &self.base.space.limits
    }

    fn is_low_on_space(&self) -> bool {
        self.base.space.is_low_on_space()
    }

    fn is_memory_full(&self) -> bool {
        self.base.space.shortages.is_memory_full()
    }

    fn queue(&self) -> admission::Queue {
        let queue = queue_of(self.base, &self.base.inbox.lock());
        let is_first = self.ticket.as_ref().is_some_and(Ticket::is_first);
        admission::Queue { is_behind: queue.bytes_in_line > 0 && !is_first, ..queue }
    }

    fn voter_state_bytes(&self) -> Option<u64> {
        self.base.space.shortages.memory_use().voter_state_bytes
    }

    fn kinds(&self) -> Arc<KindSizes> {
        self.base.space.shortages.kinds()
    }

    fn elapsed(&self) -> Duration {
        self.began.map_or(Duration::ZERO, |began| began.elapsed())
    }
}

/// The writes in flight and their limits, for a write with no other write ahead of it.
fn queue_of(base: &Base, inbox: &Queue) -> admission::Queue {
    let full = base.space.queue;
    let reserve = base.space.reserve();
    admission::Queue {
        limits: reserve.map_or(full, |reserve| full.within(reserve)),
        peers: inbox.peer_count,
        requests: inbox.waiters.len(),
        bytes: inbox.waiters.bytes(),
        bytes_in_line: base.inbox.wait_queue.bytes.get(),
        is_behind: false,
    }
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
                log_result(&mut pending, result.as_ref().map(|applied| &applied.outcome));
            });
        }
    }
}

/// Adds the line of a write to the audit log. Returns false if it gets none.
fn log_result(pending: &mut PendingWrite, result: Result<&Outcome, &Unavailable>) -> bool {
    match result {
        Ok(outcome) => pending.finish(outcome),
        // The entry may already be in the log, so the write can still take effect.
        Err(
            error @ (Unavailable::TimedOut(_) | Unavailable::Stopped | Unavailable::ReplyDropped),
        ) => pending.fail(Verdict::Unknown(&error.to_string())),
        Err(error) => pending.fail(Verdict::Refused(&error.to_string())),
    }
}

impl Proposer {
    /// See [`StateLimits::free_bytes`].
    pub async fn free_quota_bytes(&self, growth_bytes: u64) -> u64 {
        let space = &self.base.space;
        let kinds = space.shortages.kinds();
        self.reader.view(|store| space.limits.free_bytes(&kinds, store, growth_bytes)).await
    }

    /// The room in the smallest voter that this member knows, or else in itself.
    pub async fn memory_room(&self) -> MemoryRoom {
        let space = &self.base.space;
        let voter_bytes = space.shortages.memory_use().voter_state_bytes;
        let state_bytes = voter_bytes.unwrap_or_else(|| space.shortages.budget.state_bytes());
        self.reader.view(|store| space.limits.memory_room(store, state_bytes)).await
    }

    pub(crate) fn new(reader: Arc<Reader>) -> Arc<Self> {
        Arc::new(Self { base: reader.base.clone(), reader })
    }

    /// Proposes a write that gets no line in the audit log: one of this member itself, with
    /// [`Requester::Member`], or an administrative call that the API logs. No memory is reserved
    /// for its reply, so a client's write of keys needs [`Self::propose_for_client`].
    ///
    /// # Errors
    /// [`Unavailable`]; after [`Unavailable::TimedOut`] or [`Unavailable::Stopped`] the write may
    /// still happen.
    pub async fn propose(
        &self,
        requester: &Requester,
        operation: Operation,
    ) -> Result<Outcome, Unavailable> {
        self.propose_unaudited(&CallMemory::for_member(), requester, operation).await
    }

    async fn propose_unaudited(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
        operation: Operation,
    ) -> Result<Outcome, Unavailable> {
        match self.submit(memory, requester, &operation, None).await? {
            Submitted::Refused(outcome) => Ok(outcome),
            Submitted::Queued(receiver, deadline) => {
                // The next request reuses its memory, while that is still in the CPU's cache.
                drop(operation);
                let result = receiver.await.unwrap_or(Err(TIMED_OUT));
                self.conclude(memory, result, deadline).await
            }
        }
    }

    /// Proposes a write of the client that this task serves, and adds it to the audit log. `api`
    /// names the API that the client uses.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub async fn propose_for_client(
        &self,
        memory: &CallMemory<'_>,
        api: &'static str,
        requester: &Requester,
        operation: Operation,
    ) -> Result<Outcome, Unavailable> {
        let Some(log) = self.base.process.audit_log() else {
            return self.propose_unaudited(memory, requester, operation).await;
        };
        // The write stays in one place: each move would make the future of every request larger.
        let mut audited = Audited {
            pending: Some(PendingWrite::new(log.clone(), Client::new(api, requester), operation)),
            receiver: None,
        };
        let pending = audited.pending.as_mut().expect("it was set above");
        // Collect the keys now: after the revocation, the lease is gone.
        if let Operation::LeaseRevoke { id } = *pending.operation() {
            let keys = self.reader.view(|store| LeaseKeys::of(store, id)).await;
            pending.set_lease_keys(keys);
        }
        // It is dropped with this future, when the client disconnects (RETRY-3).
        let client = Arc::new(());
        let submitted =
            self.submit(memory, requester, pending.operation(), Some(Arc::downgrade(&client)));
        let result = match submitted.await {
            Ok(Submitted::Queued(receiver, deadline)) => {
                pending.mark_proposed();
                // Await the receiver inside `audited`, so that its `Drop` can take over on
                // cancellation.
                let result = audited.receiver.insert(receiver).await;
                audited.receiver = None;
                self.conclude(memory, result.unwrap_or(Err(TIMED_OUT)), deadline).await
            }
            Ok(Submitted::Refused(outcome)) => Ok(outcome),
            Err(error) => Err(error),
        };
        if log_result(pending, result.as_ref()) {
            // AUDITLOG-6. Boxed to keep the future of writes without an audit log small.
            Box::pin(log.flush()).await;
        }
        result
    }

    /// Takes a write through its [`Admission`], and queues it for the driver.
    async fn submit(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
        operation: &Operation,
        client: Option<Weak<()>>,
    ) -> Result<Submitted, Unavailable> {
        let base = &*self.base;
        let write = Write {
            requester,
            operation,
            cost_limits: self.reader.cost_limits(),
            timeout: base.process.request_timeout(),
        };
        let mut unadmitted =
            UnadmittedWrite { base, memory, began: None, ticket: None, reply_bytes: 0 };
        let mut admission = Admission::default();
        loop {
            base.state.admit()?;
            let step = base
                .state
                .view(|state_machine| admission.step(&write, state_machine.state(), &unadmitted));
            let (event, limit) = match step.await {
                // ADMISSION-1: nothing waits between the decision and the queue.
                Step::Admit => match self.queue(&write, &admission, &unadmitted, &client)? {
                    Some(submitted) => return Ok(submitted),
                    None => continue,
                },
                Step::Wait(event, limit) => (event, limit),
                Step::Refuse(rejection) => return self.reject(rejection).map(Submitted::Refused),
            };
            // Boxed to keep the future of other writes small.
            Box::pin(self.wait(event, limit, &mut unadmitted)).await?;
        }
    }

    async fn wait(
        &self,
        event: Event,
        limit: Duration,
        unadmitted: &mut UnadmittedWrite<'_>,
    ) -> Result<(), Unavailable> {
        let base = unadmitted.base;
        unadmitted.began.get_or_insert_with(Instant::now);
        // A write that waits for something else must not block the writes behind it.
        if !matches!(event, Event::Queue(_)) {
            unadmitted.ticket = None;
        }
        match event {
            Event::ReadIndex => _ = self.reader.read_index().await?,
            Event::ResponseMemory(cost) => {
                let memory = unadmitted.memory;
                let bytes = cost.memory_bytes() + memory.conversion_bytes(cost.response_bytes);
                // Even within the allowance: thousands of replies can be built at once.
                memory.adopt(memory.reserve_apart(bytes).await?);
                unadmitted.reply_bytes = cost.memory_bytes();
            }
            Event::Purge => {
                base.space.delayed_writes.fetch_add(1, Relaxed);
                let _ = timeout(limit, base.state.purged()).await;
                tokio::task::yield_now().await;
            }
            Event::Alarm(refusal) => {
                let mut has_alarm = base.published.has_space_alarm.subscribe();
                base.space.refuse(refusal);
                base.inbox.wake();
                let is_raised = async { has_alarm.wait_for(|has_alarm| *has_alarm).await.is_ok() };
                let _ = timeout(limit, is_raised).await;
                tokio::task::yield_now().await;
            }
            Event::Queue(bytes) => {
                let ticket =
                    unadmitted.ticket.get_or_insert_with(|| base.inbox.wait_queue.enter(bytes));
                let _ = timeout(limit, ticket.wait()).await;
            }
        }
        Ok(())
    }

    fn reject(&self, rejection: Rejection) -> Result<Outcome, Unavailable> {
        match rejection {
            Rejection::Store(refusal) => {
                Ok(Outcome { revision: self.reader.revision(), result: Err(refusal) })
            }
            Rejection::TooMuchWork => Err(Unavailable::TooMuchWork),
            Rejection::ResponseTooLong(bytes) => Err(Unavailable::ResponseTooLong(bytes)),
            Rejection::QueueFull => Err(self.too_many_requests()),
        }
    }

    /// Queues a write for the driver. Returns `None` if another thread has just taken the last
    /// room.
    fn queue(
        &self,
        &Write { requester, operation, .. }: &Write<'_>,
        admission: &Admission,
        unadmitted: &UnadmittedWrite<'_>,
        client: &Option<Weak<()>>,
    ) -> Result<Option<Submitted>, Unavailable> {
        let deadline = unadmitted.deadline();
        let (responder, receiver) = Responder::new(client.clone());
        // Hold the lock from numbering the proposal to adding its waiter, so that the counter
        // matches the waiter's slot.
        let mut inbox = self.base.inbox.lock();
        if !admission.may_join(&queue_of(&self.base, &inbox), operation) {
            return Ok(None);
        }
        let proposal = self.proposal(&inbox, requester, operation)?;
        let memory = match operation {
            // The most frequent write has nothing in its reply.
            Operation::Put(put) if !put.prev_kv => ReplyMemory::NONE,
            _ => ReplyMemory::of_call(unadmitted.memory, unadmitted.reply_bytes),
        };
        inbox.waiters.add(responder, proposal.len(), memory, deadline);
        // Only the first request of a turn needs to wake the driver.
        let is_first = !inbox.arrived.has_requests();
        inbox.arrived.proposals.push(proposal);
        drop(inbox);
        if is_first {
            self.base.inbox.request_turn();
        }
        Ok(Some(Submitted::Queued(receiver, deadline)))
    }

    /// Encodes the next proposal.
    fn proposal(
        &self,
        inbox: &Queue,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<Proposal, Unavailable> {
        if inbox.closed {
            return Err(Unavailable::Stopped);
        }
        let id = RequestId {
            member: self.base.process.member_id(),
            incarnation: self.base.process.incarnation(),
            counter: inbox.waiters.next_counter(),
        };
        let proposal = Proposal::requested_by(requester, id, wall_clock(), operation);
        if proposal.len() > self.base.space.longest_entry {
            Err(Unavailable::TooLarge)
        } else {
            Ok(proposal)
        }
    }

    fn too_many_requests(&self) -> Unavailable {
        self.base.process.metrics().requests_refused.increment();
        Unavailable::TooManyRequests
    }

    /// Traces a write that was applied, or counts and explains its failure.
    async fn conclude(
        &self,
        memory: &CallMemory<'_>,
        result: ProposalResult,
        deadline: Instant,
    ) -> Result<Outcome, Unavailable> {
        let began = || deadline - self.base.process.request_timeout();
        match result {
            Ok(AppliedWrite { outcome, times, growth }) => {
                if let Some(growth) = growth {
                    memory.adopt(*growth);
                }
                if let Some(times) = times
                    && let Some(tracer) = self.base.process.tracer()
                {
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
        let queue = queue_of(&self.base, &self.base.inbox.lock());
        let admission::Queue { requests, bytes, bytes_in_line: throttled_bytes, limits, .. } =
            queue;
        let max_requests = limits.max_requests;
        let max_bytes = queue.max_bytes();
        let throttled_writes = self.base.inbox.wait_queue.writes.get();
        Waiting { requests, bytes, max_bytes, max_requests, throttled_writes, throttled_bytes }
    }

    /// Proposes a command that this member has decided on.
    pub(super) fn propose_maintenance(self: &Arc<Self>, operation: Operation) {
        let proposer = self.clone();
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
        quorate_net::task::spawn(task);
    }

    /// The likely reason why a request that was made at `began` timed out.
    async fn timeout_cause(&self, began: Instant) -> TimeoutCause {
        let election = self.base.process.config().election_timeout;
        if self.base.cluster.leadership.has_changed_soon_after(began, election) {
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
                    .base
                    .state
                    .view(|state_machine| state_machine.membership().voters().collect::<Vec<_>>());
                let voters = voters.await;
                voters.iter().filter(|id| is_connected(**id)).count() <= voters.len() / 2
            }
            Some(leader) => !is_connected(leader),
        };
        if is_cut_off { TimeoutCause::ConnectionLost } else { TimeoutCause::Unknown }
    }
}
