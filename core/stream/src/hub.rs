//! Finds the v3 watchers that a change concerns, and wakes their streams.
//!
//! Owns the index of watched keys and ranges: a change costs a look-up among the keys and, in the
//! tree of ranges ([`crate::ranges`]), time logarithmic in their number plus the matches. Never
//! reads the store, and buffers no events.
//!
//! HUB-1: a registered watcher is notified of the first matching change after its registration,
//!     and of the first one after each [`Registration::listen`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use quorate_planted::test_assert;
use quorate_store::{Change, Key, KeyKind, KeyRange, Revision};

use crate::progress::Progress;
use crate::ranges::Ranges;
use crate::span::Span;
use crate::user_index::UserIndex;

/// After this many visits for each watcher, a publication wakes all watchers, and each searches for
/// its own changes. Otherwise a write could cost its keys times the watchers. A visit takes about
/// this fraction of the time of a needless wake-up.
pub(crate) const MAX_VISITS_PER_WATCHER: usize = 32;
/// Comparing this many bytes of a key takes about as long as a visit.
const KEY_BYTES_PER_VISIT: usize = 256;

/// All v3 watchers of this member.
#[derive(Default)]
pub struct Hub {
    index: Mutex<Index>,
}

#[derive(Default)]
struct Index {
    /// Not a hash map: all writes would wait while it grows.
    points: BTreeMap<Key, Entries>,
    ranges: Ranges<Entries>,
    /// The streams of users.
    users: UserIndex<Arc<Inbox>>,
    watchers: usize,
}

/// The watchers of one key or one range; never empty.
type Entries = Vec<Arc<Entry>>;

/// Notifications that a stream has not processed yet.
pub struct Inbox {
    hub: Arc<Hub>,
    /// See [`OpenWatch::client`].
    client: u64,
    state: Mutex<InboxState>,
}

#[derive(Default)]
struct InboxState {
    notifications: Vec<Notification>,
    /// The user of the stream may have lost a permission.
    is_restricted: bool,
    waker: Option<Waker>,
}

impl InboxState {
    fn wake(&mut self) {
        // The waker is used up: further notifications cost no wake-up until the stream has looked.
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// Keeps a stream in the index of users until it is dropped.
pub(crate) struct UserRegistration {
    pub(crate) user: Arc<str>,
    inbox: Arc<Inbox>,
}

impl Drop for UserRegistration {
    fn drop(&mut self) {
        self.inbox.hub.index().users.remove(&self.user, &self.inbox);
    }
}

/// Tells a watcher that there are events to read from revision `from` on.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Notification {
    /// The watcher's id, as passed to [`Inbox::register`].
    pub watcher: i64,
    /// The first matching revision.
    pub from: Revision,
}

/// A watcher of either API, for operators.
pub struct OpenWatch<'a> {
    /// What it watches.
    pub target: Target<'a>,
    /// The id of the client's connection; 0 if there is none.
    pub client: u64,
    /// The first revision that it has not read; `None` if there are no events for it to read.
    pub next: Option<Revision>,
}

/// What a watcher watches.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Target<'a> {
    /// `key` and `range_end` of a v3 request.
    Range(&'a [u8], &'a [u8]),
    /// A path of v2, and whether everything below it is watched, too.
    Path(&'a [u8], bool),
}

/// A watcher in the index.
struct Entry {
    watcher: i64,
    range: Span,
    inbox: Arc<Inbox>,
    progress: Progress,
    /// Its index among the entries of its range; changed only under the index's lock.
    position: AtomicUsize,
}

/// Keeps a watcher registered until it is dropped.
pub struct Registration {
    entry: Arc<Entry>,
}

