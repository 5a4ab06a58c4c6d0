//! v2 watches: responses that report changes of a path.
//!
//! A watch is a position in history. [`quorate_node::watch::TreeHub`] only wakes it. The response's body then reads
//! events from the store, with the same code for old and new ones.
//!
//! An idle body has read all of history before the first change that it is woken for.
//!
//! TREEWATCH-1: a watcher receives an event only if it may read the key at that moment. Otherwise its body ends with an
//!     error, so that the client retries and is refused.

use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::StreamExt as _;
use http::StatusCode;
use quorate_store::tree::{self, Event, Path, Scan, Watch};
use quorate_store::{Position, Requester, Revision, Store, ValueError, Values};
use tokio::time::timeout;

use super::access::{self, Client};
use super::error::{Code, Error};
use super::events::{self, EventSource};
use super::params::Params;
use super::render;
use super::response::{self, Content, KeysResponse};
use quorate_net::long_read_turn;
use quorate_node::Node;
use quorate_node::watch::TreeRegistration;

/// Number of changes examined each time the state machine is locked.
const SCAN_CHANGES: usize = 2000;
/// Approximate number of bytes of events gathered before they are sent.
const PIECE_BYTES: usize = 64 << 10;

/// Error of a watch whose client has lost the permission to read its path.
const DENIED: &str = "permission denied";

/// Accepts a watch. The headers are sent at once, the body when there are events. An `event_source` receives
/// server-sent events, starting after the last one that it read.
pub(super) fn begin(
    node: &Node,
    path: Path,
    params: &Params,
    event_source: Option<EventSource>,
    by: Client<'_>,
) -> Result<KeysResponse, Error> {
    let as_events = event_source.is_some();
    let wait_index = match event_source {
        Some(event_source) => event_source.resumes_at(params.wait_index)?,
        None => params.wait_index,
    };
    // Registered before the revision is read, so that no change is missed.
    let registration = node.tree_hub().register(&path, params.recursive);
    let machine = node.machine();
    let store = machine.store();
    by.may_read(store, params.recursive)?;
    node.metrics().tree.watched();
    let (accepted, compacted) = (store.revision(), store.oldest());
    let checked_rights = store.auth().rights_version();
    let from = match wait_index {
        0 => accepted.next(),
        wanted if wanted <= compacted.get() => {
            let outdated = tree::Refusal::Outdated {
                oldest: compacted.next(),
                wanted,
            };
            return Err(Error::of_store(&outdated, accepted.get()));
        }
        wanted => Revision::new(wanted.min(i64::MAX as u64)),
    };
    drop(machine);
    let mut body = WatchBody {
        node: node.clone(),
        registration,
        watch: Watch {
            path,
            recursive: params.recursive,
            // An event source receives the same events whether or not it was disconnected.
            accepted: if as_events { from.previous() } else { accepted },
        },
        position: Position::start_of(from),
        is_stream: params.stream || as_events,
        as_events,
        requester: by.requester,
        written: by.path.to_vec(),
        checked_rights,
        is_denied: false,
        idle: false,
        done: false,
    };
    // Sends the position, so that a client disconnected before the first event misses none.
    let first = as_events.then(|| Ok(body.keepalive()));
    let pieces = futures_util::stream::unfold(body, |mut body| async {
        body.next_piece().await.map(|piece| (piece, body))
    });
    let pieces = futures_util::stream::iter(first).chain(pieces);
    let body = Content::Stream(Body::from_stream(pieces));
    let mut answer = response::found(node, StatusCode::OK, accepted, body);
    if as_events {
        answer.kind = events::KIND;
    }
    Ok(answer)
}

/// A watch in progress.
struct WatchBody {
    node: Node,
    registration: TreeRegistration,
    watch: Watch,
    position: Position,
    is_stream: bool,
    /// Whether to send server-sent events.
    as_events: bool,
    /// The client, and the path as it was requested.
    requester: Requester,
    written: Vec<u8>,
    /// The `rights_version` for which the permission was checked (TREEWATCH-1).
    checked_rights: (bool, u64),
    is_denied: bool,
    /// Whether all of history was read.
    idle: bool,
    done: bool,
}

