//! One v3 watcher: its position in history, and how it turns changes into responses.
//!
//! WATCHER-1: every matching event before `next` was sent, once and in order; none from `next` on.
//! WATCHER-2: a client that resumes after the revision in the header of a response with events
//!     misses no event. The fragments of a response count as one response.
//! WATCHER-3: a watcher that accepts fragments holds about one of them. Any other holds the events
//!     of a long revision only while there is memory for all of them.
//!
//! Source: docs/spec/v3-api.md §2.7.

use std::num::NonZeroU64;

use quorate_planted::{planted, test_assert};
use quorate_store::{
    Change, KeyKind, MemoryRefusal, Revision, Store, ValueError, Values, prefetch,
};

use crate::hub::Registration;
use crate::limits::WatchLimits;
use crate::messages::{Content, Create, Event, EventSource, Output, Response};

/// The approximate memory of a watcher without its keys, in bytes.
const WATCHER_BYTES: usize = 320;

/// A watcher of a stream.
pub(crate) struct Watcher {
    pub(crate) registration: Registration,
    /// Every event before this revision was sent.
    pub(crate) next: Revision,
    /// The requested start revision; zero means "from now on".
    pub(crate) start: Revision,
    /// Its number in the stream's queue, while it may have events to read.
    pub(crate) ticket: Option<NonZeroU64>,
    /// What it has read of revision `next`, if that is too long for one step.
    long_revision: Option<Box<LongRevision>>,
    /// Whether it reads the past, with many revisions in a response. After it has caught up once,
    /// each revision gets a response of its own.
    pub(crate) is_replaying: bool,
    /// Whether no event was sent since the last tick of the progress timer.
    pub(crate) is_quiet: bool,
    // The options of `Create`.
    pub(crate) progress_notify: bool,
    puts: bool,
    deletes: bool,
    prev_kv: bool,
    fragment: bool,
}

/// Where a watcher is after it has read.
pub(crate) enum Position {
    /// It has sent all events.
    CaughtUp,
    /// There is more history to read.
    Behind,
    /// It has read a part of a long revision, and holds its events.
    WithinRevision,
    /// Its next response can never fit into the memory, so it must be cancelled.
    TooLarge(MemoryRefusal),
    /// Its next revision is gone, so it must be cancelled with this compact revision.
    Compacted(i64),
}

/// What watchers read from and write to, while the store is locked.
pub(crate) struct Reading<'a, O> {
    pub(crate) store: &'a Store,
    pub(crate) values: &'a dyn Values,
    pub(crate) output: &'a mut O,
    pub(crate) limits: WatchLimits,
    /// Number of changes that may still be examined.
    pub(crate) budget: usize,
}

/// Events found for the next response.
#[derive(Default)]
struct EventBatch {
    events: Vec<Event>,
    bytes: usize,
    memory_bytes: u64,
    /// Number of events whose revision was read completely.
    complete: usize,
    revisions: usize,
    /// The revision for the header: that of the last complete event (WATCHER-2). Zero before it.
    header: Revision,
}

/// A revision that is read in several steps, and then sent as one response.
#[derive(Default)]
struct LongRevision {
    batch: EventBatch,
    /// The first change that was not read.
    sub: u32,
    /// Whether the events in `batch` have their previous pairs.
    with_previous: bool,
    /// The first change that was not sent in a fragment.
    unsent_sub: u32,
    /// Present after its events did not fit. They are then measured, and not kept.
    measured_bytes: Option<u64>,
    /// The memory that it needs at once, if that is known. It waits for all of it (WATCHER-3).
    needed_bytes: u64,
}

