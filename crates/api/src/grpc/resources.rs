//! What the API keeps for each store, and shares with no other: caches, lease ids and permits.
//!
//! Those of a tenant exist only while a connection or a call uses them.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use quorate_node::StoreHandle;
use quorate_store::{Revision, StoreId};
use tokio::sync::{Semaphore, watch};

use super::event::EventCache;
use super::hash::HashCache;
use super::lease;
use crate::decoder::Decoder;
use crate::tenant::{Share, is_tenant};

/// Maximum number of concurrent snapshots: each uses a thread, and 32 bytes for each version of a
/// key.
const MAX_SNAPSHOTS: usize = 16;
/// How many of them one tenant may have.
const MAX_TENANT_SNAPSHOTS: usize = 2;
/// Maximum number of calls that collect their response in several steps, in the default store and
/// in a tenant. Each can hold some 10 MB. Stores share no permits: a client can pause such a call.
const MAX_COLLECTING: usize = 16;
const MAX_TENANT_COLLECTING: usize = 2;

/// The caches, lease ids and permits of one store.
pub(crate) struct Resources {
    pub(super) lease_ids: lease::Ids,
    pub(super) hashes: HashCache,
    pub(super) recent_events: EventCache,
    /// Bytes of events that the clients of a tenant have not read.
    pub(super) unread_events: Arc<AtomicUsize>,
    pub(super) snapshots: Share,
    pub(crate) collecting: Semaphore,
    pub(crate) decoder: Decoder,
    /// Held while the gateway decodes a long message of a tenant.
    pub(crate) decoding: Arc<tokio::sync::Mutex<()>>,
    /// The last revision of the batch that the Mirror service proposed last.
    pub(crate) mirror_proposed: watch::Sender<Revision>,
}

impl Resources {
    pub(super) fn new(node: &StoreHandle) -> Self {
        Self {
            lease_ids: lease::Ids::new(node.member_id()),
            hashes: HashCache::default(),
            recent_events: EventCache::new(is_tenant(node)),
            unread_events: Arc::default(),
            snapshots: Share::new(MAX_SNAPSHOTS),
            collecting: Semaphore::new(MAX_COLLECTING),
            decoder: Decoder::default(),
            decoding: Arc::default(),
            mirror_proposed: watch::Sender::default(),
        }
    }
}

/// The resources of the tenants that are in use. A restore gives a store to another tenant, so the
/// key has both.
#[derive(Default)]
pub(super) struct Tenants(Mutex<BTreeMap<(StoreId, u64), Weak<Resources>>>);

impl Tenants {
    /// Returns the resources of `node`'s tenant. New ones share the permits of `default`.
    pub(super) fn get(&self, node: &StoreHandle, default: &Resources) -> Arc<Resources> {
        let key = (node.scope().store(), node.cluster_id());
        let mut tenants = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(resources) = tenants.get(&key).and_then(Weak::upgrade) {
            return resources;
        }
        let resources = Arc::new(Resources {
            snapshots: default.snapshots.for_tenant(MAX_TENANT_SNAPSHOTS),
            collecting: Semaphore::new(MAX_TENANT_COLLECTING),
            decoder: default.decoder.for_tenant(),
            ..Resources::new(node)
        });
        let is_new = tenants.insert(key, Arc::downgrade(&resources)).is_none();
        // Removes unused entries only now and then, because that visits all.
        if is_new && tenants.len().is_power_of_two() {
            tenants.retain(|_, resources| resources.strong_count() > 0);
        }
        resources
    }
}
