//! Publishes applied changes to watch hubs and counters.

use std::task::Waker;

use quorate_member::{Notice, Quarantine};
use quorate_store::{Action, Change, KeyKind, Store, V2Event, Values, tree};

use super::EventLoop;
use crate::quarantine::describe;

const QUARANTINED: &str = "this member's state is corrupt or incomplete; it will not serve \
     clients or become leader until it is rebuilt from another member. If this happens again, \
     check the machine's memory and disk";

impl EventLoop {
    /// Called before the state machine's lock is released.
    pub(super) fn publish(&self, store: &Store, values: &dyn Values, notice: &Notice) {
        let published = &self.base.published;
        // Read this before `follow` advances the revision.
        let changes_from = published.revision().next();
        published.hubs.publish(store, published.follow(store), notice.has_history_gap);
        // Update this immediately: until then, any client can reserve the whole pool.
        self.base.process.metrics().network.memory.set_requires_login(store.auth().is_enabled());
        if notice.expire_commands > 0 {
            let changes = store.changes(changes_from);
            let ended = changes.filter(|change| self.is_end_of_ttl(store, values, *change));
            self.base.process.metrics().tree.expired(ended.count() as u64);
        }
    }

    /// The same for a state that has replaced this member's.
    pub(super) fn publish_replacement(&self, store: &Store) {
        let published = &self.base.published;
        published.hubs.publish_replacement(published.follow(store));
    }

    /// Begins or ends a quarantine.
    pub(super) fn set_quarantine(&self, reason: Option<Quarantine>) {
        // The gate is shut whenever the hubs are paused, so streams wait instead of spinning.
        let Some(reason) = reason else {
            self.base.published.hubs.resume();
            if let Some(waiting) = self.base.state.gate.open() {
                waiting.into_iter().for_each(Waker::wake);
                self.base.process.metrics().states_rebuilt.increment();
                tracing::info!("this member's state was rebuilt; serving clients again");
            }
            return;
        };
        if self.base.state.gate.shut(reason) {
            self.base.published.hubs.pause(self.base.published.revision());
            // Waiting requests would be answered from a wrong state.
            self.base.inbox.lock().waiters.give_up();
            tracing::error!(reason = describe(reason), "{QUARANTINED}");
        }
    }

    /// Whether a change is the expiry of a v2 node's TTL. Keys that expire with their lease have no
    /// TTL.
    fn is_end_of_ttl(&self, store: &Store, values: &dyn Values, change: Change<'_>) -> bool {
        let key = change.key;
        let revision = change.revision;
        match change.kind {
            KeyKind::Key => {
                let version = store.version_written_at(key, revision);
                let expired = version
                    .is_some_and(|version| version.v2_event() == V2Event::visible(Action::Expire));
                let before = || store.version_at(key, revision.previous());
                expired && before().is_some_and(|version| version.expiry().deadline().is_some())
            }
            KeyKind::Dir => {
                let event = tree::Event::of(store, change, values);
                let event = event.ok().flatten();
                event.is_some_and(|event| {
                    let had_ttl = event.previous.and_then(|node| node.deadline).is_some();
                    event.action == Action::Expire && had_ttl
                })
            }
        }
    }
}
