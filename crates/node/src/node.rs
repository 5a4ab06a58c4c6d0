//! Creates the parts of a member, and hands them out. No part refers to [`Node`].

use std::sync::{Arc, Mutex};

use quorate_backup::Backlog;
use quorate_member::Member;
use quorate_member::handshake::Handshake;
use quorate_net::tls::Tls;
use quorate_store::Requester;
use quorate_stream::Hubs;

use crate::activity::Activity;
use crate::backup::Backups;
use crate::clients::Clients;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::inbox::Inbox;
use crate::inspect::Inspector;
use crate::leader::Leadership;
use crate::leases::Leases;
use crate::links::Links;
use crate::login::Logins;
use crate::member::SharedMember;
use crate::members::Members;
use crate::metrics::Metrics;
use crate::peer::{Admission, Peers};
use crate::process::Process;
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::repair::Repairer;
use crate::scope::Scope;
use crate::slow::SlowRequests;
use crate::space::Space;
use crate::state::State;

/// Who uses the store of a tenant.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Access {
    /// Its own clients, who are identified by its users.
    Client,
    /// A caller whom the default store has identified as its root. It has all rights, and can also
    /// read a tenant that is not active.
    Operator,
    /// The same as the worker of this job, which fences its writes.
    Job(quorate_store::job::JobId),
}

/// A running member, for the requests to one store. Clones are cheap.
///
/// [`Self::backups`], [`Self::inspector`], [`Self::activity`], [`Self::clients`], [`Self::peers`]
/// and the metrics concern the whole member, and are not for the clients of a tenant.
#[derive(Clone)]
pub struct Node(Arc<Parts>);

#[derive(Clone)]
struct Parts {
    inbox: Arc<Inbox>,
    process: Arc<Process>,
    cluster: Arc<Cluster>,
    reader: Arc<Reader>,
    proposer: Arc<Proposer>,
    leases: Arc<Leases>,
    logins: Arc<Logins>,
    members: Arc<Members>,
    peers: Arc<Peers>,
    backups: Arc<Backups>,
    inspector: Arc<Inspector>,
    activity: Arc<Activity>,
    slow_requests: Arc<SlowRequests>,
}

/// The lowest parts, and what the others start from.
pub(crate) struct Base {
    pub process: Arc<Process>,
    pub inbox: Arc<Inbox>,
    pub state: Arc<State>,
    pub space: Arc<Space>,
    pub tls: Arc<Tls>,
    pub member: Member,
    /// The applied entries that a backup may still need.
    pub backlog: Backlog,
    pub handshake: Handshake,
}

impl Node {
    /// Creates the parts, each from those below it.
    pub(crate) fn new(base: Base) -> Self {
        let Base {
            process,
            inbox,
            state,
            space,
            tls,
            member,
            backlog,
            handshake,
        } = base;
        let scope = state.scopes.default.clone();
        let identities = scope.identities.clone();
        let links = Arc::new(Links::default());
        let cluster = Arc::new(Cluster {
            process: process.clone(),
            inbox: inbox.clone(),
            member: SharedMember::new(member),
            leadership: Leadership::default(),
        });
        let repairer = Arc::new(Repairer {
            process: process.clone(),
            state: state.clone(),
            links: links.clone(),
            repairing: Default::default(),
        });
        let reader = Arc::new(Reader {
            process: process.clone(),
            state: state.clone(),
            cluster: cluster.clone(),
            inbox: inbox.clone(),
            space: space.clone(),
            repairer: repairer.clone(),
            identities: identities.clone(),
            scope: scope.clone(),
            is_operator: false,
        });
        let proposer = Arc::new(Proposer {
            process: process.clone(),
            state: state.clone(),
            cluster: cluster.clone(),
            inbox: inbox.clone(),
            space: space.clone(),
            links: links.clone(),
            reader: reader.clone(),
        });
        let leases = Arc::new(Leases {
            process: process.clone(),
            state: state.clone(),
            cluster: cluster.clone(),
            links: links.clone(),
            reader: reader.clone(),
            proposer: proposer.clone(),
        });
        let logins = Arc::new(Logins {
            process: process.clone(),
            reader: reader.clone(),
            proposer: proposer.clone(),
            identities: identities.clone(),
        });
        let backups = Arc::new(Backups {
            process: process.clone(),
            state: state.clone(),
            cluster: cluster.clone(),
            reader: reader.clone(),
            proposer: proposer.clone(),
            backlog,
            progress: Default::default(),
            inputs: Default::default(),
            started: std::time::Instant::now(),
        });
        let inspector = Arc::new(Inspector {
            process: process.clone(),
            state: state.clone(),
            cluster: cluster.clone(),
            space: space.clone(),
            links: links.clone(),
            tls: tls.clone(),
            backups: backups.clone(),
            background: Default::default(),
            disk_usage: Arc::default(),
        });
        let activity = Arc::new(Activity {
            process: process.clone(),
            state: state.clone(),
            cluster: cluster.clone(),
            links: links.clone(),
            backups: backups.clone(),
            clients: Clients {
                process: process.clone(),
                state: state.clone(),
                hubs: scope.hubs.clone(),
            },
            events: Default::default(),
            samples: Default::default(),
        });
        let slow_requests = Arc::new(SlowRequests {
            process: process.clone(),
            cluster: cluster.clone(),
            links: links.clone(),
            unlogged: Default::default(),
        });
        let admission = Arc::new(Admission {
            process: process.clone(),
            state: state.clone(),
            cluster: cluster.clone(),
            inbox: inbox.clone(),
            handshake: Mutex::new(handshake),
            is_expelled: false.into(),
            logged: Mutex::default(),
        });
        let members = Arc::new(Members {
            process: process.clone(),
            state: state.clone(),
            reader: reader.clone(),
            proposer: proposer.clone(),
            admission: admission.clone(),
        });
        let peers = Arc::new(Peers {
            process: process.clone(),
            inbox: inbox.clone(),
            links: links.clone(),
            tls: tls.clone(),
            admission: admission.clone(),
            reader: reader.clone(),
            leases: leases.clone(),
            inspector: inspector.clone(),
            activity: activity.clone(),
        });
        Self(Arc::new(Parts {
            inbox,
            process,
            cluster,
            reader,
            proposer,
            leases,
            logins,
            members,
            peers,
            backups,
            inspector,
            activity,
            slow_requests,
        }))
    }

