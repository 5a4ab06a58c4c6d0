//! Clients of both APIs that reconnect for every few events, and are checked against the model.
//!
//! Each poll opens a production watch at the position where the last one ended, on whatever state a
//! member has after its crashes, restarts and repairs (P4). [`crate::watch`] keeps streams open.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use quorate_model::{Model, is_below};
use quorate_planted::planted;
use quorate_store::tree::{self, Path, Watch};
use quorate_store::{Action, Auth, KeyRange, Requester, Store, ValueError, Values};
use quorate_stream::{
    Content, Create, Event, EventSource, Next, Output, Request, Response, TreeMode, TreeOutput,
    TreeRequest, TreeWatch, WatchLimits, WatchStream,
};

use crate::compare::everything;

/// A client of either API.
#[derive(Clone, Debug)]
pub(crate) enum Watcher {
    Keys(KeyWatcher),
    Tree(TreeWatcher),
}

impl Watcher {
    /// A v3 client that begins at the revision `next`.
    pub(crate) fn of_keys(range: KeyRange, next: u64) -> Self {
        Self::Keys(KeyWatcher { range, next })
    }

    /// A v2 client that begins at the index `next`.
    pub(crate) fn of_tree(path: &'static str, next: u64) -> Self {
        let path = Path::parse(path.as_bytes().into()).expect("scripts use clean paths");
        Self::Tree(TreeWatcher { path, next, skip: 0 })
    }

    /// Connects to another member, or to a new process.
    pub(crate) fn reconnect(&mut self) {
        let skip = u64::from(planted!(SkipsRevision));
        match self {
            Self::Keys(watcher) => watcher.next += skip,
            Self::Tree(watcher) => watcher.skip = skip,
        }
    }

    /// Receives the events of about `max` changes, and returns their number.
    pub(crate) fn poll(
        &mut self,
        store: &Store,
        values: &dyn Values,
        model: &Model,
        max: usize,
    ) -> usize {
        match self {
            Self::Keys(watcher) => watcher.poll(store, values, model, max),
            Self::Tree(watcher) => watcher.poll(store, values, model, max),
        }
    }
}

/// Receives all events from the revision `first` on with both APIs, and returns their number.
pub(crate) fn replay(store: &Store, values: &dyn Values, model: &Model, first: u64) -> usize {
    let mut watchers = [Watcher::of_keys(everything(), first), Watcher::of_tree("/t", first)];
    watchers.iter_mut().map(|watcher| watcher.poll(store, values, model, usize::MAX)).sum()
}

/// A v3 client.
#[derive(Clone, Debug)]
pub(crate) struct KeyWatcher {
    range: KeyRange,
    /// The first revision not delivered yet.
    next: u64,
}

/// The events that a v3 client has received, and the revision in the last header with events.
#[derive(Default)]
struct Received {
    events: Vec<Bytes>,
    header: u64,
}

impl KeyWatcher {
    /// Receives one response, of about `max` changes, and returns the number of its events.
    fn poll(&mut self, store: &Store, values: &dyn Values, model: &Model, max: usize) -> usize {
        // If its next revision is compacted, the client restarts at the oldest one retained.
        self.next = self.next.max(model.oldest());
        if self.next > store.revision().get() {
            return 0;
        }
        let mut stream = WatchStream::new(Arc::default(), limits(max), 0);
        stream.request(Request::Create(Create {
            start_revision: self.next as i64,
            ..Create::new(self.range.clone())
        }));
        let (mut received, mut next) = (Received::default(), Next::Step);
        while next != Next::Wait && (received.events.is_empty() || max == usize::MAX) {
            let stepped = stream.step(store, values, Waker::noop(), &mut received);
            next = stepped.expect("P6: a watched value is there");
        }
        let last = match next {
            Next::Wait => store.revision().get(),
            Next::Step | Next::Yield => received.header,
        };
        let at = |revision| model.file_log.partition_point(|(at, ..)| *at < revision);
        let expected: Vec<_> = (at(self.next)..at(last + 1))
            .filter(|index| self.range.contains(&model.file_log[*index].1))
            .map(|index| model_event(model, index, false))
            .collect();
        let first = std::mem::replace(&mut self.next, last + 1);
        assert_eq!(received.events, expected, "P4: a watch from {first} to {last}");
        expected.len()
    }
}

impl Output for Received {
    fn identify(&self, _: &Auth) -> Option<Requester> {
        Some(Requester::Member)
    }

    fn encode(&mut self, source: EventSource<'_>, _: u64) -> Result<Event, ValueError> {
        store_event(source)
    }

    fn response_bytes(&self, _: Response<'_>) -> usize {
        0
    }

    fn send(&mut self, response: Response<'_>) {
        match response.content {
            Content::Created => {}
            Content::Events { events, .. } => {
                let events = events.iter().map(|event| event.bytes.clone());
                self.events.extend(events);
                self.header = response.revision.get();
            }
            other => panic!("P4: a watch of retained revisions got {other:?}"),
        }
    }

