//! Tenants. Each has a model of its own, which sees only the commands for its store (TENANT-1).

use std::collections::BTreeMap;

use quorate_store::command::{Command, Op, Operation, Put, Txn};
use quorate_store::tenant::{Change, Limit, Phase, Refusal, Tenant};
use quorate_store::{KeyRange, Outcome, Requester, Revision, StoreId, job, mirror, tree};

use super::records::contains;
use super::{Model, Times, is_below};

/// What a command needs if both branches of each txn are taken.
#[derive(Default)]
struct Usage {
    new_keys: usize,
    visited_keys: usize,
    /// The most nodes that would expire with one directory.
    expiring_nodes: usize,
    /// The keys that each lease would have.
    lease_keys: BTreeMap<i64, usize>,
}

impl Model {
    /// The model of a store, if it exists. The default store returns itself for its own id.
    pub fn get(&self, id: StoreId) -> Option<&Self> {
        match id {
            StoreId::DEFAULT => Some(self),
            _ => self.tenants.get(&id),
        }
    }

    /// As [`Self::get`].
    pub fn get_mut(&mut self, id: StoreId) -> Option<&mut Self> {
        match id {
            StoreId::DEFAULT => Some(self),
            _ => self.tenants.get_mut(&id),
        }
    }

    /// The default store, followed by those of the tenants.
    pub fn stores(&self) -> impl Iterator<Item = (StoreId, &Self)> {
        let tenants = self.tenants.iter().map(|(id, model)| (*id, model));
        [(StoreId::DEFAULT, self)].into_iter().chain(tenants)
    }

    /// Whether it serves clients. Otherwise nothing expires.
    pub fn is_active(&self) -> bool {
        (self.tenant.as_ref())
            .is_none_or(|tenant| tenant.phase == Phase::Serving && !tenant.is_suspended)
    }

    pub(super) fn apply_to_tenant(&mut self, command: &Command, times: Times) -> Outcome {
        let alarm = self.check_alarms(&command.operation, false);
        let (revision, refusal) = match (self.tenants.get_mut(&command.store), alarm) {
            (Some(model), Ok(())) => return model.apply_to_store(command, times),
            (Some(model), Err(refusal)) => (model.revision, refusal),
            (None, _) => (0, Refusal::Closed.into()),
        };
        Outcome { revision: Revision::new(revision), result: Err(refusal) }
    }

    pub(super) fn change_tenants(
        &mut self,
        change: &Change,
        command: &Command,
        now_ms: u64,
    ) -> Result<(), quorate_store::Refusal> {
        match change {
            // Generated names and ids must be valid.
            Change::Create(tenant) => {
                self.check_unique(tenant)?;
                self.check_idle(tenant)?;
                self.add_store(tenant.clone());
            }
            Change::Set { id, is_open, is_suspended, limits } => {
                let (store, tenant) = self.find_unmoved(*id)?;
                if let Phase::Held(job) = tenant.phase {
                    if (tenant.is_suspended, *is_suspended) != (false, Some(true)) {
                        return Err(job::Refusal::Busy(tenant.name.clone(), job).into());
                    }
                    self.change_job((job, &job::Action::Cancel), command, now_ms)?;
                }
                self.change_tenant(store, now_ms, |tenant| {
                    tenant.is_open = is_open.unwrap_or(tenant.is_open);
                    tenant.is_suspended = is_suspended.unwrap_or(tenant.is_suspended);
                    tenant.limits.set(limits.iter().copied());
                });
            }
            Change::Delete { id } => {
                let (store, tenant) = self.find_tenant(*id)?;
                self.check_idle(tenant)?;
                self.tenants.remove(&store);
            }
            Change::Job { id, action } => self.change_job((*id, action), command, now_ms)?,
        }
        Ok(())
    }

