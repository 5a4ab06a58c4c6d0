//! Attaches live keys to their leases, and queues their v2 deadlines.

use alloc::collections::BTreeSet;

use super::Store;
use crate::memory::lease_key_bytes;
use crate::{ClusterTime, ExpiresBy, Expiry, Key, KeyKind};

impl Store {
    /// `key` must share the allocation of the stored key, which is the only one that is counted.
    pub(crate) fn add_expiry(&mut self, key: Key, expiry: &Expiry) {
        match expiry.ends() {
            None => {}
            Some(ExpiresBy::Lease(id)) => {
                // Each lease lists the keys that are attached to it (STORE-4).
                let lease = self.leases.get_mut(id).expect("a put's lease was checked");
                self.lease_keys_memory += lease_key_bytes(lease.keys.len());
                let is_new = lease.keys.insert(key);
                assert!(is_new, "a key is detached before it is attached again");
            }
            Some(ExpiresBy::Deadline(deadline)) => {
                let due = (deadline.at, key, KeyKind::Key);
                assert!(self.deadlines.insert(due), "a key has one deadline");
            }
        }
    }

    #[inline]
    pub(super) fn remove_expiry(&mut self, key: &Key, expiry: &Expiry) {
        match expiry.ends() {
            None => {}
            Some(ExpiresBy::Lease(id)) => self.detach(key, *id),
            Some(ExpiresBy::Deadline(deadline)) => {
                self.unqueue(&(deadline.at, key.clone(), KeyKind::Key))
            }
        }
    }

    fn detach(&mut self, key: &Key, id: i64) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        // A lease is removed only after its last key, so it still lists this one (STORE-4).
        assert!(lease.keys.remove(key), "a lease names back each of its keys");
        self.lease_keys_memory -= lease_key_bytes(lease.keys.len());
        if lease.keys.is_empty() {
            // An emptied set keeps its node.
            lease.keys = BTreeSet::new();
        }
    }

    pub(super) fn unqueue(&mut self, due: &(ClusterTime, Key, KeyKind)) {
        // A copied node's deadline may be paused. Overwriting the node ends the pause (MIRROR-3).
        let was_queued = self.deadlines.remove(due) || self.paused_deadlines.remove(due);
        assert!(was_queued, "every live deadline is queued");
    }
}
