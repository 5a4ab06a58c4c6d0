//! Renews leases and reports their remaining time. Only the leader knows when a lease expires, so
//! other members ask it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_member::{LeaseRemaining, NotDone, Renewal};
use quorate_store::codec::{DecodeError, Read, Write};
use quorate_store::{Operation, Reply, Requester, Store};

use crate::cluster::Cluster;
use crate::error::{TIMED_OUT, Unavailable};
use crate::links::{Links, RequestKind};
use crate::process::Process;
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::state::State;

/// Maximum number of leases for one call of [`Leases::renew`].
pub const MAX_RENEWALS: usize = 1024;
/// Time between two requests to a leader that has not applied the grant of a lease yet.
const LEADER_LAG_PAUSE: Duration = Duration::from_millis(5);

/// The leases of the cluster.
pub struct Leases {
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<State>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) links: Arc<Links>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) proposer: Arc<Proposer>,
}

impl Leases {
    /// The ids of all leases, in the order in which they expire.
    pub fn leases_by_end(&self) -> Vec<i64> {
        self.cluster
            .with_member(|member, _| member.consensus().leases_by_end())
    }

    /// Renews leases, with at most one request to the leader and one log entry. Returns the TTL of
    /// each in seconds; `None` if it is unknown or expired.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`], [`Unavailable::TimedOut`]; those of [`Proposer::propose`].
    pub async fn renew(&self, leases: &[i64]) -> Result<Vec<Option<i64>>, Unavailable> {
        let renewals = match self.renew_here(leases) {
            Some(renewals) => renewals,
            None => decode_renewals(
                self.request_from_leader(RequestKind::RenewLeases, leases)
                    .await?,
                leases.len(),
            )?,
        };
        let mut ttls = vec![None; leases.len()];
        let (mut late, mut unknown) = (Vec::new(), Vec::new());
        for (position, renewal) in renewals.into_iter().enumerate() {
            match renewal {
                Renewal::Done { ttl_s } => ttls[position] = Some(ttl_s),
                Renewal::Unknown if !self.has_lease(leases[position]).await => {
                    unknown.push(position)
                }
                // This member may have applied the grant before the leader did.
                Renewal::ByLog | Renewal::Unknown => late.push(position),
            }
        }
        self.renew_by_log(leases, &late, &mut ttls).await?;
        if !unknown.is_empty() {
            // So may a third member, which has then acknowledged the grant.
            self.reader.read_index().await?;
            let retain = |store: &Store| {
                unknown.retain(|position| store.leases().contains_key(&leases[*position]))
            };
            self.reader.view(retain).await;
            self.renew_by_log(leases, &unknown, &mut ttls).await?;
        }
        let renewed = ttls.iter().flatten().count();
        self.process.metrics().leases_renewed.add(renewed as u64);
        Ok(ttls)
    }

    /// The remaining time of a lease; `None` if it is unknown.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`], [`Unavailable::TimedOut`].
    pub async fn lease_left(&self, lease: i64) -> Result<Option<LeaseRemaining>, Unavailable> {
        let deadline = self.process.deadline();
        while Instant::now() < deadline {
            let left = match self.lease_left_here(lease) {
                Some(left) => left,
                None => decode_left(
                    self.request_from_leader(RequestKind::LeaseTime, &[lease])
                        .await?,
                )?,
            };
            if left.is_some() {
                return Ok(left);
            }
            // If the leader's disk is slow, followers acknowledge a grant before it applies that.
            self.reader.read_index().await?;
            if !self.has_lease(lease).await {
                return Ok(None);
            }
            tokio::time::sleep(LEADER_LAG_PAUSE).await;
        }
        Err(TIMED_OUT)
    }

    async fn has_lease(&self, lease: i64) -> bool {
        let exists = |store: &Store| store.leases().contains_key(&lease);
        self.reader.view(exists).await
    }

    /// Renews the leases at `positions` through the log, and sets their TTLs. The caller has
    /// checked permissions.
    async fn renew_by_log(
        &self,
        leases: &[i64],
        positions: &[usize],
        ttls: &mut [Option<i64>],
    ) -> Result<(), Unavailable> {
        if positions.is_empty() {
            return Ok(());
        }
        let ids = || positions.iter().map(|position| leases[*position]);
        let batch = Operation::LeaseRenewBatch {
            ids: ids().collect(),
        };
        // A renewal never raises the format of the log. Single entries still share a sync.
        let format = self.state.view(|state_machine| state_machine.format());
        let commands = match positions.len() > 1 && batch.format() <= format.await {
            true => vec![batch],
            false => ids().map(|id| Operation::LeaseRenew { id }).collect(),
        };
        let proposals = commands
            .into_iter()
            .map(|operation| self.propose_renewal(operation));
        let renewed = try_join_all(proposals).await?;
        for (position, ttl_s) in positions.iter().zip(renewed.into_iter().flatten()) {
            ttls[*position] = ttl_s;
        }
        Ok(())
    }