impl Hub {
    /// Notifies the watchers of these changes, which are in order. After too many visits, it
    /// notifies all watchers.
    pub(crate) fn publish<'a>(&self, changes: impl Iterator<Item = Change<'a>>) {
        let index = self.index();
        // Without watchers, the thread that applies entries does not even walk the changes.
        if index.watchers == 0 {
            return;
        }
        let mut visits = 0;
        // The entries of v2's directories are invisible in v3.
        for change in changes.filter(|change| change.kind == KeyKind::Key) {
            if visits > MAX_VISITS_PER_WATCHER * index.watchers {
                return index.for_each(|entry| entry.notify(change.revision));
            }
            let weight = 1 + change.key.len() / KEY_BYTES_PER_VISIT;
            visits += weight * index.notify(change.key, change.revision);
        }
    }

    /// Makes every watcher read history from `from` on.
    pub(crate) fn publish_all(&self, from: Revision) {
        self.index().for_each(|entry| entry.notify(from));
    }

    /// Makes the streams of these users check their permissions.
    pub(crate) fn publish_restriction(&self, users: &[Arc<str>]) {
        let index = self.index();
        for inbox in users.iter().flat_map(|user| index.users.of(user)) {
            let mut state = inbox.state();
            state.is_restricted = true;
            state.wake();
        }
    }

    /// Makes all streams check their permissions before their next event. Does not wake them.
    pub(crate) fn restrict_all(&self) {
        self.index().for_each(|entry| entry.inbox.state().is_restricted = true);
    }

    /// The number of watchers.
    pub fn watchers(&self) -> usize {
        self.index().watchers
    }

    /// The number of watchers with a notification that they have not processed.
    pub fn slow_watchers(&self) -> usize {
        let mut slow = 0;
        let count = |entry: &Entry| slow += usize::from(entry.progress.has_change());
        self.index().for_each(count);
        slow
    }

    /// Calls `visit` for each watcher. Changes wait meanwhile, so it must be fast.
    pub fn for_each(&self, visit: &mut dyn FnMut(&OpenWatch<'_>)) {
        self.index().for_each(|entry| {
            let (key, range_end) = entry.range.parts();
            visit(&OpenWatch {
                target: Target::Range(key, range_end),
                client: entry.inbox.client,
                next: entry.progress.next(),
            });
        });
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock().expect("nothing panics while it holds the index")
    }
}

impl Index {
    fn entries(&mut self, range: &Span) -> Option<&mut Entries> {
        if range.is_point() {
            self.points.get_mut(range.start())
        } else {
            self.ranges.get_mut(range)
        }
    }

    fn add(&mut self, entry: Arc<Entry>) {
        self.watchers += 1;
        let range = entry.range.clone();
        // Watchers of the same range share a node, so a change visits it once for all of them.
        if let Some(entries) = self.entries(&range) {
            entry.position.store(entries.len(), Ordering::Relaxed);
            entries.push(entry);
        } else if range.is_point() {
            self.points.insert(range.start().into(), vec![entry]);
        } else {
            self.ranges.insert(range, vec![entry]);
        }
    }

    fn for_each(&self, mut visit: impl FnMut(&Entry)) {
        let mut all = |entries: &Entries| entries.iter().for_each(|entry| visit(entry));
        self.points.values().for_each(&mut all);
        self.ranges.for_each(&mut |_, entries| all(entries));
    }

    fn remove_range(&mut self, range: &Span) {
        if range.is_point() {
            self.points.remove(range.start());
        } else {
            self.ranges.remove(range);
        };
    }

    /// Returns the number of watchers of the key.
    fn notify(&self, key: &[u8], revision: Revision) -> usize {
        let mut visits = 0;
        let mut notify = |entries: &Entries| {
            visits += entries.len();
            entries.iter().for_each(|entry| entry.notify(revision));
        };
        if let Some(entries) = self.points.get(key) {
            notify(entries);
        }
        self.ranges.find(key, &mut notify);
        visits
    }
}

impl Entry {
    fn notify(&self, from: Revision) {
        if self.progress.note_change(from) {
            let watcher = self.watcher;
            self.inbox.push(Notification { watcher, from });
        }
    }
}

impl Inbox {
    /// Creates the inbox of a stream on the connection with the id `client`.
    pub fn new(hub: &Arc<Hub>, client: u64) -> Arc<Self> {
        let hub = hub.clone();
        let state = Mutex::default();
        Arc::new(Self { hub, client, state })
    }

    /// Registers a watcher of `range`, which must not be empty. Its notifications come here
    /// under the id `watcher`.
    ///
    /// Read the store's revision only after this call, or changes in between are missed.
    pub fn register(self: &Arc<Self>, range: &KeyRange, watcher: i64) -> Registration {
        let entry = Arc::new(Entry {
            watcher,
            range: Span::new(range),
            inbox: self.clone(),
            progress: Progress::default(),
            position: AtomicUsize::new(0),
        });
        self.hub.index().add(entry.clone());
        Registration { entry }
    }

