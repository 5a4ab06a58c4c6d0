//! Records what this member sees and how busy it is, and collects the same from the other members.
//!
//! One task looks at the member a few times a second, so requests do no work for this.
//! [`timeline`] decides what to record. Nothing is written to the disk: after a restart,
//! only the other members know what happened before.
//!
//! The messages between members are those of the API, so different versions can read them.

mod timeline;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::timeline::{EventLog, Observation, Samples, Totals, name_of, take_events};
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;
use quorate_member::StateMachine;
use quorate_proto::inspect::{ActivityRequest, ActivityResponse, MemberActivity};
use quorate_proto::list::limit;
use quorate_proto::method::{Method, UnaryMethod};
use quorate_store::codec::Write as _;

use crate::backup::Backups;
use crate::base::Base;
use crate::clients::Clients;
use crate::links::RequestKind;
use crate::metrics::{buckets, client_totals};
use crate::mutex::Mutex;
use crate::process::wall_clock;
use crate::quarantine::describe;

/// The time between two observations. A state that is shorter may cause no event.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for another member.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of leases whose grants a request can ask for.
const MAX_REQUESTED_GRANTS: usize = 10_000;

/// Why another member has not served a request. The text follows the member's name.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum NoAnswer {
    /// It is down or slow, or it is not a member. It may have received the request.
    #[error("did not respond")]
    Unreachable,
    /// It does not know the request.
    #[error("is running an older version that does not support this request")]
    OlderVersion,
}

/// The recent events and load of the members.
pub struct Activity {
    base: Arc<Base>,
    backups: Arc<Backups>,
    pub(crate) clients: Clients,
    events: Mutex<EventLog>,
    samples: Mutex<Samples>,
}

impl Activity {
    pub(crate) fn new(base: &Arc<Base>, backups: &Arc<Backups>) -> Arc<Self> {
        Arc::new(Self {
            base: base.clone(),
            backups: backups.clone(),
            clients: Clients { base: base.clone() },
            events: Mutex::default(),
            samples: Mutex::default(),
        })
    }

    /// The activity of all members, without a header. Waits at most two seconds for the others.
    pub async fn of_cluster(&self, mut request: ActivityRequest) -> ActivityResponse {
        request.leases.truncate(MAX_REQUESTED_GRANTS);
        let names = self.base.state.view(|state_machine| {
            let members = state_machine.membership().members().values();
            members.map(|member| (member.id, name_of(member))).collect::<Vec<_>>()
        });
        let members = names.await.into_iter().map(async |(id, name)| {
            let activity = self.of_member(id, &request).await;
            // An unreachable member stays in the list with its error, instead of failing the whole
            // call.
            let activity = activity.unwrap_or_else(|error| MemberActivity {
                error: error.to_string(),
                ..MemberActivity::default()
            });
            MemberActivity { id, name, ..activity }
        });
        let mut members = join_all(members).await;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        ActivityResponse {
            header: None,
            events: take_events(&mut members, request.events as usize),
            members,
            clock: wall_clock().0,
        }
    }

    /// Closes the connection of a client to a member. Returns whether it was open.
    ///
    /// # Errors
    /// [`NoAnswer`] from another member.
    pub async fn close_client(&self, member: u64, client: u64) -> Result<bool, NoAnswer> {
        if member == self.base.process.member_id() {
            let connections = &self.base.process.metrics().network.connections;
            return Ok(connections.close(client).await);
        }
        let mut request = Vec::new();
        request.u64(client);
        let response = self.request(member, RequestKind::CloseClient, &request).await?;
        Ok(response[..] == [1])
    }

    /// Serves [`Self::close_client`] of another member.
    pub(crate) async fn respond_to_close(&self, client: u64) -> Bytes {
        let connections = &self.base.process.metrics().network.connections;
        vec![u8::from(connections.close(client).await)].into()
    }

    /// Serves [`Self::of_cluster`] of another member; `None` if the request is malformed.
    pub(crate) fn respond(&self, request: Bytes) -> Option<Bytes> {
        let request = ActivityRequest::decode(request).ok()?;
        Some(self.local_activity(&request).encode_to_vec().into())
    }

    /// Records events and samples until the member is `closed`.
    pub(crate) async fn record(self: Arc<Self>, closed: impl Future<Output = ()>) {
        let mut closed = pin!(closed);
        let metrics = self.base.process.metrics();
        loop {
            let observation = self.base.state.view(|state_machine| {
                let leases = state_machine.store().leases();
                metrics.lease_grants.sweep(|lease| leases.contains_key(&lease));
                self.observe(state_machine)
            });
            let observation = observation.await;
            self.events.lock().observe(observation);
            let (_, uptime) = self.base.process.started();
            if self.samples.lock().is_due(uptime) {
                let totals = self.totals(uptime);
                self.samples.lock().add(wall_clock(), totals);
                metrics.writers.begin_interval();
            }
            tokio::select! {
                () = &mut closed => return,
                () = tokio::time::sleep(OBSERVATION_INTERVAL) => {}
            }
        }
    }