    /// Changes the tenant of a store. If its time starts or stops, its leases get their full TTL.
    pub(super) fn change_tenant(
        &mut self,
        store: StoreId,
        now_ms: u64,
        change: impl FnOnce(&mut Tenant),
    ) {
        let model = self.get_mut(store).expect("it was found");
        let was_active = model.is_active();
        change(model.tenant.as_mut().expect("it is a tenant's"));
        if model.is_active() != was_active {
            for lease in model.leases.values_mut() {
                lease.renewed(now_ms);
                lease.logged = None;
            }
        }
    }

    pub(super) fn check_unique(&self, tenant: &Tenant) -> Result<(), Refusal> {
        if self.settings().any(|(_, other)| other.name == tenant.name) {
            return Err(Refusal::NameExists(tenant.name.clone()));
        } else if self.find_tenant(tenant.id).is_ok() {
            return Err(Refusal::IdExists(tenant.id));
        }
        Ok(())
    }

    pub(super) fn add_store(&mut self, tenant: Tenant) -> StoreId {
        // TENANT-2
        self.last_store.0 += 1;
        let model = Self { tenant: Some(tenant), ..Self::default() };
        self.tenants.insert(self.last_store, model);
        self.last_store
    }

    /// The tenants, with their stores. A store that a job is filling is not among them.
    pub fn settings(&self) -> impl Iterator<Item = (StoreId, &Tenant)> {
        let all = (self.stores()).filter_map(|(id, model)| Some((id, model.tenant.as_ref()?)));
        all.filter(|(_, tenant)| !matches!(tenant.phase, Phase::Filling(_) | Phase::Prepared(_)))
    }

    fn find_tenant(&self, id: u64) -> Result<(StoreId, &Tenant), Refusal> {
        let found = self.settings().find(|(_, tenant)| tenant.id == id);
        found.ok_or(Refusal::NotFound(id))
    }

    /// TENANT-3
    pub(super) fn find_unmoved(&self, id: u64) -> Result<(StoreId, &Tenant), Refusal> {
        let (store, tenant) = self.find_tenant(id)?;
        if matches!(tenant.phase, Phase::Moved(_)) {
            return Err(Refusal::Moved(tenant.name.clone()));
        }
        Ok((store, tenant))
    }

