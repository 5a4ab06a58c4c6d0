//! A v2 watch: one request that reports the changes of a path.
//!
//! Its task performs each [`TreeTask`] that [`TreeWatch::poll`] returns. For server-sent events, it
//! also calls [`TreeWatch::tick`] whenever it has sent nothing for some time.
//!
//! TREEWATCH-1: a watcher receives an event only if it may read the key at that moment. Otherwise
//!     its body ends with an error, so that the client retries and is refused.
//! TREEWATCH-2: all events up to [`TreeWatch::sent_up_to`] were sent.
//! TREEWATCH-3: output follows each tick after at most one step. In a quarantine, it needs no step,
//!     because proxies would not wait for the end of that.

use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use quorate_planted::planted;
use quorate_store::tree::{Event, GuestScope, Path, Refusal, Scan, Watch};
use quorate_store::{Position, Requester, Revision, Store, ValueError, Values, prefetch};

use crate::hubs::Hubs;
use crate::limits::{Next, WatchLimits};
use crate::tree_hub::TreeRegistration;
use crate::user_index::user_name;

/// The request of a v2 watch.
#[derive(Clone, Debug)]
pub struct TreeRequest {
    /// The watched path.
    pub path: Path,
    /// Whether everything below it is watched, too.
    pub recursive: bool,
    /// The first index to report; 0 means the next one.
    pub wait_index: u64,
    /// How many events it receives.
    pub mode: TreeMode,
    /// The user, whose permission the caller has checked.
    pub requester: Requester,
    /// The id of the client's connection.
    pub client: u64,
}

/// How many events a v2 watch receives.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TreeMode {
    /// The first one.
    Once,
    /// All.
    Stream,
    /// All, and the same ones whether or not it reconnects: for server-sent events.
    Resumable,
}

/// Why a v2 watch has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TreeEnd {
    /// Its only event was sent.
    Complete,
    /// Its position was compacted. v2 cannot report that in a body: the next request is refused.
    Compacted,
    /// Its user may no longer read the path.
    Denied,
    /// The member is stopping.
    Stopping,
}

/// What the task of a v2 watch does next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TreeTask {
    /// Lock the store for [`TreeWatch::step`], and send its output. A tick may interrupt the wait.
    Step,
    /// Send a keepalive with the index after which the client resumes.
    Keepalive(Revision),
    /// End the body.
    End(TreeEnd),
}

/// When the next keepalive is sent.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Keepalive {
    NotDue,
    /// The step advances the position that it reports.
    AfterStep,
    Now,
}

/// The body of a v2 watch.
pub trait TreeOutput {
    /// Whether `requester` may read the path, as the client wrote it.
    fn may_read(&self, store: &Store, requester: &Requester) -> bool;

    /// Adds an event to the buffer. `siblings` yields once for each later event of its index.
    fn send(&mut self, event: &Event, siblings: impl Iterator);

    /// The length of the events in the buffer.
    fn buffered_bytes(&self) -> usize;
}

/// A v2 watch in progress.
pub struct TreeWatch {
    hubs: Arc<Hubs>,
    limits: WatchLimits,
    registration: TreeRegistration,
    watch: Watch,
    mode: TreeMode,
    /// The next change to read.
    position: Position,
    /// Whether the last step read all of history.
    has_caught_up: bool,
    requester: Requester,
    /// The version of users and roles for which the permission was checked (TREEWATCH-1).
    checked_rights: (bool, u64),
    keepalive: Keepalive,
    end: Option<TreeEnd>,
}

impl TreeWatch {
    /// Accepts a watch, while the caller holds the store's read lock.
    ///
    /// # Errors
    /// [`Refusal::Outdated`] if the index was compacted.
    pub fn new(
        hubs: Arc<Hubs>,
        limits: WatchLimits,
        store: &Store,
        request: TreeRequest,
    ) -> Result<Self, Refusal> {
        // An event needs the state before it, so the compacted revision itself is too old.
        let from = match request.wait_index {
            0 => store.revision().next(),
            index if index <= store.oldest().get() => {
                let oldest = store.oldest().next();
                return Err(Refusal::Outdated { oldest, requested: index });
            }
            // A larger index is no revision. The watch waits for ever with either.
            index => Revision::new(index.min(i64::MAX as u64)),
        };
        // v2 has other rules for past events than for new ones; see `Watch::accepted`.
        let (accepted, keepalive) = match request.mode {
            TreeMode::Once | TreeMode::Stream => (store.revision(), Keepalive::NotDue),
            // Sends the position, so that a client disconnected before the first event misses none.
            TreeMode::Resumable => (from.previous(), Keepalive::Now),
        };
        let path = request.path;
        let recursive = request.recursive;
        let user = user_name(&request.requester).cloned();
        Ok(Self {
            registration: hubs.tree.register(&path, recursive, request.client, user),
            hubs,
            limits,
            watch: Watch { path, recursive, accepted },
            mode: request.mode,
            position: Position::start_of(from),
            has_caught_up: false,
            requester: request.requester,
            checked_rights: store.auth().rights_version(),
            keepalive,
            end: None,
        })
    }

    /// Why the watch has ended, if it has. It must not be stepped after that.
    pub fn end(&self) -> Option<TreeEnd> {
        let is_stopping = self.registration.is_hub_closed();
        self.end.or(is_stopping.then_some(TreeEnd::Stopping))
    }