    async fn propose_renewal(&self, operation: Operation) -> Result<Vec<Option<i64>>, Unavailable> {
        let outcome = match self.proposer.propose(&Requester::Member, operation).await {
            // Not all members support this command yet, so the lease is not renewed.
            Err(Unavailable::NotDone(NotDone::NotUnderstood)) => return Ok(vec![None]),
            outcome => outcome?,
        };
        Ok(match outcome.result {
            Ok(Reply::LeasesRenewed(ttls)) => ttls,
            Ok(Reply::LeaseRenewed { ttl_s }) => vec![Some(ttl_s)],
            // This command is refused only if the lease no longer exists.
            Ok(_) | Err(_) => vec![None],
        })
    }

    /// `None` if this member is not the leader.
    fn renew_here(&self, leases: &[i64]) -> Option<Vec<Renewal>> {
        self.cluster.with_member(|member, now| {
            let consensus = member.consensus_mut();
            let leads = consensus.leads_at(now);
            leads.then(|| leases.iter().map(|id| consensus.renew(now, *id)).collect())
        })
    }

    /// `None` if this member is not the leader, or must first apply a change of the lease.
    fn lease_left_here(&self, lease: i64) -> Option<Option<LeaseRemaining>> {
        self.cluster.with_member(|member, now| {
            let consensus = member.consensus();
            let is_current = consensus.leads_at(now) && !consensus.is_lease_outdated(lease);
            is_current.then(|| consensus.lease_left(now, lease))
        })
    }

    /// Asks the leader, and repeats the request until an answer arrives or the request times out.
    /// The leader may change in the meantime.
    async fn request_from_leader(
        &self,
        kind: RequestKind,
        leases: &[i64],
    ) -> Result<Bytes, Unavailable> {
        let mut request = Vec::new();
        leases.iter().for_each(|lease| request.i64(*lease));
        let deadline = self.process.deadline();
        let pause = self.process.config().heartbeat_interval;
        loop {
            let leader = self.cluster.status().leader;
            match leader.filter(|id| *id != self.process.member_id() && self.links.is_up(*id)) {
                Some(leader) => {
                    let soon =
                        deadline.min(Instant::now() + self.process.config().election_timeout);
                    let response = self.links.request(leader, kind, &request, soon).await;
                    if let Some(response) = response.filter(|response| !response.is_empty()) {
                        return Ok(response);
                    }
                }
                None if leader.is_none() && Instant::now() + pause >= deadline => {
                    return Err(Unavailable::NoLeader);
                }
                None => {}
            }
            if Instant::now() + pause >= deadline {
                return Err(TIMED_OUT);
            }
            tokio::time::sleep(pause).await;
            // This member may be the leader by now.
            if let Some(response) = self.respond_here(kind, leases) {
                return Ok(response);
            }
        }
    }

    /// The answer to a request; `None` if this member is not the leader, or it is not about leases.
    pub(crate) fn respond_here(&self, kind: RequestKind, leases: &[i64]) -> Option<Bytes> {
        match kind {
            RequestKind::RenewLeases => self.renew_here(leases).map(encode_renewals),
            RequestKind::LeaseTime => self.lease_left_here(*leases.first()?).map(encode_left),
            RequestKind::Value | RequestKind::Status => None,
        }
    }
}

fn encode_renewals(renewals: Vec<Renewal>) -> Bytes {
    let mut out = Vec::new();
    for renewal in renewals {
        match renewal {
            Renewal::Unknown => out.u8(0),
            Renewal::Done { ttl_s } => {
                out.u8(1);
                out.i64(ttl_s);
            }
            Renewal::ByLog => out.u8(2),
        }
    }
    out.into()
}

/// Leases that the response omits are renewed through the log, which is always safe.
fn decode_renewals(response: Bytes, count: usize) -> Result<Vec<Renewal>, Unavailable> {
    let mut read = Read::new(response);
    let renewals = (0..count).map(|_| {
        Ok(match read.u8().ok() {
            Some(0) => Renewal::Unknown,
            Some(1) => Renewal::Done { ttl_s: read.i64()? },
            Some(2) | None => Renewal::ByLog,
            Some(_) => return Err(DecodeError::Bad("renewal")),
        })
    });
    renewals.collect::<Result<_, _>>().map_err(|_| TIMED_OUT)
}

fn decode_left(response: Bytes) -> Result<Option<LeaseRemaining>, Unavailable> {
    let mut read = Read::new(response);
    let mut decode = || match read.bool()? {
        true => Ok(Some(LeaseRemaining {
            left_ms: read.u64()?,
            ttl_s: read.i64()?,
        })),
        false => Ok(None),
    };
    // A malformed response counts as a timeout.
    decode().map_err(|_: DecodeError| TIMED_OUT)
}

fn encode_left(left: Option<LeaseRemaining>) -> Bytes {
    let mut out = Vec::new();
    out.bool(left.is_some());
    if let Some(left) = left {
        out.u64(left.left_ms);
        out.i64(left.ttl_s);
    }
    out.into()
}
