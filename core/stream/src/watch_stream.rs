//! A v3 watch stream: handles the client's requests, and serves its watchers in turn.
//!
//! Its task runs only when the connection can send. It passes new input, calls
//! [`WatchStream::poll`], and locks the store for [`WatchStream::step`] if there is work. So a
//! client that does not read takes memory only for one chunk of responses, one request and the
//! positions of its watchers (P4, P8).
//!
//! Requests are handled in order, and a watcher's events come after its `created` response. Each
//! step handles one request and reads some history, so neither starves the other.
//!
//! WATCH-1: an event is sent only if the client may read its key at that moment. Permissions are
//!     checked again whenever the hub reports that the client may have lost one.
//! WATCH-2: progress is reported at a revision only after all events up to it were sent.
//! WATCH-3: a stream that waits and has not been woken has nothing to send.
//! WATCH-4: no other response comes between the fragments of one. etcd's Go client would drop them.
//!
//! Source: docs/spec/v3-api.md §2.7.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Bound;
use std::sync::Arc;
use std::task::Waker;

use quorate_planted::{planted, test_assert};
use quorate_store::{Requester, Revision, Store, ValueError, Values};

use crate::hub::{Inbox, Notification, UserRegistration};
use crate::hubs::Hubs;
use crate::limits::{Next, WatchLimits};
use crate::messages::{Content, Create, CreateError, NO_WATCHER, Output, Request, Response};
use crate::user_index::user_name;
use crate::watcher::{Position, Reading, Watcher};

/// A step uses up at least as much of [`WatchLimits::changes`] as this many changes.
const STEP_COST: usize = 64;

/// The server's side of a Watch call.
pub struct WatchStream {
    hubs: Arc<Hubs>,
    limits: WatchLimits,
    /// Changes that may be examined before the task yields.
    budget: usize,
    inbox: Arc<Inbox>,
    /// Always empty between calls; reused to save an allocation.
    notifications: Vec<Notification>,
    watchers: BTreeMap<i64, Watcher>,
    /// The approximate memory of its watchers, without their events, in bytes.
    memory_bytes: usize,
    queue: Queue,
    /// Where the search for a free watch id continues.
    next_id: i64,
    /// The request for the next step.
    request: Option<Request>,
    /// The user at the last creation of a watcher. Its token may expire while the stream is open.
    requester: Requester,
    /// The user whose permissions apply to the watchers, if there is one.
    user: Option<UserRegistration>,
    /// That user may have lost a permission since the last check (HUBS-2).
    is_restricted: bool,
    /// The version of users and roles under which all watchers are permitted (WATCH-1).
    checked_rights: (bool, u64),
    /// Number of progress requests without a response.
    progress_requests: usize,
    needs_read_index: bool,
    needs_ticks: bool,
    /// Watchers from this id on have not been processed for the last tick.
    tick_cursor: Option<Bound<i64>>,
}

/// The ids of the watchers that may have events to read, by ticket. The lowest is served first.
#[derive(Default)]
struct Queue {
    ids: BTreeMap<u64, i64>,
    last_ticket: u64,
}

impl WatchStream {
    /// Creates a stream without watchers, on the connection with the id `client`.
    pub fn new(hubs: Arc<Hubs>, limits: WatchLimits, client: u64) -> Self {
        Self {
            inbox: Inbox::new(&hubs.keys, client),
            hubs,
            limits,
            budget: limits.changes,
            notifications: Vec::new(),
            watchers: BTreeMap::new(),
            memory_bytes: 0,
            queue: Queue::default(),
            next_id: 0,
            request: None,
            requester: Requester::Anonymous,
            user: None,
            is_restricted: false,
            // No store has this version, so the first step asks the hub.
            checked_rights: (false, 0),
            progress_requests: 0,
            needs_read_index: false,
            needs_ticks: false,
            tick_cursor: None,
        }
    }

    /// Whether the last request has been handled. Until then, further ones stay in the connection.
    pub fn accepts_request(&self) -> bool {
        self.request.is_none()
    }

    /// Takes the client's next request.
    ///
    /// # Panics
    /// Unless it [`Self::accepts_request`].
    pub fn request(&mut self, request: Request) {
        assert!(self.accepts_request(), "one request at a time");
        self.needs_read_index |= matches!(request, Request::Progress);
        self.request = Some(request);
    }

    /// Whether the owner must wait for the leader's commit index, and then call
    /// [`Self::read_index_done`]. Kubernetes reads the revision from one member, and then requests
    /// progress from another every 100 ms until it gets there. So the response should not be stale.
    pub fn needs_read_index(&self) -> bool {
        self.needs_read_index
    }

