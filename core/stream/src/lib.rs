//! The long-lived calls of clients as state machines: watches of both APIs, and keep-alives.
//!
//! Nothing here has a clock, a socket or a thread. The server (`api`) and the simulator pass
//! requests and timer ticks in, lend the store for a step, and encode the responses.
//!
//! # How a watch works
//!
//! The store keeps every change since the last compaction, in order. So **a watcher is a position
//! in that history**, and needs no queue of events. Replaying the past, following the present and
//! catching up after a slow connection are all the same: read on from the position. A client that
//! does not read costs no memory; it only falls behind. If compaction overtakes it, its watcher is
//! cancelled with an error. No event is ever dropped silently (P4 in docs/promises.md).
//!
//! ```text
//!  applying thread                          task of a stream
//!  ---------------                          ----------------
//!  lock the store for writing
//!  apply a batch of entries
//!  Hubs::publish  -- "watcher 3: read -->   WatchStream::poll   queues watcher 3
//!  unlock             from revision 7"      lock the store for reading
//!                                           WatchStream::step   reads history, calls Output::send
//! ```
//!
//! 1. **Waking.** If every watcher read every change, a write would cost time for each watcher. So
//!    [`Hubs`] indexes the watchers by key, and notifies only those that a change concerns. A
//!    notification has no event, only the revision of the first such change. The watcher jumps
//!    there, past all changes of other keys. That is why compaction never cancels an idle watcher.
//! 2. **Reading.** A [`WatchStream`] has many watchers, and queues those that were notified or
//!    start in the past. A step serves them in turn, until a chunk of output is full or it has
//!    examined enough changes ([`WatchLimits`]). It sends only complete revisions, so the events of
//!    a transaction arrive together. A long one is sent in fragments if the client accepts them,
//!    and otherwise once there is memory for all of it.
//! 3. **Headers.** A client resumes after the revision in the last header that it received. So a
//!    header is a promise that all events up to it were sent, and a long replay must not put the
//!    store's revision there before its end.
//! 4. **Progress.** A response without events makes the same promise for the store's revision. It
//!    is true if the watcher is not queued, because changes are published before the store is
//!    unlocked: a step that sees revision R has been notified of everything up to R.
//! 5. **Surprises.** Some things concern a watcher although none of its keys has changed: its user
//!    loses a permission, another member's state replaces this one, a mirror skips revisions.
//!    [`Hubs`] then notifies that user's watchers, or all, and each finds out in its next step.
//!
//! A v2 watch ([`TreeWatch`]) is one request with one watcher of a path, and works in the same way.
//! [`KeepAliveStream`] batches the renewals of leases.
//!
//! # Example
//!
//! ```
//! # use std::{borrow::Cow, sync::Arc, task::Waker};
//! # use quorate_store::command::{Blob, Operation, Proposal, Put, RequestId};
//! # use quorate_store::*;
//! use quorate_stream::*;
//!
//! /// Collects responses as text. The server's output encodes gRPC messages.
//! struct Lines(Vec<String>);
//!
//! impl Output for Lines {
//!     fn send(&mut self, Response { revision, content, .. }: Response<'_>) {
//!         self.0.push(match content {
//!             Content::Events { events, .. } => format!("{revision}: {:?}", events[0].bytes),
//!             other => format!("{revision}: {other:?}"),
//!         });
//!     }
//!     // The other methods encode an event as its key, and never report a full buffer.
//! #   fn encode(&mut self, source: quorate_stream::EventSource<'_>, _: u64)
//! #       -> Result<Event, ValueError> {
//! #       Ok(Event { bytes: source.change.key.to_vec().into(), memory_bytes: 0 })
//! #   }
//! #   fn response_bytes(&self, _: Response<'_>) -> usize { 0 }
//! #   fn buffered_bytes(&self) -> usize { 0 }
//! #   fn identify(&self, _: &Auth) -> Option<Requester> { Some(Requester::Anonymous) }
//! }
//! # struct NoLog;
//! # impl Values for NoLog {
//! #     fn read<'a>(&'a self, _: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
//! #         Err(BytesError::Missing)
//! #     }
//! # }
//! # fn put(store: &mut Store, key: &'static str) {
//! #     let key = key.into();
//! #     let value = Blob::new("value".into());
//! #     let prev_kv = false;
//! #     let ignore_value = false;
//! #     let ignore_lease = false;
//! #     let put = Put { key, value, lease: 0, prev_kv, ignore_value, ignore_lease };
//! #     let id = RequestId { member: 1, incarnation: 1, counter: 1 };
//! #     let entry = Proposal::new(id, UnixMs(0), &Operation::Put(put)).stamp(ClusterTime(0));
//! #     store.apply(Command::decode(&entry).unwrap(), LogPosition::default(), &NoLog).unwrap();
//! # }
//!
//! let mut store = Store::default();
//! let hubs = Arc::new(Hubs::default());
//! let mut stream = WatchStream::new(hubs.clone(), WatchLimits::new(1 << 20), 0);
//! let mut output = Lines(Vec::new());
//! let waker = Waker::noop();
//!
//! // The client watches one key from now on.
//! stream.request(Request::Create(Create::new(KeyRange::point("color".into()))));
//! assert_eq!(stream.step(&store, &NoLog, waker, &mut output)?, Next::Step);
//! assert_eq!(stream.poll(waker), Next::Wait);
//!
//! // The member applies two puts, and publishes them before it unlocks the store.
//! let before = Mark::of(&store);
//! put(&mut store, "color");
//! put(&mut store, "size");
//! hubs.publish(&store, before, false);
//!
//! // That has woken the stream. It reads the one event from the store's history.
//! assert_eq!(stream.poll(waker), Next::Step);
//! assert_eq!(stream.step(&store, &NoLog, waker, &mut output)?, Next::Wait);
//! assert_eq!(output.0, ["1: Created", r#"2: b"color""#]);
//! # Ok::<(), ValueError>(())
//! ```

mod hub;
mod hubs;
mod keep_alive;
mod limits;
mod messages;
mod progress;
mod ranges;
mod span;
mod tree_hub;
mod tree_watch;
mod user_index;
mod watch_stream;
mod watcher;

pub use hub::{Hub, Inbox, Notification, OpenWatch, Registration, Target};
pub use hubs::{Hubs, Mark};
pub use keep_alive::{KeepAliveLimits, KeepAliveStream, RenewalBatch};
pub use limits::{Next, WatchLimits};
pub use messages::{
    Content, Create, CreateError, Event, EventSource, NO_WATCHER, Output, Request, Response,
};
pub use tree_hub::TreeHub;
pub use tree_watch::{TreeEnd, TreeMode, TreeOutput, TreeRequest, TreeTask, TreeWatch};
pub use watch_stream::WatchStream;
