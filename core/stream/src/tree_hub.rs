//! Finds the v2 watchers that a change concerns, and wakes them.
//!
//! TREEHUB-1: a registered watcher is woken by every change that it may have to report.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use quorate_store::tree::{self, Path};
use quorate_store::{Change, KeyKind, Revision};

use crate::hub::{MAX_VISITS_PER_WATCHER, OpenWatch, Target};
use crate::progress::Progress;
use crate::user_index::UserIndex;

/// All v2 watchers of this member.
#[derive(Debug, Default)]
pub struct TreeHub {
    watchers: Mutex<Watchers>,
    closed: AtomicBool,
}

#[derive(Debug, Default)]
struct Watchers {
    /// By path, then by number. The root's path is empty.
    paths: BTreeMap<Vec<u8>, BTreeMap<u64, Arc<Watcher>>>,
    users: UserIndex<Arc<Watcher>>,
    /// Number of watchers registered since the start. Each new one gets the next number.
    registered: u64,
    open: usize,
}

#[derive(Debug, Default)]
struct Watcher {
    recursive: bool,
    /// See [`OpenWatch::client`].
    client: u64,
    /// `None` without a login.
    user: Option<Arc<str>>,
    progress: Progress,
    waker: Mutex<Option<Waker>>,
}

/// A registered watcher, until this is dropped.
pub(crate) struct TreeRegistration {
    hub: Arc<TreeHub>,
    path: Vec<u8>,
    number: u64,
    watcher: Arc<Watcher>,
}

impl TreeHub {
    /// Registers a watcher of `path`, and of everything below it if it is `recursive`.
    pub(crate) fn register(
        self: &Arc<Self>,
        path: &Path,
        recursive: bool,
        client: u64,
        user: Option<Arc<str>>,
    ) -> TreeRegistration {
        let watcher = Arc::new(Watcher { recursive, client, user, ..Watcher::default() });
        let path = path.as_bytes().to_vec();
        let mut watchers = self.lock();
        watchers.registered += 1;
        watchers.open += 1;
        if let Some(user) = &watcher.user {
            watchers.users.insert(user, &watcher);
        }
        let number = watchers.registered;
        let at_path = watchers.paths.entry(path.clone()).or_default();
        at_path.insert(number, Arc::clone(&watcher));
        TreeRegistration { hub: Arc::clone(self), path, number, watcher }
    }

