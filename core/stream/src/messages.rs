//! Requests and responses of a v3 watch stream, independent of their encoding.
//!
//! Source: docs/spec/v3-api.md §2.7.

use bytes::Bytes;
use quorate_store::{
    Auth, Change, KeyRange, MemoryRefusal, Refusal, Requester, Revision, Store, ValueError, Values,
};

/// Watch id of responses without a watcher: refused creations, and responses to progress requests.
pub const NO_WATCHER: i64 = -1;

/// A request of the client.
#[derive(Clone, Debug)]
pub enum Request {
    /// Create a watcher.
    Create(Create),
    /// Cancel the watcher with this id.
    Cancel(i64),
    /// Report the revision up to which all watchers have received their events.
    Progress,
    /// A request of a newer client, which is ignored.
    Unknown,
}

/// The options of a watcher.
#[derive(Clone, Debug)]
pub struct Create {
    /// The keys to watch.
    pub range: KeyRange,
    /// The first revision to report; 0 means the next one.
    pub start_revision: i64,
    /// Its id in the stream; 0 lets the stream choose.
    pub watch_id: i64,
    /// Whether to send puts.
    pub puts: bool,
    /// Whether to send deletes.
    pub deletes: bool,
    /// Whether events include the previous key-value pair.
    pub prev_kv: bool,
    /// Whether long responses may be split.
    pub fragment: bool,
    /// Whether to report progress regularly while there are no events.
    pub progress_notify: bool,
}

impl Create {
    /// Watches all new events of `range`.
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            start_revision: 0,
            watch_id: 0,
            puts: true,
            deletes: true,
            prev_kv: false,
            fragment: false,
            progress_notify: false,
        }
    }
}

/// A response to the client.
#[derive(Clone, Copy, Debug)]
pub struct Response<'a> {
    /// The watcher's id, or [`NO_WATCHER`].
    pub watch_id: i64,
    /// The revision in the header.
    pub revision: Revision,
    /// What it reports.
    pub content: Content<'a>,
}

/// What a [`Response`] reports.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// The watcher was created.
    Created,
    /// No watcher was created.
    Refused(&'a CreateError),
    /// Events of one or more revisions.
    Events {
        /// The events, in order.
        events: &'a [Event],
        /// Whether the next response continues this one.
        is_fragment: bool,
    },
    /// All events up to the revision in the header were sent.
    Progress,
    /// The watcher was cancelled at the client's request.
    Canceled,
    /// The watcher was cancelled because its user may no longer read its range.
    Denied,
    /// The watcher was cancelled because the history before this revision is gone.
    Compacted(i64),
    /// The watcher was cancelled because its next response can never fit into the memory. The
    /// server ends the stream with an error, because etcd's Go client drops a cancel reason.
    TooLarge {
        /// The revision of that response.
        revision: Revision,
        /// How much it needs, and how much the client may have.
        refusal: MemoryRefusal,
    },
}

/// Why a watcher was not created.
#[derive(Clone, Debug, PartialEq)]
pub enum CreateError {
    /// The start revision is negative.
    NegativeRevision,
    /// The stream's token is invalid or has expired.
    InvalidToken,
    /// The user may not read the whole range.
    Forbidden(Refusal),
    /// The range cannot contain any key.
    EmptyRange,
    /// Another watcher of the stream has the id.
    DuplicateId,
    /// There is no memory for another watcher.
    NoMemory(MemoryRefusal),
}

/// An encoded event.
#[derive(Clone, Debug)]
pub struct Event {
    /// What it adds to a response.
    pub bytes: Bytes,
    /// See [`Output::memory_bytes`]. It is less if `bytes` are shared, and reserved as such.
    pub memory_bytes: u64,
}

/// A change of a key, and where its versions and values are.
#[derive(Clone, Copy)]
pub struct EventSource<'a> {
    /// The change.
    pub change: Change<'a>,
    /// Whether the event has the previous key-value pair.
    pub with_previous: bool,
    /// The store in whose history it is.
    pub store: &'a Store,
    /// The values that are in the log.
    pub values: &'a dyn Values,
}

/// The connection of a stream: it knows the client, and encodes and buffers responses.
pub trait Output {
    /// Identifies the client; `None` if its token is invalid or has expired.
    fn identify(&self, auth: &Auth) -> Option<Requester>;

    /// Reserves memory for watchers of `bytes` in all, until the next call.
    ///
    /// # Errors
    /// If they do not fit now.
    fn reserve_watchers(&mut self, _bytes: usize) -> Result<(), MemoryRefusal> {
        Ok(())
    }

    /// The memory that the event of a change takes until it is sent, in bytes. Reads no value.
    fn memory_bytes(&self, _source: EventSource<'_>) -> u64 {
        0
    }

    /// Makes sure that there are `bytes` of memory for the events that were not passed to
    /// [`Self::send`] yet. If that fails, the step fails with [`ValueError::NoMemory`]. The owner
    /// then waits for the memory, and repeats the step.
    ///
    /// # Errors
    /// If others hold the memory now, or the client may never have that much.
    fn reserve(&mut self, _bytes: u64) -> Result<(), MemoryRefusal> {
        Ok(())
    }

    /// Encodes the change of a key. Unless the event is short, first calls [`Self::reserve`] with
    /// its memory and `batch_bytes`, which the earlier events of its response take.
    ///
    /// # Errors
    /// If a value cannot be read from the log, or there is no memory.
    fn encode(&mut self, source: EventSource<'_>, batch_bytes: u64) -> Result<Event, ValueError>;

    /// The encoded length of a response.
    fn response_bytes(&self, response: Response<'_>) -> usize;

    /// Adds a response to the buffer.
    fn send(&mut self, response: Response<'_>);

    /// The length of the responses in the buffer.
    fn buffered_bytes(&self) -> usize;
}
