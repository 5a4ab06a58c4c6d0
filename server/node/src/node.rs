//! Creates the parts of a member, and hands them out. No part refers to [`Node`].

use std::ops::Deref;
use std::sync::{Arc, Mutex};

use quorate_backup::Backlog;
use quorate_member::Member;
use quorate_member::handshake::Handshake;
use quorate_net::tls::Tls;
use quorate_store::{ReplicatedState, StoreId};
use tokio::sync::Semaphore;

use crate::activity::Activity;
use crate::backup::Backups;
use crate::clients::Clients;
use crate::cluster::{Cluster, Handover};
use crate::handle::{Access, StoreHandle, StoreParts};
use crate::inbox::Inbox;
use crate::inspect::Inspector;
use crate::leader::Leadership;
use crate::leases::Leases;
use crate::links::Links;
use crate::login::Logins;
use crate::member::SharedMember;
use crate::members::Members;
use crate::peer::{Admission, Peers};
use crate::process::Process;
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::repair::Repairer;
use crate::slow::SlowRequests;
use crate::space::Space;
use crate::state::State;

/// A running member with its whole cluster, for the operator and the server. Clones are cheap.
///
/// It dereferences to the handle of the default store.
#[derive(Clone)]
pub struct Node(Arc<Parts>);

struct Parts {
    default_store: StoreHandle,
    inbox: Arc<Inbox>,
    state: Arc<State>,
    members: Arc<Members>,
    peers: Arc<Peers>,
    backups: Arc<Backups>,
    inspector: Arc<Inspector>,
    activity: Arc<Activity>,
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
        let Base { process, inbox, state, space, tls, member, backlog, handshake } = base;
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
            limits: quorate_store::CostLimits::WIDE,
            scans: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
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
        let default_store = StoreHandle(Arc::new(StoreParts {
            reader,
            proposer,
            leases,
            logins,
            inspector: inspector.clone(),
            slow_requests,
        }));
        Self(Arc::new(Parts {
            default_store,
            inbox,
            state,
            members,
            peers,
            backups,
            inspector,
            activity,
        }))
    }

    /// The handle of a tenant's store; `None` if that does not exist. Find its id with
    /// [`Self::view_cluster`].
    pub fn for_tenant(&self, store: StoreId, access: Access) -> Option<StoreHandle> {
        let scope = self.state().scopes.get(store)?;
        scope.tenant_id()?;
        Some(self.for_scope(scope, access))
    }

    /// Looks at the members and the tenants. Does not wait, not even during a quarantine.
    pub async fn view_cluster<T>(&self, look: impl FnOnce(&ReplicatedState) -> T) -> T {
        self.reader().view_cluster(look).await
    }

    /// Transfers leadership, and prepares a stop.
    pub fn handover(&self) -> Handover<'_> {
        Handover(self.cluster())
    }

    /// Whether the state can be trusted, is complete, and is purged.
    pub fn state(&self) -> &State {
        &self.0.state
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

    /// Waits until the member has stopped by itself, and returns the reason.
    pub async fn halted(&self) -> String {
        self.0.inbox.halted().await
    }
}

impl Deref for Node {
    type Target = StoreHandle;

    fn deref(&self) -> &StoreHandle {
        &self.0.default_store
    }
}