    /// Has the stream woken whenever `user` may have lost a permission.
    pub(crate) fn register_user(self: &Arc<Self>, user: &Arc<str>) -> UserRegistration {
        self.hub.index().users.insert(user, self);
        UserRegistration { user: user.clone(), inbox: self.clone() }
    }

    fn push(&self, notification: Notification) {
        let mut state = self.state();
        state.notifications.push(notification);
        state.wake();
    }

    /// Moves the notifications to `notifications`, and has the next one wake `waker`.
    ///
    /// Each watcher in `notifications` must then call [`Registration::listen`] before it reads the
    /// store. Returns whether the stream's user may have lost a permission since the last call.
    pub fn take(&self, waker: &Waker, notifications: &mut Vec<Notification>) -> bool {
        let mut state = self.state();
        notifications.append(&mut state.notifications);
        // Under the same lock, so that no notification falls between the two steps.
        if !state.waker.as_ref().is_some_and(|old| old.will_wake(waker)) {
            state.waker = Some(waker.clone());
        }
        std::mem::take(&mut state.is_restricted)
    }

    /// The result of [`Self::take`], without the notifications.
    pub(crate) fn take_restriction(&self) -> bool {
        std::mem::take(&mut self.state().is_restricted)
    }

    /// Whether there are no notifications.
    pub fn is_empty(&self) -> bool {
        self.state().notifications.is_empty()
    }

    fn state(&self) -> MutexGuard<'_, InboxState> {
        self.state.lock().expect("nothing panics while it holds an inbox")
    }
}

impl Registration {
    /// Notifies the watcher again of the next matching change.
    pub fn listen(&self) {
        self.entry.progress.take_first_change();
    }

    /// Notes the next revision that the watcher will read, for operators. `None`: it has caught up.
    pub(crate) fn set_next(&self, next: Option<Revision>) {
        self.entry.progress.set_next(next);
    }

    pub(crate) fn range(&self) -> &Span {
        &self.entry.range
    }

    pub(crate) fn watcher(&self) -> i64 {
        self.entry.watcher
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut index = self.entry.inbox.hub.index();
        index.watchers -= 1;
        let entries = index.entries(self.range()).expect("it is among them");
        // `swap_remove` is fast even among 10,000 watchers of a key.
        let position = self.entry.position.load(Ordering::Relaxed);
        let removed = entries.swap_remove(position);
        test_assert!(Arc::ptr_eq(&removed, &self.entry), "HUB-1: no other watcher is removed");
        // The last entry has taken its place, and must find itself there when it is dropped.
        if let Some(moved) = entries.get(position) {
            moved.position.store(position, Ordering::Relaxed);
        }
        if entries.is_empty() {
            // An empty list would still cost each change of these keys a visit, and memory for
            // ever.
            index.remove_range(self.range());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_store::UnixMs;

    fn hub_with_inbox() -> (Arc<Hub>, Arc<Inbox>) {
        let hub = Arc::default();
        let inbox = Inbox::new(&hub, 0);
        (hub, inbox)
    }

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::from_parts(Bytes::from_static(start.as_bytes()), end.as_bytes().into())
    }

    fn change(key: &str, revision: u64) -> Change<'static> {
        Change {
            revision: Revision::new(revision),
            sub: 0,
            kind: KeyKind::Key,
            key: Box::leak(Box::new(key.as_bytes().into())),
            wall: UnixMs(0),
        }
    }

    fn taken(inbox: &Inbox) -> Vec<(i64, u64)> {
        let mut notifications = Vec::new();
        inbox.take(Waker::noop(), &mut notifications);
        notifications
            .into_iter()
            .map(|notification| (notification.watcher, notification.from.get()))
            .collect()
    }

    #[test]
    fn each_kind_of_range_is_notified_only_of_its_keys() {
        let (hub, inbox) = hub_with_inbox();
        let watchers = [range("b", ""), range("b", "d"), range("c", "\0"), range("bb", "")];
        let registrations: Vec<_> =
            (0..).zip(&watchers).map(|(id, range)| inbox.register(range, id)).collect();
        for (key, notified) in [("a", vec![]), ("b", vec![0, 1]), ("c", vec![1, 2]), ("d", vec![2])]
        {
            hub.publish([change(key, 7)].into_iter());
            let notified: Vec<_> = notified.into_iter().map(|id| (id, 7)).collect();
            assert_eq!(taken(&inbox), notified, "{key}");
            registrations.iter().for_each(Registration::listen);
        }
    }

