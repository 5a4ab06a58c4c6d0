//! The stores of the tenants, which the default store owns.
//!
//! No command and no purge visits all tenants: the default store keeps the sum of their digests,
//! and knows which of them have work left.

use alloc::vec::Vec;

use quorate_planted::planted;

use super::{Store, Tenants};
use crate::Revision;
use crate::digest::parts;
use crate::tenant::{Change, MAX_TENANTS, Refusal, Status, StoreId, Tenant};

/// Revisions that a replaced store skips. A client that resumes a watch asks for the revision after
/// the last one that it has seen, and must find it compacted.
const REPLACED_REVISIONS: u64 = 1_000;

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
        self.digest.wrapping_add(self.last.0)
    }

    /// Adds a store whose tenant is set.
    pub(crate) fn insert(&mut self, id: StoreId, store: Store) -> Result<(), Refusal> {
        let tenant = store.tenant.as_ref().expect("the caller has set it");
        tenant.check()?;
        if self.by_name.contains_key(&tenant.name) {
            return Err(Refusal::NameExists(tenant.name.clone()));
        } else if self.by_id.contains_key(&tenant.id) {
            return Err(Refusal::IdExists(tenant.id));
        }
        self.by_name.insert(tenant.name.clone(), id);
        self.by_id.insert(tenant.id, id);
        let previous = self.stores.insert(id, (store, 0));
        assert!(previous.is_none(), "TENANT-2");
        self.update(id, |_| ());
        Ok(())
    }

    fn remove(&mut self, id: StoreId) -> (Store, Tenant) {
        let (store, digest) = self.stores.remove(&id).expect("it was found");
        let tenant = store.tenant.clone().expect("it is a tenant's store");
        self.digest = self.digest.wrapping_sub(digest);
        self.by_name.remove(&tenant.name);
        self.by_id.remove(&tenant.id);
        (store, tenant)
    }

    fn delete(&mut self, id: StoreId) -> Tenant {
        let (store, tenant) = self.remove(id);
        self.deleted.insert(id, store);
        self.unpurged.insert(id);
        tenant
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

    /// The store of a tenant that has not moved (TENANT-3).
    fn find_unmoved(&self, id: u64) -> Result<(StoreId, &Store), Refusal> {
        let store_id = *self.by_id.get(&id).ok_or(Refusal::NotFound(id))?;
        let store = &self.stores[&store_id].0;
        match store
            .tenant
            .as_ref()
            .filter(|it| it.status == Status::Moved)
        {
            Some(tenant) => Err(Refusal::Moved(tenant.name.clone())),
            None => Ok((store_id, store)),
        }
    }

    pub(crate) fn change(&mut self, change: Change) -> Result<(), Refusal> {
        match change {
            Change::Create(tenant) => self.create(tenant)?,
            Change::Set {
                id,
                is_open,
                status,
                limits,
            } => {
                let (store_id, store) = self.find_unmoved(id)?;
                // The mirror of a move has the tenant itself as its source (MOVE-1).
                if status == Some(Status::Active)
                    && store.mirror().is_some_and(|it| it.source == id)
                {
                    return Err(Refusal::UnfinishedMove);
                }
                self.update(store_id, |store| {
                    let tenant = store.tenant.as_mut().expect("it is a tenant's store");
                    tenant.is_open = is_open.unwrap_or(tenant.is_open);
                    tenant.limits.set(limits);
                    let status = status.unwrap_or(tenant.status);
                    if core::mem::replace(&mut tenant.status, status) != status {
                        store.restart_leases();
                    }
                });
            }
            Change::Move { id, instance } => {
                let (store_id, store) = self.find_unmoved(id)?;
                // A return to etcd changes no revision, so the move could not notice it (MOVE-3).
                if store.mirror().is_some() {
                    return Err(Refusal::IsMirror);
                }
                self.update(store_id, |store| {
                    let tenant = store.tenant.as_mut().expect("it is a tenant's store");
                    (tenant.status, tenant.instance) = (Status::Moved, instance);
                    store.restart_leases();
                });
            }
            Change::Delete { id } => {
                self.delete(*self.by_id.get(&id).ok_or(Refusal::NotFound(id))?);
            }
            Change::Replace { id, source } => self.replace(id, source)?,
        }
        Ok(())
    }

    fn create(&mut self, tenant: Tenant) -> Result<(), Refusal> {
        if self.stores.len() >= MAX_TENANTS {
            return Err(Refusal::TooMany);
        }
        let (id, tenant) = (StoreId(self.last.0 + 1), Some(tenant));
        self.insert(
            id,
            Store {
                tenant,
                ..Store::default()
            },
        )?;
        self.last = id;
        Ok(())
    }

    fn replace(&mut self, id: u64, source: u64) -> Result<(), Refusal> {
        let (old_id, old) = self.find_unmoved(id)?;
        let (new_id, new) = self.find_unmoved(source)?;
        let revision = old.revision.max(new.revision).get() + REPLACED_REVISIONS;
        // The time of the new store neither starts nor stops, so its leases continue.
        let is_running = old.is_time_running() && new.is_time_running();
        if id == source || !is_running || revision > Revision::MAX_LOADED.get() {
            return Err(Refusal::UnusableSource);
        }
        let (mut tenant, (mut store, copy)) = (self.delete(old_id), self.remove(new_id));
        tenant.instance = copy.instance;
        (store.tenant, store.revision) = (Some(tenant), Revision::new(revision));
        store.compacted = store.revision.to_wire();
        self.insert(new_id, store)
    }
}

/// The digest of a tenant's identity and settings.
fn settings(store: &Store) -> u64 {
    let mut row = Vec::with_capacity(192);
    store.tenant.iter().for_each(|it| it.encode(&mut row));
    xxhash_rust::xxh3::xxh3_64(&row)
}

impl Store {
    /// The tenant of this store; `None` for the default store.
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

    /// The number of tenants.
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
    /// expired, nor while a tenant is not active.
    pub fn is_time_running(&self) -> bool {
        let is_active = |tenant: &Tenant| tenant.status == Status::Active;
        self.mirror().is_none() && self.tenant().is_none_or(is_active)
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
