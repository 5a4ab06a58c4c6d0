//! The handle with which requests use one store: that of a tenant, or the default one.
//!
//! HANDLE-1: a [`StoreHandle`] reaches no other store, and cannot change the cluster. It shows the
//!     members, the leader, the term, and the alarms that stop its writes.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_store::job::JobId;
use quorate_store::{Alarm, Head, MemberInfo, ReplicatedState, Requester, Revision, Role};
use quorate_stream::Hubs;

use crate::cluster::Cluster;
use crate::config::Config;
use crate::error::StoreClosed;
use crate::inspect::Inspector;
use crate::leases::Leases;
use crate::login::Logins;
use crate::metrics::Metrics;
use crate::process::Process;
use crate::proposer::Proposer;
use crate::quarantine::describe;
use crate::reader::Reader;
use crate::scope::Scope;
use crate::slow::SlowRequests;

/// Who uses the store of a tenant.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Access {
    /// Its own clients, who are identified by its users.
    Client,
    /// A caller whom the default store has identified as its root. It has all rights, and can also
    /// read a tenant that is not active.
    Operator,
    /// The same as the worker of this job, which fences its writes.
    Job(JobId),
}

/// A running member, for the requests to one store. Clones are cheap.
///
/// Only a [`crate::Node`] reaches the cluster:
///
/// ```
/// async fn of_operator(node: &quorate_node::Node) {
///     node.view_cluster(|_| ()).await;
///     node.backups();
/// }
/// ```
///
/// A handle does not (HANDLE-1):
///
/// ```compile_fail,E0599
/// fn of_tenant(store: &quorate_node::StoreHandle) {
///     store.backups();
/// }
/// ```
///
/// Nor do its parts:
///
/// ```compile_fail,E0624
/// async fn of_tenant(store: &quorate_node::StoreHandle) {
///     store.reader().view_cluster(|_| ()).await;
/// }
/// ```
#[derive(Clone)]
pub struct StoreHandle(Arc<StoreParts>);

struct StoreParts {
    reader: Arc<Reader>,
    proposer: Arc<Proposer>,
    leases: Leases,
    logins: Logins,
    inspector: Arc<Inspector>,
    slow_requests: Arc<SlowRequests>,
}

impl StoreHandle {
    /// The handle of the store to which `proposer` writes.
    pub(crate) fn new(
        proposer: Arc<Proposer>,
        inspector: Arc<Inspector>,
        slow_requests: Arc<SlowRequests>,
    ) -> Self {
        Self(Arc::new(StoreParts {
            leases: Leases::new(&proposer),
            logins: Logins::new(&proposer),
            reader: proposer.reader.clone(),
            proposer,
            inspector,
            slow_requests,
        }))
    }

    /// The handle of another store of the same member.
    pub(crate) fn for_scope(&self, scope: Arc<Scope>, access: Access) -> Self {
        let identities = match access {
            Access::Client => scope.identities.clone(),
            Access::Operator => Arc::new(scope.identities.for_operator(Requester::Member)),
            Access::Job(job) => Arc::new(scope.identities.for_operator(Requester::Job(job))),
        };
        let proposer = self.0.proposer.for_scope(scope, identities, access != Access::Client);
        Self::new(proposer, self.0.inspector.clone(), self.0.slow_requests.clone())
    }

    /// The store that this handle serves.
    pub fn scope(&self) -> &Arc<Scope> {
        &self.0.reader.scope
    }

    /// The identity, settings and counters of this run.
    pub fn process(&self) -> &Arc<Process> {
        &self.0.reader.base.process
    }

    /// The term and the leader.
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.0.reader.base.cluster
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

    /// Waits until the member refuses new requests, or the store is closed. Long-lived requests
    /// then end.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let (member, store) =
            (self.0.reader.base.inbox.closed(), self.scope().closed(self.0.reader.is_operator));
        async move {
            tokio::select! {
                () = member => {}
                () = store => {}
            }
        }
    }

    /// The members of the cluster, in the order of their ids.
    pub async fn member_list(&self) -> Vec<MemberInfo> {
        let members = |state: &ReplicatedState| state.members().values().cloned().collect();
        self.reader().view_cluster(members).await
    }

    /// Whether this member votes.
    pub async fn is_voter(&self) -> bool {
        let is_voter =
            |state: &ReplicatedState| state.membership().voters().any(|id| id == self.member_id());
        self.reader().view_cluster(is_voter).await
    }

    /// Whether this member is a learner, which serves only some requests. A joining voter and a
    /// replica serve all.
    pub fn is_learner(&self) -> bool {
        self.reader().base.state.has_role(Role::Learner)
    }

    /// Whether this member is a replica. Its watches end when it has lost the leader.
    pub fn is_replica(&self) -> bool {
        self.reader().base.state.has_role(Role::Replica)
    }

    /// The alarms that concern the store, in order: its own, and those of the cluster.
    pub async fn alarms(&self) -> BTreeSet<Alarm> {
        let alarms = self.reader().view_cluster(|state| {
            let store = state.get(self.scope().store()).into_iter();
            let alarms = store.flat_map(|store| store.alarms().keys());
            alarms.chain(state.cluster_alarms()).copied().collect()
        });
        alarms.await
    }

    /// Whether this is the default store of a cluster that has tenants.
    pub async fn has_tenants(&self) -> bool {
        let count = self.reader().view_cluster(ReplicatedState::tenant_count);
        self.scope().tenant_id().is_none() && count.await > 0
    }

    /// Copies what has no versions in the store.
    ///
    /// # Errors
    /// [`StoreClosed`].
    pub async fn head(&self) -> Result<Head, StoreClosed> {
        let head = self.reader().base.state.view(|state_machine| {
            let store = self.reader().store_in(state_machine)?;
            Some(state_machine.state().head_of(store))
        });
        head.await.ok_or(StoreClosed)
    }

    /// An index of the log for a client. It counts the writes of all stores, so a tenant gets its
    /// `revision` instead (VIEW-1). That also grows, and shows whether a member lags.
    pub fn log_index(&self, index: u64, revision: Revision) -> u64 {
        self.scope().log_index(index, revision)
    }

    /// Why this member is in quarantine, if it is. The details have an index of the log (VIEW-1).
    pub fn quarantine(&self) -> Option<String> {
        let reason = self.reader().base.state.quarantine()?;
        Some(match self.scope().tenant_id() {
            Some(_) => "its state is being rebuilt".to_owned(),
            None => describe(reason),
        })
    }

    /// See [`crate::State::state_number`].
    pub fn state_number(&self) -> u64 {
        self.reader().base.state.state_number()
    }

    /// Length in bytes of the longest command that every member can log now. A member that does not
    /// respond may have a small disk, so it counts as 0.
    pub async fn longest_command(&self) -> u64 {
        let members = self.member_list().await;
        let reports = members.iter().map(|member| self.0.inspector.status_of(member.id));
        let lengths = join_all(reports).await.into_iter().map(|report| {
            let status = report.and_then(|report| report.status);
            status.map_or(0, |status| status.longest_command)
        });
        lengths.min().unwrap_or(0)
    }
}