impl Watcher {
    /// Creates a watcher in a store that is at revision `present`.
    pub(crate) fn new(options: &Create, registration: Registration, present: Revision) -> Self {
        let start = Revision::from_wire(options.start_revision);
        Self {
            registration,
            next: start.unwrap_or(present.next()),
            start: start.unwrap_or(Revision::ZERO),
            ticket: None,
            long_revision: None,
            is_replaying: start.is_some_and(|start| start <= present),
            is_quiet: true,
            progress_notify: options.progress_notify,
            puts: options.puts,
            deletes: options.deletes,
            prev_kv: options.prev_kv,
            fragment: options.fragment,
        }
    }

    /// Sends the events from `next` on, until the watcher has caught up or a limit is reached.
    ///
    /// # Errors
    /// If a value of the next revision cannot be read. Then nothing was sent.
    pub(crate) fn read(
        &mut self,
        reading: &mut Reading<'_, impl Output>,
    ) -> Result<Position, ValueError> {
        let position = self.send_events(reading);
        if position.as_ref().is_err_and(|error| !matches!(error, ValueError::NoMemory(_))) {
            self.prefetch(reading);
        }
        position
    }

    /// The memory of the events that it holds, or has waited for, in bytes.
    pub(crate) fn event_bytes(&self) -> u64 {
        let long = self.long_revision.as_ref();
        long.map_or(0, |long| long.needed_bytes.max(long.batch.memory_bytes))
    }

    /// Whether the client waits for further fragments of a response.
    pub(crate) fn is_within_response(&self) -> bool {
        self.long_revision.as_ref().is_some_and(|long| long.unsent_sub > 0)
    }

