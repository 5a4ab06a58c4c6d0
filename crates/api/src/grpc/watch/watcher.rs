//! One watcher: its position in history, and the client's options.
//!
//! WATCHER-1: every matching event before `next` was sent, once and in order; none from `next` on.
//! WATCHER-2: a client that resumes after the revision in the header of a response with events
//!     misses no event. The fragments of a response count as one response.
//!
//! A step ends between revisions, never inside one.
//!
//! Source: docs/spec/v3-api.md §2.7.

use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_store::auth::Refusal;
use quorate_store::{Change, KeyKind, Revision, Store, ValueError, Values};
use tonic::Status;

use super::event::{Event, EventCache};
use super::output::{Address, CHUNK_BYTES, Outgoing, response};
use crate::grpc::{encode, status};
use quorate_node::watch::Registration;

/// Maximum number of revisions in one response of a watcher that is catching up.
const RESPONSE_REVISIONS: usize = 1_000;

/// A watcher of a stream.
pub(super) struct Watcher {
    pub(super) registration: Registration,
    /// Every event before this revision was sent.
    pub(super) next: Revision,
    /// Start revision requested by the client; zero means "from now on".
    pub(super) start: Revision,
    /// Whether it has caught up once. From then on, each revision gets a response of its own.
    pub(super) live: bool,
    /// Its number in the stream's queue of watchers that may have events to read.
    pub(super) behind: Option<u64>,
    /// Whether to send puts.
    pub(super) puts: bool,
    /// Whether to send deletes.
    pub(super) deletes: bool,
    /// Whether events include the previous key-value pair.
    pub(super) prev_kv: bool,
    /// Watch id of its responses, and the size from which they are split.
    pub(super) address: Address,
    /// Whether the client asked for regular progress responses.
    pub(super) progress_notify: bool,
    /// Whether nothing was sent since the last tick of the progress timer.
    pub(super) quiet: bool,
}

/// Result of a step.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum Step {
    /// The watcher has caught up.
    Reached,
    /// There is more history to read.
    More,
    /// The next revision was compacted; the watcher must be cancelled.
    Compacted,
}

/// Why a step failed.
pub(super) enum StepError {
    /// A value cannot be read.
    Value(ValueError),
    /// The call must end.
    Status(Status),
}

/// Inputs and outputs of steps, while the state machine's lock is held.
pub(super) struct Reading<'a> {
    pub(super) store: &'a Store,
    pub(super) values: &'a dyn Values,
    pub(super) recent_events: &'a EventCache,
    /// The revision in it is a placeholder.
    pub(super) header: ResponseHeader,
    pub(super) out: &'a mut Outgoing,
    /// Number of changes that may still be examined. Limits how long the lock is held.
    pub(super) budget: usize,
    /// Steps taken to search for changes.
    pub(super) looked: usize,
    /// Number of events sent.
    pub(super) sent: usize,
}

/// Events found for the next response.
#[derive(Default)]
struct EventBatch {
    events: Vec<Event>,
    bytes: usize,
    /// Number of events whose revision was read completely.
    whole: usize,
    revisions: usize,
    /// The revision for the header: that of the last of these events (WATCHER-2).
    last: Revision,
}