    /// Notes that this member has caught up with the leader, or that the owner has stopped waiting.
    pub fn read_index_done(&mut self) {
        self.needs_read_index = false;
    }

    /// Whether the owner must call [`Self::tick`] at the progress interval.
    pub fn needs_ticks(&self) -> bool {
        self.needs_ticks
    }

    /// The memory of the events that it keeps for its next step, in bytes.
    pub fn event_bytes(&self) -> u64 {
        self.first_watcher().map_or(0, |(_, watcher)| watcher.event_bytes())
    }

    /// The watcher that is served next.
    fn first_watcher(&self) -> Option<(i64, &Watcher)> {
        let (_, id) = self.queue.ids.first_key_value()?;
        Some((*id, &self.watchers[id]))
    }

    /// The watcher whose further fragments the client awaits (WATCH-4).
    fn fragmenting_watcher(&self) -> Option<i64> {
        if planted!(InterleavesFragments) {
            return None;
        }
        let (id, watcher) = self.first_watcher()?;
        watcher.is_within_response().then_some(id)
    }

    /// Starts a round of progress notifications.
    pub fn tick(&mut self) {
        self.tick_cursor = Some(Bound::Unbounded);
    }

    /// Looks for work without the store. The next notification wakes `waker`.
    pub fn poll(&mut self, waker: &Waker) -> Next {
        self.take_notifications(waker);
        if self.has_work() {
            return Next::Step;
        }
        self.budget = self.limits.changes;
        Next::Wait
    }

    /// Does a bounded amount of work, while the caller holds the store's read lock.
    ///
    /// # Errors
    /// If a value cannot be read. No event was lost, so the caller may load it and step again.
    pub fn step(
        &mut self,
        store: &Store,
        values: &dyn Values,
        waker: &Waker,
        output: &mut impl Output,
    ) -> Result<Next, ValueError> {
        // The state is quarantined, and its changes must not reach a client.
        if !self.hubs.has_published_all() {
            return Ok(Next::Yield);
        }
        // HUBS-1, WATCH-2: from here on, the queue has every watcher with unsent events.
        let mut may_report_progress = self.tick_cursor.is_some()
            || self.progress_requests > 0
            || matches!(self.request, Some(Request::Progress));
        if planted!(ProgressBeforeEvents) {
            may_report_progress = false;
        }
        if may_report_progress {
            self.take_notifications(waker);
        }
        let mut had_request = false;
        if self.fragmenting_watcher().is_none() {
            self.notify_progress(store.revision(), output);
            had_request = self.handle_request(store, output);
        }
        let budget = self.deliver(store, values, output)?;
        // WATCH-2: last, because the events above may have emptied the queue.
        self.respond_to_progress_request(store.revision(), output);

        // A step without events also counts, so that a flood of requests cannot hold the thread.
        self.budget = budget.min(self.budget.saturating_sub(STEP_COST));
        // The connection may have another request, for which it would not wake the task.
        let is_idle = !had_request && !self.has_work();
        if !is_idle && self.budget > 0 && !self.is_full(output) {
            return Ok(Next::Step);
        }
        self.budget = self.limits.changes;
        Ok(if is_idle { Next::Wait } else { Next::Yield })
    }

    /// Sends a last progress notification to each watcher that wants them and has caught up, while
    /// the caller holds the store's read lock. Without it, the client would resume an idle watch
    /// from its last event, which may be compacted: an API server then lists again.
    pub fn report_final_progress(
        &mut self,
        store: &Store,
        waker: &Waker,
        output: &mut impl Output,
    ) {
        if !self.hubs.has_published_all() || self.fragmenting_watcher().is_some() {
            return;
        }
        // Afterwards, every watcher with unsent events is queued (HUBS-1, WATCH-2).
        self.take_notifications(waker);
        let present = store.revision();
        for (&id, watcher) in &self.watchers {
            if watcher.progress_notify && watcher.has_caught_up(present) {
                send(output, id, present, Content::Progress);
            }
        }
    }

    fn has_work(&self) -> bool {
        let is_progress_due = self.progress_requests > 0 && !self.needs_read_index;
        !self.queue.ids.is_empty()
            || self.is_restricted
            || self.request.is_some()
            || self.tick_cursor.is_some()
            || is_progress_due
    }

    fn is_full(&self, output: &impl Output) -> bool {
        output.buffered_bytes() >= self.limits.chunk_bytes
    }

