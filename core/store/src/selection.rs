//! Rebuilds one store from the rows and the log of a whole cluster, without the data of the others.
//!
//! A skipped store stays as a *stub*: it has its tenant, its revision and its digest, but no keys,
//! leases or history, and gets no commands. The stub of the default store also has its users and
//! alarms, and applies their changes, because they decide commands of tenants (TENANT-1).
//!
//! Some actions of jobs read the data of a store, so they may have another outcome on a stub. That
//! tenant is then *uncertain*: its stores and jobs may differ from those in the cluster. A later
//! creation or job with its name or id may differ, too, and from then on so may the ids of all new
//! stores. This is harmless until the selected tenant needs one of these results. Then the
//! selection grows by the stores in question, and the replay begins again.
//!
//! SELECTION-1: a selected store has the state that it had in the cluster.

use alloc::collections::BTreeSet;
use alloc::string::String;

use crate::job::{Action, JobId, JobStep, Kind, MAX_JOBS, Plan};
use crate::tenant::{Change, MAX_TENANTS, Tenant};
use crate::{Command, Operation, ReplicatedState, Store, mirror};

/// The stores that a [`Loader`](crate::Loader) and a replay keep.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The name of the selected tenant; `None` for the default store.
    name: Option<String>,
    has_default: bool,
    /// The ids of other tenants on whose data the selected one depends.
    dependencies: BTreeSet<u64>,
    drift: Drift,
}

/// How a replay may differ from the cluster so far.
#[derive(Clone, Debug, Default)]
struct Drift {
    has_stale_stubs: bool,
    uncertain_ids: BTreeSet<u64>,
    uncertain_names: BTreeSet<String>,
    has_uncertain_store_ids: bool,
    /// All jobs that the cluster may know.
    job_ids: BTreeSet<JobId>,
    /// An upper bound on the number of its unfinished jobs.
    max_unfinished_jobs: usize,
}

/// What a replay does with a command.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReplayStep {
    /// Apply it.
    Apply,
    /// Leave it out.
    Skip,
    /// The selection has grown. Load the rows and replay the earlier commands again, and then ask
    /// again.
    Reload,
}

impl Selection {
    /// Selects all stores of the tenants with this name, also those that jobs are filling, or the
    /// default store.
    pub fn new(tenant: Option<&str>) -> Self {
        Self {
            name: tenant.map(String::from),
            has_default: tenant.is_none(),
            dependencies: BTreeSet::new(),
            drift: Drift::default(),
        }
    }

    /// Whether the store of this tenant is kept; `None` means the default store.
    pub(crate) fn includes(&self, tenant: Option<&Tenant>) -> bool {
        tenant.map_or(self.has_default, |tenant| {
            self.name.as_ref() == Some(&tenant.name) || self.dependencies.contains(&tenant.id)
        })
    }

    /// Whether [`ReplicatedState::digest`] of the replayed state is still that of the cluster.
    pub fn has_exact_digest(&self) -> bool {
        !self.drift.has_stale_stubs
    }

    /// Decides about the next command. The `state` must have applied all earlier changes of
    /// the tenants.
    pub fn step(&mut self, state: &ReplicatedState, command: &Command) -> ReplayStep {
        let step = match command.tenant_change() {
            Some(change) => self.tenant_step(state, change),
            None => match state.get(command.store).map(Store::tenant) {
                Some(tenant) if self.includes(tenant) => ReplayStep::Apply,
                Some(None) => self.default_step(&command.operation),
                // The state of a mirror decides the start of a job.
                Some(Some(tenant)) if matches!(command.operation, Operation::Mirror(_)) => {
                    self.drift.add(tenant);
                    ReplayStep::Skip
                }
                Some(Some(_)) | None => ReplayStep::Skip,
            },
        };
        match step {
            ReplayStep::Apply => {}
            ReplayStep::Skip => self.drift.has_stale_stubs = true,
            ReplayStep::Reload => self.drift = Drift::default(),
        }
        step
    }