    /// Checks a command against the phase and the limits of this store's tenant.
    pub(super) fn check_tenant(
        &self,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<(), quorate_store::Refusal> {
        let Some(tenant) = &self.tenant else {
            return Ok(());
        };
        // PHASE-2
        if let Requester::Job(job) = *requester {
            use mirror::Change::{Begin, Leases, Users, Write, WriteV2};
            let is_copy = matches!(
                operation,
                Operation::Mirror(Begin { .. } | Write(_) | WriteV2(_) | Leases(_) | Users(_))
            );
            if is_copy && tenant.phase == Phase::Filling(job) {
                return Ok(());
            }
            return Err(job::Refusal::Fenced(job).into());
        }
        let is_repair = tenant.phase == Phase::Serving && *requester == Requester::Member;
        let refusal = match operation {
            _ if self.is_active() => None,
            _ if !is_repair => Some(Refusal::Closed),
            Operation::LeaseGrant { .. } | Operation::LeaseRevoke { .. } => {
                Some(Refusal::LeasesStopped)
            }
            Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Expire => Some(Refusal::Closed),
            _ => None,
        };
        if let Some(refusal) = refusal {
            return Err(refusal.into());
        } else if matches!(operation, Operation::Member { .. } | Operation::Tenant(_)) {
            return Err(Refusal::OperatorOnly.into());
        }
        let usage = self.usage(operation);
        let largest_lease = usage.lease_keys.into_values().max().unwrap_or(0);
        let new_leases = usize::from(matches!(operation, Operation::LeaseGrant { .. }));
        // A tenant that is above a limit may still run the commands that add nothing.
        for (limit, present, added) in [
            (
                Limit::KeysPerWrite,
                0,
                (usage.visited_keys.max(largest_lease)).max(usage.expiring_nodes),
            ),
            (Limit::Leases, self.leases.len(), new_leases),
            (Limit::Keys, self.files.len(), usage.new_keys),
        ] {
            let max = tenant.limits.get(limit);
            if max > 0 && added > 0 && (present + added) as u64 > max {
                return Err(Refusal::Exceeded(limit, max).into());
            }
        }
        Ok(())
    }

    fn usage(&self, operation: &Operation) -> Usage {
        let mut usage = Usage::default();
        match operation {
            Operation::Put(put) => self.count_put(put, &mut usage),
            Operation::DeleteRange(delete) => self.count_range(&delete.range, &mut usage),
            Operation::Txn(txn) => self.count_txn(txn, &mut usage),
            Operation::Tree(request) => self.count_tree(request, &mut usage),
            _ => {}
        }
        usage
    }

    fn count_tree(&self, request: &tree::Request, usage: &mut Usage) {
        let path = request.path.as_bytes();
        let is_new = !self.files.contains_key(path);
        let gets_ttl = match &request.op {
            tree::Op::Create { dir, in_order, .. } if *in_order => {
                usage.new_keys = usize::from(!dir);
                self.count_node(&[path, b"/1"].concat(), usage);
                false
            }
            tree::Op::Set { dir, write } | tree::Op::Create { dir, write, .. } => {
                usage.new_keys = usize::from(!dir && is_new);
                if is_new {
                    self.count_node(path, usage);
                }
                *dir && write.ttl_s.is_some()
            }
            tree::Op::Update { write } => is_new && write.ttl_s.is_some(),
            tree::Op::Delete { recursive, .. } if *recursive => {
                usage.visited_keys = self.nodes_below(path);
                false
            }
            _ => false,
        };
        if gets_ttl && self.dirs.get(path).is_none_or(|dir| dir.due.is_none()) {
            usage.expiring_nodes = usage.expiring_nodes.max(self.nodes_below(path));
        }
    }

    fn count_node(&self, path: &[u8], usage: &mut Usage) {
        for (above, dir) in &self.dirs {
            if dir.due.is_some() && is_below(path, above) {
                usage.expiring_nodes = usage.expiring_nodes.max(self.nodes_below(above) + 1);
            }
        }
    }

    fn nodes_below(&self, path: &[u8]) -> usize {
        let nodes = self.files.keys().chain(self.dirs.keys());
        nodes.filter(|node| is_below(node, path)).count()
    }

    fn count_put(&self, put: &Put, usage: &mut Usage) {
        usage.visited_keys += 1;
        let old = self.files.get(&put.key[..]);
        if old.is_none() {
            usage.new_keys += 1;
            self.count_node(&put.key, usage);
        }
        if put.lease != 0 && old.map(|file| file.lease) != Some(put.lease) {
            let attached = self.files.values().filter(|file| file.lease == put.lease);
            *(usage.lease_keys.entry(put.lease)).or_insert(attached.count()) += 1;
        }
    }

    fn count_range(&self, range: &KeyRange, usage: &mut Usage) {
        let keys = self.files.keys().filter(|key| contains(range, key));
        usage.visited_keys += keys.count().max(1);
    }

    fn count_txn(&self, txn: &Txn, usage: &mut Usage) {
        for compare in &txn.compare {
            self.count_range(&compare.range, usage);
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => self.count_put(put, usage),
                Op::Range(range)
                    if (self.compacted.max(1)..self.revision as i64).contains(&range.revision) =>
                {
                    let past = self.files_at(range.revision as u64).into_keys();
                    let keys = past.filter(|key| contains(&range.range, key));
                    usage.visited_keys += keys.count().max(1);
                }
                Op::Range(range) => self.count_range(&range.range, usage),
                Op::DeleteRange(delete) => self.count_range(&delete.range, usage),
                Op::Txn(inner) => self.count_txn(inner, usage),
            }
        }
    }
}