    /// The index after which a client resumes. A step advances it, even if there are no events.
    pub fn sent_up_to(&self) -> Revision {
        self.position.revision.previous()
    }

    /// Returns the next task, once there is one. That will wake `waker`.
    pub fn poll(&mut self, waker: &Waker) -> Poll<TreeTask> {
        if self.keepalive == Keepalive::Now {
            self.keepalive = Keepalive::NotDue;
            return Poll::Ready(TreeTask::Keepalive(self.sent_up_to()));
        }
        if self.has_caught_up && self.keepalive == Keepalive::NotDue && self.end.is_none() {
            ready!(self.registration.poll_change(waker));
        }
        Poll::Ready(self.end().map_or(TreeTask::Step, TreeTask::End))
    }

    /// Notes that a keepalive is due (TREEWATCH-3).
    pub fn tick(&mut self) {
        let can_step = self.hubs.has_published_all() && self.keepalive == Keepalive::NotDue;
        self.keepalive = if can_step { Keepalive::AfterStep } else { Keepalive::Now };
        if planted!(SilentInQuarantine) {
            self.keepalive = Keepalive::AfterStep;
        }
    }

    /// Sends a bounded number of events, while the caller holds the store's read lock.
    ///
    /// # Errors
    /// If a value cannot be read. The caller must discard this step's output, and may step again.
    pub fn step(
        &mut self,
        store: &Store,
        values: &dyn Values,
        output: &mut impl TreeOutput,
    ) -> Result<Next, ValueError> {
        // The state is quarantined, and its changes must not reach a client.
        if !self.hubs.has_published_all() {
            return Ok(Next::Yield);
        }
        let first_change = self.registration.progress().take_first_change();
        if std::mem::take(&mut self.has_caught_up) {
            // HUBS-1, TREEHUB-1: nothing before the first reported change concerns this watch.
            let next = first_change.unwrap_or(store.revision().next());
            // The position is the later one if the watch waits for an index in the future.
            self.position = self.position.max(Position::start_of(next));
        }
        if !self.check_rights(store, output) {
            self.end = Some(TreeEnd::Denied);
        } else if self.position.revision <= store.oldest() || store.is_incomplete() {
            self.end = Some(TreeEnd::Compacted);
        } else {
            self.position = self.read(store, values, output)?;
        }
        // An event or the end of the body makes the keepalive unnecessary (TREEWATCH-3).
        let is_silent = output.buffered_bytes() == 0 && self.end.is_none();
        self.keepalive = if self.keepalive == Keepalive::AfterStep && is_silent {
            Keepalive::Now
        } else {
            Keepalive::NotDue
        };
        let next = (!self.has_caught_up).then_some(self.position.revision);
        self.registration.progress().set_next(next);
        Ok(if self.has_caught_up { Next::Wait } else { Next::Yield })
    }

    /// Whether the client may still read the path (TREEWATCH-1).
    fn check_rights(&mut self, store: &Store, output: &impl TreeOutput) -> bool {
        let version = store.auth().rights_version();
        if std::mem::replace(&mut self.checked_rights, version) == version {
            return true;
        }
        // Whether a client without a login is a guest depends on who enabled authentication.
        if matches!(self.requester, Requester::Anonymous | Requester::Guest) {
            self.requester = store.auth().v2_anonymous();
        }
        output.may_read(store, &self.requester)
    }

    /// Sends events from the current position up to a limit, and returns the position after them.
    fn read(
        &mut self,
        store: &Store,
        values: &dyn Values,
        output: &mut impl TreeOutput,
    ) -> Result<Position, ValueError> {
        // A copy: after an error, the output is discarded and the same events are read again.
        let mut position = self.position;
        let mut budget = self.limits.changes;
        let guest = GuestScope::of(store, &self.requester);
        let is_visible =
            |change| guest.as_ref().is_none_or(|guest| guest.shows_change(store, change));
        while self.end.is_none() && output.buffered_bytes() < self.limits.chunk_bytes {
            let start = position;
            match self.watch.scan(store, &mut position, &mut budget) {
                Scan::Match(change) if !is_visible(change) => {}
                Scan::Match(change) => {
                    let event = Event::of(store, change, values);
                    let event = event.inspect_err(|_| self.prefetch(store, start, values))?;
                    let mut event = event.expect("a matching change has an event");
                    if let Some(guest) = &guest {
                        guest.hide_previous(store, &mut event);
                    }
                    let siblings = self.watch.siblings(store, position);
                    output.send(&event, siblings.filter(|sibling| is_visible(*sibling)));
                    self.end = (self.mode == TreeMode::Once).then_some(TreeEnd::Complete);
                }
                Scan::Pause => break,
                Scan::End => {
                    self.has_caught_up = true;
                    break;
                }
            }
        }
        Ok(position)
    }

    /// Announces the values of the events from `position` on, so that they are loaded together.
    fn prefetch(&self, store: &Store, mut position: Position, values: &dyn Values) {
        let mut budget = self.limits.changes;
        let changes =
            std::iter::from_fn(|| match self.watch.scan(store, &mut position, &mut budget) {
                Scan::Match(change) => Some(change),
                Scan::Pause | Scan::End => None,
            });
        let changes = changes.take(if self.mode == TreeMode::Once { 1 } else { usize::MAX });
        prefetch(changes.flat_map(|change| store.event_versions(change, true)), values);
    }
}