    fn buffered_bytes(&self) -> usize {
        0
    }
}

/// A recursive v2 client.
#[derive(Clone, Debug)]
pub(crate) struct TreeWatcher {
    path: Path,
    /// The first index not delivered completely.
    next: u64,
    /// Number of indexes that it skips by mistake when it next connects.
    skip: u64,
}

/// The events that a v2 client has received.
#[derive(Default)]
struct TreeEvents(Vec<tree::Event>);

impl TreeWatcher {
    /// Receives the events of about `max` changes, and returns their number.
    fn poll(&mut self, store: &Store, values: &dyn Values, model: &Model, max: usize) -> usize {
        // After v2's error 401, the client restarts at the oldest index that it can get.
        let first = self.next.max(model.oldest() + 1);
        let request = TreeRequest {
            path: self.path.clone(),
            recursive: true,
            wait_index: first + std::mem::take(&mut self.skip),
            mode: TreeMode::Stream,
            requester: Requester::Member,
            client: 0,
        };
        let watch = TreeWatch::new(Arc::default(), limits(max), store, request);
        let mut watch = watch.expect("P4: a retained index can be watched");
        let (mut received, mut next) = (TreeEvents::default(), Next::Step);
        while next != Next::Wait && (watch.sent_up_to().get() < first || max == usize::MAX) {
            let stepped = watch.step(store, values, &mut received);
            next = stepped.expect("P6: a watched value is there");
            assert_eq!(watch.end(), None, "P4: a v2 watch of retained indexes");
        }
        // The events of an incomplete index are received again next time.
        let last = watch.sent_up_to();
        received.0.retain(|event| event.revision <= last);
        let rules = Watch { path: self.path.clone(), recursive: true, accepted: store.revision() };
        let log = &model.tree_log;
        let log = log[log.partition_point(|event| event.revision.get() < first)..].iter();
        let log = log.take_while(|event| event.revision <= last);
        let expected: Vec<_> = log.filter(|event| is_reported(&rules, event, model)).collect();
        assert_eq!(received.0.iter().collect::<Vec<_>>(), expected, "P4: a v2 watch");
        self.next = last.get() + 1;
        expected.len()
    }
}

impl TreeOutput for TreeEvents {
    fn may_read(&self, _: &Store, _: &Requester) -> bool {
        true
    }

    fn send(&mut self, event: &tree::Event, _: impl Iterator) {
        self.0.push(event.clone());
    }

    fn buffered_bytes(&self) -> usize {
        0
    }
}

fn limits(changes: usize) -> WatchLimits {
    WatchLimits { changes, ..WatchLimits::new(usize::MAX) }
}

/// Whether a v2 watch reports an event: of its path, of a path below it, or the deletion of a
/// directory above it. For new events, the latter counts only if the watched path existed.
pub(crate) fn is_reported(watch: &Watch, event: &tree::Event, model: &Model) -> bool {
    let (path, changed) = (watch.path.as_bytes(), &event.node.path[..]);
    let is_deletion = matches!(event.action, Action::Delete | Action::Expire);
    changed == path
        || (watch.recursive && is_below(changed, path))
        || (is_deletion
            && is_below(path, changed)
            && (event.revision <= watch.accepted || model.existed(path, event.revision.get() - 1)))
}

/// Encodes the event of a change in a store.
pub(crate) fn store_event(source: EventSource<'_>) -> Result<Event, ValueError> {
    let (change, store, values) = (source.change, source.store, source.values);
    let key = change.key;
    let version = store.version_written_at(key, change.revision);
    let version = version.expect("a change has a version");
    let value = (version.count() > 0).then(|| version.read(key, values));
    let before = change.revision.previous();
    let previous = source.with_previous.then(|| store.version_at(key, before));
    let previous = previous.flatten().map(|version| version.read(key, values));
    let (value, previous) = (value.transpose()?, previous.transpose()?);
    let values = [value.as_deref(), previous.as_deref()];
    let bytes = encode(change.revision.get(), key, values);
    Ok(Event { bytes, memory_bytes: 1 })
}

/// Encodes the event of the change at `index` in the model's log.
pub(crate) fn model_event(model: &Model, index: usize, with_previous: bool) -> Bytes {
    let (revision, key, file) = &model.file_log[index];
    let mut earlier = model.file_log[..index].iter().rev();
    let previous = with_previous.then(|| earlier.find(|(_, other, _)| other == key));
    let previous = previous.flatten().and_then(|(.., file)| file.as_ref());
    let values = [file.as_ref(), previous].map(|file| Some(&file?.value[..]));
    encode(*revision, key, values)
}

/// `values` are the new and the previous one.
fn encode(revision: u64, key: &[u8], values: [Option<&[u8]>; 2]) -> Bytes {
    let mut bytes = [format!("{revision} ").as_bytes(), key].concat();
    for value in values {
        bytes.extend_from_slice(if value.is_some() { b" = " } else { b" -" });
        bytes.extend_from_slice(value.unwrap_or_default());
    }
    bytes.into()
}
