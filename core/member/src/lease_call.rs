//! A client's call to renew leases, or for the remaining time of one, at any member.
//!
//! Only the leader knows when a lease expires, so other members forward the call. The owner
//! performs each [`LeaseStep`], and passes the result to the method that the step names:
//!
//! ```text
//!  ,-- no response --.
//!  `-> ask the leader -> look up the rest -> renew through the log -> done
//!                          ^                   |
//!                          `-- read index <----' some leases are still unknown
//! ```
//!
//! A request may be repeated, or arrive late: a second renewal only extends the lease.
//!
//! LEASECALL-1: a client gets a TTL only after a leader has started to count it, and every later
//!     leader counts at least until that TTL after the request (P5).
//! LEASECALL-2: a lease is reported as unknown only if it is absent from a linearizable read.
//! LEASECALL-3: without a response of a leader, a call fails after its timeout, or as soon as
//!     the member is leaderless (LEADERLESS-1).

use std::time::Duration;

use bytes::Bytes;
use quorate_planted::{planted, test_assert};
use quorate_store::codec::{DecodeError, Read, Write};
use quorate_store::{Operation, Reply};

use crate::clocks::Now;
use crate::consensus::Consensus;
use crate::effect::{LeaseRemaining, Renewal};
use crate::state_machine::StateMachine;

/// Time between two requests to a leader that has not applied the grant of a lease yet.
const LEADER_LAG_PAUSE: Duration = Duration::from_millis(5);

/// What a call asks the leader for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LeaseQuery {
    /// Renew all its leases.
    Renew,
    /// The remaining time of its only lease.
    TimeLeft,
}

/// What the owner of a [`LeaseCall`] does next.
#[derive(Debug)]
pub enum LeaseStep {
    /// Wait for this long, and call [`LeaseCall::ask`].
    Pause(Duration),
    /// Have this member [`LeaseQuery::respond`], and pass the response to [`LeaseCall::receive`].
    /// Wait for at most this long.
    Forward(u64, Duration),
    /// Call [`LeaseCall::look_up`].
    LookUp,
    /// Wait as for a linearizable read, and call [`LeaseCall::look_up`].
    AwaitReadIndex,
    /// Propose this command, and pass its reply to [`LeaseCall::logged`].
    Propose(Operation),
    /// Respond with the time of each lease; `None` if it is unknown or expired.
    Respond(Vec<Option<LeaseRemaining>>),
    /// Respond that there is no leader.
    NoLeader,
    /// Respond with a timeout.
    TimedOut,
}

/// A call in progress. It begins with [`Self::ask`].
#[derive(Debug)]
pub struct LeaseCall {
    query: LeaseQuery,
    leases: Vec<i64>,
    results: Vec<Option<LeaseRemaining>>,
    /// Positions of the leases that the leader has not renewed, and whether it knows them.
    pending: Vec<(usize, bool)>,
    /// Positions of the leases whose renewal is proposed.
    proposed: Vec<usize>,
    has_caught_up: bool,
    timeout_ms: u64,
    /// Both are set by [`Self::ask`].
    deadline_ms: Option<u64>,
    retry_pause: Duration,
}

impl LeaseQuery {
    /// The response of this member. It is empty unless the member leads, and has applied every
    /// committed change of a lease whose time it reports.
    pub fn respond(self, consensus: &mut Consensus, now: Now, leases: &[i64]) -> Bytes {
        let mut leads = consensus.leads_at(now);
        if planted!(FormerLeaderRenews) && consensus.leads() {
            leads = true;
        }
        if !leads {
            return Bytes::new();
        }
        let mut out = Vec::new();
        for &lease in leases {
            match self {
                Self::Renew => match consensus.renew(now, lease) {
                    Renewal::Unknown => out.u8(0),
                    Renewal::Done { ttl_s } => {
                        out.u8(1);
                        out.i64(ttl_s);
                    }
                    Renewal::ByLog => out.u8(2),
                },
                Self::TimeLeft if consensus.is_lease_outdated(lease) => return Bytes::new(),
                Self::TimeLeft => match consensus.lease_left(now, lease) {
                    None => out.u8(0),
                    Some(LeaseRemaining { left_ms, ttl_s }) => {
                        out.u8(1);
                        out.u64(left_ms);
                        out.i64(ttl_s);
                    }
                },
            }
        }
        out.into()
    }
}

impl LeaseCall {
    /// `leases` must not be empty. The caller has checked permissions.
    pub fn new(query: LeaseQuery, leases: &[i64], timeout: Duration) -> Self {
        Self {
            query,
            leases: leases.to_vec(),
            results: vec![None; leases.len()],
            pending: Vec::new(),
            proposed: Vec::new(),
            has_caught_up: false,
            timeout_ms: timeout.as_millis() as u64,
            deadline_ms: None,
            retry_pause: Duration::ZERO,
        }
    }

