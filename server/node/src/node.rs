//! Creates the parts of a member, and hands them out. No part refers to [`Node`].

use std::sync::Arc;

use quorate_backup::Backlog;
use quorate_member::handshake::Handshake;
use quorate_store::ReplicatedState;
use quorate_stream::Hubs;

use crate::activity::Activity;
use crate::backup::Backups;
use crate::base::Base;
use crate::clients::Clients;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::inspect::Inspector;
use crate::leases::Leases;
use crate::login::Logins;
use crate::members::Members;
use crate::metrics::Metrics;
use crate::peer::{Admission, Peers};
use crate::process::Process;
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::repair::Repairer;
use crate::slow::SlowRequests;
use crate::state::State;

/// A running member. Clones are cheap.
#[derive(Clone)]
pub struct Node(Arc<Parts>);

struct Parts {
    base: Arc<Base>,
    reader: Arc<Reader>,
    proposer: Arc<Proposer>,
    leases: Leases,
    logins: Logins,
    slow_requests: Arc<SlowRequests>,
    members: Members,
    peers: Arc<Peers>,
    backups: Arc<Backups>,
    inspector: Arc<Inspector>,
    activity: Arc<Activity>,
}

impl Node {
    /// Creates the parts, each from those below it.
    pub(crate) fn new(base: Arc<Base>, backlog: Backlog, handshake: Handshake) -> Self {
        let reader = Arc::new(Reader { base: base.clone(), repairer: Repairer::new(&base) });
        let proposer = Proposer::new(reader.clone());
        let backups = Backups::new(&proposer, backlog);
        let inspector = Inspector::new(&base, &backups);
        let activity = Activity::new(&base, &backups);
        let admission = Admission::new(&base, handshake);
        let peers = Arc::new(Peers {
            base: base.clone(),
            admission: admission.clone(),
            reader: reader.clone(),
            leases: Leases::new(&proposer),
            inspector: inspector.clone(),
            activity: activity.clone(),
        });
        let members = Members {
            base: base.clone(),
            proposer: proposer.clone(),
            admission,
            inspector: inspector.clone(),
        };
        Self(Arc::new(Parts {
            leases: Leases::new(&proposer),
            logins: Logins::new(&proposer),
            slow_requests: SlowRequests::new(&base),
            base,
            reader,
            proposer,
            members,
            peers,
            backups,
            inspector,
            activity,
        }))
    }

    /// The identity, settings and counters of this run.
    pub fn process(&self) -> &Arc<Process> {
        &self.0.base.process
    }

    /// The term, the leader, and transfers of leadership.
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.0.base.cluster
    }

    /// Reads the store.
    pub fn reader(&self) -> &Arc<Reader> {
        &self.0.reader
    }

    /// Proposes writes.
    pub fn proposer(&self) -> &Arc<Proposer> {
        &self.0.proposer
    }

    /// The watchers of both APIs.
    pub fn watches(&self) -> &Arc<Hubs> {
        &self.0.base.published.hubs
    }

    /// Renews leases.
    pub fn leases(&self) -> &Leases {
        &self.0.leases
    }

    /// Identifies clients.
    pub fn logins(&self) -> &Logins {
        &self.0.logins
    }

    /// Logs slow requests.
    pub fn slow_requests(&self) -> &Arc<SlowRequests> {
        &self.0.slow_requests
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.process().cluster_id()
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.process().member_id()
    }

    /// The configuration with which this member was started.
    pub fn config(&self) -> &Config {
        self.process().config()
    }

    /// The counters of this run.
    pub fn metrics(&self) -> &Arc<Metrics> {
        self.process().metrics()
    }

    /// Looks at the members and the store. Does not wait, not even during a quarantine.
    pub async fn view_cluster<T>(&self, look: impl FnOnce(&ReplicatedState) -> T) -> T {
        self.state().view(|state_machine| look(state_machine.state())).await
    }

    /// Whether the state can be trusted, is complete, and is purged.
    pub fn state(&self) -> &State {
        &self.0.base.state
    }

    /// Lists and changes the members.
    pub fn members(&self) -> &Members {
        &self.0.members
    }

    /// The connections to other members.
    pub fn peers(&self) -> &Arc<Peers> {
        &self.0.peers
    }

    /// Continuous backups.
    pub fn backups(&self) -> &Arc<Backups> {
        &self.0.backups
    }

    /// The status of this member and of others.
    pub fn inspector(&self) -> &Arc<Inspector> {
        &self.0.inspector
    }

    /// The recent events and load of this member and of others.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.0.activity
    }

    /// The connections and watches of this member's clients.
    pub fn clients(&self) -> &Clients {
        &self.0.activity.clients
    }

    /// Waits until the member refuses new requests. Long-lived requests then end.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.base.inbox.closed()
    }

    /// Waits until the member has stopped by itself, and returns the reason.
    pub async fn halted(&self) -> String {
        self.0.base.inbox.halted().await
    }
}
