//! What this member keeps for each store beside the state: its watchers, logins, long reads and
//! limits, and what requests read without the lock.
//!
//! SCOPE-1: scopes follow the state before its write lock is released. So a task that has seen a
//!     tenant in the state finds its scope, and one that has seen it deleted finds that closed.

mod long_reads;
mod meter;
mod refusals;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_accounts::Usage;
use quorate_auth::Identities;
use quorate_scheduler::Ledger;
use quorate_store::tenant::{Limit, Tenant};
use quorate_store::{AlarmKind, ReplicatedState, Revision, Store, StoreId};
use quorate_stream::{Hubs, Mark};
use tokio::sync::Semaphore;
use tokio::sync::watch::Sender;

use crate::error::Unavailable;
use crate::mutex::Mutex;
use long_reads::LongReads;
pub use meter::Meter;

/// What the clients of a store use on this member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Open watches.
    pub watches: u64,
    /// Since this member has started, or the tenant was restored.
    pub usage: Usage,
}

/// One store, as requests see it.
pub struct Scope {
    store: StoreId,
    owner: Owner,
    /// `None` for the default store, and once the store is deleted.
    tenant: Mutex<Option<Arc<Tenant>>>,
    /// How often the tenant's connections were closed; `u64::MAX` once the store is deleted.
    closings: Sender<u64>,
    is_active: AtomicBool,
    revision: AtomicU64,
    is_incomplete: AtomicBool,
    pub(crate) no_space: Sender<NoSpace>,
    pub(crate) identities: Arc<Identities>,
    pub(crate) hubs: Arc<Hubs>,
    /// The state that `hubs` know.
    published: Mutex<Mark>,
    pub(crate) long_reads: LongReads,
    /// One permit: the clients of a tenant scan on one blocking thread at a time.
    pub(crate) scans: Arc<Semaphore>,
    /// Its accounts.
    pub meter: Meter,
}

/// The tenant or job that a store belongs to; zeros for the default store. When a job hands the
/// store to its tenant or to another job, it gets a new scope, which ends the calls of the worker.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
struct Owner {
    id: u64,
    instance: u64,
    is_listed: bool,
}

impl Owner {
    #[inline]
    fn of(store: &Store) -> Self {
        store.tenant().map_or_else(Self::default, |tenant| Self {
            id: tenant.id,
            instance: tenant.instance,
            is_listed: tenant.is_listed(),
        })
    }
}

/// Whether a store has a NOSPACE alarm.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub(crate) struct NoSpace {
    pub(crate) in_store: bool,
    /// For the default store: one that also stops the tenants.
    pub(crate) in_cluster: bool,
}

impl Scope {
    fn new(id: StoreId, store: &Store, identities: Identities, ledger: &Arc<Ledger>) -> Arc<Self> {
        let scope = Self {
            store: id,
            owner: Owner::of(store),
            tenant: Mutex::default(),
            closings: Sender::new(0),
            is_active: AtomicBool::new(true),
            revision: AtomicU64::new(0),
            is_incomplete: AtomicBool::new(false),
            no_space: Sender::new(NoSpace::default()),
            identities: Arc::new(identities),
            hubs: Arc::default(),
            published: Mutex::new(Mark::of(store)),
            long_reads: LongReads::default(),
            scans: Arc::new(Semaphore::new(1)),
            meter: Meter::new(ledger),
        };
        scope.follow(store);
        scope.follow_tenant(store);
        Arc::new(scope)
    }

    /// The id of the store.
    pub fn store(&self) -> StoreId {
        self.store
    }

    /// The id of the tenant; `None` for the default store.
    pub fn tenant_id(&self) -> Option<u64> {
        Some(self.owner.id).filter(|id| *id != 0)
    }

    /// See [`crate::StoreHandle::log_index`].
    pub(crate) fn log_index(&self, index: u64, revision: Revision) -> u64 {
        self.tenant_id().map_or(index, |_| revision.get())
    }

    /// The tenant's current settings; `None` for the default store, and for a deleted one.
    pub fn tenant(&self) -> Option<Arc<Tenant>> {
        self.tenant.lock().clone()
    }

    /// Whether the store exists, and serves its clients.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Whether the store no longer exists, or a job has handed it over.
    pub fn is_deleted(&self) -> bool {
        *self.closings.borrow() == u64::MAX
    }

    /// Checks that a client may add a watch. Threads that do so at once may each add one.
    ///
    /// # Errors
    /// [`Unavailable::Exceeded`], only for a tenant.
    pub fn admit_watch(&self) -> Result<(), Unavailable> {
        let max_watches = self.meter.max(Limit::Watches);
        if max_watches < u64::MAX && self.watches() >= max_watches {
            return Err(self.meter.refuse(self.meter.exceeded(Limit::Watches)));
        }
        Ok(())
    }

    fn watches(&self) -> u64 {
        (self.hubs.keys.watchers() + self.hubs.tree.watchers()) as u64
    }

    pub(crate) fn load(&self) -> Load {
        Load { watches: self.watches(), usage: self.meter.usage() }
    }

