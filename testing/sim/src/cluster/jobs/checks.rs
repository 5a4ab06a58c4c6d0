//! What must hold between the commands of a job, and between the clusters of a move.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_model::{File, Model, Name, is_below};
use quorate_store::auth::Role;
use quorate_store::job::{Job, JobId, JobStep};
use quorate_store::tenant::{Phase, Tenant};
use quorate_store::{Store, StoreId};

use crate::cluster::Cluster;
use crate::workload::DIRS;

/// The tenant of each run.
pub(super) const TENANT: (u64, &str) = (1, "t1");
/// The tenant that a clone creates.
pub(super) const CLONE: (u64, &str) = (2, "t2");

/// What a job must copy. A node with a v2 TTL gets a new revision, and its time starts again.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Content {
    keys: BTreeMap<Name, KeyContent>,
    /// Whether each directory has a TTL. A copy may add entries for those that only keys imply.
    dirs: BTreeMap<Name, bool>,
    lease_ttls: BTreeMap<i64, i64>,
    is_auth_enabled: bool,
    users: BTreeMap<String, Vec<String>>,
    roles: BTreeMap<String, Role>,
}

#[derive(Clone, Debug, PartialEq)]
struct KeyContent {
    value: Bytes,
    lease: i64,
    create: u64,
    /// Its revision and version; `None` if it has a TTL.
    modified: Option<(u64, u64)>,
}

/// The store of a tenant, after the last command that its cluster has committed.
#[derive(Clone, Copy)]
pub(super) struct TenantView<'a> {
    pub(super) id: StoreId,
    pub(super) settings: &'a Tenant,
    model: &'a Model,
    store: &'a Store,
}

/// Follows the tenant that the jobs restore, create or move.
#[derive(Default)]
pub(super) struct Checker {
    /// The content of the snapshot of each restore and clone.
    pub(super) snapshots: BTreeMap<JobId, Content>,
    /// The store that the tenant has had last, and its revision.
    previous: Option<(StoreId, u64)>,
    /// The job that has moved the tenant, once its copy serves.
    pub(super) finished_move: Option<JobId>,
    /// The prepared copies, with their clusters.
    prepared: BTreeMap<JobId, usize>,
}

impl Cluster {
    pub(super) fn view_tenant(&self, id: u64) -> Option<TenantView<'_>> {
        self.view_store(self.ledger.state().find_by_id(id)?)
    }

    fn view_store(&self, id: StoreId) -> Option<TenantView<'_>> {
        let store = self.ledger.state().get(id)?;
        Some(TenantView { id, settings: store.tenant()?, model: self.ledger.model.get(id)?, store })
    }

    pub(super) fn unfinished_jobs(&self) -> impl Iterator<Item = &Job> {
        let jobs = self.ledger.state().jobs();
        jobs.filter(|job| !matches!(job.step, JobStep::Finished(_)))
    }

    /// Asserts that no job is left, and no store that is not a tenant.
    pub(super) fn assert_no_leftovers(&self) {
        let jobs: Vec<_> = self.unfinished_jobs().collect();
        assert!(jobs.is_empty(), "P10: jobs are left: {jobs:?}");
        let mut stores = self.ledger.state().stores(StoreId::DEFAULT);
        let are_tenants = stores.all(|(_, store)| store.tenant().is_none_or(Tenant::is_listed));
        assert!(are_tenants, "P10: a copy is left");
    }
}

impl TenantView<'_> {
    pub(super) fn content(self) -> Content {
        let (model, auth) = (self.model, self.store.auth());
        let key = |(key, file): (&Name, &File)| {
            let content = KeyContent {
                value: file.value.clone(),
                lease: file.lease,
                create: file.create,
                modified: file.due.is_none().then_some((file.modified, file.version)),
            };
            (key.clone(), content)
        };
        let mut dirs = BTreeMap::new();
        for key in model.files.keys() {
            let implied = DIRS.iter().filter(|dir| is_below(key, dir.as_bytes()));
            dirs.extend(implied.map(|dir| (dir.as_bytes().to_vec(), false)));
        }
        let entries = model.dirs.iter();
        dirs.extend(entries.map(|(path, dir)| (path.clone(), dir.due.is_some())));
        let (leases, users) = (model.leases.iter(), auth.users().iter());
        let users = users.map(|(name, user)| (name.clone(), user.roles.iter().cloned().collect()));
        Content {
            keys: model.files.iter().map(key).collect(),
            dirs,
            lease_ttls: leases.map(|(id, lease)| (*id, lease.ttl_s)).collect(),
            is_auth_enabled: auth.is_enabled(),
            users: users.collect(),
            roles: auth.roles().clone(),
        }
    }

    /// The changes of keys after the revision `oldest`.
    fn history(self, oldest: u64) -> Vec<(u64, Name, Option<Bytes>)> {
        let changes = self.model.file_log.iter();
        let changes = changes.filter(|(revision, ..)| *revision > oldest);
        let value = |file: &Option<File>| Some(file.as_ref()?.value.clone());
        (changes.map(|(revision, key, file)| (*revision, key.clone(), value(file)))).collect()
    }

    /// MOVE-2
    fn assert_is_copy_of(self, source: Self) {
        assert_eq!(self.content(), source.content(), "MOVE-2: the data");
        let (revision, expected) = (self.model.revision, source.model.revision);
        if source.store.has_v2_nodes() {
            return assert!(revision >= expected, "MOVE-2: the revision goes back");
        }
        assert_eq!(revision, expected, "MOVE-2: the revision");
        let oldest = source.model.oldest();
        assert_eq!(self.history(oldest), source.history(oldest), "MOVE-2");
    }
}

