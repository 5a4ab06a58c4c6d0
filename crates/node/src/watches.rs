//! Tells the watchers of both APIs about applied changes.

use std::sync::Arc;

use quorate_member::Applied;
use quorate_store::{Revision, Store};

use crate::watch::{Hub, TreeHub};

/// All watchers of this member.
#[derive(Default)]
pub struct Watches {
    /// The hub of v3 watchers.
    pub hub: Arc<Hub>,
    /// The hub of v2 watchers.
    pub tree_hub: Arc<TreeHub>,
}

impl Watches {
    /// Called before the machine's lock is released. `rights` is the version of users and roles
    /// before these changes.
    pub(crate) fn publish(&self, store: &Store, applied: &Applied, rights: (bool, u64)) {
        let changes = || store.changes(applied.changes_from);
        if applied.notice.has_history_gap {
            // A watcher without a matching change may have missed one, so it must be cancelled.
            self.publish_all(applied.changes_from);
        }
        self.hub.publish(changes());
        self.tree_hub.publish(changes());
        if rights != store.auth().rights_version() {
            // Watches that lost their permission end now, not at their next event.
            self.publish_all(store.revision().next());
        }
    }

    /// Makes all watchers look for changes from this revision on.
    pub(crate) fn publish_all(&self, from: Revision) {
        self.hub.publish_all(from);
        self.tree_hub.publish_all(from);
    }
}