    /// Announces the values of the next events, so that they are loaded together.
    fn prefetch(&self, reading: &Reading<'_, impl Output>) {
        let store = reading.store;
        let changes: &mut dyn Iterator<Item = _> = match &self.long_revision {
            Some(long) => {
                let from = quorate_store::Position { revision: self.next, sub: long.sub };
                &mut store.changes_from(from)
            }
            None => &mut store.changes_for(self.registration.range().bounds(), self.next, &mut 0).0,
        };
        let changes = changes.take(reading.limits.changes);
        let changes = changes.filter(|change| self.sends(*change, store));
        let versions = |change: Change<'_>| {
            store.event_versions(change, self.sends_previous(change.revision, store))
        };
        prefetch(changes.flat_map(versions), reading.values);
    }

    fn send_events(
        &mut self,
        reading: &mut Reading<'_, impl Output>,
    ) -> Result<Position, ValueError> {
        let store = reading.store;
        let gap_end = store.incomplete_until();
        // Revisions that a mirror has copied without all their events count as compacted.
        if self.next < store.oldest() || Some(self.next) <= gap_end {
            let revision = gap_end.map_or(store.compacted(), Revision::to_wire);
            return Ok(Position::Compacted(revision));
        }
        if let Some(mut long) = self.long_revision.take() {
            let result = self.read_long_revision(&mut long, reading);
            self.long_revision = (!matches!(result, Ok(Position::Behind))).then_some(long);
            return result;
        }
        // In a long history, the store searches by key, and may stop before the present.
        let mut batch = EventBatch::default();
        let mut visited = 0;
        let (changes, last) =
            store.changes_for(self.registration.range().bounds(), self.next, &mut visited);
        let unread = self.collect(changes, &mut batch, reading)?;
        // Finding nothing also takes time.
        reading.budget = reading.budget.saturating_sub(1 + visited);
        let has_caught_up = unread.is_none() && last == store.revision();
        if planted!(HeaderRunsAhead) && self.is_replaying {
            batch.header = store.revision();
        }
        if self.is_replaying && has_caught_up {
            // As in etcd, the response that ends a replay has the latest revision.
            batch.header = store.revision();
        }
        self.send(&mut batch, reading);
        // `next` is after `last` if the watcher starts in the future.
        self.next = unread.unwrap_or(self.next.max(last.next()));
        self.is_replaying &= !has_caught_up;
        Ok(if has_caught_up { Position::CaughtUp } else { Position::Behind })
    }

    fn read_long_revision(
        &mut self,
        long: &mut LongRevision,
        reading: &mut Reading<'_, impl Output>,
    ) -> Result<Position, ValueError> {
        // After a compaction at this revision, some events would have previous pairs and some not.
        // That cannot be helped if some were sent, and etcd also decides it for each event.
        let with_previous = self.sends_previous(self.next, reading.store);
        if long.with_previous != with_previous && long.unsent_sub == 0 {
            *long = LongRevision { with_previous, ..LongRevision::default() };
        }
        if long.measured_bytes.is_some() {
            return Ok(self.measure(long, reading));
        }
        match reading.output.reserve(long.needed_bytes.max(long.batch.memory_bytes)) {
            Ok(()) => {}
            Err(refusal @ MemoryRefusal::Busy) => return Err(ValueError::NoMemory(refusal)),
            Err(refusal @ MemoryRefusal::TooLarge { .. }) => {
                return Ok(Position::TooLarge(refusal));
            }
        }
        let revision = self.next;
        let earlier_events = long.batch.events.len();
        let changes =
            reading.store.changes_from(quorate_store::Position { revision, sub: long.sub });
        for change in changes.take_while(|change| change.revision == revision) {
            long.sub = change.sub;
            if reading.budget == 0 {
                if planted!(SkipsChangeOfLongRevision) {
                    long.sub += 1;
                }
                return Ok(Position::WithinRevision);
            }
            reading.budget = reading.budget.saturating_sub(1);
            let event = match self.event(change, &long.batch, reading) {
                Ok(Some(event)) => event,
                Ok(None) => continue,
                Err(ValueError::NoMemory(_)) => {
                    return Ok(self.give_up_memory(long, change, reading));
                }
                Err(error) if long.batch.events.len() == earlier_events => return Err(error),
                // A step that succeeds frees its loaded values. The next one reports the error.
                Err(_) => return Ok(Position::WithinRevision),
            };
            // Only this event shows that the earlier ones are not the last fragment.
            let has_sent = self.fragment && self.send_full_fragment(long, &event, reading);
            long.batch.extend(Some(event));
            if has_sent {
                long.sub += 1;
                return Ok(Position::WithinRevision);
            }
        }
        long.batch.end_revision(revision);
        self.send(&mut long.batch, reading);
        self.next = revision.next();
        Ok(Position::Behind)
    }

    /// Sends the events that were read as a fragment, if `next` does not fit into it. Returns
    /// whether it has.
    fn send_full_fragment(
        &self,
        long: &mut LongRevision,
        next: &Event,
        reading: &mut Reading<'_, impl Output>,
    ) -> bool {
        let response = |events| Response {
            watch_id: self.registration.watcher(),
            revision: self.next,
            content: Content::Events { events, is_fragment: true },
        };
        let bytes = reading.output.response_bytes(response(&[])) + long.batch.bytes;
        if long.batch.events.is_empty() || bytes + next.bytes.len() < reading.limits.fragment_bytes
        {
            return false;
        }
        reading.output.send(response(&long.batch.events));
        long.batch = EventBatch::default();
        long.unsent_sub = long.sub;
        long.needed_bytes = 0;
        true
    }

    /// Drops the unsent events of a long revision, after that of `change` did not fit. A watcher
    /// that waited with them could keep others from finishing, and they could keep it.
    fn give_up_memory(
        &self,
        long: &mut LongRevision,
        change: Change<'_>,
        reading: &Reading<'_, impl Output>,
    ) -> Position {
        let batch = std::mem::take(&mut long.batch);
        if self.fragment {
            let event_bytes = reading.output.memory_bytes(self.source(change, reading));
            // With room to spare, so that it need not begin again for each further event.
            long.needed_bytes = batch.memory_bytes + batch.memory_bytes / 2 + event_bytes;
            long.sub = long.unsent_sub;
        } else {
            // From the start: events that were shared with other watchers may not be next time.
            long.sub = 0;
            long.measured_bytes = Some(0);
        }
        Position::WithinRevision
    }

    /// Adds up the memory for the rest of a long revision. At its end, the revision begins again.
    fn measure(&self, long: &mut LongRevision, reading: &mut Reading<'_, impl Output>) -> Position {
        let revision = self.next;
        let mut bytes = long.measured_bytes.take().unwrap_or(0);
        let changes =
            reading.store.changes_from(quorate_store::Position { revision, sub: long.sub });
        for change in changes.take_while(|change| change.revision == revision) {
            if reading.budget == 0 {
                long.sub = change.sub;
                long.measured_bytes = Some(bytes);
                return Position::WithinRevision;
            }
            reading.budget -= 1;
            if self.sends(change, reading.store) {
                bytes += reading.output.memory_bytes(self.source(change, reading));
            }
        }
        long.sub = 0;
        long.needed_bytes = bytes;
        Position::WithinRevision
    }

    /// Adds the events of complete revisions to `batch`. Returns the first revision that it left
    /// unread, if any.
    fn collect<'a>(
        &mut self,
        changes: impl Iterator<Item = Change<'a>>,
        batch: &mut EventBatch,
        reading: &mut Reading<'_, impl Output>,
    ) -> Result<Option<Revision>, ValueError> {
        let mut revision = Revision::ZERO;
        let mut is_full = false;
        let mut must_yield = false;
        let mut examined = 0;
        for change in changes {
            // Limits are checked only between revisions, so that none is split.
            if change.revision != revision {
                batch.end_revision(revision);
                if !self.is_replaying {
                    self.send(batch, reading);
                }
                revision = change.revision;
                is_full = batch.is_full(reading);
                must_yield = reading.budget == 0;
                examined = 0;
            }
            // A full batch waits for a watched key: if none follows, this batch ends the replay.
            if must_yield || (is_full && self.watches(change)) {
                return Ok(Some(revision));
            }
            // A revision that needs fragments is not held whole (WATCHER-3).
            let is_long = batch.bytes / 2 >= reading.limits.fragment_bytes;
            let needs_fragments = self.fragment && is_long && batch.events.len() > batch.complete;
            if examined == reading.limits.changes || needs_fragments {
                batch.events.truncate(batch.complete);
                self.long_revision = Some(Box::default());
                return Ok(Some(revision));
            }
            examined += 1;
            reading.budget = reading.budget.saturating_sub(1);
            match self.event(change, batch, reading) {
                Ok(event) => batch.extend(event),
                // Otherwise, each attempt would need all earlier values of the revision again.
                Err(error)
                    if matches!(error, ValueError::NoMemory(_))
                        || batch.events.len() > batch.complete =>
                {
                    batch.events.truncate(batch.complete);
                    self.long_revision = Some(Box::default());
                    return Ok(Some(revision));
                }
                Err(error) if batch.header == Revision::ZERO => return Err(error),
                // Send the earlier revisions first. The next attempt reports the error.
                Err(_) => return Ok(Some(revision)),
            }
        }
        batch.end_revision(revision);
        Ok(None)
    }

    /// Sets its number in the queue, and shows operators whether it is behind.
    pub(crate) fn set_ticket(&mut self, ticket: Option<NonZeroU64>) {
        self.ticket = ticket;
        self.registration.set_next(ticket.map(|_| self.next));
    }

    /// The hub has a second copy of the keys.
    pub(crate) fn memory_bytes(&self) -> usize {
        let (key, range_end) = self.registration.range().parts();
        WATCHER_BYTES + 2 * (key.len() + range_end.len())
    }

    fn watches(&self, change: Change<'_>) -> bool {
        change.kind == KeyKind::Key && self.registration.range().contains(change.key)
    }

    fn passes_filter(&self, change: Change<'_>, store: &Store) -> bool {
        if self.puts && self.deletes {
            return true;
        }
        let version = store.version_written_at(change.key, change.revision);
        let is_deletion = version.is_some_and(|version| version.count() == 0);
        if is_deletion { self.deletes } else { self.puts }
    }

    /// As in etcd, a previous pair that was compacted is left out.
    fn sends_previous(&self, revision: Revision, store: &Store) -> bool {
        self.prev_kv && revision.previous() >= store.oldest()
    }

    fn sends(&self, change: Change<'_>, store: &Store) -> bool {
        self.watches(change) && self.passes_filter(change, store)
    }

    fn source<'a>(
        &self,
        change: Change<'a>,
        reading: &Reading<'a, impl Output>,
    ) -> EventSource<'a> {
        let with_previous = self.sends_previous(change.revision, reading.store);
        EventSource { change, with_previous, store: reading.store, values: reading.values }
    }

    /// Returns the event of a change, or `None` if the client does not want it. It is for `batch`.
    fn event(
        &self,
        change: Change<'_>,
        batch: &EventBatch,
        reading: &mut Reading<'_, impl Output>,
    ) -> Result<Option<Event>, ValueError> {
        // Before it is encoded: no limit counts the bytes of an event that is not sent.
        if !self.sends(change, reading.store) {
            return Ok(None);
        }
        let source = self.source(change, reading);
        reading.output.encode(source, batch.memory_bytes).map(Some)
    }

    /// Sends the events of `batch` as one response, in fragments if requested and necessary.
    fn send(&mut self, batch: &mut EventBatch, reading: &mut Reading<'_, impl Output>) {
        test_assert!(
            batch.complete == batch.events.len(),
            "WATCHER-2: a response has only complete revisions"
        );
        let output = &mut *reading.output;
        let limit = reading.limits.fragment_bytes;
        let response = |events, is_fragment| Response {
            watch_id: self.registration.watcher(),
            revision: batch.header,
            content: Content::Events { events, is_fragment },
        };
        // As in etcd, only a client that asked for fragments gets them, and no event is divided.
        let mut rest = &batch.events[..];
        let splits = self.fragment
            && rest.len() > 1
            && output.response_bytes(response(rest, false)) >= limit;
        while !rest.is_empty() {
            let count = if splits {
                fitting(rest, output.response_bytes(response(&[], true)), limit)
            } else {
                rest.len()
            };
            output.send(response(&rest[..count], count < rest.len()));
            rest = &rest[count..];
        }
        self.is_quiet &= batch.events.is_empty();
        batch.events.clear();
        // The header stays: `collect` sees from it that earlier revisions had events.
        batch.bytes = 0;
        batch.memory_bytes = 0;
        batch.complete = 0;
        batch.revisions = 0;
    }

    /// Whether it has sent all events up to `present`, provided that it has its notifications.
    pub(crate) fn has_caught_up(&self, present: Revision) -> bool {
        self.start <= present && self.ticket.is_none()
    }
}

impl EventBatch {
    fn extend(&mut self, event: Option<Event>) {
        if let Some(event) = event {
            self.bytes += event.bytes.len();
            self.memory_bytes += event.memory_bytes;
            self.events.push(event);
        }
    }

    fn end_revision(&mut self, revision: Revision) {
        // A revision without a wanted event does not count, and does not move the header.
        if self.events.len() > self.complete {
            self.revisions += 1;
            self.header = revision;
        }
        self.complete = self.events.len();
    }

    fn is_full(&self, reading: &Reading<'_, impl Output>) -> bool {
        reading.output.buffered_bytes() + self.bytes >= reading.limits.chunk_bytes
            || self.revisions >= reading.limits.response_revisions
    }
}

/// The number of events in a fragment that has `bytes` without them, and stays below `limit`. It
/// has at least one event, whatever its size.
fn fitting(events: &[Event], mut bytes: usize, limit: usize) -> usize {
    let fits = |event: &&Event| {
        bytes += event.bytes.len();
        bytes < limit
    };
    events.iter().take_while(fits).count().max(1)
}
