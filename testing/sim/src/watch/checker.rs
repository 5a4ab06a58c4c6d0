//! Compares each response of a v3 stream with the model, at the moment when it is sent.

use std::collections::BTreeMap;

use quorate_model::Model;
use quorate_store::{Auth, MemoryRefusal, Requester, ValueError};
use quorate_stream::{
    Content, Create, CreateError, Event, EventSource, NO_WATCHER, Output, Request, Response,
};

use super::plan::WatchStats;
use super::state::State;
use crate::rng::Rng;
use crate::watchers::{model_event, store_event};

/// Length of a response without events, in bytes.
const HEAD_BYTES: usize = 10;

/// What the client of a stream knows.
pub(super) struct Checker {
    /// Whether its token is valid.
    pub(super) has_token: bool,
    /// Length of the responses that it has not read.
    pub(super) buffered_bytes: usize,
    watchers: BTreeMap<i64, Expectation>,
    /// The request that the stream is handling.
    request: Option<Request>,
    /// Progress requests and their responses.
    progress: (u64, u64),
    /// The watcher and the revision in the header of a fragment that must be continued.
    fragment: Option<(i64, u64)>,
    pub(super) memory: EventMemory,
}

/// The memory of a stream. Each event takes one unit.
#[derive(Clone, Copy)]
pub(super) struct EventMemory {
    /// What the stream may use now, and at most.
    pub(super) granted: u64,
    pub(super) limit: u64,
    /// What it has last asked for in vain.
    pub(super) wanted: u64,
}

/// What a watcher must receive.
struct Expectation {
    options: Create,
    /// The first revision to report.
    first: u64,
    /// No change before this index of the model's log is left to report.
    cursor: usize,
    /// The watcher is known to have all events up to this revision.
    complete_to: u64,
    /// Whether it is known to have caught up once.
    is_live: bool,
    notifications: u64,
}

/// The output of one step.
pub(super) struct Connection<'a> {
    checker: &'a mut Checker,
    state: &'a State,
    stats: WatchStats,
    trace: Vec<String>,
}

impl Default for Checker {
    fn default() -> Self {
        Self {
            has_token: true,
            buffered_bytes: 0,
            watchers: BTreeMap::new(),
            request: None,
            progress: (0, 0),
            fragment: None,
            memory: EventMemory { granted: u64::MAX, limit: u64::MAX, wanted: 0 },
        }
    }
}

impl Checker {
    pub(super) fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// The id of a watcher, or an unknown one.
    pub(super) fn draw_id(&self, rng: &mut Rng) -> i64 {
        let index = rng.below(self.watchers.len() as u64 + 1) as usize;
        self.watchers.keys().nth(index).copied().unwrap_or(-7)
    }

    pub(super) fn requested(&mut self, request: &Request) {
        self.progress.0 += u64::from(matches!(request, Request::Progress));
        self.request = Some(request.clone());
    }

    /// Checks a stream that nothing has woken.
    pub(super) fn check_idle(&mut self, state: &State) {
        assert_eq!(self.fragment, None, "the last fragment is missing");
        for (id, watcher) in &mut self.watchers {
            let missed = watcher.first_missed(&state.model, state.revision());
            assert_eq!(missed, None, "P4, WATCH-3, HUBS-1: watcher {id} is not woken");
            let may_read = watcher.may_read(state);
            assert!(may_read, "WATCH-1: watcher {id} outlives its permission");
            watcher.is_live = true;
        }
    }

    pub(super) fn reset_progress(&mut self) {
        self.progress = (0, 0);
        let watchers = self.watchers.values_mut();
        watchers.for_each(|watcher| watcher.notifications = 0);
    }

    /// Checks the responses to one tick and one request, in a stream without new events.
    pub(super) fn check_progress_was_reported(&self, state: &State) {
        for (id, watcher) in &self.watchers {
            let is_due = watcher.options.progress_notify && watcher.has_started(state);
            assert_eq!(watcher.notifications, u64::from(is_due), "progress of watcher {id}");
        }
        let mut watchers = self.watchers.values();
        let is_due = watchers.len() > 0 && watchers.all(|watcher| watcher.has_started(state));
        assert_eq!(self.progress, (1, u64::from(is_due)), "the progress request");
    }
}