impl Checker {
    /// PHASE-1. The ledger checks a store that stays, so this checks each new one. No client has
    /// written to it yet, because none could find it before this turn. The instance of the first
    /// store is the tenant's id.
    pub(super) fn check_copy(&mut self, cluster: &Cluster, tenant: u64) {
        let Some(view) = cluster.view_tenant(tenant) else {
            return;
        };
        let revision = view.model.revision;
        let previous = self.previous.replace((view.id, revision));
        let snapshot = self.snapshots.get(&JobId(view.settings.instance));
        if previous.is_some_and(|(id, _)| id == view.id) || view.settings.instance == TENANT.0 {
            return;
        }
        assert_eq!(Some(&view.content()), snapshot, "PHASE-1, RESTORE-1");
        let is_above = previous.is_none_or(|(_, previous)| revision > previous);
        assert!(is_above, "PHASE-1: the revision goes back");
    }

    /// MOVE-1, MOVE-2 and PHASE-4. The first cluster is the source.
    pub(super) fn check_move(&mut self, clusters: &[Cluster]) {
        let source = clusters[0].view_tenant(TENANT.0);
        let source = source.expect("nobody deletes the source");
        let verdict = match source.settings.phase {
            Phase::Moved(job) => Some(job),
            Phase::Serving | Phase::Held(_) | Phase::Filling(_) | Phase::Prepared(_) => None,
        };
        self.check_prepared(clusters, source, verdict);
        let targets = clusters[1..].iter();
        let mut targets = targets.filter_map(|cluster| cluster.view_tenant(TENANT.0));
        let target = targets.next();
        assert!(targets.next().is_none(), "MOVE-1: two targets serve");
        let Some(target) = target else {
            let has_copy = verdict.is_none_or(|job| self.prepared.contains_key(&job));
            return assert!(has_copy, "MOVE-2: the tenant has moved to no copy");
        };
        let job = JobId(target.settings.instance);
        assert_eq!(verdict, Some(job), "MOVE-1: two clusters may serve");
        // No client has written to the target yet, and none will write to the source again.
        if self.finished_move.replace(job).is_none() {
            target.assert_is_copy_of(source);
            let settings = |tenant: &Tenant| (tenant.is_open, tenant.is_suspended, tenant.limits);
            let (found, expected) = (settings(target.settings), settings(source.settings));
            assert_eq!(found, expected, "MOVE-2: the settings");
        }
    }

    /// PHASE-4: a prepared copy stays while the source may commit, and then until it serves.
    fn check_prepared(&mut self, clusters: &[Cluster], source: TenantView, verdict: Option<JobId>) {
        for (id, site) in std::mem::take(&mut self.prepared) {
            let (step, tenant) = (
                clusters[site].ledger.state().job(id).map(|job| job.step),
                clusters[site].view_tenant(TENANT.0),
            );
            let is_needed = source.settings.phase == Phase::Held(id) || verdict == Some(id);
            let stays = step == Some(JobStep::Prepared) || tenant.is_some();
            assert!(stays || !is_needed, "PHASE-4: the copy of {id} is {step:?}");
        }
        for (site, cluster) in clusters.iter().enumerate() {
            let prepared = cluster.unfinished_jobs();
            for job in prepared.filter(|job| job.step == JobStep::Prepared) {
                self.prepared.insert(job.id, site);
                if verdict == Some(job.id) {
                    let copy = cluster.view_store(job.store).expect("PHASE-4: its store");
                    copy.assert_is_copy_of(source);
                }
            }
        }
    }
}
