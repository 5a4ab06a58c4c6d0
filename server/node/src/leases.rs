//! Renews leases and reports their remaining time: performs the steps of a [`LeaseCall`].

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_member::{LeaseCall, LeaseQuery, LeaseRemaining, LeaseStep};
use quorate_store::Requester;
use quorate_store::codec::{Read, Write};

use crate::base::Base;
use crate::error::{TIMED_OUT, Unavailable};
use crate::links::RequestKind;
use crate::proposer::Proposer;
use crate::reader::Reader;

/// Maximum number of leases for one call of [`Leases::renew`].
pub const MAX_RENEWALS: usize = 1024;

/// The leases of the cluster.
pub struct Leases {
    base: Arc<Base>,
    reader: Arc<Reader>,
    proposer: Arc<Proposer>,
}

impl Leases {
    pub(crate) fn new(proposer: &Arc<Proposer>) -> Self {
        let base = proposer.base.clone();
        let reader = proposer.reader.clone();
        Self { base, reader, proposer: proposer.clone() }
    }

    /// The ids of all leases, in the order in which they expire.
    pub fn leases_by_end(&self) -> Vec<i64> {
        self.base.cluster.with_member(|member, _| member.consensus().leases_by_end())
    }

    /// Renews one or more leases together. Returns the time of each; `None` if it is unknown or
    /// expired.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`], [`Unavailable::TimedOut`]; those of [`Proposer::propose`].
    pub async fn renew(&self, leases: &[i64]) -> Result<Vec<Option<LeaseRemaining>>, Unavailable> {
        let results = self.call(LeaseQuery::Renew, leases).await?;
        let renewed = results.iter().flatten().count();
        self.base.process.metrics().leases_renewed.add(renewed as u64);
        Ok(results)
    }

    /// The remaining time of a lease; `None` if it is unknown.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`], [`Unavailable::TimedOut`].
    pub async fn lease_left(&self, lease: i64) -> Result<Option<LeaseRemaining>, Unavailable> {
        Ok(self.call(LeaseQuery::TimeLeft, &[lease]).await?[0])
    }

    /// [`Self::lease_left`] for any number of leases, in their order.
    ///
    /// # Errors
    /// As [`Self::lease_left`].
    pub async fn leases_left(
        &self,
        leases: &[i64],
    ) -> Result<Vec<Option<LeaseRemaining>>, Unavailable> {
        let mut results = Vec::new();
        for batch in leases.chunks(MAX_RENEWALS) {
            results.extend(self.call(LeaseQuery::TimeLeft, batch).await?);
        }
        Ok(results)
    }

    async fn call(
        &self,
        query: LeaseQuery,
        leases: &[i64],
    ) -> Result<Vec<Option<LeaseRemaining>>, Unavailable> {
        let mut call = LeaseCall::new(query, leases, self.base.process.request_timeout());
        let mut step = self.ask(&mut call);
        loop {
            step = match step {
                LeaseStep::Pause(pause) => {
                    tokio::time::sleep(pause).await;
                    self.ask(&mut call)
                }
                LeaseStep::Forward(leader, timeout) => {
                    let kind = match query {
                        LeaseQuery::Renew => RequestKind::RenewLeases,
                        LeaseQuery::TimeLeft => RequestKind::LeaseTime,
                    };
                    let deadline = Instant::now() + timeout;
                    let mut request = Vec::new();
                    leases.iter().for_each(|lease| request.i64(*lease));
                    let response = self.base.links.request(leader, kind, &request, deadline).await;
                    // Treat a timeout like the empty response of a member that is no longer the
                    // leader.
                    call.receive(response.unwrap_or_default())
                }
                LeaseStep::LookUp => {
                    self.base.state.view_unless_quarantined(|state| call.look_up(state)).await?
                }
                LeaseStep::AwaitReadIndex => {
                    self.reader.read_index().await.map(|_| LeaseStep::LookUp)?
                }
                LeaseStep::Propose(renewal) => {
                    let outcome = self.proposer.propose(&Requester::Member, renewal).await?;
                    call.logged(outcome.result.ok())
                }
                LeaseStep::Respond(results) => return Ok(results),
                LeaseStep::NoLeader => return Err(Unavailable::NoLeader),
                LeaseStep::TimedOut => return Err(TIMED_OUT),
            };
        }
    }

    fn ask(&self, call: &mut LeaseCall) -> LeaseStep {
        self.base.cluster.with_member(|member, now| call.ask(member.consensus_mut(), now))
    }

    /// The response to another member, whose request has the ids of the leases.
    pub(crate) fn respond(&self, query: LeaseQuery, mut request: Read) -> Bytes {
        let leases: Vec<_> = std::iter::from_fn(|| request.i64().ok()).take(MAX_RENEWALS).collect();
        self.base
            .cluster
            .with_member(|member, now| query.respond(member.consensus_mut(), now, &leases))
    }
}
