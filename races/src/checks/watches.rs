//! The driver notifies watchers, whose streams read the store on client threads.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use bytes::Bytes;
use quorate_store::tree::{self, Path};
use quorate_store::{Auth, KeyRange, Requester, Store, ValueError};

use crate::fs::FsDisk;
use crate::limits::{Next, WatchLimits};
use crate::messages::{Content, Create, Event, EventSource, Output, Request, Response};
use crate::model::{block_on, spawn};
use crate::node::{Base, CallMemory, KEY, Reader, Waits};
use crate::tree_watch::{TreeEnd, TreeMode, TreeOutput, TreeRequest, TreeTask, TreeWatch};
use crate::unlocked::Unlocked;
use crate::watch_stream::WatchStream;

/// HUB-1, for two watchers of a stream. The second is created before, between or after the writes.
pub(super) fn watchers_receive_each_event_once() {
    let base = Base::new(&FsDisk::default());
    let mut watch = Watch::create(&base);
    spawn(move || {
        let create = Create { start_revision: 2, ..Create::new(KeyRange::point(KEY.into())) };
        watch.stream.request(Request::Create(create));
        watch.run_until(|client| client.events == [[2, 3], [2, 3]]);
    });
    base.apply("first", 1);
    base.apply("second", 1);
}

/// A progress notification never overtakes an event (HUBS-1).
pub(super) fn progress_follows_the_events() {
    let base = Base::new(&FsDisk::default());
    let mut watch = Watch::create(&base);
    spawn(move || {
        watch.stream.request(Request::Progress);
        watch.stream.read_index_done();
        watch.run_until(|client| client.has_progress && client.events[0] == [2, 3]);
    });
    base.apply("first", 1);
    base.apply("second", 1);
}

/// No event is lost or repeated (TREEHUB-1).
pub(super) fn v2_watcher_receives_each_event_once() {
    let base = Base::new(&FsDisk::default());
    let reader = base.reader();
    spawn(move || assert_eq!(watch_v2(&reader), None));
    base.apply("first", 1);
    base.apply("second", 1);
}

pub(super) fn stop_ends_a_v2_watch() {
    let base = Base::new(&FsDisk::default());
    let reader = base.reader();
    spawn(move || assert_eq!(watch_v2(&reader), Some(TreeEnd::Stopping)));
    base.published.hubs.tree.close();
}

/// A v3 stream and its client.
pub(super) struct Watch {
    reader: Reader,
    stream: WatchStream,
    client: Client,
}

/// What a client has received.
#[derive(Default)]
pub(super) struct Client {
    /// The revision of each event, by the id of its watcher.
    pub(super) events: [Vec<u64>; 2],
    has_progress: bool,
}

impl Watch {
    /// Watches [`KEY`] from now on.
    pub(super) fn create(base: &Arc<Base>) -> Self {
        let stream = WatchStream::new(base.published.hubs.clone(), WatchLimits::new(1 << 20), 0);
        let mut watch = Self { reader: base.reader(), stream, client: Client::default() };
        watch.stream.request(Request::Create(Create::new(KeyRange::point(KEY.into()))));
        let mut unlocked = Unlocked;
        let (state_machine, values) = base.state.write_with_values(&mut unlocked);
        let step =
            watch.stream.step(state_machine.store(), &values, Waker::noop(), &mut watch.client);
        step.expect("there is no event to read");
        watch
    }

    /// Serves the stream like the API, until it is idle and the client has what it waits for.
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Client) -> bool) {
        let memory = CallMemory::for_member();
        let mut waits = Waits::default();
        block_on(poll_fn(|context| {
            let waker = context.waker().clone();
            while self.stream.poll(&waker) != Next::Wait {
                let step = self.reader.poll_read(context, &memory, &mut waits, |store, values| {
                    self.stream.step(store, values, &waker, &mut self.client)
                });
                if ready!(step).expect("the values are in the index") == Next::Wait {
                    break;
                }
            }
            if is_done(&self.client) { Poll::Ready(()) } else { Poll::Pending }
        }));
    }
}

/// Watches [`KEY`] until the revisions 2 and 3 have arrived, or until the watch ends.
fn watch_v2(reader: &Reader) -> Option<TreeEnd> {
    let request = TreeRequest {
        path: Path::parse(KEY.into()).expect("the key is a path"),
        recursive: false,
        wait_index: 2,
        mode: TreeMode::Stream,
        requester: Requester::Anonymous,
        client: 0,
    };
    let hubs = reader.base.published.hubs.clone();
    let mut unlocked = Unlocked;
    let state_machine = reader.base.state.read(&mut unlocked);
    let watch = TreeWatch::new(hubs, WatchLimits::TREE, state_machine.store(), request);
    drop(state_machine);
    let mut watch = watch.expect("nothing is compacted");
    let mut client = Client::default();
    let memory = CallMemory::for_member();
    let mut waits = Waits::default();
    block_on(poll_fn(|context| {
        while client.events[0] != [2, 3] {
            if let TreeTask::End(end) = ready!(watch.poll(context.waker())) {
                return Poll::Ready(Some(end));
            }
            let step = reader.poll_read(context, &memory, &mut waits, |store, values| {
                watch.step(store, values, &mut client)
            });
            ready!(step).expect("the values are in the index");
        }
        Poll::Ready(None)
    }))
}

impl Output for Client {
    fn identify(&self, _: &Auth) -> Option<Requester> {
        Some(Requester::Anonymous)
    }

    /// An event is one byte: its revision.
    fn encode(&mut self, source: EventSource<'_>, _: u64) -> Result<Event, ValueError> {
        let bytes = Bytes::from(vec![source.change.revision.get() as u8]);
        Ok(Event { bytes, memory_bytes: 0 })
    }

    fn response_bytes(&self, _: Response<'_>) -> usize {
        0
    }

    fn send(&mut self, response: Response<'_>) {
        match response.content {
            Content::Created => {}
            Content::Events { events, .. } => {
                let revisions = events.iter().map(|event| u64::from(event.bytes[0]));
                self.events[response.watch_id as usize].extend(revisions);
            }
            Content::Progress => {
                // Each revision after the first has an event.
                let last_event = self.events[0].last().copied().unwrap_or(1);
                assert!(response.revision.get() <= last_event, "WATCH-2: progress skips an event");
                self.has_progress = true;
            }
            other => panic!("the watcher has ended: {other:?}"),
        }
    }

    fn buffered_bytes(&self) -> usize {
        0
    }
}

impl TreeOutput for Client {
    fn may_read(&self, _: &Store, _: &Requester) -> bool {
        true
    }

    fn send(&mut self, event: &tree::Event, _siblings: impl Iterator) {
        self.events[0].push(event.revision.get());
    }

    fn buffered_bytes(&self) -> usize {
        0
    }
}