    /// Queues the watchers that the hub has notified.
    fn take_notifications(&mut self, waker: &Waker) {
        self.is_restricted |= self.inbox.take(waker, &mut self.notifications);
        for Notification { watcher: id, from } in self.notifications.drain(..) {
            // It may have been cancelled since it was notified.
            let Some(watcher) = self.watchers.get_mut(&id) else {
                continue;
            };
            if planted!(ForgetsToListen) && watcher.ticket.is_some() {
                continue;
            }
            // Before the store is read: a change is then found there, or causes a notification.
            watcher.registration.listen();
            // A queued watcher reads on from its position. Any other has no event before `from`.
            if watcher.ticket.is_none() {
                watcher.next = watcher.next.max(from);
                self.queue.push(id, watcher);
            }
        }
    }

    /// Returns whether there was a request.
    fn handle_request(&mut self, store: &Store, output: &mut impl Output) -> bool {
        let present = store.revision();
        match self.request.take() {
            None => return false,
            Some(Request::Create(options)) => match self.create(&options, store, output) {
                Ok(id) => send(output, id, present, Content::Created),
                Err(error) => send(output, NO_WATCHER, present, Content::Refused(&error)),
            },
            Some(Request::Cancel(id)) => self.cancel(id, present, Content::Canceled, output),
            Some(Request::Progress) => self.progress_requests += 1,
            Some(Request::Unknown) => {}
        }
        true
    }

    /// Returns the id of the new watcher.
    fn create(
        &mut self,
        options: &Create,
        store: &Store,
        output: &mut impl Output,
    ) -> Result<i64, CreateError> {
        if options.start_revision < 0 {
            return Err(CreateError::NegativeRevision);
        }
        let requester = output.identify(store.auth());
        self.requester = requester.ok_or(CreateError::InvalidToken)?;
        self.follow_user(&self.requester.clone());
        let permission = store.permit_read(&self.requester, &options.range);
        permission.map_err(CreateError::Forbidden)?;
        if options.range.is_empty() {
            return Err(CreateError::EmptyRange);
        }
        let id = match options.watch_id {
            0 => self.free_id(),
            id if self.watchers.contains_key(&id) => return Err(CreateError::DuplicateId),
            id => id,
        };
        // The store is locked, so no change falls between the registration and its revision.
        let registration = self.inbox.register(&options.range, id);
        let mut watcher = Watcher::new(options, registration, store.revision());
        let reserved = output.reserve_watchers(self.memory_bytes + watcher.memory_bytes());
        reserved.map_err(CreateError::NoMemory)?;
        // An incomplete copy cancels the watcher when it first reads.
        if watcher.is_replaying || store.is_incomplete() {
            self.queue.push(id, &mut watcher);
        }
        self.needs_ticks |= options.progress_notify;
        self.memory_bytes += watcher.memory_bytes();
        self.watchers.insert(id, watcher);
        Ok(id)
    }

    /// Has the hub report the restrictions of `requester`. The caller holds the store's lock, so
    /// none is missed. A stream has no user until authentication is enabled, which wakes all.
    fn follow_user(&mut self, requester: &Requester) {
        let name = user_name(requester);
        if name != self.user.as_ref().map(|registration| &registration.user) {
            self.user = name.map(|name| self.inbox.register_user(name));
        }
    }