impl Expectation {
    /// Returns the index in the model's log of the next change to report.
    fn next_change(&mut self, model: &Model) -> Option<usize> {
        while let Some((revision, key, file)) = model.file_log.get(self.cursor) {
            let Create { puts, deletes, .. } = self.options;
            let passes_filter = if file.is_some() { puts } else { deletes };
            if *revision >= self.first && passes_filter && self.options.range.contains(key) {
                return Some(self.cursor);
            }
            self.cursor += 1;
        }
        None
    }

    /// Takes the claim that all events up to `revision` were sent. Returns one that was not.
    fn first_missed(&mut self, model: &Model, revision: u64) -> Option<u64> {
        self.complete_to = self.complete_to.max(revision);
        let next = self.next_change(model).map(|index| model.file_log[index].0);
        next.filter(|next| *next <= revision)
    }

    fn has_started(&self, state: &State) -> bool {
        self.options.start_revision <= state.revision() as i64
    }

    fn may_read(&self, state: &State) -> bool {
        state.model.may_read(&state.requester(), &self.options.range)
    }
}

impl<'a> Connection<'a> {
    pub(super) fn new(checker: &'a mut Checker, state: &'a State) -> Self {
        Self { checker, state, stats: state.stats, trace: Vec::new() }
    }

    /// Ends the step. Returns the run's statistics, and lines for its trace.
    pub(super) fn finish(self, has_handled_request: bool) -> (WatchStats, Vec<String>) {
        let checker = self.checker;
        match checker.request.take_if(|_| has_handled_request) {
            Some(Request::Create(options)) => panic!("no response to {options:?}"),
            Some(Request::Cancel(id)) => assert!(!checker.watchers.contains_key(&id), "cancel"),
            Some(Request::Progress | Request::Unknown) | None => {}
        }
        (self.stats, self.trace)
    }

    fn watcher(&mut self, id: i64) -> &mut Expectation {
        let watcher = self.checker.watchers.get_mut(&id);
        watcher.unwrap_or_else(|| panic!("P4: a response for the unknown watcher {id}"))
    }

    fn remove(&mut self, id: i64) -> Expectation {
        self.watcher(id);
        self.checker.watchers.remove(&id).expect("it was found")
    }

    /// Checks the response to a create request: an id, or an error.
    fn created(&mut self, result: Result<i64, &CreateError>) {
        let Some(Request::Create(options)) = self.checker.request.take() else {
            panic!("{result:?} without a create request");
        };
        let (state, watchers) = (self.state, &mut self.checker.watchers);
        let may_read = state.model.may_read(&state.requester(), &options.range);
        let is_duplicate = options.watch_id != 0 && watchers.contains_key(&options.watch_id);
        let is_right = match result {
            Err(CreateError::NegativeRevision) => options.start_revision < 0,
            Err(CreateError::InvalidToken) => !self.checker.has_token,
            // The model does not say who may read an empty range.
            Err(CreateError::Forbidden(_)) => !may_read || options.range.is_empty(),
            Err(CreateError::EmptyRange) => options.range.is_empty(),
            Err(CreateError::DuplicateId) => is_duplicate,
            Err(CreateError::NoMemory(_)) => false,
            Ok(id) => {
                let is_valid = options.start_revision >= 0 && !options.range.is_empty();
                let has_id = [0, id].contains(&options.watch_id) && !watchers.contains_key(&id);
                is_valid && has_id && may_read && self.checker.has_token
            }
        };
        assert!(is_right, "{result:?} for {options:?}");
        self.stats.refused += u64::from(result.is_err());
        if let Ok(id) = result {
            watchers.insert(id, expect(options, state));
        }
    }

