//! What all calls to a member share: caches, lease ids and permits.

use std::sync::Arc;

use quorate_store::Revision;
use tokio::sync::{Semaphore, watch};

use super::decoder::Decoder;
use super::event::EventCache;
use super::hash::HashCache;
use super::lease;

/// Maximum number of concurrent snapshots. Each occupies a blocking thread.
const MAX_SNAPSHOTS: usize = 16;
/// Woken waiters that run a txn at once. These txns take about 1 MiB in all.
const MAX_WOKEN_WAITERS: usize = 256;

pub(super) struct Resources {
    pub(super) lease_ids: lease::Ids,
    pub(super) hashes: HashCache,
    pub(super) recent_events: EventCache,
    /// The last revision of the batch that the Mirror service proposed last.
    pub(super) mirror_proposed: watch::Sender<Revision>,
    pub(super) snapshots: Arc<Semaphore>,
    /// Permits for the waiters of locks and elections that were woken.
    pub(super) woken_waiters: Arc<Semaphore>,
    pub(super) decoder: Decoder,
}

impl Resources {
    pub(super) fn new(member_id: u64) -> Self {
        Self {
            lease_ids: lease::Ids::new(member_id),
            hashes: HashCache::default(),
            recent_events: EventCache::default(),
            mirror_proposed: watch::Sender::default(),
            snapshots: Arc::new(Semaphore::new(MAX_SNAPSHOTS)),
            woken_waiters: Arc::new(Semaphore::new(MAX_WOKEN_WAITERS)),
            decoder: Decoder::default(),
        }
    }
}