    async fn of_member(
        &self,
        member: u64,
        request: &ActivityRequest,
    ) -> Result<MemberActivity, NoAnswer> {
        if member == self.base.process.member_id() {
            return Ok(self.local_activity(request));
        }
        let request = request.encode_to_vec();
        let response = self.request(member, RequestKind::Activity, &request).await?;
        MemberActivity::decode(response).map_err(|_| NoAnswer::Unreachable)
    }

    async fn request(
        &self,
        member: u64,
        kind: RequestKind,
        request: &[u8],
    ) -> Result<Bytes, NoAnswer> {
        // A link that is down drops frames, so the request could only time out.
        if !self.base.links.is_up(member) {
            return Err(NoAnswer::Unreachable);
        }
        let deadline = Instant::now() + TIMEOUT;
        match self.base.links.request(member, kind, request, deadline).await {
            None => Err(NoAnswer::Unreachable),
            // Members send an empty response to request kinds that they do not know.
            Some(response) if response.is_empty() => Err(NoAnswer::OlderVersion),
            Some(response) => Ok(response),
        }
    }

    fn local_activity(&self, request: &ActivityRequest) -> MemberActivity {
        let metrics = self.base.process.metrics();
        let mut activity = MemberActivity {
            // Never 0, so the message is not empty like the response of an older version.
            id: self.base.process.member_id(),
            uptime_ms: self.base.process.now().monotonic.0,
            ..MemberActivity::default()
        };
        activity.samples = self.samples.lock().newest(request.samples as usize);
        activity.events = self.events.lock().newest(request.events as usize);
        if let limit @ 1.. = limit(request.clients.into(), 0) {
            (activity.clients, activity.client_count) = self.clients.connections(limit);
            activity.lease_clients = metrics.lease_clients.list();
            activity.client_totals = Some(client_totals(&metrics.writers, &metrics.lease_grants));
        }
        let grants = request.leases.iter().filter_map(|lease| metrics.lease_grants.get(*lease));
        activity.lease_grants = grants.collect();
        if let limit @ 1.. = limit(request.watches.into(), 0) {
            (activity.watches, activity.watch_count) = self.clients.watches(limit);
        }
        if request.methods {
            let v3 = metrics.calls.called().map(|(_, calls)| calls);
            activity.methods = v3.chain(metrics.tree.called()).collect();
        }
        activity
    }

    fn observe(&self, state_machine: &StateMachine) -> Observation {
        let state = state_machine.state();
        let status = self.base.cluster.status();
        let metrics = self.base.process.metrics();
        let links = self.base.links.states().into_iter();
        Observation {
            at: wall_clock(),
            member: self.base.process.member_id(),
            storage: self.base.process.storage_id(),
            leader: status.leader.map(|leader| (leader, status.term)),
            // `is_lost` is also set on a stalled member that still has a leader.
            is_leader_lost: self.base.cluster.status().leader.is_none()
                && *self.base.cluster.leadership.is_lost.borrow(),
            members: state.members().clone(),
            alarms: state.store().alarms().keys().copied().collect(),
            links: links.map(|link| (link.member, link.is_up)).collect(),
            quarantine: self.base.state.quarantine().map(describe),
            values_repaired: metrics.values_repaired.get(),
            states_received: self.base.state.state_number(),
            disk_stalls: metrics.disk_stalls.get(),
            backup: self.backups.backup_status().unwrap_or_default(),
        }
    }

    fn totals(&self, uptime: Duration) -> Totals {
        let metrics = self.base.process.metrics();
        let log = &self.base.process.disk_times().log;
        let mut totals = Totals {
            uptime,
            requests: metrics.tree.requests(),
            request_times: Vec::new(),
            sync_times: buckets(std::slice::from_ref(&log.syncs)),
            watches: self.clients.watch_count(),
        };
        for (method, calls) in metrics.calls.called() {
            // Otherwise an open console would plot its own requests.
            if !matches!(method, Method::Unary(UnaryMethod::Inspect(_))) {
                totals.requests += calls.count;
            }
            if matches!(method, Method::Unary(UnaryMethod::Kv(_))) {
                totals.add_request_times(&calls.durations);
            }
        }
        totals
    }
}