impl WatchBody {
    /// Returns the next lines of the body once there are any, or `None` at its end.
    async fn next_piece(&mut self) -> Option<Result<Bytes, axum_core::BoxError>> {
        loop {
            if self.done {
                return None;
            }
            if self.is_denied {
                self.done = true;
                // Let the connection send earlier events first.
                tokio::task::yield_now().await;
                return Some(Err(DENIED.into()));
            }
            let node = self.node.clone();
            if self.registration.is_hub_closed() {
                self.done = true;
                return Some(Err("the member is stopping".into()));
            }
            let read = node
                .reader()
                .read(|store, values| self.read_events(store, values));
            let piece = match read.await {
                Ok(piece) => piece,
                Err(error) => {
                    self.done = true;
                    return Some(Err(error.into()));
                }
            };
            if !piece.is_empty() {
                return Some(Ok(Bytes::from(piece)));
            }
            if !self.idle || self.done {
                long_read_turn().await;
                continue;
            }
            let woken = self.registration.woken();
            if !self.as_events {
                woken.await;
            } else if timeout(self.keepalive_interval(), woken).await.is_err() {
                return Some(Ok(self.keepalive()));
            }
        }
    }

    /// Interval of keepalives for a client of server-sent events.
    fn keepalive_interval(&self) -> Duration {
        let config = self.node.config();
        events::KEEPALIVE_INTERVAL.min(config.watch_progress_interval)
    }

    /// A keepalive with the position from which a reconnecting client resumes.
    fn keepalive(&mut self) -> Bytes {
        let machine = self.node.machine();
        // TREEHUB-1: every applied change that matches this watch has also woken it.
        if self.idle && !self.registration.has_changes() {
            let end = Position::start_of(machine.store().revision().next());
            self.position = self.position.max(end);
        }
        events::keepalive(self.position.revision.previous()).into()
    }

    /// Reads events from the current position, up to a limit. If a value cannot be read, the
    /// position does not change.
    fn read_events(&mut self, store: &Store, values: &dyn Values) -> Result<Vec<u8>, ValueError> {
        let mut piece = Vec::new();
        let version = store.auth().rights_version();
        if self.checked_rights != version {
            self.checked_rights = version;
            if matches!(self.requester, Requester::Anonymous | Requester::Guest) {
                self.requester = store.auth().v2_anonymous();
            }
            let recursive = self.watch.recursive;
            if access::may_read(store, &self.requester, &self.written, recursive).is_err() {
                self.is_denied = true;
                let error = Error::of_request(Code::Unauthorized, DENIED).body();
                return Ok(match self.as_events {
                    true => events::error(&error),
                    false => error,
                });
            }
        }
        let first_change = self.registration.take_first_change();
        if let Some(first) = first_change.filter(|_| self.idle) {
            self.position = self.position.max(Position::start_of(first));
        }
        self.idle = false;
        if self.position.revision <= store.oldest() || store.is_incomplete() {
            // Compacted. v2 cannot report that in a stream, so the next request gets the error.
            self.done = true;
            return Ok(piece);
        }
        let mut position = self.position;
        let mut budget = SCAN_CHANGES;
        while !self.done && piece.len() < PIECE_BYTES {
            match self.watch.scan(store, &mut position, &mut budget) {
                Scan::Match(change) => {
                    let event = Event::of(store, change, values)?;
                    let event = event.expect("what matches has an event");
                    let mut siblings = self.watch.siblings(store, position);
                    if self.as_events {
                        events::event(&mut piece, &event, siblings.next().is_none());
                        continue;
                    }
                    self.done = !self.is_stream;
                    let siblings = if self.done { siblings.count() } else { 0 };
                    render::event(&mut piece, &event, siblings);
                    piece.push(b'\n');
                }
                Scan::Pause => break,
                Scan::End => {
                    self.idle = true;
                    break;
                }
            }
        }
        self.position = position;
        let next = (!self.idle).then_some(position.revision);
        self.registration.set_next(next);
        Ok(piece)
    }
}
