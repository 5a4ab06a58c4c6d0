//! Publishes applied changes to watch hubs and counters.

use std::sync::atomic::Ordering;

use quorate_member::{Applied, Engine};
use quorate_store::{Action, Change, KeyKind, Revision, Store, V2Event, tree};

use super::Shared;

impl Shared {
    /// Called before the machine's lock is released. `rights` is the version of users and roles before these
    /// changes.
    pub(super) fn publish(&self, store: &Store, applied: &Applied, rights: (bool, u64)) {
        let changes = || store.changes(applied.changes_from);
        self.follow(store);
        // Hubs learn of no changes during a quarantine.
        if !self.gate.is_shut() {
            if applied.notice.has_history_gap {
                // A watcher without a matching change may have missed one, so it must be cancelled.
                self.publish_all(applied.changes_from);
            }
            self.watch_hub.publish(changes());
            self.tree_hub.publish(changes());
            if rights != store.auth().rights_version() {
                // Watches that lost their permission end now, not at their next event.
                self.publish_all(store.revision().next());
            }
        }
        if applied.notice.expire_commands > 0 {
            let ended = changes().filter(|change| self.is_end_of_ttl(store, change));
            self.metrics.tree.expired(ended.count() as u64);
        }
    }

    /// Copies what is needed for each request, so that it needs no lock.
    pub(super) fn follow(&self, store: &Store) {
        self.identities.follow(store.auth());
        let is_incomplete = store.is_incomplete();
        self.is_incomplete.store(is_incomplete, Ordering::Relaxed);
        self.space.follow(store);
    }

    /// Updates [`crate::Node::purged`].
    pub(super) fn publish_purge(&self, engine: &Engine) {
        if *self.is_purged.borrow() != engine.is_purged() {
            self.is_purged.send_replace(engine.is_purged());
        }
    }

    /// Makes all watchers look for changes from this revision on.
    pub(super) fn publish_all(&self, from: Revision) {
        self.watch_hub.publish_all(from);
        self.tree_hub.publish_all(from);
    }

    /// Whether a change is the expiry of a v2 node's TTL. Keys that expire with their lease have no TTL.
    fn is_end_of_ttl(&self, store: &Store, change: &Change) -> bool {
        let Change {
            kind,
            key,
            revision,
            ..
        } = change;
        match kind {
            KeyKind::File => {
                let file = store.file_written_at(key, *revision);
                let expired =
                    file.is_some_and(|file| file.v2_event == V2Event::shown(Action::Expire));
                let before = || store.file_at(key, revision.previous());
                expired && before().is_some_and(|file| file.expiry.deadline().is_some())
            }
            KeyKind::Dir => {
                let values = self.segments.reader();
                let event = tree::Event::of(store, change, &values);
                let event = event.ok().flatten();
                event.is_some_and(|event| {
                    let had_ttl = event.previous.and_then(|node| node.deadline).is_some();
                    event.action == Action::Expire && had_ttl
                })
            }
        }
    }
}
