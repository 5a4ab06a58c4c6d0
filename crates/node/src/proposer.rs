//! Proposes writes, and waits for their outcome.
//!
//! A proposal is answered with the result of applying its entry on this member, or with
//! [`Unavailable`]. It is never retried (P1).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use quorate_member::admission::{SpaceCheck, SpaceStep};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{Outcome, Refusal, Requester, Store};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::audit::{Client, LeaseKeys, PendingWrite};
use crate::cluster::Cluster;
use crate::error::{MAX_RESPONSE_BYTES, MAX_TXN_KEYS, TIMED_OUT, TimeoutCause, Unavailable};
use crate::inbox::Inbox;
use crate::links::Links;
use crate::process::{Process, wall_clock};
use crate::reader::Reader;
use crate::space::Space;
use crate::state::State;
use crate::waiters::ProposalResult;

/// Number and size of the unanswered proposals.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// Number of unanswered proposals.
    pub requests: usize,
    /// Their total size in bytes.
    pub bytes: usize,
    /// The total size at which further requests are refused, in bytes.
    pub max_bytes: usize,
}

/// Proposes writes.
pub struct Proposer {
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<State>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) space: Arc<Space>,
    pub(crate) links: Arc<Links>,
    pub(crate) reader: Arc<Reader>,
}

/// What [`Proposer::submit`] did with a write.
enum Submitted {
    Refused(Outcome),
    /// With its deadline.
    Queued(oneshot::Receiver<ProposalResult>, Instant),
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
                pending.finish(result.as_ref().map(|(outcome, _)| outcome));
            });
        }
    }
}