impl Watcher {
    /// Reads history from `next` until the watcher has caught up or a limit is reached, and sends the events found.
    ///
    /// # Errors
    /// As [`Outgoing::add_events`], and [`ValueError`] if the next event's value cannot be read; then nothing was sent.
    pub(super) fn step(&mut self, reading: &mut Reading<'_>) -> Result<Step, StepError> {
        let store = reading.store;
        if self.next < store.oldest() || Some(self.next) <= store.incomplete_until() {
            return Ok(Step::Compacted);
        }
        let (present, sent) = (store.revision(), reading.sent);
        let (mut batch, mut at) = (EventBatch::default(), Revision::ZERO);
        let range = self.registration.range();
        let (changes, last) = store.changes_for(range, self.next, &mut reading.looked);
        // Both are decided between revisions.
        let (mut is_full, mut must_yield) = (false, false);
        for change in changes {
            if change.revision != at {
                batch.end_revision(at);
                if self.live {
                    self.send(&mut batch, reading)?;
                }
                at = change.revision;
                is_full = reading.out.len() + batch.bytes >= CHUNK_BYTES
                    || batch.revisions >= RESPONSE_REVISIONS;
                must_yield = reading.budget == 0;
            }
            // A full batch waits for a watched key: if none follows, this batch ends the replay.
            if must_yield || is_full && self.watches(change) {
                self.next = at;
                self.send(&mut batch, reading)?;
                return Ok(Step::More);
            }
            reading.budget = reading.budget.saturating_sub(1);
            match self.event(change, reading) {
                Ok(None) => {}
                Ok(Some(event)) => batch.push(event),
                Err(error) if batch.whole == 0 && reading.sent == sent => {
                    return Err(error.into());
                }
                // Send the events that could be read first.
                Err(_) => {
                    batch.events.truncate(batch.whole);
                    self.next = at;
                    self.send(&mut batch, reading)?;
                    return Ok(Step::More);
                }
            }
        }
        batch.end_revision(at);
        if !self.live && last == present {
            // As in etcd, the response that ends a replay has the latest revision.
            batch.last = present;
        }
        self.send(&mut batch, reading)?;
        self.next = self.next.max(last.next());
        if last < present {
            return Ok(Step::More);
        }
        self.live = true;
        Ok(Step::Reached)
    }

    /// Adds it to the queue of watchers that may have events to read, or removes it from there.
    pub(super) fn set_behind(&mut self, behind: Option<u64>) {
        self.behind = behind;
        self.registration.set_next(behind.map(|_| self.next));
    }

    /// Sends the events of `batch`, if any.
    fn send(&mut self, batch: &mut EventBatch, reading: &mut Reading<'_>) -> Result<(), Status> {
        if batch.events.is_empty() {
            return Ok(());
        }
        let header = encode::at(reading.header, batch.last);
        reading
            .out
            .add_events(&header, &self.address, &batch.events)?;
        reading.sent += batch.events.len();
        self.quiet = false;
        batch.events.clear();
        (batch.bytes, batch.whole, batch.revisions) = (0, 0, 0);
        Ok(())
    }

    fn watches(&self, change: &Change) -> bool {
        change.kind == KeyKind::File && self.registration.range().contains(&change.key)
    }

    /// Returns the event of a change, or `None` if the client does not want it.
    fn event(
        &self,
        change: &Change,
        reading: &mut Reading<'_>,
    ) -> Result<Option<Event>, ValueError> {
        if !self.watches(change) {
            return Ok(None);
        }
        let (store, values) = (reading.store, reading.values);
        let event = reading
            .recent_events
            .event(change, self.prev_kv, store, values)?;
        let wanted = if event.is_delete {
            self.deletes
        } else {
            self.puts
        };
        Ok(wanted.then_some(event))
    }
}

impl EventBatch {
    fn push(&mut self, event: Event) {
        self.bytes += event.field.len();
        self.events.push(event);
    }

    fn end_revision(&mut self, revision: Revision) {
        if self.events.len() > self.whole {
            self.revisions += 1;
            self.last = revision;
        }
        self.whole = self.events.len();
    }
}

impl Reading<'_> {
    /// Cancels a watcher whose client has lost the permission to read its range.
    pub(super) fn cancel_denied(&mut self, watch_id: i64) {
        let header = encode::at(self.header, self.store.revision());
        let mut cancel_denied = response(header, watch_id);
        cancel_denied.canceled = true;
        cancel_denied.cancel_reason = status::go_error_text(&status::auth(Refusal::Denied));
        self.out.add(&cancel_denied);
    }

    /// Cancels a watcher whose next revision was compacted.
    pub(super) fn cancel_compacted(&mut self, watch_id: i64) {
        let mut compacted = response(self.header, watch_id);
        compacted.canceled = true;
        let gap_end = self.store.incomplete_until().map(Revision::to_wire);
        compacted.compact_revision = gap_end.unwrap_or(self.store.compacted());
        self.out.add(&compacted);
    }
}

impl From<ValueError> for StepError {
    fn from(error: ValueError) -> Self {
        Self::Value(error)
    }
}

impl From<Status> for StepError {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}