    fn events(&mut self, id: i64, header: u64, events: &[Event], is_fragment: bool) {
        let (state, model) = (self.state, &self.state.model);
        let is_continued = self.checker.fragment.is_some();
        let watcher = self.watcher(id);
        assert!(watcher.may_read(state), "WATCH-1: watcher {id} may not read");
        let mut revisions = Vec::new();
        for event in events {
            let index = watcher.next_change(model);
            let index = index.unwrap_or_else(|| panic!("P4: watcher {id} got {event:?} again"));
            let revision = model.file_log[index].0;
            // An event of a later fragment may have been read before a compaction.
            let was_read_earlier = is_continued && event.bytes == model_event(model, index, true);
            let is_readable = was_read_earlier || revision > state.store().oldest().get();
            let has_previous = watcher.options.prev_kv && is_readable;
            let expected = model_event(model, index, has_previous);
            assert_eq!(event.bytes, expected, "P4, WATCHER-1: watcher {id}");
            watcher.cursor += 1;
            revisions.push(revision);
        }
        let last = *revisions.last().expect("a response has an event");
        assert!((last..=state.revision()).contains(&header), "the header");
        assert!(!watcher.is_live || revisions[0] == header, "a live response has one revision");
        if !is_fragment {
            let missed = watcher.first_missed(model, header);
            assert_eq!(missed, None, "P4, WATCHER-2: watcher {id} got the header {header}");
            let is_partial = !watcher.is_live && header < state.revision();
            self.stats.partial_replays += u64::from(is_partial);
        }
        self.check_sizes(id, events, &revisions, is_fragment);
        self.checker.fragment = is_fragment.then_some((id, header));
        self.stats.events += events.len() as u64;
        self.stats.fragments += u64::from(is_fragment);
    }

    /// `revisions` has the revision of each event.
    fn check_sizes(&mut self, id: i64, events: &[Event], revisions: &[u64], is_fragment: bool) {
        let limits = self.state.plan.limits;
        let is_small = events.len() == 1 || HEAD_BYTES + bytes(events) < limits.fragment_bytes;
        if self.watcher(id).options.fragment {
            assert!(is_small, "a response is not split");
        } else {
            assert!(!is_fragment, "the client accepts no fragments");
        }
        let count = revisions.chunk_by(u64::eq).count();
        assert!(count <= limits.response_revisions, "{count} revisions");
        // Only the last revision of a response may exceed the chunk.
        let before_last = revisions.partition_point(|revision| Some(revision) < revisions.last());
        let buffered = self.checker.buffered_bytes + bytes(&events[..before_last]);
        let is_bounded = buffered < limits.chunk_bytes || self.checker.fragment.is_some();
        assert!(is_bounded, "P8: events are added to {buffered} bytes");
    }

    fn progress(&mut self, id: i64, header: u64) {
        if id == NO_WATCHER {
            let (requests, responses) = &mut self.checker.progress;
            *responses += 1;
            assert!(responses <= requests, "progress without a request");
        } else {
            let watcher = self.watcher(id);
            assert!(watcher.options.progress_notify, "unwanted progress");
            watcher.notifications += 1;
        }
        let watchers = self.checker.watchers.iter_mut();
        for (id, watcher) in watchers.filter(|(watch_id, _)| [**watch_id, NO_WATCHER].contains(&id))
        {
            assert!(watcher.has_started(self.state), "progress before the start");
            let missed = watcher.first_missed(&self.state.model, header);
            assert_eq!(missed, None, "P4, WATCH-2: watcher {id} got progress {header}");
        }
        self.stats.progress += 1;
    }

    /// WATCHER-3: only a revision with more events than the limit may end a watcher. One that
    ///     accepts
    /// fragments needs memory for one and a half of them.
    fn too_large(&mut self, id: i64, revision: u64) {
        let mut watcher = self.remove(id);
        let model = &self.state.model;
        let mut count = 0;
        while watcher.next_change(model).is_some_and(|index| model.file_log[index].0 == revision) {
            watcher.cursor += 1;
            count += 1;
        }
        if watcher.options.fragment {
            count = 2 * count.min(self.state.plan.limits.fragment_bytes as u64);
        }
        let limit = self.checker.memory.limit;
        assert!(count > limit, "P4, WATCHER-3: watcher {id} has memory for {count} events");
        self.stats.too_large += 1;
    }

