//! What the API keeps for each store, and shares with no other: caches, lease ids and permits.
//!
//! Those of a tenant exist only while a connection or a call uses them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use quorate_node::StoreHandle;
use quorate_store::{Revision, StoreId};
use tokio::sync::{Semaphore, watch};

use super::event::EventCache;
use super::hash::HashCache;
use super::lease;
use crate::decoder::Decoder;

/// Maximum number of concurrent snapshots of all tenants: a quarter of the blocking threads.
const MAX_TENANT_SNAPSHOTS: usize = 128;

/// The caches and lease ids of one store.
pub(crate) struct Resources {
    pub(super) lease_ids: lease::Ids,
    pub(super) hashes: HashCache,
    pub(super) recent_events: EventCache,
    /// That of the store's own clients.
    pub(super) allowance: Arc<Allowance>,
    /// The last revision of the batch that the Mirror service proposed last.
    pub(crate) mirror_proposed: watch::Sender<Revision>,
}

/// The permits and limits of the operator, or of the clients of one tenant.
pub(crate) struct Allowance {
    /// A snapshot takes a permit of each: its caller's, and the one that tenants share.
    pub(super) snapshots: Vec<Arc<Semaphore>>,
    /// For calls that collect their response in several steps. Each can hold some 10 MB, and its
    /// client can pause it.
    pub(crate) collecting: Semaphore,
    /// The same for lists of leases.
    pub(super) lease_lists: Semaphore,
    pub(crate) decoder: Decoder,
    /// Held while the gateway decodes a message of over `max_inline_json_bytes` on another thread.
    pub(crate) decoding: Arc<tokio::sync::Mutex<()>>,
    pub(crate) max_inline_json_bytes: usize,
    /// Maximum number of fields and items in a JSON message.
    pub(crate) max_json_values: usize,
    /// Maximum length of the keys of a watch, which each write compares, in bytes.
    pub(super) max_watch_key_bytes: usize,
}

impl Allowance {
    fn of_operator() -> Self {
        Self {
            snapshots: vec![Arc::new(Semaphore::new(16))],
            collecting: Semaphore::new(16),
            lease_lists: Semaphore::new(Semaphore::MAX_PERMITS),
            decoder: Decoder::default(),
            decoding: Arc::default(),
            max_inline_json_bytes: usize::MAX,
            max_json_values: usize::MAX,
            max_watch_key_bytes: usize::MAX,
        }
    }

    fn of_tenant(operator: &Self, shared_snapshots: Arc<Semaphore>) -> Self {
        Self {
            snapshots: vec![Arc::new(Semaphore::new(2)), shared_snapshots],
            collecting: Semaphore::new(2),
            lease_lists: Semaphore::new(2),
            decoder: operator.decoder.for_tenant(),
            decoding: Arc::default(),
            max_inline_json_bytes: 32 << 10,
            max_json_values: 100_000,
            max_watch_key_bytes: 16 << 10,
        }
    }
}

impl Resources {
    pub(super) fn of_default_store(node: &StoreHandle) -> Arc<Self> {
        Self::new(node, EventCache::new(1 << 10, 4 << 20), Allowance::of_operator())
    }

    fn new(node: &StoreHandle, recent_events: EventCache, allowance: Allowance) -> Arc<Self> {
        Arc::new(Self {
            lease_ids: lease::Ids::new(node.member_id()),
            hashes: HashCache::default(),
            recent_events,
            allowance: Arc::new(allowance),
            mirror_proposed: watch::Sender::default(),
        })
    }
}

/// The resources of the tenants that are in use. A restore gives a store to another tenant, so the
/// key has both.
pub(super) struct Tenants {
    resources: Mutex<BTreeMap<(StoreId, u64), Weak<Resources>>>,
    snapshots: Arc<Semaphore>,
}

impl Default for Tenants {
    fn default() -> Self {
        Self {
            resources: Mutex::default(),
            snapshots: Arc::new(Semaphore::new(MAX_TENANT_SNAPSHOTS)),
        }
    }
}

impl Tenants {
    /// Returns the resources of `node`'s tenant.
    pub(super) fn get(&self, node: &StoreHandle, operator: &Allowance) -> Arc<Resources> {
        let key = (node.scope().store(), node.cluster_id());
        let mut tenants = self.resources.lock().unwrap_or_else(PoisonError::into_inner);
        // All connections of a tenant share these, so opening more does not yield more permits.
        if let Some(resources) = tenants.get(&key).and_then(Weak::upgrade) {
            return resources;
        }
        let allowance = Allowance::of_tenant(operator, self.snapshots.clone());
        // The cache is small, since there may be thousands of tenants.
        let resources = Resources::new(node, EventCache::new(64, 32 << 10), allowance);
        let is_new = tenants.insert(key, Arc::downgrade(&resources)).is_none();
        // Removes unused entries only now and then, because that visits all.
        if is_new && tenants.len().is_power_of_two() {
            tenants.retain(|_, resources| resources.strong_count() > 0);
        }
        resources
    }
}
