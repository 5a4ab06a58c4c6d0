//! Performs the steps of each `LeaseCall`, as `node::leases` does, and checks the results.
//!
//! Requests to the leader and their responses are delayed, lost, or arrive after the next attempt.
//! No lease id may be granted twice.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_member::{LeaseCall, LeaseQuery, LeaseRemaining, LeaseStep};
use quorate_store::command::RequestId;

use super::Cluster;
use crate::node::ReadKey;
use crate::tally::Fault;

/// The server's request timeout, in milliseconds.
const TIMEOUT_MS: u64 = 7_000;
/// A call may retry for this long after its timeout, in milliseconds: a pause, and a slow clock.
const LATE_MS: u64 = 250;

/// How often the steps of calls were taken in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseCallStats {
    /// Requests to another member.
    pub forwarded: u64,
    /// Attempts that followed a pause.
    pub retried: u64,
    /// Proposed renewals.
    pub logged: u64,
    /// Linearizable reads for unknown leases.
    pub caught_up: u64,
    /// Calls that no leader responded to.
    pub timed_out: u64,
}

/// The time of each lease; `None` if the call has failed.
pub(super) type CallResult = Option<Vec<Option<LeaseRemaining>>>;

/// The calls at all members, each with a `T` of its client.
pub(super) struct LeaseCalls<T> {
    calls: Vec<(T, Call)>,
    links: Links,
    /// The leases that a client has tried to revoke.
    pub(super) revoked: BTreeSet<i64>,
}

struct Call {
    machine: LeaseCall,
    query: LeaseQuery,
    leases: Vec<i64>,
    /// Whether the grant of each was applied by any member when the call began.
    were_granted: Vec<bool>,
    /// The member and the number of its process.
    process: (u64, u64),
    began_ms: u64,
    /// What it waits for, and until when.
    wait: (Wait, u64),
}

enum Wait {
    Pause,
    /// The number of the request.
    Response(u64),
    Read(ReadKey),
    Proposal(RequestId),
}

/// Requests and responses in flight.
#[derive(Default)]
struct Links {
    /// One in this many is lost, and as many are late; 0 for none.
    fault_spacing: u64,
    messages: Vec<Message>,
    last_number: u64,
    stats: LeaseCallStats,
}

struct Message {
    arrives_ms: u64,
    from: u64,
    to: (u64, u64),
    number: u64,
    content: Content,
}

enum Content {
    /// With the number of the sender's process.
    Request(LeaseQuery, Vec<i64>, u64),
    Response(Bytes),
}

impl<T> LeaseCalls<T> {
    pub(super) fn new(fault_spacing: u64) -> Self {
        Self {
            calls: Vec::new(),
            links: Links { fault_spacing, ..Links::default() },
            revoked: BTreeSet::new(),
        }
    }

    pub(super) fn stats(&self) -> LeaseCallStats {
        self.links.stats
    }

    /// Begins a call at a running member.
    pub(super) fn begin(
        &mut self,
        cluster: &Cluster,
        member: u64,
        (query, leases): (LeaseQuery, Vec<i64>),
        client: T,
    ) {
        let is_granted = |id: &i64| cluster.granted.contains_key(id);
        let call = Call {
            machine: LeaseCall::new(query, &leases, Duration::from_millis(TIMEOUT_MS)),
            query,
            were_granted: leases.iter().map(is_granted).collect(),
            leases,
            process: (member, cluster.nodes[&member].life),
            began_ms: cluster.now_ms,
            wait: (Wait::Pause, cluster.now_ms),
        };
        self.calls.push((client, call));
    }

    /// Drops the calls of clients that have disconnected.
    pub(super) fn cancel(&mut self, is_gone: impl Fn(&T) -> bool) {
        self.calls.retain(|(client, _)| !is_gone(client));
    }

    /// Runs the tasks of all members that are awake, and returns the calls that have ended.
    pub(super) fn run(&mut self, cluster: &mut Cluster) -> Vec<(T, CallResult)> {
        let responses = self.links.deliver(cluster);
        let mut ended = Vec::new();
        for (client, mut call) in std::mem::take(&mut self.calls) {
            let result = if !cluster.is_running(call.process) {
                Some(None)
            } else if cluster.nodes[&call.process.0].is_awake(cluster.now_ms) {
                call.run(cluster, &mut self.links, &responses)
            } else {
                None
            };
            if let Some(Some(results)) = &result {
                call.check(cluster, results, &self.revoked);
            }
            match result {
                Some(result) => ended.push((client, result)),
                None => self.calls.push((client, call)),
            }
        }
        ended
    }
}

impl Call {
    /// Returns the result once there is one.
    fn run(
        &mut self,
        cluster: &mut Cluster,
        links: &mut Links,
        responses: &[(u64, Bytes)],
    ) -> Option<CallResult> {
        let (id, is_due) = (self.process.0, self.wait.1 <= cluster.now_ms);
        let is_pending = |request| cluster.requests.is_pending(request);
        let step = match &self.wait.0 {
            Wait::Pause => {
                is_due.then_some(())?;
                let now = cluster.nodes[&id].now(cluster.now_ms);
                self.machine.ask(cluster.running(id).consensus_mut(), now)
            }
            Wait::Response(number) => match responses.iter().find(|response| response.0 == *number)
            {
                Some((_, response)) => self.machine.receive(response.clone()),
                None => self.machine.receive(is_due.then(Bytes::new)?),
            },
            Wait::Read(key) if cluster.requests.is_reading(key) => return is_due.then_some(None),
            Wait::Read(_) => LeaseStep::LookUp,
            Wait::Proposal(request) if is_pending(request) => return is_due.then_some(None),
            Wait::Proposal(request) => {
                let Some(outcome) = cluster.outcome_of(request) else {
                    return Some(None);
                };
                self.machine.logged(outcome.result.ok())
            }
        };
        self.perform(step, cluster, links)
    }