    fn free_id(&mut self) -> i64 {
        // Clients may choose ids themselves, so the next one can be taken.
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Removes a watcher and tells the client, if it exists.
    fn cancel(&mut self, id: i64, header: Revision, reason: Content, output: &mut impl Output) {
        if let Some(mut watcher) = self.watchers.remove(&id) {
            self.memory_bytes -= watcher.memory_bytes();
            self.queue.remove(&mut watcher);
            test_assert!(
                !self.watchers.is_empty() || self.memory_bytes == 0,
                "only watchers count towards the memory"
            );
            // A reservation that shrinks is never refused.
            let _ = output.reserve_watchers(self.memory_bytes);
            send(output, id, header, reason);
        }
    }

    /// Lets the queued watchers read history, in turn. Returns the rest of the budget.
    fn deliver(
        &mut self,
        store: &Store,
        values: &dyn Values,
        output: &mut impl Output,
    ) -> Result<usize, ValueError> {
        let mut reading =
            Reading { store, values, output, limits: self.limits, budget: self.budget };
        // An error is returned only from a step that has sent no events, so that it can be
        // repeated.
        let mut has_served = false;
        while reading.budget > 0 && !self.is_full(reading.output) {
            self.update_restriction(store);
            if self.is_restricted {
                self.check_rights(store, reading.output);
                if self.is_full(reading.output) {
                    break;
                }
            }
            let Some((_, &id)) = self.queue.ids.first_key_value() else {
                break;
            };
            let watcher = self.watchers.get_mut(&id).expect("a queued watcher exists");
            match watcher.read(&mut reading) {
                Ok(Position::CaughtUp) => self.queue.remove(watcher),
                // It goes to the end of the queue, so that a long replay does not delay others.
                Ok(Position::Behind) => self.queue.push(id, watcher),
                // It stays the first, so that only one watcher at a time holds many events.
                Ok(Position::WithinRevision) => {}
                Ok(Position::Compacted(revision)) => {
                    let reason = Content::Compacted(revision);
                    self.cancel(id, Revision::ZERO, reason, reading.output);
                }
                Ok(Position::TooLarge(refusal)) => {
                    let reason = Content::TooLarge { revision: watcher.next, refusal };
                    self.cancel(id, Revision::ZERO, reason, reading.output);
                }
                // Send the events of the other watchers. This one is the first next time.
                Err(_) if has_served => break,
                Err(error) => return Err(error),
            }
            has_served = true;
        }
        Ok(reading.budget)
    }

    /// Finds out whether the permissions must be checked before the next event (WATCH-1).
    fn update_restriction(&mut self, store: &Store) {
        let version = store.auth().rights_version();
        if self.checked_rights == version {
            self.is_restricted = false;
            return;
        }
        // The change may have come between the last poll and the lock of the store (HUBS-1).
        self.is_restricted |= self.inbox.take_restriction();
        if !self.is_restricted {
            self.checked_rights = version;
        }
    }

    /// Cancels the watchers whose range the client may no longer read (WATCH-1).
    fn check_rights(&mut self, store: &Store, output: &mut impl Output) {
        // A watch outlives its token, but not the permissions of its user.
        let requester = output.identify(store.auth()).unwrap_or_else(|| self.requester.clone());
        self.follow_user(&requester);
        let rights = store.auth().rights(&requester).ok();
        let is_denied = |watcher: &Watcher| {
            rights.is_none_or(|rights| !rights.may_read(&watcher.registration.range().to_range()))
        };
        if let Some(id) = self.fragmenting_watcher() {
            // The others are checked after its last fragment (WATCH-4).
            if !is_denied(&self.watchers[&id]) {
                return;
            }
            self.cancel(id, store.revision(), Content::Denied, output);
        }
        self.checked_rights = store.auth().rights_version();
        self.is_restricted = false;
        if rights.is_some_and(|rights| rights.is_root()) {
            return;
        }
        let denied = self.watchers.iter().filter(|(_, watcher)| is_denied(watcher));
        for id in denied.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.cancel(id, store.revision(), Content::Denied, output);
        }
    }

    /// Responds to one progress request, once all watchers have caught up.
    fn respond_to_progress_request(&mut self, present: Revision, output: &mut impl Output) {
        if self.progress_requests == 0 || self.needs_read_index || !self.queue.ids.is_empty() {
            return;
        }
        self.progress_requests -= 1;
        // As in etcd, there is no response without watchers, or if one starts in the future.
        let mut watchers = self.watchers.values();
        if !self.watchers.is_empty() && watchers.all(|watcher| watcher.start <= present) {
            send(output, NO_WATCHER, present, Content::Progress);
        }
    }

    /// Continues the round of the last tick, until the output is full.
    fn notify_progress(&mut self, present: Revision, output: &mut impl Output) {
        let Some(cursor) = self.tick_cursor.take() else {
            return;
        };
        for (&id, watcher) in self.watchers.range_mut((cursor, Bound::Unbounded)) {
            // A watcher that has received events since the last tick knows its progress from them.
            if watcher.progress_notify && watcher.is_quiet && watcher.has_caught_up(present) {
                send(output, id, present, Content::Progress);
            }
            watcher.is_quiet = true;
            if output.buffered_bytes() >= self.limits.chunk_bytes {
                // An id, not a position: watchers may come and go before the round continues.
                self.tick_cursor = Some(Bound::Excluded(id));
                return;
            }
        }
    }
}

impl Queue {
    /// Adds a watcher at the end, or moves it there.
    fn push(&mut self, id: i64, watcher: &mut Watcher) {
        self.remove(watcher);
        self.last_ticket += 1;
        self.ids.insert(self.last_ticket, id);
        watcher.set_ticket(NonZeroU64::new(self.last_ticket));
    }

    fn remove(&mut self, watcher: &mut Watcher) {
        if let Some(ticket) = watcher.ticket {
            let id = self.ids.remove(&ticket.get());
            test_assert!(id.is_some(), "a watcher with a ticket is queued");
            watcher.set_ticket(None);
        }
    }
}

fn send(output: &mut impl Output, watch_id: i64, revision: Revision, content: Content<'_>) {
    output.send(Response { watch_id, revision, content });
}