    /// Asks the current leader, which may be this member.
    pub fn ask(&mut self, consensus: &mut Consensus, now: Now) -> LeaseStep {
        let now_ms = now.monotonic.0;
        let deadline_ms = *self.deadline_ms.get_or_insert(now_ms + self.timeout_ms);
        self.retry_pause = Duration::from_millis(consensus.tick_ms);
        let status = consensus.status();
        if status.is_leaderless {
            return LeaseStep::NoLeader;
        }
        match (status.leader, deadline_ms.checked_sub(now_ms)) {
            // The call has used up its timeout (LEASECALL-3).
            (None, None) => LeaseStep::NoLeader,
            (Some(_), None) => LeaseStep::TimedOut,
            // After an election timeout, another member may lead.
            (Some(leader), Some(left_ms)) if consensus.is_reachable_peer(leader) => {
                let timeout = Duration::from_millis(left_ms.min(consensus.election_ms));
                LeaseStep::Forward(leader, timeout)
            }
            (_, Some(_)) => self.receive(self.query.respond(consensus, now, &self.leases)),
        }
    }

    /// Takes the leader's response. It is empty if there was none.
    pub fn receive(&mut self, response: Bytes) -> LeaseStep {
        if response.is_empty() {
            return LeaseStep::Pause(self.retry_pause);
        }
        match (self.decode(Read::new(response)), self.query) {
            (Err(_), _) => LeaseStep::TimedOut,
            (Ok(()), LeaseQuery::Renew) if !self.pending.is_empty() => LeaseStep::LookUp,
            (Ok(()), _) => self.catch_up_or_respond(),
        }
    }

    fn decode(&mut self, mut read: Read) -> Result<(), DecodeError> {
        for (position, result) in self.results.iter_mut().enumerate() {
            match (read.u8().ok(), self.query) {
                (Some(0), _) => self.pending.push((position, false)),
                (Some(1), LeaseQuery::Renew) => *result = Some(renewed(read.i64()?)),
                (Some(1), LeaseQuery::TimeLeft) => {
                    let left_ms = read.u64()?;
                    let ttl_s = read.i64()?;
                    *result = Some(LeaseRemaining { left_ms, ttl_s });
                }
                // Leases that the response omits are renewed through the log, which is always safe.
                (Some(2) | None, LeaseQuery::Renew) => self.pending.push((position, true)),
                _ => return Err(DecodeError::Bad("lease")),
            }
        }
        Ok(())
    }

    /// Looks for the remaining leases in this member's state. It may have applied a grant before
    /// the leader, whose disk may be slow.
    pub fn look_up(&mut self, state_machine: &StateMachine) -> LeaseStep {
        let leases = state_machine.store().leases();
        let exists = |(position, is_known): &mut (usize, bool)| {
            *is_known || leases.contains_key(&self.leases[*position])
        };
        let existing = self.pending.extract_if(.., exists);
        self.proposed = existing.map(|(position, _)| position).collect();
        if self.proposed.is_empty() {
            return self.catch_up_or_respond();
        }
        if self.query == LeaseQuery::TimeLeft {
            // The lease exists, so the leader has not applied its grant yet.
            self.has_caught_up = false;
            return LeaseStep::Pause(LEADER_LAG_PAUSE);
        }
        let ids: Vec<_> = self.proposed.iter().map(|position| self.leases[*position]).collect();
        let renewal = match ids[..] {
            [id] => Operation::LeaseRenew { id },
            _ => Operation::LeaseRenewBatch { ids },
        };
        LeaseStep::Propose(renewal)
    }

    /// Takes the reply to the proposed command; `None` if it was refused.
    pub fn logged(&mut self, reply: Option<Reply>) -> LeaseStep {
        let ttls = match reply {
            Some(Reply::LeasesRenewed(ttls)) => ttls,
            Some(Reply::LeaseRenewed { ttl_s }) => vec![Some(ttl_s)],
            _ => vec![None],
        };
        for (position, ttl_s) in self.proposed.iter().zip(ttls) {
            self.results[*position] = ttl_s.map(renewed);
        }
        self.catch_up_or_respond()
    }

    fn catch_up_or_respond(&mut self) -> LeaseStep {
        let mut is_complete = self.pending.is_empty() || self.has_caught_up;
        if planted!(TrustsUnknownLease) {
            is_complete = true;
        }
        if is_complete {
            test_assert!(self.results.len() == self.leases.len(), "a call responds once");
            test_assert!(
                self.pending.iter().all(|(_, is_known)| !is_known),
                "LEASECALL-2: a lease that the leader knows is not reported as unknown"
            );
            return LeaseStep::Respond(std::mem::take(&mut self.results));
        }
        // LEASECALL-2: a third member may have acknowledged the grant already.
        self.has_caught_up = true;
        LeaseStep::AwaitReadIndex
    }
}

fn renewed(ttl_s: i64) -> LeaseRemaining {
    let left_ms = ttl_s.unsigned_abs().saturating_mul(1_000);
    LeaseRemaining { left_ms, ttl_s }
}