    /// HUB-1.
    #[test]
    fn a_watcher_is_notified_once_until_it_listens_again() {
        let (hub, inbox) = hub_with_inbox();
        let registration = inbox.register(&range("k", ""), 5);
        hub.publish([change("k", 2), change("k", 3)].into_iter());
        hub.publish([change("k", 4)].into_iter());
        assert_eq!(taken(&inbox), [(5, 2)]);
        hub.publish([change("k", 5)].into_iter());
        assert!(inbox.is_empty());
        registration.listen();
        hub.publish([change("k", 6)].into_iter());
        assert_eq!(taken(&inbox), [(5, 6)]);
    }

    #[test]
    fn many_changes_for_many_watchers_end_with_one_notification_for_all() {
        let (hub, inbox) = hub_with_inbox();
        let _ranges: Vec<_> = (0..99).map(|id| inbox.register(&range("k", "l"), id)).collect();
        let _other = inbox.register(&range("z", ""), 99);
        let changes: Vec<_> = (2..10_000).map(|revision| change("k", revision)).collect();
        let mut rest = changes.into_iter();
        hub.publish(&mut rest);
        assert!(rest.len() > 9_900);
        let notified = taken(&inbox);
        assert_eq!(notified[..99], (0..99).map(|id| (id, 2)).collect::<Vec<_>>());
        assert_eq!(notified[99..], [(99, 35)]);
    }

    #[test]
    fn a_long_key_counts_as_many_visits() {
        let (hub, inbox) = hub_with_inbox();
        let _ranges: Vec<_> = (0..99).map(|id| inbox.register(&range("k", "l"), id)).collect();
        let key = "k".repeat(100 * KEY_BYTES_PER_VISIT);
        let changes: Vec<_> = (2..32).map(|revision| change(&key, revision)).collect();
        let mut rest = changes.into_iter();
        hub.publish(&mut rest);
        assert_eq!(rest.len(), 28);
    }

    #[test]
    fn the_position_of_a_watcher_is_the_first_event_that_it_has_not_read() {
        let (hub, inbox) = hub_with_inbox();
        let registration = inbox.register(&range("k", "l"), 5);
        let next = || {
            let mut next = Vec::new();
            hub.for_each(&mut |watch| {
                assert_eq!((watch.client, watch.target), (0, Target::Range(b"k", b"l")));
                next.push(watch.next.map(Revision::get));
            });
            next
        };
        assert_eq!(next(), [None]);
        hub.publish([change("k", 7), change("k", 8)].into_iter());
        assert_eq!(next(), [Some(7)]);
        registration.listen();
        registration.set_next(Some(Revision::new(8)));
        hub.publish([change("k", 9)].into_iter());
        assert_eq!(next(), [Some(8)]);
        registration.set_next(None);
        assert_eq!(next(), [Some(9)]);
    }

    #[test]
    fn a_watcher_that_leaves_does_not_affect_the_others() {
        let (hub, inbox) = hub_with_inbox();
        let mut registrations: Vec<_> =
            (0..6).map(|id| inbox.register(&range("k", ""), id)).collect();
        for index in [2, 0, 3, 1, 1] {
            drop(registrations.remove(index));
            hub.publish([change("k", 2)].into_iter());
            let mut notified: Vec<_> = taken(&inbox).into_iter().map(|(id, _)| id).collect();
            notified.sort_unstable();
            let remaining: Vec<_> = registrations.iter().map(|each| each.entry.watcher).collect();
            assert_eq!(notified, remaining);
            registrations.iter().for_each(Registration::listen);
        }
    }

    #[test]
    fn dropped_registrations_are_removed_from_the_index() {
        let (hub, inbox) = hub_with_inbox();
        let point = inbox.register(&range("k", ""), 1);
        let other = inbox.register(&range("k", "l"), 2);
        assert_eq!(hub.watchers(), 2);
        drop((point, other));
        let index = hub.index();
        let mut left = index.points.len();
        index.ranges.for_each(&mut |_, _| left += 1);
        assert_eq!((index.watchers, left), (0, 0));
    }
}
