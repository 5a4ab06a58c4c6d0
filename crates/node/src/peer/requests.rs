//! Requests to other members outside the log. Only the leader knows the remaining time of a lease and can renew it; any
//! member may have an intact copy of a value that is corrupt here; and each reports its status to operators.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_member::{LeaseAnswer, NotDone, Renewal};
use quorate_store::codec::{DecodeError, Read, Write};
use quorate_store::{Body, CorruptValue, Reply, Requester, Revision};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{REQUEST, RESPONSE};
use crate::{MAX_RENEWALS, Node, TIMED_OUT, Unavailable};

/// Requests that wait for an answer.
#[derive(Default)]
pub(crate) struct PeerRequests(Mutex<Pending>);

#[derive(Default)]
struct Pending {
    last: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Bytes>>,
}

const RENEW: u8 = 1;
const LEFT: u8 = 2;
const VALUE: u8 = 3;
const STATUS: u8 = 4;

/// Time between two requests to a leader that has not applied the grant of a lease yet.
const LEADER_LAG_PAUSE: Duration = Duration::from_millis(5);

impl PeerRequests {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes an answer to the task that asked.
    pub(crate) fn complete(&self, frame: Bytes) {
        let mut read = Read::new(frame);
        let Ok(number) = read.u64() else {
            return;
        };
        if let Some(waiting) = self.pending().waiting.remove(&number) {
            // The task may have ended.
            let _ = waiting.send(read.rest());
        }
    }
}

/// Removes a request when its task stops waiting.
struct PendingRequest<'a>(&'a PeerRequests, u64);

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.0.pending().waiting.remove(&self.1);
    }
}

impl Node {
    /// Renews leases, with at most one request to the leader and one log entry. Returns the TTL of
    /// each in seconds; `None` if it is unknown or expired.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`], [`Unavailable::TimedOut`]; those of [`Self::propose`].
    pub async fn renew(&self, leases: &[i64]) -> Result<Vec<Option<i64>>, Unavailable> {
        let renewals = match self.renew_here(leases) {
            Some(renewals) => renewals,
            None => decode_renewals(self.ask_leader(RENEW, leases).await?, leases.len())?,
        };
        let mut ttls = vec![None; leases.len()];
        let (mut late, mut unknown) = (Vec::new(), Vec::new());
        for (position, renewal) in renewals.into_iter().enumerate() {
            match renewal {
                Renewal::Done { ttl_s } => ttls[position] = Some(ttl_s),
                Renewal::Unknown if !self.has_lease(leases[position]) => unknown.push(position),
                // This member may have applied the grant before the leader did.
                Renewal::ByLog | Renewal::Unknown => late.push(position),
            }
        }
        self.renew_by_log(leases, &late, &mut ttls).await?;
        if !unknown.is_empty() {
            // So may a third member, which has then acknowledged the grant.
            self.read_index().await?;
            unknown.retain(|position| self.has_lease(leases[*position]));
            self.renew_by_log(leases, &unknown, &mut ttls).await?;
        }
        let renewed = ttls.iter().flatten().count();
        self.0.metrics.leases_renewed.add(renewed as u64);
        Ok(ttls)
    }

    /// The remaining time of a lease; `None` if it is unknown.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`], [`Unavailable::TimedOut`].
    pub async fn lease_left(&self, lease: i64) -> Result<Option<LeaseAnswer>, Unavailable> {
        let deadline = Instant::from_std(self.0.deadline());
        while Instant::now() < deadline {
            let left = match self.lease_left_here(lease) {
                Some(left) => left,
                None => decode_left(self.ask_leader(LEFT, &[lease]).await?)?,
            };
            if left.is_some() {
                return Ok(left);
            }
            // If the leader's disk is slow, followers acknowledge a grant before it applies that.
            self.read_index().await?;
            if !self.has_lease(lease) {
                return Ok(None);
            }
            tokio::time::sleep(LEADER_LAG_PAUSE).await;
        }
        Err(TIMED_OUT)
    }

    fn has_lease(&self, lease: i64) -> bool {
        self.machine().store().leases().contains_key(&lease)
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
        let batch = Body::LeaseRenewBatch {
            ids: ids().collect(),
        };
        // A renewal never raises the format of the log. Single entries still share a sync.
        let commands = match positions.len() > 1 && batch.format() <= self.machine().format() {
            true => vec![batch],
            false => ids().map(|id| Body::LeaseRenew { id }).collect(),
        };
        let proposals = commands.into_iter().map(|body| self.propose_renewal(body));
        let renewed = try_join_all(proposals).await?;
        for (position, ttl_s) in positions.iter().zip(renewed.into_iter().flatten()) {
            ttls[*position] = ttl_s;
        }
        Ok(())
    }