    /// Only a watcher that was behind may be cancelled, and it learns where history continues.
    fn compacted(&mut self, id: i64, revision: i64) {
        let (next, store) = (self.remove(id).complete_to + 1, self.state.store());
        let is_right = match store.incomplete_until() {
            Some(end) => next <= end.get() && revision == end.to_wire(),
            None => next < store.oldest().get() && revision == store.compacted(),
        };
        assert!(is_right, "P4: watcher {id} at {next} is compacted at {revision}");
        self.stats.compacted += 1;
    }
}

impl Output for Connection<'_> {
    fn identify(&self, _: &Auth) -> Option<Requester> {
        self.checker.has_token.then(|| self.state.requester())
    }

    fn memory_bytes(&self, _: EventSource<'_>) -> u64 {
        1
    }

    fn reserve(&mut self, bytes: u64) -> Result<(), MemoryRefusal> {
        let memory = &mut self.checker.memory;
        if bytes > memory.limit {
            return Err(MemoryRefusal::TooLarge { bytes, limit_bytes: memory.limit });
        }
        if bytes > memory.granted {
            memory.wanted = bytes;
            return Err(MemoryRefusal::Busy);
        }
        Ok(())
    }

    fn encode(&mut self, source: EventSource<'_>, batch_bytes: u64) -> Result<Event, ValueError> {
        self.reserve(batch_bytes + 1)?;
        let (key, revision) = (&source.change.key, source.change.revision);
        let is_put = source.store.version_at(key, revision).is_some();
        let is_wanted = self.checker.watchers.values().any(|watcher| {
            let Create { puts, deletes, .. } = watcher.options;
            watcher.options.range.contains(key) && if is_put { puts } else { deletes }
        });
        assert!(is_wanted, "an event is encoded that all filters drop");
        store_event(source)
    }

    fn response_bytes(&self, response: Response<'_>) -> usize {
        match response.content {
            Content::Events { events, .. } => HEAD_BYTES + bytes(events),
            _ => HEAD_BYTES,
        }
    }

    fn send(&mut self, response: Response<'_>) {
        if self.state.is_traced() {
            self.trace.push(format!("sends {response:?}"));
        }
        let (id, header) = (response.watch_id, response.revision.get());
        if let Content::Denied | Content::Compacted(_) | Content::TooLarge { .. } = response.content
        {
            // A client drops the fragments of a watcher that is cancelled.
            self.checker.fragment.take_if(|(fragment_id, _)| *fragment_id == id);
        }
        let fragment = self.checker.fragment;
        assert!(
            fragment.is_none_or(|fragment| fragment == (id, header)),
            "WATCH-4: fragments are interrupted"
        );
        if !matches!(
            response.content,
            Content::Events { .. } | Content::Compacted(_) | Content::TooLarge { .. }
        ) {
            assert_eq!(header, self.state.revision(), "the header of {response:?}");
        }
        match response.content {
            Content::Created => self.created(Ok(id)),
            Content::Refused(error) => self.created(Err(error)),
            Content::Events { events, is_fragment } => self.events(id, header, events, is_fragment),
            Content::Progress => self.progress(id, header),
            Content::Canceled => {
                self.remove(id);
                let request = self.checker.request.take();
                assert!(matches!(request, Some(Request::Cancel(canceled_id)) if canceled_id == id));
            }
            Content::Denied => {
                assert!(!self.remove(id).may_read(self.state), "watcher {id} may read");
                self.stats.denied += 1;
            }
            Content::Compacted(revision) => self.compacted(id, revision),
            Content::TooLarge { revision, .. } => self.too_large(id, revision.get()),
        }
        self.checker.buffered_bytes += self.response_bytes(response);
    }

    fn buffered_bytes(&self) -> usize {
        self.checker.buffered_bytes
    }
}

/// The expectation of a watcher that is created now.
fn expect(options: Create, state: &State) -> Expectation {
    let first = match options.start_revision {
        0 => state.revision() + 1,
        start => start as u64,
    };
    Expectation {
        options,
        first,
        cursor: state.model.file_log.partition_point(|change| change.0 < first),
        complete_to: first - 1,
        is_live: first > state.revision(),
        notifications: 0,
    }
}

fn bytes(events: &[Event]) -> usize {
    events.iter().map(|event| event.bytes.len()).sum()
}