    /// Decides about a command for the stub of the default store.
    fn default_step(&mut self, operation: &Operation) -> ReplayStep {
        use mirror::Change::{Begin, End, Freeze, Leases, ResumeExpiry, Users, Write, WriteV2};
        match operation {
            // Its keys decide whether it is a mirror, and that decides changes of its users.
            Operation::Mirror(Begin { .. } | End { .. }) => {
                self.has_default = true;
                ReplayStep::Reload
            }
            Operation::Alarm { .. }
            | Operation::Auth(_)
            | Operation::Member { .. }
            | Operation::Mirror(Freeze | Users(_))
            | Operation::Tenant(_)
            | Operation::Tick => ReplayStep::Apply,
            Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Txn(_)
            | Operation::Compact { .. }
            | Operation::LeaseGrant { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Mirror(Write(_) | WriteV2(_) | Leases(_) | ResumeExpiry)
            | Operation::Tree(_)
            | Operation::Expire => ReplayStep::Skip,
        }
    }

    fn tenant_step(&mut self, state: &ReplicatedState, change: &Change) -> ReplayStep {
        match change {
            Change::Create(tenant) => {
                let is_uncertain = self.drift.affects(state, tenant);
                self.creation_step(tenant, is_uncertain)
            }
            Change::Set { id, .. } | Change::Delete { id } => {
                let store = state.find_by_id(*id).and_then(|id| state.get(id));
                let changes_stub = store.is_some_and(|store| !self.includes(store.tenant()));
                self.drift.has_stale_stubs |= changes_stub;
                ReplayStep::Apply
            }
            Change::Job { id, action } => self.job_step(state, *id, action),
        }
    }

    fn job_step(&mut self, state: &ReplicatedState, id: JobId, action: &Action) -> ReplayStep {
        if self.drift.job_ids.is_empty() {
            for job in state.jobs() {
                self.drift.job_ids.insert(job.id);
                self.drift.max_unfinished_jobs +=
                    usize::from(!matches!(job.step, JobStep::Finished(_)));
            }
        }
        let reads_data = match action {
            Action::Start(plan) => return self.start_step(state, id, plan),
            Action::Prepare { .. } | Action::Commit { .. } => true,
            // The verdict of a move is never refused because of the data.
            Action::Serve
            | Action::Abort
            | Action::Renew(_)
            | Action::Cancel
            | Action::Expire
            | Action::Acknowledge => false,
        };
        // A job reads only stores with the name and id of its tenant, so all or none are stubs.
        if let Some(job) = state.job(id)
            && !self.includes(Some(&job.plan.tenant))
        {
            self.drift.has_stale_stubs = true;
            if reads_data {
                self.drift.add(&job.plan.tenant);
            }
        }
        ReplayStep::Apply
    }

    fn start_step(&mut self, state: &ReplicatedState, id: JobId, plan: &Plan) -> ReplayStep {
        let (is_selected, drift) = (self.includes(Some(&plan.tenant)), &mut self.drift);
        drift.has_stale_stubs |= !is_selected;
        // The repeated start of a running job has no effect.
        if let Some(job) = state.job(id)
            && job.is_running()
            && !drift.affects(state, &job.plan.tenant)
        {
            return ReplayStep::Apply;
        }
        // Uncertain jobs count against the maximum, and decide which finished ones are forgotten.
        let is_known = !drift.job_ids.insert(id);
        let depends_on_jobs = is_known || drift.max_unfinished_jobs >= MAX_JOBS;
        drift.max_unfinished_jobs += 1;
        let is_uncertain = drift.affects(state, &plan.tenant)
            || depends_on_jobs && !drift.uncertain_ids.is_empty();
        if plan.kind == Kind::MoveOut {
            // It creates no store.
            self.resolve(&plan.tenant, is_uncertain)
        } else {
            self.creation_step(&plan.tenant, is_uncertain)
        }
    }

    /// Decides about a change that may create a store for `tenant`.
    fn creation_step(&mut self, tenant: &Tenant, is_uncertain: bool) -> ReplayStep {
        self.drift.has_uncertain_store_ids |= is_uncertain;
        // With a wrong id, the new store would get the commands of a neighbour.
        let needs_id = self.includes(Some(tenant)) && self.drift.has_uncertain_store_ids;
        self.resolve(tenant, is_uncertain || needs_id)
    }

    /// Lets a change with an uncertain outcome affect only a stub.
    fn resolve(&mut self, tenant: &Tenant, is_uncertain: bool) -> ReplayStep {
        if is_uncertain && self.includes(Some(tenant)) {
            self.dependencies.append(&mut self.drift.uncertain_ids);
            return ReplayStep::Reload;
        }
        if is_uncertain {
            self.drift.add(tenant);
        }
        ReplayStep::Apply
    }
}

impl Drift {
    fn add(&mut self, tenant: &Tenant) {
        self.has_stale_stubs = true;
        self.uncertain_ids.insert(tenant.id);
        self.uncertain_names.insert(tenant.name.clone());
    }

    /// Whether the cluster may differ in the name or id of `tenant`, or in having room for it.
    fn affects(&self, state: &ReplicatedState, tenant: &Tenant) -> bool {
        // A tenant has a second store while it is restored.
        let uncertain_stores = 2 * self.uncertain_ids.len();
        self.uncertain_ids.contains(&tenant.id)
            || self.uncertain_names.contains(&tenant.name)
            || uncertain_stores > 0 && state.tenant_count() + uncertain_stores >= MAX_TENANTS
    }
}
