//! Decides which watchers must look at the store after it has changed.
//!
//! HUBS-1: unless the hubs are paused, a task that reads the store at revision R has been notified
//!     of all changes up to R. So every method that takes the store is called under its write lock.
//! HUBS-2: a change of users and roles wakes only the watchers whose user has lost its login, a
//!     role, or a permission to read. Only their streams check their permissions again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_planted::planted;
use quorate_store::auth::{Baseline, Restricted};
use quorate_store::{Revision, Store};

use crate::hub::Hub;
use crate::tree_hub::TreeHub;

/// All watchers of a member. Only the thread that applies entries publishes, pauses and resumes.
#[derive(Default)]
pub struct Hubs {
    /// The watchers of v3.
    pub keys: Arc<Hub>,
    /// The watchers of v2.
    pub tree: Arc<TreeHub>,
    /// While paused, the first revision that was not published; otherwise 0.
    unpublished: AtomicU64,
    pause_count: AtomicU64,
}

/// What [`Hubs`] must know of a store before it changes.
#[derive(Clone, Debug)]
pub struct Mark {
    next: Revision,
    auth: Baseline,
    /// The next revision has too many changes to visit under one lock.
    is_large: bool,
}

impl Mark {
    /// Marks the current state.
    pub fn of(store: &Store) -> Self {
        Self {
            next: store.revision().next(),
            auth: store.auth().baseline(),
            is_large: store.is_paused(),
        }
    }
}

impl Hubs {
    /// Publishes the changes since `before`. `has_gap`: a mirror has applied revisions without all
    /// of their events.
    pub fn publish(&self, store: &Store, before: Mark, mut has_gap: bool) {
        if self.is_paused() {
            return;
        }
        if planted!(IgnoresHistoryGap) {
            has_gap = false;
        }
        // A watcher keeps only its first notification, so these are in the order of revisions.
        if has_gap {
            // A watcher without a matching change may have missed one, so it must be cancelled.
            self.publish_all(before.next);
        }
        // Waking every watcher is faster then. Each finds its own changes by a search.
        let changes = || store.changes(before.next);
        let has_more_than = |watchers: usize| changes().nth(watchers).is_some();
        if before.is_large && has_more_than(self.keys.watchers()) {
            self.keys.publish_all(before.next);
        } else {
            self.keys.publish(changes());
        }
        if before.is_large && has_more_than(self.tree.watchers()) {
            self.tree.publish_all(before.next);
        } else {
            self.tree.publish(changes());
        }
        if planted!(IgnoresRightsChange) {
            return;
        }
        self.publish_restrictions(store, &before.auth);
    }

    /// Watches that lost their permission end now, not at their next event (HUBS-2).
    fn publish_restrictions(&self, store: &Store, before: &Baseline) {
        let next = store.revision().next();
        match store.auth().restricted_since(before) {
            None => {}
            Some(Restricted::All) => self.restrict_all(next),
            Some(Restricted::Some { users, includes_guests }) => {
                self.keys.publish_restriction(&users);
                self.tree.publish_restriction(&users, includes_guests, next);
            }
        }
    }

    /// Publishes that another member's state has replaced the one at `before`. Any key may have
    /// changed, and the new history may not reach back that far.
    pub fn publish_replacement(&self, before: Mark) {
        if planted!(IgnoresReplacedState) {
            return;
        }
        if !self.is_paused() {
            self.restrict_all(before.next);
        }
    }

    /// Stops publishing, because the state at `revision` is quarantined. Streams only yield until
    /// [`Self::resume`], so their owner should make them wait.
    pub fn pause(&self, revision: Revision) {
        // A second pause keeps the first revision: nothing was published in between.
        if !self.is_paused() {
            self.pause_count.fetch_add(1, Ordering::Release);
            self.unpublished.store(revision.next().get(), Ordering::Release);
        }
    }

    /// How often they were paused. After a pause, a revision may have other changes than before.
    pub fn pause_count(&self) -> u64 {
        self.pause_count.load(Ordering::Acquire)
    }

    /// Makes all watchers read what has happened since [`Self::pause`].
    pub fn resume(&self) {
        let unpublished = self.unpublished.load(Ordering::Acquire);
        if unpublished > 0 {
            // HUBS-1: streams may continue only after they were notified.
            self.restrict_all(Revision::new(unpublished));
            self.unpublished.store(0, Ordering::Release);
        }
    }

    /// Whether a stream that has locked the store can rely on HUBS-1.
    pub(crate) fn has_published_all(&self) -> bool {
        if planted!(ReadsUnpublishedState) {
            return true;
        }
        !self.is_paused()
    }

    fn is_paused(&self) -> bool {
        self.unpublished.load(Ordering::Acquire) > 0
    }

    /// Wakes all watchers after any client may have lost its permissions.
    fn restrict_all(&self, from: Revision) {
        self.keys.restrict_all();
        self.publish_all(from);
    }

    fn publish_all(&self, from: Revision) {
        self.keys.publish_all(from);
        self.tree.publish_all(from);
    }
}
