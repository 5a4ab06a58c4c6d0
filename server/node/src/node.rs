//! Creates the parts of a member, and hands them out. No part refers to [`Node`].

use std::ops::Deref;
use std::sync::Arc;

use quorate_backup::Backlog;
use quorate_member::handshake::Handshake;
use quorate_store::{CostLimits, ReplicatedState, StoreId};
use tokio::sync::Semaphore;

use crate::activity::Activity;
use crate::backup::Backups;
use crate::base::Base;
use crate::clients::Clients;
use crate::cluster::Handover;
use crate::handle::{Access, StoreHandle};
use crate::inspect::Inspector;
use crate::leases::Leases;
use crate::members::Members;
use crate::peer::{Admission, Peers};
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::repair::Repairer;
use crate::slow::SlowRequests;
use crate::state::State;

/// A running member with its whole cluster, for the operator and the server. Clones are cheap.
///
/// It dereferences to the handle of the default store.
#[derive(Clone)]
pub struct Node(Arc<Parts>);

struct Parts {
    default_store: StoreHandle,
    base: Arc<Base>,
    members: Members,
    peers: Arc<Peers>,
    backups: Arc<Backups>,
    inspector: Arc<Inspector>,
    activity: Arc<Activity>,
}

impl Node {
    /// Creates the parts, each from those below it.
    pub(crate) fn new(base: Arc<Base>, backlog: Backlog, handshake: Handshake) -> Self {
        let proposer = Proposer::new(default_reader(&base));
        let backups = Backups::new(&proposer, backlog);
        let inspector = Inspector::new(&base, &backups);
        let activity = Activity::new(&base, &backups);
        let admission = Admission::new(&base, handshake);
        let peers = Arc::new(Peers {
            base: base.clone(),
            admission: admission.clone(),
            reader: proposer.reader.clone(),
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
        let default_store = StoreHandle::new(proposer, inspector.clone(), SlowRequests::new(&base));
        Self(Arc::new(Parts { default_store, base, members, peers, backups, inspector, activity }))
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
        &self.0.base.state
    }

    /// Changes the members.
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

    /// Waits until the member has stopped by itself, and returns the reason.
    pub async fn halted(&self) -> String {
        self.0.base.inbox.halted().await
    }
}

/// The reader of the default store, from which those of the other stores are derived.
fn default_reader(base: &Arc<Base>) -> Arc<Reader> {
    let scope = base.state.scopes.default.clone();
    Arc::new(Reader {
        base: base.clone(),
        repairer: Repairer::new(base),
        identities: scope.identities.clone(),
        scope,
        is_operator: false,
        limits: CostLimits::WIDE,
        scans: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
    })
}

impl Deref for Node {
    type Target = StoreHandle;

    fn deref(&self) -> &StoreHandle {
        &self.0.default_store
    }
}
