//! Finds the watchers of a user, so that a change of permissions wakes no others.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_store::Requester;

/// Watchers or streams by the name of their user, and then by their address.
#[derive(Debug)]
pub(crate) struct UserIndex<T>(BTreeMap<(Arc<str>, usize), T>);

impl<T> Default for UserIndex<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> UserIndex<Arc<T>> {
    pub(crate) fn insert(&mut self, user: &Arc<str>, watcher: &Arc<T>) {
        self.0.insert((user.clone(), Arc::as_ptr(watcher).addr()), watcher.clone());
    }

    pub(crate) fn remove(&mut self, user: &Arc<str>, watcher: &Arc<T>) {
        self.0.remove(&(user.clone(), Arc::as_ptr(watcher).addr()));
    }

    pub(crate) fn of(&self, user: &Arc<str>) -> impl Iterator<Item = &Arc<T>> {
        let watchers = self.0.range((user.clone(), 0)..=(user.clone(), usize::MAX));
        watchers.map(|(_, watcher)| watcher)
    }
}

/// The name under which the watchers of `requester` are indexed, if it is a user.
pub(crate) fn user_name(requester: &Requester) -> Option<&Arc<str>> {
    match requester {
        Requester::User { name, .. } => Some(name),
        Requester::Anonymous | Requester::Member | Requester::Guest => None,
    }
}