    /// Waits until the store is deleted or, unless `only_deleted`, ceases to be active.
    pub(crate) fn closed(&self, only_deleted: bool) -> impl Future<Output = ()> + Send + use<> {
        let mut closings = self.closings.subscribe();
        // Compare counts, so that a quick suspend and resume still ends the request.
        let (before, was_active) = (*closings.borrow(), self.is_active());
        let is_closed = move |count: &u64| {
            *count == u64::MAX || !only_deleted && (*count != before || !was_active)
        };
        async move {
            // The sender is dropped only after the store was deleted.
            let _ = closings.wait_for(is_closed).await;
        }
    }

    /// This scope's store, unless it is deleted.
    #[inline]
    pub(crate) fn find<'a>(&self, state: &'a ReplicatedState) -> Option<&'a Store> {
        state.get(self.store).filter(|store| Owner::of(store) == self.owner)
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision::new(self.revision.load(Ordering::Acquire))
    }

    /// See [`Store::is_incomplete`].
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(Ordering::Relaxed)
    }

    /// Copies what requests read without the lock, and returns the state before (SCOPE-1).
    pub(crate) fn follow(&self, store: &Store) -> Mark {
        self.follow_logins(store);
        self.is_incomplete.store(store.is_incomplete(), Ordering::Relaxed);
        self.revision.store(store.revision().get(), Ordering::Release);
        let no_space = NoSpace {
            in_store: store.is_raised(AlarmKind::NoSpace),
            in_cluster: store.is_raised_except_quota(AlarmKind::NoSpace),
        };
        // This runs after every batch, and `send_replace` would wake all waiters each time.
        if *self.no_space.borrow() != no_space {
            self.no_space.send_replace(no_space);
        }
        std::mem::replace(&mut self.published.lock(), Mark::of(store))
    }

    /// Closes the connections of a tenant once its host name no longer gives access.
    fn follow_logins(&self, store: &Store) {
        let was_served = self.identities.serves_untrusted();
        self.identities.follow(store.auth());
        let Some(tenant) = store.tenant() else {
            return;
        };
        self.identities.set_open(tenant.is_open);
        if was_served && !self.identities.serves_untrusted() {
            self.closings.send_modify(|count| *count += 1);
        }
    }

    fn follow_tenant(&self, store: &Store) {
        self.follow_logins(store);
        let mut tenant = self.tenant.lock();
        if tenant.as_deref() == store.tenant() {
            return;
        }
        *tenant = store.tenant().cloned().map(Arc::new);
        self.meter.set_limits(*store.limits());
        let is_active = tenant.as_ref().is_none_or(|tenant| tenant.is_served());
        // Only a change from active to inactive ends open requests.
        if self.is_active.swap(is_active, Ordering::AcqRel) && !is_active {
            self.closings.send_modify(|count| *count += 1);
        }
    }

    fn delete(&self) {
        *self.tenant.lock() = None;
        self.is_active.store(false, Ordering::Release);
        self.closings.send_replace(u64::MAX);
        self.hubs.tree.close();
    }
}

/// The scopes of all stores.
pub(crate) struct Scopes {
    pub(crate) default: Arc<Scope>,
    pub(crate) ledger: Arc<Ledger>,
    tenants: Mutex<BTreeMap<StoreId, Arc<Scope>>>,
}

impl Scopes {
    /// `identities` are those of the default store.
    pub(crate) fn new(
        state: &ReplicatedState,
        identities: Identities,
        ledger: Arc<Ledger>,
    ) -> Self {
        let scopes = Self {
            default: Scope::new(StoreId::DEFAULT, state.default_store(), identities, &ledger),
            ledger,
            tenants: Mutex::default(),
        };
        scopes.follow_tenants(state);
        scopes
    }

    pub(crate) fn get(&self, id: StoreId) -> Option<Arc<Scope>> {
        match id {
            StoreId::DEFAULT => Some(self.default.clone()),
            _ => self.tenants.lock().get(&id).cloned(),
        }
    }

    /// All scopes, the default one first.
    pub(crate) fn all(&self) -> Vec<Arc<Scope>> {
        let tenants = self.tenants.lock();
        [&self.default].into_iter().chain(tenants.values()).cloned().collect()
    }

    /// Creates, updates and deletes the scopes of tenants (SCOPE-1).
    pub(crate) fn follow_tenants(&self, state: &ReplicatedState) {
        self.default.follow_logins(state.default_store());
        // Once tenants exist, their clients share the client port, so the default store is no
        // longer open.
        (self.default.identities).set_open(state.tenant_count() == 0);
        let mut scopes = self.tenants.lock();
        // Delete first: a store with a new owner keeps its ID, but needs a new scope.
        scopes.retain(|_, scope| {
            let store = scope.find(state);
            store.map_or_else(|| scope.delete(), |store| scope.follow_tenant(store));
            store.is_some()
        });
        for (id, store) in state.stores(StoreId::DEFAULT) {
            if let Some(tenant) = store.tenant() {
                let identities = || self.default.identities.for_tenant(tenant.id, tenant.instance);
                scopes
                    .entry(id)
                    .or_insert_with(|| Scope::new(id, store, identities(), &self.ledger));
            }
        }
    }
}
