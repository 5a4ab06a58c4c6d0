//! The stores of the tenants.
//!
//! No command and no purge visits all tenants: [`Tenants`] keeps the sum of their digests,
//! and knows which of them have work left.

use alloc::vec::Vec;

use super::{ReplicatedState, Tenants};
use crate::codec::Wire as _;
use crate::digest::parts;
use crate::job::Action;
use crate::tenant::{Change, MAX_TENANTS, Phase, Refusal, StoreId, Tenant};
use crate::{ClusterTime, Store, UnixMs};

/// Stores that one call of [`ReplicatedState::purge_unless`] purges at most.
const PURGED_STORES: usize = 16;
/// Items of a deleted store that are freed in about the time in which one change is purged.
const FREED_PER_CHANGE: usize = 8;

/// The progress of a purge.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Purged {
    /// Nothing is left.
    All,
    /// More is left.
    Part,
    /// What is left is being read, and cannot be purged now.
    Blocked,
    /// The same, but only in the stores of tenants.
    BlockedInTenants,
    /// Only the memory of deleted stores is left. That is not urgent: freeing it without pauses
    /// would take a whole core.
    Garbage,
}

impl Tenants {
    /// Zero as long as there never was a tenant (TENANT-4).
    pub(super) fn digest(&self) -> u64 {
        (self.digest.wrapping_add(self.last.0)).wrapping_add(self.jobs.digest)
    }

    /// Adds a store whose tenant is set.
    pub(crate) fn insert(&mut self, id: StoreId, store: Store) -> Result<(), Refusal> {
        let tenant = store.tenant.as_ref().expect("the caller has set it");
        tenant.check()?;
        if tenant.is_listed() {
            self.check_unique(tenant)?;
            self.by_name.insert(tenant.name.clone(), id);
            self.by_id.insert(tenant.id, id);
        }
        let previous = self.stores.insert(id, (store, 0));
        assert!(previous.is_none(), "TENANT-2");
        self.update(id, |_| ());
        Ok(())
    }

    pub(super) fn check_unique(&self, tenant: &Tenant) -> Result<(), Refusal> {
        if self.by_name.contains_key(&tenant.name) {
            Err(Refusal::NameExists(tenant.name.clone()))
        } else if self.by_id.contains_key(&tenant.id) {
            Err(Refusal::IdExists(tenant.id))
        } else {
            Ok(())
        }
    }

    /// Checks that this tenant can be added.
    pub(super) fn check_vacancy(&self, tenant: &Tenant) -> Result<(), Refusal> {
        if self.stores.len() >= MAX_TENANTS {
            return Err(Refusal::TooMany);
        }
        self.check_unique(tenant)
    }

    /// Adds an empty store for a tenant that was checked.
    pub(super) fn add_store(&mut self, tenant: Tenant) -> StoreId {
        self.last.0 += 1;
        let mut store = Store::default();
        store.tenant = Some(tenant);
        self.insert(self.last, store).expect("it was checked");
        self.last
    }

    /// A store that is known to exist.
    pub(super) fn store(&self, id: StoreId) -> &Store {
        &self.stores[&id].0
    }

    pub(super) fn remove(&mut self, id: StoreId) -> Store {
        let (store, digest) = self.stores.remove(&id).expect("it was found");
        self.digest = self.digest.wrapping_sub(digest);
        if let Some(tenant) = store.tenant().filter(|tenant| tenant.is_listed()) {
            self.by_name.remove(&tenant.name);
            self.by_id.remove(&tenant.id);
        }
        store
    }

    pub(super) fn delete(&mut self, id: StoreId) {
        let store = self.remove(id);
        self.deleted.insert(id, store);
        self.unpurged.insert(id);
    }

    /// Changes the replicated state of a store; `None` if it does not exist.
    pub(crate) fn update<T>(
        &mut self,
        id: StoreId,
        change: impl FnOnce(&mut Store) -> T,
    ) -> Option<T> {
        let (store, digest) = self.stores.get_mut(&id)?;
        let result = change(store);
        let before = core::mem::replace(digest, parts([id.0, store.digest(), settings(store)]));
        self.digest = self.digest.wrapping_sub(before).wrapping_add(*digest);
        if !store.is_purged() {
            self.unpurged.insert(id);
        }
        if !store.unsynced.is_empty() {
            self.unsynced.insert(id);
        }
        Some(result)
    }

    /// Frees about `max` items of the garbage. Dropping a million keys at once would delay all
    /// commands.
    fn free(&mut self, max: usize) {
        let mut freed = 0;
        while freed < max
            && let Some(store) = self.garbage.last_mut()
        {
            let items = store.free_piece();
            freed += items.unwrap_or(0).max(1);
            if items.is_none() {
                self.garbage.pop();
            }
        }
    }

    fn find(&self, id: u64) -> Result<(StoreId, &Tenant), Refusal> {
        let store = *self.by_id.get(&id).ok_or(Refusal::NotFound(id))?;
        Ok((store, self.store(store).tenant().expect("it is listed")))
    }

    /// A tenant that has not moved (TENANT-3), and its store.
    pub(super) fn find_unmoved(&self, id: u64) -> Result<(StoreId, &Tenant), Refusal> {
        let (store, tenant) = self.find(id)?;
        if matches!(tenant.phase, Phase::Moved(_)) {
            return Err(Refusal::Moved(tenant.name.clone()));
        }
        Ok((store, tenant))
    }

