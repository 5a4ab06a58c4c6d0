//! What requests use without the lock of the state: the latest revision, the watchers and the
//! logins.
//!
//! The event loop updates these before it releases the write lock. So a task that has seen a change
//! in the state also finds it here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_auth::Identities;
use quorate_store::{AlarmKind, Revision, Store};
use quorate_stream::{Hubs, Mark};
use tokio::sync::watch::Sender;

use crate::mutex::Mutex;

/// The store as of the last applied batch.
pub(crate) struct Published {
    revision: AtomicU64,
    is_incomplete: AtomicBool,
    /// Whether a NOSPACE alarm is raised.
    pub(crate) has_space_alarm: Sender<bool>,
    /// Boxed, so that its flag does not share a cache line with `revision`.
    pub(crate) identities: Box<Identities>,
    pub(crate) hubs: Arc<Hubs>,
    /// The state that `hubs` know.
    mark: Mutex<Mark>,
}

impl Published {
    pub(crate) fn new(store: &Store, identities: Identities) -> Self {
        let published = Self {
            revision: AtomicU64::new(0),
            is_incomplete: AtomicBool::new(false),
            has_space_alarm: Sender::new(false),
            identities: Box::new(identities),
            hubs: Arc::default(),
            mark: Mutex::new(Mark::of(store)),
        };
        published.follow(store);
        published
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision::new(self.revision.load(Ordering::Acquire))
    }

    /// See [`Store::is_incomplete`].
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(Ordering::Relaxed)
    }

    /// Copies from the store, and returns the mark of the previous call, for the hubs.
    pub(crate) fn follow(&self, store: &Store) -> Mark {
        self.identities.follow(store.auth());
        self.is_incomplete.store(store.is_incomplete(), Ordering::Relaxed);
        self.revision.store(store.revision().get(), Ordering::Release);
        let has_space_alarm = store.is_raised(AlarmKind::NoSpace);
        // This runs after every batch, and `send_replace` would wake all waiters each time.
        if *self.has_space_alarm.borrow() != has_space_alarm {
            self.has_space_alarm.send_replace(has_space_alarm);
        }
        std::mem::replace(&mut self.mark.lock(), Mark::of(store))
    }
}
