//! Rebuilds one store from the rows and the log of a whole cluster, without the data of the others.
//!
//! A skipped store stays as a *stub*: it has its tenant, its revision and its digest, but no keys,
//! leases or history, and gets no commands. The stub of the default store also has its users and
//! alarms, and applies their changes, because they decide commands of tenants (TENANT-1).
//!
//! Some changes of the tenants read the data of a store, so they may have another outcome on a
//! stub. That tenant is then *uncertain*: it may exist here and not in the cluster, or the reverse.
//! A later creation with its name or id may differ, too, and from then on so may the ids of all new
//! stores. This is harmless until the selected tenant needs one of these results. Then the
//! selection grows by the stores in question, and the replay begins again.
//!
//! SELECTION-1: a selected store has the state that it had in the cluster.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::tenant::{Change, MAX_TENANTS, Status, Tenant};
use crate::{Command, Operation, Store, StoreId, mirror};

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
    /// Selects all stores of the tenants with this name, or the default store.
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

    /// Whether [`Store::digest`] of the replayed state is still that of the cluster.
    pub fn has_exact_digest(&self) -> bool {
        !self.drift.has_stale_stubs
    }

    /// Decides about the next command. The `default` store must have applied all earlier changes of
    /// the tenants.
    pub fn step(&mut self, default: &Store, command: &Command) -> ReplayStep {
        let store = default.get(command.store);
        let step = match &command.operation {
            Operation::Tenant(change) if command.store == StoreId::DEFAULT => {
                self.tenant_step(default, change)
            }
            _ if store.is_some_and(|store| self.includes(store.tenant())) => ReplayStep::Apply,
            operation if command.store == StoreId::DEFAULT => self.default_step(operation),
            _ => ReplayStep::Skip,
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

    fn tenant_step(&mut self, default: &Store, change: &Change) -> ReplayStep {
        let find = |id| default.get(default.find_by_id(id)?)?.tenant();
        let is_stub = |tenant| !self.includes(Some(tenant));
        let changes_stub = find(change.id()).is_some_and(is_stub);
        self.drift.has_stale_stubs |= changes_stub;
        let read_ids = match change {
            Change::Create(tenant) => return self.creation_step(default, tenant),
            Change::Set { id, status, .. } if *status == Some(Status::Active) => [*id].to_vec(),
            Change::Set { .. } | Change::Delete { .. } => Vec::new(),
            Change::Move { id, .. } => [*id].to_vec(),
            Change::Replace { id, source } => [*id, *source].to_vec(),
        };
        let (selected, mut skipped): (Vec<u64>, Vec<u64>) = (read_ids.into_iter())
            .partition(|id| find(*id).is_some_and(|tenant| self.includes(Some(tenant))));
        skipped.retain(|id| find(*id).is_some() || self.drift.uncertain_ids.contains(id));
        if !selected.is_empty() && !skipped.is_empty() {
            self.dependencies.extend(skipped);
            return ReplayStep::Reload;
        }
        for tenant in skipped.into_iter().filter_map(find) {
            self.drift.add(tenant);
        }
        ReplayStep::Apply
    }

    fn creation_step(&mut self, default: &Store, tenant: &Tenant) -> ReplayStep {
        let (is_selected, drift) = (self.includes(Some(tenant)), &mut self.drift);
        let uncertain_count = drift.uncertain_ids.len();
        let is_uncertain = drift.uncertain_ids.contains(&tenant.id)
            || drift.uncertain_names.contains(&tenant.name)
            || uncertain_count > 0 && default.tenant_count() + uncertain_count >= MAX_TENANTS;
        drift.has_uncertain_store_ids |= is_uncertain;
        // With a wrong id, the new store would get the commands of a neighbour.
        if is_selected && drift.has_uncertain_store_ids {
            self.dependencies.append(&mut drift.uncertain_ids);
            return ReplayStep::Reload;
        }
        if is_uncertain {
            drift.add(tenant);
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
}
