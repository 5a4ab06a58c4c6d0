//! Proposes writes, and waits for their outcome.
//!
//! A proposal is answered with the result of applying its entry on this member, or with
//! [`Unavailable`]. It is never retried (P1).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use quorate_store::command::{Body, Draft, RequestId};
use quorate_store::{AlarmKind, Outcome, Refusal, Requester, Store};
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::error::{MAX_RESPONSE_BYTES, MAX_TXN_KEYS, TIMED_OUT, TimeoutCause, Unavailable};
use crate::inbox::{Inbox, MAX_WAITING};
use crate::links::Links;
use crate::process::{Process, wall_clock};
use crate::reader::Reader;
use crate::space::Space;
use crate::state::State;

/// How long a refused write waits for its alarm. A member proposes at most one alarm per second.
const ALARM_TIMEOUT: Duration = Duration::from_secs(3);
/// A write that exceeds the quota waits this long for compacted versions to be purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Number and size of the unanswered proposals.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// Number of unanswered proposals.
    pub requests: usize,
    /// Their total size in bytes.
    pub bytes: usize,
    /// The total size at which further requests are refused, in bytes.
    pub most_bytes: usize,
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

impl Proposer {
    /// Proposes a write on behalf of a client or, with [`Requester::Member`], of this member itself.
    ///
    /// # Errors
    /// [`Unavailable`]; after [`Unavailable::TimedOut`] or [`Unavailable::Stopped`] the write may
    /// still happen.
    pub async fn propose(&self, requester: &Requester, body: Body) -> Result<Outcome, Unavailable> {
        self.state.admit()?;
        // A write without permission needs no log entry.
        if let Err(refusal) = self
            .reader
            .permits(|store| store.permit(requester, &body))
            .await?
        {
            return Ok(Outcome {
                revision: self.state.machine().store().revision(),
                result: Err(refusal.into()),
            });
        }
        if let Body::Txn(txn) = &body
            && self.state.machine().store().exceeds_work(txn, MAX_TXN_KEYS)
        {
            return Err(Unavailable::TooMuchWork);
        }
        let answer = self
            .state
            .machine()
            .store()
            .response_bytes(&body, MAX_RESPONSE_BYTES);
        if answer > MAX_RESPONSE_BYTES {
            return Err(Unavailable::AnswerTooLong);
        }
        if let Some(outcome) = self.refuse_for_space(&body).await? {
            return Ok(outcome);
        }
        let deadline = self.process.deadline();
        let (answer, is_first) = {
            let mut inbox = self.inbox.lock();
            if inbox.closed {
                return Err(Unavailable::Stopped);
            }
            if inbox.waiters.len() >= MAX_WAITING || inbox.waiters.bytes() >= inbox.most_bytes() {
                self.process.metrics().requests_refused.increment();
                return Err(Unavailable::TooManyRequests);
            }
            let id = RequestId {
                member: self.process.member_id(),
                incarnation: self.process.incarnation(),
                counter: inbox.waiters.next_counter(),
            };
            let draft = Draft::requested_by(requester, id, wall_clock(), &body);
            if draft.len() > self.space.longest_entry {
                return Err(Unavailable::TooLarge);
            }
            let answer = inbox.waiters.add(draft.len(), deadline);
            let is_first = !inbox.arrived.has_requests();
            inbox.arrived.drafts.push(draft);
            (answer, is_first)
        };
        if is_first {
            self.inbox.request_turn();
        }
        let began = || deadline - self.process.request_timeout();
        match answer.await.unwrap_or(Err(TIMED_OUT)) {
            Ok((outcome, times)) => {
                if let (Some(tracer), Some(times)) = (self.process.tracer(), times) {
                    tracer.write(began(), &times);
                }
                Ok(outcome)
            }
            Err(error) => {
                self.process.metrics().proposals_failed.increment();
                Err(match error {
                    Unavailable::TimedOut(_) => Unavailable::TimedOut(self.timeout_cause(began())),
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
            most_bytes: inbox.most_bytes(),
        }
    }

    /// Refuses a write for which there is no space. As in etcd, the alarm is raised before the
    /// client gets the error.
    async fn refuse_for_space(&self, body: &Body) -> Result<Option<Outcome>, Unavailable> {
        let Some(bytes) = body.growth_bytes() else {
            return Ok(None);
        };
        let space = &self.space;
        let check = |store: &Store| {
            // If the CORRUPT alarm is raised too, the write is refused for that reason when it is applied.
            let is_raised =
                store.is_raised(AlarmKind::NoSpace) && !store.is_raised(AlarmKind::Corrupt);
            (
                space.limits.is_over_quota(store, bytes),
                is_raised,
                space.is_short(),
            )
        };
        if check(self.state.machine().store()) == (false, false, false) {
            return Ok(None);
        }
        // Another member may have told a client that there is space again.
        self.reader.read_index().await?;
        if check(self.state.machine().store()) == (true, false, false) {
            // Compacted versions count until they are purged, which a walk of the state delays.
            space.delayed_writes.fetch_add(1, Relaxed);
            let _ = timeout(PURGE_TIMEOUT, self.state.purged()).await;
        }
        let mut has_alarm = space.has_alarm.subscribe();
        let (is_over, is_raised, is_short) = check(self.state.machine().store());
        if !is_over && !is_raised && !is_short {
            return Ok(None);
        }
        if !is_raised && (is_short || space.limits.fits_quota(bytes)) {
            let over = if is_over { bytes } else { 0 };
            space.refused_for_quota.fetch_max(over, Relaxed);
            space.refused_for_disk.fetch_or(is_short, Relaxed);
            self.inbox.wake();
            // The write is refused even if the alarm cannot be logged.
            let raised = async { has_alarm.wait_for(|has_alarm| *has_alarm).await.is_ok() };
            let _ = timeout(ALARM_TIMEOUT, raised).await;
        }
        Ok(Some(Outcome {
            revision: self.state.machine().store().revision(),
            result: Err(Refusal::NoSpace),
        }))
    }

    /// Proposes a command that this member has decided on.
    pub(super) fn propose_own(self: &Arc<Self>, body: Body) {
        let proposer = self.clone();
        tokio::spawn(async move {
            let outcome = proposer.propose(&Requester::Member, body.clone()).await;
            match (&body, outcome.map(|outcome| outcome.result)) {
                (Body::Tick, Ok(_)) | (_, Err(Unavailable::Stopped)) => {}
                (
                    Body::Alarm {
                        alarm, raise: true, ..
                    },
                    Ok(Ok(_)),
                ) => {
                    tracing::warn!(kind = ?alarm.kind, "raised an alarm");
                }
                (_, Ok(Ok(_))) => tracing::info!(command = ?body, "applied an automatic command"),
                (_, Ok(Err(refusal))) => {
                    tracing::warn!(command = ?body, %refusal, "an automatic command was refused");
                }
                (_, Err(error)) => {
                    tracing::warn!(command = ?body, %error, "an automatic command failed; retrying");
                }
            }
        });
    }

    /// The likely reason why a request that was made at `asked` timed out.
    fn timeout_cause(&self, asked: Instant) -> TimeoutCause {
        let election = self.process.config().election_timeout;
        if self.cluster.leadership.was_between(asked, election) {
            return TimeoutCause::LeaderLost;
        }
        let own = self.process.member_id();
        let is_connected = |member: u64| member == own || self.links.is_up_since(member, asked);
        let is_cut_off = match self.cluster.status().leader {
            None => false,
            Some(leader) if leader == own => {
                let machine = self.state.machine();
                let voters = machine.store().voters();
                let (all, up) = voters.fold((0, 0), |(all, up), voter| {
                    (all + 1, up + usize::from(is_connected(voter)))
                });
                up < all / 2 + 1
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
