//! How often a watcher waits for values that are not in memory.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;

use quorate_store::command::{Blob, DeleteRange, Operation, Proposal, Put, RequestId};
use quorate_store::{
    Auth, BytesError, ClusterTime, Command, KeyRange, LogPosition, Requester, Store, UnixMs,
    ValueAt, ValueError, Values,
};
use quorate_stream::{
    Content, Create, Event, EventSource, Hubs, Next, Output, Request, Response, WatchLimits,
    WatchStream,
};

const VALUE: [u8; 2_048] = [7; _];

/// A log of equal values. Only those that were requested before the last load are in memory.
#[derive(Default)]
pub(crate) struct ColdLog {
    requested: RefCell<BTreeSet<ValueAt>>,
    loaded: BTreeSet<ValueAt>,
}

impl Values for ColdLog {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        self.prefetch(at);
        if self.loaded.contains(at) {
            Ok(Cow::Borrowed(&VALUE))
        } else {
            Err(BytesError::NotResident)
        }
    }

    fn prefetch(&self, at: &ValueAt) {
        if !self.loaded.contains(at) {
            self.requested.borrow_mut().insert(*at);
        }
    }
}

#[derive(Default)]
struct Counter {
    encoded: Cell<usize>,
    sent: usize,
}

impl Output for Counter {
    fn identify(&self, _: &Auth) -> Option<Requester> {
        Some(Requester::Anonymous)
    }

    fn encode(&mut self, source: EventSource<'_>, _: u64) -> Result<Event, ValueError> {
        self.encoded.set(self.encoded.get() + 1);
        for version in source.store.event_versions(source.change, source.with_previous) {
            version.read(source.change.key, source.values)?;
        }
        Ok(Event { bytes: "event".into(), memory_bytes: 0 })
    }

    fn response_bytes(&self, _: Response<'_>) -> usize {
        0
    }

    fn send(&mut self, response: Response<'_>) {
        if let Content::Events { events, .. } = response.content {
            self.sent += events.len();
        }
    }

    fn buffered_bytes(&self) -> usize {
        0
    }
}

fn apply(store: &mut Store, operation: &Operation) {
    let entry = Proposal::new(RequestId::default(), UnixMs(0), operation).stamp(ClusterTime(0));
    let position = LogPosition { segment: store.revision().get() as u32, offset: 0 };
    store.apply(Command::decode(&entry).unwrap(), position, &ColdLog::default()).unwrap();
}

fn keys() -> KeyRange {
    KeyRange::from_parts("a".into(), "b".into())
}

/// A store with this many watched keys, and as many others.
fn store_with(count: usize) -> Store {
    let mut store = Store::default();
    for key in (0..count).flat_map(|number| [format!("a{number}"), format!("b{number}")]) {
        let put = Put {
            key: key.into(),
            value: Blob::new(VALUE.to_vec().into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        apply(&mut store, &Operation::Put(put));
    }
    store
}

/// Watches with `prev_kv` until `count` events are sent, and returns the number of loads.
fn count_loads(store: &Store, start_revision: i64, count: usize) -> usize {
    let mut stream = WatchStream::new(Arc::new(Hubs::default()), WatchLimits::new(1 << 20), 0);
    stream.request(Request::Create(Create {
        start_revision,
        prev_kv: true,
        ..Create::new(keys())
    }));
    let mut log = ColdLog::default();
    let mut output = Counter::default();
    let mut loads = 0;
    // A member keeps the loaded values until a step succeeds.
    let mut value_count = 0;
    loop {
        match stream.step(store, &log, Waker::noop(), &mut output) {
            Ok(Next::Wait) => break,
            Ok(Next::Step | Next::Yield) => value_count = 0,
            Err(_) => {
                loads += 1;
                value_count += log.requested.get_mut().len();
                assert!(value_count * VALUE.len() <= 1 << 20, "it holds {value_count} values");
                log.loaded.append(log.requested.get_mut());
            }
        }
    }
    assert_eq!(output.sent, count);
    assert_eq!(log.loaded.len(), count, "only the values of its events are loaded");
    assert!(output.encoded.get() < 3 * count, "{} attempts", output.encoded.get());
    loads
}

#[test]
fn a_watcher_loads_the_values_of_many_revisions_at_once() {
    let loads = count_loads(&store_with(10_000), 1, 10_000);
    assert!(loads <= 10_000 / 60, "{loads}");
}

#[test]
fn a_watcher_loads_the_previous_values_of_a_large_deletion_in_bounded_parts() {
    for count in [1_500, 20_000] {
        let mut store = store_with(count);
        apply(&mut store, &Operation::DeleteRange(DeleteRange { range: keys(), prev_kv: false }));
        let loads = count_loads(&store, store.revision().to_wire(), count);
        assert!(loads <= count / 50, "{count} keys: {loads}");
    }
}