impl Proposer {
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
        match self.submit(requester, &operation).await? {
            Submitted::Refused(outcome) => Ok(outcome),
            Submitted::Queued(receiver, deadline) => {
                let result = receiver.await.unwrap_or(Err(TIMED_OUT));
                self.conclude(result, deadline).await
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
        api: &'static str,
        requester: &Requester,
        operation: Operation,
    ) -> Result<Outcome, Unavailable> {
        let Some(log) = self.process.audit_log() else {
            return self.propose(requester, operation).await;
        };
        // The write stays in one place: each move would make the future of every request larger.
        let mut audited = Audited {
            pending: Some(PendingWrite::new(
                log.clone(),
                Client::new(api, requester),
                operation,
            )),
            receiver: None,
        };
        let pending = audited.pending.as_mut().expect("it was set above");
        if let Operation::LeaseRevoke { id } = pending.write.operation {
            pending.write.lease_keys = self.reader.view(|store| LeaseKeys::of(store, id)).await;
        }
        let result = match self.submit(requester, &pending.write.operation).await {
            Ok(Submitted::Queued(receiver, deadline)) => {
                let result = audited.receiver.insert(receiver).await;
                audited.receiver = None;
                self.conclude(result.unwrap_or(Err(TIMED_OUT)), deadline)
                    .await
            }
            Ok(Submitted::Refused(outcome)) => Ok(outcome),
            Err(error) => Err(error),
        };
        pending.finish(result.as_ref());
        result
    }

    /// Checks a write, and queues it for the driver.
    async fn submit(
        &self,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<Submitted, Unavailable> {
        self.state.admit()?;
        // A write without permission needs no log entry.
        if let Err(refusal) = self
            .reader
            .permits(|store| store.permit(requester, operation))
            .await?
        {
            return Ok(Submitted::Refused(Outcome {
                revision: self.state.revision(),
                result: Err(refusal.into()),
            }));
        }
        self.reader
            .view(|store| check_size(store, operation))
            .await?;
        if let Some(outcome) = self.refuse_for_space(operation).await? {
            return Ok(Submitted::Refused(outcome));
        }
        let deadline = self.process.deadline();
        let (result, is_first) = {
            let mut inbox = self.inbox.lock();
            if inbox.closed {
                return Err(Unavailable::Stopped);
            }
            let (requests, bytes) = (inbox.waiters.len(), inbox.waiters.bytes());
            if !self
                .space
                .queue
                .admits(operation, requests, bytes, inbox.others)
            {
                self.process.metrics().requests_refused.increment();
                return Err(Unavailable::TooManyRequests);
            }
            let id = RequestId {
                member: self.process.member_id(),
                incarnation: self.process.incarnation(),
                counter: inbox.waiters.next_counter(),
            };
            let proposal = Proposal::requested_by(requester, id, wall_clock(), operation);
            if proposal.len() > self.space.longest_entry {
                return Err(Unavailable::TooLarge);
            }
            let result = inbox.waiters.add(proposal.len(), deadline);
            let is_first = !inbox.arrived.has_requests();
            inbox.arrived.proposals.push(proposal);
            (result, is_first)
        };
        if is_first {
            self.inbox.request_turn();
        }
        Ok(Submitted::Queued(result, deadline))
    }

    /// Traces a write that was applied, or counts and explains its failure.
    async fn conclude(
        &self,
        result: ProposalResult,
        deadline: Instant,
    ) -> Result<Outcome, Unavailable> {
        let began = || deadline - self.process.request_timeout();
        match result {
            Ok((outcome, times)) => {
                if let (Some(tracer), Some(times)) = (self.process.tracer(), times) {
                    tracer.write(began(), &times);
                }
                Ok(outcome)
            }
            Err(error) => {
                self.process.metrics().proposals_failed.increment();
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
        let inbox = self.inbox.lock();
        Waiting {
            requests: inbox.waiters.len(),
            bytes: inbox.waiters.bytes(),
            max_bytes: self.space.queue.max_bytes(inbox.others),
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
        let (space, own_id) = (&self.space, self.process.member_id());
        loop {
            let advanced = self.reader.view(|store| {
                let step = check.advance(own_id, &space.limits, store, space.is_low_on_space());
                (step, store.revision())
            });
            let (step, revision) = advanced.await;
            match step {
                SpaceStep::Admit => return Ok(None),
                SpaceStep::AwaitReadIndex => self.reader.read_index().await?,
                SpaceStep::AwaitPurge(limit) => {
                    space.delayed_writes.fetch_add(1, Relaxed);
                    let _ = timeout(limit, self.state.purged()).await;
                }
                SpaceStep::AwaitAlarm(refusal, limit) => {
                    let mut has_alarm = space.has_alarm.subscribe();
                    space.refusals().merge(refusal);
                    self.inbox.wake();
                    let raised = async { has_alarm.wait_for(|has_alarm| *has_alarm).await.is_ok() };
                    let _ = timeout(limit, raised).await;
                }
                SpaceStep::Refuse => {
                    let result = Err(Refusal::NoSpace);
                    return Ok(Some(Outcome { revision, result }));
                }
            }
        }
    }

    /// Proposes a command that this member has decided on.
    pub(super) fn propose_own(self: &Arc<Self>, operation: Operation) {
        let proposer = self.clone();
        tokio::spawn(async move {
            let outcome = proposer
                .propose(&Requester::Member, operation.clone())
                .await;
            match (&operation, outcome.map(|outcome| outcome.result)) {
                (Operation::Tick, Ok(_)) | (_, Err(Unavailable::Stopped)) => {}
                (
                    Operation::Alarm {
                        alarm, raise: true, ..
                    },
                    Ok(Ok(_)),
                ) => {
                    tracing::warn!(kind = ?alarm.kind, "raised an alarm");
                }
                (_, Ok(Ok(_))) => {
                    tracing::info!(command = ?operation, "applied an automatic command")
                }
                (_, Ok(Err(refusal))) => {
                    tracing::warn!(command = ?operation, %refusal, "an automatic command was refused");
                }
                (_, Err(error)) => {
                    tracing::warn!(command = ?operation, %error, "an automatic command failed; retrying");
                }
            }
        });
    }

    /// The likely reason why a request that was made at `began` timed out.
    async fn timeout_cause(&self, began: Instant) -> TimeoutCause {
        let election = self.process.config().election_timeout;
        if self.cluster.leadership.was_between(began, election) {
            return TimeoutCause::LeaderLost;
        }
        let own = self.process.member_id();
        let is_connected = |member: u64| member == own || self.links.is_up_since(member, began);
        let is_cut_off = match self.cluster.status().leader {
            None => false,
            Some(leader) if leader == own => {
                let voters = self.reader.view(|store| Vec::from_iter(store.voters()));
                let voters = voters.await;
                voters.iter().filter(|id| is_connected(**id)).count() <= voters.len() / 2
            }
            Some(leader) => !is_connected(leader),
        };
        if is_cut_off {
            TimeoutCause::ConnectionLost
        } else {
            TimeoutCause::Unknown
        }
    }
}

/// Refuses a command that would take too long to apply, or whose response would be too long.
fn check_size(store: &Store, operation: &Operation) -> Result<(), Unavailable> {
    if matches!(operation, Operation::Txn(txn) if store.exceeds_work(txn, MAX_TXN_KEYS)) {
        return Err(Unavailable::TooMuchWork);
    }
    if store.response_bytes(operation, MAX_RESPONSE_BYTES) > MAX_RESPONSE_BYTES {
        return Err(Unavailable::ResponseTooLong);
    }
    Ok(())
}