    /// Changes the settings or the phase of a store's tenant.
    pub(super) fn update_tenant(&mut self, id: StoreId, change: impl FnOnce(&mut Tenant)) {
        self.update(id, |store| {
            let tenant = store.tenant.as_mut().expect("it is a tenant's store");
            let was_served = tenant.is_served();
            change(tenant);
            if tenant.is_served() != was_served {
                store.restart_leases();
            }
        });
    }

    /// Applies a change, whose command has these `times`.
    pub(crate) fn change(
        &mut self,
        change: Change,
        times: (ClusterTime, UnixMs),
    ) -> Result<(), crate::Refusal> {
        match change {
            Change::Create(tenant) => {
                tenant.check_new()?;
                self.check_vacancy(&tenant)?;
                self.jobs.check_idle(&tenant)?;
                self.add_store(tenant);
            }
            Change::Set { id, is_open, is_suspended, limits } => {
                let (store, tenant) = self.find_unmoved(id)?;
                // PHASE-2: the target of the move has copied the settings. But the operator must
                // be able to lock clients out at any time, so a suspension cancels the move.
                if let Phase::Held(job) = tenant.phase {
                    if tenant.is_suspended || is_suspended != Some(true) {
                        self.jobs.check_idle(tenant)?;
                    }
                    self.change_job(job, Action::Cancel, times)?;
                }
                self.update_tenant(store, |tenant| {
                    tenant.is_open = is_open.unwrap_or(tenant.is_open);
                    tenant.is_suspended = is_suspended.unwrap_or(tenant.is_suspended);
                    tenant.limits.set(limits);
                });
            }
            Change::Delete { id } => {
                let (store, tenant) = self.find(id)?;
                self.jobs.check_idle(tenant)?;
                self.delete(store);
            }
            Change::Job { id, action } => self.change_job(id, action, times)?,
        }
        Ok(())
    }
}

impl Change {
    /// Tries the change on a cluster that has never had a tenant (TENANT-4).
    ///
    /// # Errors
    /// The refusal that such a cluster would return.
    pub fn check_as_first(&self) -> Result<(), crate::Refusal> {
        Tenants::default().change(self.clone(), Default::default())
    }
}

/// The digest of a tenant's identity and settings.
fn settings(store: &Store) -> u64 {
    let mut row = Vec::with_capacity(192);
    store.tenant.iter().for_each(|tenant| tenant.encode(&mut row));
    xxhash_rust::xxh3::xxh3_64(&row)
}

impl ReplicatedState {
    /// The store of the tenant with this name.
    pub fn find_by_name(&self, name: &str) -> Option<StoreId> {
        self.tenants.by_name.get(name).copied()
    }

    /// The store of the tenant with this id.
    pub fn find_by_id(&self, id: u64) -> Option<StoreId> {
        self.tenants.by_id.get(&id).copied()
    }

    /// The number of tenants, and of the stores that jobs are filling: their data needs the same
    /// protection.
    pub fn tenant_count(&self) -> usize {
        self.tenants.stores.len()
    }

    /// Whether a tenant was ever created.
    pub fn has_had_tenants(&self) -> bool {
        self.tenants.last > StoreId::DEFAULT
    }

    /// Calls [`Store::purge`] for a few stores, and frees a part of the deleted ones. Returns
    /// whether more is left.
    pub fn purge(&mut self, max: usize) -> bool {
        self.purge_unless(max, |_, _| false) != Purged::All
    }

    /// As [`Self::purge`], but skips the stores for which `is_read` returns true.
    pub fn purge_unless(
        &mut self,
        max: usize,
        mut is_read: impl FnMut(StoreId, &Store) -> bool,
    ) -> Purged {
        let is_blocked = !self.default.is_purged() && is_read(StoreId::DEFAULT, &self.default);
        let mut has_more = !is_blocked && self.default.purge(max);
        let tenants = &mut self.tenants;
        let is_free = |id: &&StoreId| {
            let store = tenants.stores.get(id).map(|(store, _)| store);
            let store = store.or_else(|| tenants.deleted.get(id));
            store.is_none_or(|store| !is_read(**id, store))
        };
        let due = tenants.unpurged.iter().filter(is_free).take(PURGED_STORES);
        let due: Vec<_> = due.copied().collect();
        has_more |= due.len() == PURGED_STORES;
        for id in due {
            tenants.garbage.extend(tenants.deleted.remove(&id));
            let store = tenants.stores.get_mut(&id);
            if store.is_some_and(|(store, _)| store.purge(max)) {
                has_more = true;
                break;
            }
            tenants.unpurged.remove(&id);
        }
        tenants.free(max.saturating_mul(FREED_PER_CHANGE));
        match (has_more, is_blocked, tenants.unpurged.is_empty()) {
            (true, ..) => Purged::Part,
            (false, true, _) => Purged::Blocked,
            (false, false, false) => Purged::BlockedInTenants,
            (false, false, true) if tenants.garbage.is_empty() => Purged::All,
            (false, false, true) => Purged::Garbage,
        }
    }
}