    /// Wakes the watchers of the changed paths, the recursive ones above them, and, since a
    /// directory may have been removed, those below it. Costs a look-up for each part of a path.
    pub(crate) fn publish<'a>(&self, changes: impl Iterator<Item = Change<'a>>) {
        let watchers = self.lock();
        if watchers.open == 0 {
            return;
        }
        let mut visits = 0;
        for change in changes {
            if visits > MAX_VISITS_PER_WATCHER * watchers.open {
                return watchers.all().for_each(|watcher| watcher.wake_for(change.revision));
            }
            let key = &change.key[..];
            // A key that v3 has written is visible in v2 only if it is a valid path.
            if change.kind == KeyKind::Key && !tree::is_path(key) {
                continue;
            }
            visits += watchers.wake_at(key, change.revision, false);
            // The root's path is empty, and is not among the ancestors.
            for above in std::iter::once(&b""[..]).chain(tree::ancestors(key)) {
                visits += watchers.wake_at(above, change.revision, true);
            }
            // This wakes too many if the directory was only updated: each watch decides by reading.
            if change.kind == KeyKind::Dir {
                // `0` is the byte after `/`, so these bounds enclose exactly the paths below it.
                let start = [key, b"/"].concat();
                let end = [key, b"0"].concat();
                let below = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
                for (_, at_path) in watchers.paths.range::<[u8], _>(below) {
                    visits += at_path.len();
                    at_path.values().for_each(|watcher| watcher.wake_for(change.revision));
                }
            }
        }
    }

    /// Makes every watcher read history from `from` on.
    pub(crate) fn publish_all(&self, from: Revision) {
        self.lock().all().for_each(|watcher| watcher.wake_for(from));
    }

    /// Makes the watchers of these users check their permissions, and read history from `from` on.
    pub(crate) fn publish_restriction(
        &self,
        users: &[Arc<str>],
        includes_guests: bool,
        from: Revision,
    ) {
        let watchers = self.lock();
        for watcher in users.iter().flat_map(|user| watchers.users.of(user)) {
            watcher.wake_for(from);
        }
        if includes_guests {
            let guests = watchers.all().filter(|watcher| watcher.user.is_none());
            guests.for_each(|watcher| watcher.wake_for(from));
        }
    }

    /// Wakes every watcher, so that its request ends with an error. A normal end would look like a
    /// response.
    pub fn close(&self) {
        // Set first: a watcher that stores its waker too late to be woken then sees the flag.
        self.closed.store(true, Ordering::Release);
        self.lock().all().for_each(|watcher| watcher.wake());
    }

    /// The number of watchers.
    pub fn watchers(&self) -> usize {
        self.lock().open
    }

    /// As [`crate::Hub::for_each`].
    pub fn for_each(&self, visit: &mut dyn FnMut(&OpenWatch<'_>)) {
        for (path, at_path) in &self.lock().paths {
            for watcher in at_path.values() {
                visit(&OpenWatch {
                    target: Target::Path(path, watcher.recursive),
                    client: watcher.client,
                    next: watcher.progress.next(),
                });
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Watchers> {
        // A panic cannot leave it in an inconsistent state.
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watchers {
    fn all(&self) -> impl Iterator<Item = &Arc<Watcher>> {
        self.paths.values().flat_map(BTreeMap::values)
    }

    /// Returns the number of watchers of the path.
    fn wake_at(&self, path: &[u8], revision: Revision, only_recursive: bool) -> usize {
        let Some(at_path) = self.paths.get(path) else {
            return 0;
        };
        (at_path.values())
            .filter(|watcher| watcher.recursive || !only_recursive)
            .for_each(|watcher| watcher.wake_for(revision));
        at_path.len()
    }
}

impl Watcher {
    fn wake_for(&self, revision: Revision) {
        if self.progress.note_change(revision) {
            self.wake();
        }
    }

    fn wake(&self) {
        let waker = self.waker().take();
        waker.into_iter().for_each(Waker::wake);
    }

    fn waker(&self) -> MutexGuard<'_, Option<Waker>> {
        self.waker.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TreeRegistration {
    /// Ready if there is a change to take or the hub has closed. Otherwise either wakes `waker`.
    pub(crate) fn poll_change(&self, waker: &Waker) -> Poll<()> {
        // Stored first: a change after the check below must find the waker.
        *self.watcher.waker() = Some(waker.clone());
        if self.watcher.progress.has_change() || self.is_hub_closed() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Where the hub notes changes, and the watch its position.
    pub(crate) fn progress(&self) -> &Progress {
        &self.watcher.progress
    }

    /// Whether the member has stopped.
    pub(crate) fn is_hub_closed(&self) -> bool {
        self.hub.closed.load(Ordering::Acquire)
    }
}

impl Drop for TreeRegistration {
    fn drop(&mut self) {
        let mut watchers = self.hub.lock();
        watchers.open -= 1;
        if let Some(user) = &self.watcher.user {
            watchers.users.remove(user, &self.watcher);
        }
        if let Some(at_path) = watchers.paths.get_mut(&self.path) {
            at_path.remove(&self.number);
            if at_path.is_empty() {
                watchers.paths.remove(&self.path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::UnixMs;

    #[test]
    fn a_change_wakes_the_watchers_that_it_may_concern() {
        let hub = Arc::new(TreeHub::default());
        let register = |path: &str, recursive| {
            let path = Path::parse(path.to_owned().into()).expect("a path");
            hub.register(&path, recursive, 0, None)
        };
        let watchers = [
            register("", true),
            register("/a", false),
            register("/a", true),
            register("/a/b", false),
            register("/a/b/c", false),
            register("/x", true),
        ];
        for (kind, woken) in [
            (KeyKind::Key, [true, false, true, true, false, false]),
            (KeyKind::Dir, [true, false, true, true, true, false]),
        ] {
            let change = Change {
                revision: Revision::new(7),
                sub: 0,
                kind,
                key: &b"/a/b"[..].into(),
                wall: UnixMs(0),
            };
            hub.publish([change, change].into_iter());
            let first_change =
                watchers.each_ref().map(|watcher| watcher.progress().take_first_change());
            let expected = woken.map(|woken| woken.then(|| Revision::new(7)));
            assert_eq!(first_change, expected, "TREEHUB-1");
        }
        drop(watchers);
        assert_eq!(hub.watchers(), 0);
    }
}