    /// The same member for the store of a tenant; `None` if that does not exist. Find its id with
    /// [`Reader::view_cluster`].
    pub fn for_tenant(&self, store: quorate_store::StoreId, access: Access) -> Option<Self> {
        let scope = self.state().scopes.get(store)?;
        scope.tenant_id()?;
        let identities = match access {
            Access::Client => scope.identities.clone(),
            Access::Operator => Arc::new(scope.identities.for_operator(Requester::Member)),
            Access::Job(job) => Arc::new(scope.identities.for_operator(Requester::Job(job))),
        };
        let proposer =
            (self.0.proposer).for_scope(scope, identities.clone(), access != Access::Client);
        let reader = proposer.reader.clone();
        Some(Self(Arc::new(Parts {
            leases: Arc::new(Leases {
                reader: reader.clone(),
                proposer: proposer.clone(),
                ..Leases::clone(&self.0.leases)
            }),
            logins: Arc::new(Logins {
                process: self.0.process.clone(),
                reader: reader.clone(),
                proposer: proposer.clone(),
                identities,
            }),
            // The tenant's store refuses these changes. The default store would take the tenant's
            // user for one of its own.
            members: Arc::new(Members {
                reader: reader.clone(),
                proposer: proposer.clone(),
                ..Members::clone(&self.0.members)
            }),
            reader,
            proposer,
            ..Parts::clone(&self.0)
        })))
    }

    /// The store that this handle serves.
    pub fn scope(&self) -> &Arc<Scope> {
        &self.0.reader.scope
    }

    /// The identity, settings and counters of this run.
    pub fn process(&self) -> &Arc<Process> {
        &self.0.process
    }

    /// The term and the leader.
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.0.cluster
    }

    /// Whether the state can be trusted, is complete, and is purged.
    pub fn state(&self) -> &State {
        &self.0.reader.state
    }

    /// Reads.
    pub fn reader(&self) -> &Arc<Reader> {
        &self.0.reader
    }

    /// Writes.
    pub fn proposer(&self) -> &Arc<Proposer> {
        &self.0.proposer
    }

    /// The watchers of both APIs.
    pub fn watches(&self) -> &Arc<Hubs> {
        &self.scope().hubs
    }

    /// Renews leases.
    pub fn leases(&self) -> &Arc<Leases> {
        &self.0.leases
    }

    /// Identifies clients.
    pub fn logins(&self) -> &Arc<Logins> {
        &self.0.logins
    }

    /// Changes the members.
    pub fn members(&self) -> &Arc<Members> {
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

    /// Logs slow requests.
    pub fn slow_requests(&self) -> &Arc<SlowRequests> {
        &self.0.slow_requests
    }

    /// The cluster's id for clients. A tenant has its own.
    pub fn cluster_id(&self) -> u64 {
        (self.scope().tenant_id()).unwrap_or_else(|| self.process().cluster_id())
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

    /// Waits until the member has stopped by itself, and returns the reason.
    pub async fn halted(&self) -> String {
        self.0.inbox.halted().await
    }

    /// Waits until the member refuses new requests, or the store is closed. Long-lived requests
    /// then end.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let (member, store) = (
            self.0.inbox.closed(),
            self.scope().closed(self.0.reader.is_operator),
        );
        async move {
            tokio::select! {
                () = member => {}
                () = store => {}
            }
        }
    }
}
