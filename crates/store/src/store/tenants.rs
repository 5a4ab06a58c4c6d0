//! The stores of the tenants, which the default store owns.
//!
//! No command and no purge visits all tenants: the default store keeps the sum of their digests,
//! and knows which of them have work left.

use alloc::vec::Vec;

use quorate_planted::planted;

use super::{Store, Tenants};
use crate::digest::parts;
use crate::job::Action;
use crate::tenant::{Change, MAX_TENANTS, Phase, Refusal, StoreId, Tenant};
use crate::{ClusterTime, UnixMs};

/// Stores that one call of [`Store::purge_unless`] purges at most.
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
        let store = Store {
            tenant: Some(tenant),
            ..Store::default()
        };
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

    /// A store, also a deleted one, for changes that are not part of the replicated state.
    pub(super) fn get_mut(&mut self, id: StoreId) -> Option<&mut Store> {
        let store = self.stores.get_mut(&id).map(|(store, _)| store);
        store.or_else(|| self.deleted.get_mut(&id))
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
            Change::Set {
                id,
                is_open,
                is_suspended,
                limits,
            } => {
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

/// The digest of a tenant's identity and settings.
fn settings(store: &Store) -> u64 {
    let mut row = Vec::with_capacity(192);
    store.tenant.iter().for_each(|it| it.encode(&mut row));
    xxhash_rust::xxh3::xxh3_64(&row)
}

impl Store {
    /// The tenant of this store, or the one for which a job fills it; `None` for the default store.
    pub fn tenant(&self) -> Option<&Tenant> {
        self.tenant.as_ref()
    }

    /// The store with this id, if it exists. Like the following methods, this is for the default
    /// store, which returns itself for [`StoreId::DEFAULT`].
    #[inline]
    pub fn get(&self, id: StoreId) -> Option<&Self> {
        match id {
            StoreId::DEFAULT => Some(self),
            _ => self.tenants.stores.get(&id).map(|(store, _)| store),
        }
    }

    /// The same for a walk, which may have begun before the store was deleted. A store is not
    /// purged during its walk, so it is still complete.
    pub fn get_walked(&self, id: StoreId) -> Option<&Self> {
        if planted!(WalksNeighbour)
            && let Some((_, next)) = self.stores(id).next()
        {
            return Some(next);
        }
        self.get(id).or_else(|| self.tenants.deleted.get(&id))
    }

    /// All stores that [`Self::get_walked`] finds.
    pub fn walked_stores(&self) -> impl Iterator<Item = (StoreId, &Self)> {
        let deleted = self.tenants.deleted.iter().map(|(id, store)| (*id, store));
        self.stores(StoreId::DEFAULT).chain(deleted)
    }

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

    /// The stores with the id `from` or a higher one, in that order.
    pub fn stores(&self, from: StoreId) -> impl Iterator<Item = (StoreId, &Self)> {
        let own = (from == StoreId::DEFAULT).then_some((from, self));
        let tenants = self.tenants.stores.range(from..);
        own.into_iter()
            .chain(tenants.map(|(id, (store, _))| (*id, store)))
    }

    /// Whether leases and v2 TTLs expire. They do not in a mirror, whose source reports what has
    /// expired, nor while a tenant is not served.
    pub fn is_time_running(&self) -> bool {
        self.mirror().is_none() && self.tenant().is_none_or(Tenant::is_served)
    }

    /// Gives all leases their full TTL again: clients cannot renew them while they are refused.
    fn restart_leases(&mut self) {
        let logged = self
            .lease_times()
            .filter(|it| it.ends.is_some() && !it.is_paused());
        for lease in Vec::from_iter(logged) {
            self.set_lease_end(lease.id, None);
        }
    }

    /// Whether this store has no compacted versions left. Those of its tenants do not count.
    pub fn is_purged(&self) -> bool {
        self.purged == self.oldest()
    }

    /// Removes up to `max` compacted changes, and versions that can no longer be read, from each of
    /// a few stores. Also frees a part of the deleted stores.
    ///
    /// Not part of the replicated state: reads return the same. Returns whether more is left.
    pub fn purge(&mut self, max: usize) -> bool {
        self.purge_unless(max, |_, _| false) != Purged::All
    }

    /// As [`Self::purge`], but skips the stores for which `is_read` returns true.
    pub fn purge_unless(
        &mut self,
        max: usize,
        mut is_read: impl FnMut(StoreId, &Self) -> bool,
    ) -> Purged {
        let is_blocked = !self.is_purged() && is_read(StoreId::DEFAULT, self);
        let mut has_more = !is_blocked && self.purge_own(max);
        let tenants = &mut self.tenants;
        let is_free = |id: &&StoreId| {
            let store = tenants.stores.get(id).map(|(store, _)| store);
            let store = store.or_else(|| tenants.deleted.get(id));
            store.is_none_or(|store| !is_read(**id, store))
        };
        let due = tenants.unpurged.iter().filter(is_free).take(PURGED_STORES);
        let due = Vec::from_iter(due.copied());
        has_more |= due.len() == PURGED_STORES;
        for id in due {
            tenants.garbage.extend(tenants.deleted.remove(&id));
            let store = tenants.stores.get_mut(&id);
            if store.is_some_and(|(store, _)| store.purge_own(max)) {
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

    /// Frees a part of a deleted store, which is invalid afterwards. Returns the number of its
    /// items; `None` if nothing large is left.
    fn free_piece(&mut self) -> Option<usize> {
        (self.history.pop_piece())
            .or_else(|| {
                self.leases
                    .pop_first()
                    .map(|(_, lease)| 1 + lease.keys.len())
            })
            .or_else(|| self.deadlines.pop_first().map(|_| 1))
            .or_else(|| self.paused_deadlines.pop_first().map(|_| 1))
            .or_else(|| self.keys.pop_block())
            .or_else(|| self.dirs.pop_block())
    }
}