    async fn propose_renewal(&self, body: Body) -> Result<Vec<Option<i64>>, Unavailable> {
        let outcome = match self.propose(&Requester::Member, body).await {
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
        let (mut engine, now) = (self.0.engine(), self.0.now());
        let replica = engine.replica_mut();
        let leads = replica.leads_at(now);
        leads.then(|| leases.iter().map(|id| replica.renew(now, *id)).collect())
    }

    /// `None` if this member is not the leader, or must first apply a change of the lease.
    fn lease_left_here(&self, lease: i64) -> Option<Option<LeaseAnswer>> {
        let (engine, now) = (self.0.engine(), self.0.now());
        let replica = engine.replica();
        let is_current = replica.leads_at(now) && !replica.is_lease_outdated(lease);
        is_current.then(|| replica.lease_left(now, lease))
    }

    /// Asks the leader, and repeats the request until an answer arrives or the request times out. The leader may change
    /// in the meantime.
    async fn ask_leader(&self, kind: u8, leases: &[i64]) -> Result<Bytes, Unavailable> {
        let mut request = Vec::new();
        leases.iter().for_each(|lease| request.i64(*lease));
        let deadline = Instant::from_std(self.0.deadline());
        let pause = self.config().heartbeat_interval;
        loop {
            let leader = self.status().leader;
            match leader.filter(|id| *id != self.0.member_id && self.links().is_up(*id)) {
                Some(leader) => {
                    let asked = self.ask_member(leader, kind, &request, deadline).await;
                    if let Some(answer) = asked.filter(|answer| !answer.is_empty()) {
                        return Ok(answer);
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
            if let Some(answer) = self.answer_here(kind, leases) {
                return Ok(answer);
            }
        }
    }

    /// Asks another member for the value of a version; `None` if it does not answer. An empty answer means that it has
    /// no such value.
    pub(crate) async fn request_value(&self, member: u64, corrupt: &CorruptValue) -> Option<Bytes> {
        let mut request = Vec::new();
        request.u64(corrupt.revision.get());
        request.bytes(&corrupt.key);
        let deadline = Instant::from_std(self.0.deadline());
        self.ask_member(member, VALUE, &request, deadline).await
    }

    /// Asks another member for its status, encoded. Returns `None` if it does not answer in time. The answer is empty if
    /// its version has no status.
    pub(crate) async fn request_status(&self, member: u64, within: Duration) -> Option<Bytes> {
        // Older versions answer only requests with an id.
        let request = [0; size_of::<i64>()];
        self.ask_member(member, STATUS, &request, Instant::now() + within)
            .await
    }

    async fn ask_member(
        &self,
        member: u64,
        kind: u8,
        request: &[u8],
        deadline: Instant,
    ) -> Option<Bytes> {
        let (answer, answered) = oneshot::channel();
        let requests = &self.0.peers.requests;
        let number = {
            let mut pending = requests.pending();
            pending.last += 1;
            let number = pending.last;
            pending.waiting.insert(number, answer);
            number
        };
        let _asked = PendingRequest(requests, number);
        let mut frame = Vec::new();
        frame.u64(number);
        frame.u8(kind);
        frame.extend_from_slice(request);
        self.links().send(member, REQUEST, frame.into());
        let soon = deadline.min(Instant::now() + self.config().election_timeout);
        tokio::time::timeout_at(soon, answered).await.ok()?.ok()
    }

    /// The answer to a request; `None` if this member is not the leader, or for an unknown kind.
    fn answer_here(&self, kind: u8, leases: &[i64]) -> Option<Bytes> {
        match kind {
            RENEW => self.renew_here(leases).map(encode_renewals),
            LEFT => self.lease_left_here(*leases.first()?).map(encode_left),
            _ => None,
        }
    }

    /// Answers a member. The answer is empty if this one is not the leader, or has no such value.
    pub(crate) async fn answer_request(&self, member: u64, frame: Bytes) {
        let mut read = Read::new(frame);
        let (Ok(number), Ok(kind)) = (read.u64(), read.u8()) else {
            return;
        };
        let answer = if kind == STATUS {
            self.encoded_status().await
        } else if kind == VALUE {
            let asked = (|| Ok::<_, DecodeError>((read.u64()?, read.bytes()?)))();
            let Ok((revision, key)) = asked else { return };
            let Some(revision) = i64::try_from(revision).ok().and_then(Revision::from_wire) else {
                return;
            };
            self.intact_value(key, revision).await
        } else {
            let leases = std::iter::from_fn(|| read.i64().ok()).take(MAX_RENEWALS);
            self.answer_here(kind, &Vec::from_iter(leases))
        };
        let mut frame = Vec::new();
        frame.u64(number);
        frame.extend_from_slice(&answer.unwrap_or_default());
        self.links().send(member, RESPONSE, frame.into());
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

fn decode_left(response: Bytes) -> Result<Option<LeaseAnswer>, Unavailable> {
    let mut read = Read::new(response);
    let mut decode = || match read.bool()? {
        true => Ok(Some(LeaseAnswer {
            left_ms: read.u64()?,
            ttl_s: read.i64()?,
        })),
        false => Ok(None),
    };
    // A malformed response counts as a timeout.
    decode().map_err(|_: DecodeError| TIMED_OUT)
}

fn encode_left(left: Option<LeaseAnswer>) -> Bytes {
    let mut out = Vec::new();
    out.bool(left.is_some());
    if let Some(left) = left {
        out.u64(left.left_ms);
        out.i64(left.ttl_s);
    }
    out.into()
}