    fn perform(
        &mut self,
        step: LeaseStep,
        cluster: &mut Cluster,
        links: &mut Links,
    ) -> Option<CallResult> {
        let ((id, life), timeout) = (self.process, Duration::from_millis(TIMEOUT_MS));
        cluster.note(format_args!("{id} calls for {:?}: {step:?}", self.leases));
        let (wait, timeout) = match step {
            LeaseStep::Pause(pause) => {
                links.stats.retried += 1;
                (Some(Wait::Pause), pause)
            }
            LeaseStep::Forward(leader, timeout) => {
                let is_late = cluster.now_ms > self.began_ms + TIMEOUT_MS + LATE_MS;
                assert!(!is_late, "LEASECALL-3: a request follows the timeout");
                links.stats.forwarded += 1;
                links.last_number += 1;
                let request = Content::Request(self.query, self.leases.clone(), life);
                let to = (leader, cluster.nodes[&leader].life);
                links.send(cluster, id, to, links.last_number, request);
                (Some(Wait::Response(links.last_number)), timeout)
            }
            LeaseStep::LookUp => {
                let step = self.machine.look_up(&cluster.running(id).state_machine);
                return self.perform(step, cluster, links);
            }
            LeaseStep::AwaitReadIndex => {
                links.stats.caught_up += 1;
                (cluster.start_read(id).map(Wait::Read), timeout)
            }
            LeaseStep::Propose(renewal) => {
                links.stats.logged += 1;
                (cluster.propose(id, &renewal).map(Wait::Proposal), timeout)
            }
            LeaseStep::Respond(results) => return Some(Some(results)),
            LeaseStep::NoLeader | LeaseStep::TimedOut => {
                let is_early = cluster.now_ms < self.began_ms + TIMEOUT_MS;
                assert!(
                    !is_early || cluster.running(id).status().is_leaderless,
                    "LEASECALL-3: a call fails before its timeout"
                );
                links.stats.timed_out += 1;
                return Some(None);
            }
        };
        let Some(wait) = wait else { return Some(None) };
        self.wait = (wait, cluster.now_ms + timeout.as_millis() as u64);
        None
    }

    fn check(
        &self,
        cluster: &mut Cluster,
        results: &[Option<LeaseRemaining>],
        revoked: &BTreeSet<i64>,
    ) {
        assert_eq!(results.len(), self.leases.len());
        for ((id, result), was_granted) in self.leases.iter().zip(results).zip(&self.were_granted) {
            let promised_ms = result.map(|result| self.began_ms + result.left_ms);
            match (promised_ms, cluster.ledger.model.leases.get_mut(id)) {
                // From now on, the model and `check_leases` refuse an earlier end (LEASECALL-1).
                (Some(_), Some(lease)) if self.query == LeaseQuery::Renew => {
                    lease.renewed(self.began_ms);
                }
                (Some(promised_ms), None) => assert!(
                    revoked.contains(id) || promised_ms <= cluster.now_ms,
                    "P5, LEASECALL-1: lease {id} has expired, but is promised until {promised_ms}"
                ),
                (None, Some(_)) => assert!(
                    !was_granted,
                    "LEASECALL-2: lease {id} exists, but is reported as unknown"
                ),
                (Some(_), Some(_)) | (None, None) => {}
            }
        }
    }
}

impl Links {
    fn send(
        &mut self,
        cluster: &mut Cluster,
        from: u64,
        to: (u64, u64),
        number: u64,
        content: Content,
    ) {
        let mut max_delay_ms = cluster.plan.longest_delay_ms;
        if self.fault_spacing > 0 && cluster.rng.one_in(self.fault_spacing.div_ceil(2)) {
            cluster.stats.tally.add(Fault::Disconnect, 1);
            if cluster.rng.one_in(2) {
                return;
            }
            max_delay_ms = 3_000;
        }
        self.messages.push(Message {
            arrives_ms: cluster.now_ms + cluster.rng.below(max_delay_ms + 1),
            from,
            to,
            number,
            content,
        });
    }

    /// Lets members respond to the requests that have arrived, and returns the responses that have.
    fn deliver(&mut self, cluster: &mut Cluster) -> Vec<(u64, Bytes)> {
        let (now_ms, mut responses) = (cluster.now_ms, Vec::new());
        let has_arrived = |message: &mut Message| {
            message.arrives_ms.max(cluster.nodes[&message.to.0].paused_ms) <= now_ms
        };
        for message in self.messages.extract_if(.., has_arrived).collect::<Vec<_>>() {
            let (from, id, number) = (message.from, message.to.0, message.number);
            if !cluster.is_running(message.to) || !cluster.network.is_connected((from, id)) {
                continue;
            }
            match message.content {
                Content::Request(query, leases, life) => {
                    let now = cluster.nodes[&id].now(now_ms);
                    let response = query.respond(cluster.running(id).consensus_mut(), now, &leases);
                    let response = Content::Response(response);
                    self.send(cluster, id, (from, life), number, response);
                }
                Content::Response(response) => responses.push((number, response)),
            }
        }
        responses
    }
}
