//! v2 watches: connects a [`TreeWatch`] to the store and to the body of its response.

use std::future::poll_fn;

use axum_core::body::Body;
use bytes::Bytes;
use http::StatusCode;
use quorate_net::connection_id;
use quorate_net::memory::CallMemory;
use quorate_node::Node;
use quorate_store::tree::{Event, Path};
use quorate_store::{ReadError, Requester, Store, Values};
use quorate_stream::{
    Next, TreeEnd, TreeMode, TreeOutput, TreeRequest, TreeTask, TreeWatch, WatchLimits,
};
use tokio::time::timeout;

use super::access::{self, Client};
use super::error::{Code, Error};
use super::events::{self, EventSource};
use super::params::Params;
use super::render;
use super::response::{self, Content, KeysResponse};
use super::values::ReservedValues;

/// Error of a watch whose client has lost the permission to read its path.
const DENIED: &str = "permission denied";

/// Accepts a watch. The headers are sent at once, the body when there are events. An `event_source`
/// receives server-sent events, starting after the last one that it read.
pub(super) async fn begin(
    node: &Node,
    memory: &CallMemory<'_>,
    path: Path,
    params: &Params,
    event_source: Option<EventSource>,
    caller: Client<'_>,
) -> Result<KeysResponse, Error> {
    let (mode, wait_index) = match event_source {
        Some(source) => (TreeMode::Resumable, source.resumes_at(params.wait_index)?),
        None if params.stream => (TreeMode::Stream, params.wait_index),
        None => (TreeMode::Once, params.wait_index),
    };
    let request = TreeRequest {
        path,
        recursive: params.recursive,
        wait_index,
        mode,
        requester: caller.requester.clone(),
        client: connection_id(),
    };
    // Create the watch and read the revision under one lock, so that no write falls between
    // `X-Etcd-Index` and the start of the watch.
    let accept = |store: &Store| {
        caller.may_read(store, params.recursive)?;
        node.metrics().tree.watched();
        let watch = TreeWatch::new(node.watches().clone(), WatchLimits::TREE, store, request);
        let watch = watch.map_err(|refusal| Error::of_store(&refusal, store.revision().get()))?;
        Ok::<_, Error>((watch, store.revision()))
    };
    let (watch, accepted) = node.reader().view(accept).await?;
    let lines =
        Lines { mode, path: caller.path.to_vec(), recursive: params.recursive, buffer: Vec::new() };
    let body = WatchBody { node: node.clone(), memory: memory.share(), watch, lines };
    let body = Content::Stream(body.into_body());
    let mut response = response::found(node, StatusCode::OK, accepted, body);
    if mode == TreeMode::Resumable {
        response.kind = events::KIND;
    }
    Ok(response)
}

/// A watch in progress.
struct WatchBody {
    node: Node,
    memory: CallMemory<'static>,
    watch: TreeWatch,
    lines: Lines,
}

/// Renders the events of a watch.
struct Lines {
    mode: TreeMode,
    /// The path as the client wrote it.
    path: Vec<u8>,
    recursive: bool,
    buffer: Vec<u8>,
}

impl WatchBody {
    fn into_body(self) -> Body {
        let pieces = futures_util::stream::unfold(Some(self), |body| async {
            let mut body = body?;
            let piece = body.next_piece_unless_stalled().await;
            let piece = piece.transpose()?;
            // Nothing follows an error.
            let body = piece.is_ok().then_some(body);
            Some((piece, body))
        });
        Body::from_stream(pieces)
    }

    /// The clients of a stalled member, or of a replica that is cut off, must move to another one.
    async fn next_piece_unless_stalled(&mut self) -> Result<Option<Bytes>, axum_core::BoxError> {
        let stalled = self
            .node
            .cluster()
            .isolated(|raft| raft.ends_stream(true).then_some(quorate_node::Unavailable::Stalled));
        // Deliver the events that are ready before reporting the stall.
        tokio::select! {
            biased;
            piece = self.next_piece() => piece,
            error = stalled => Err(error.into()),
        }
    }

    /// Returns the next lines of the body once there are any, or `None` at its end.
    async fn next_piece(&mut self) -> Result<Option<Bytes>, axum_core::BoxError> {
        let interval = self.node.config().watch_progress_interval;
        // Only server-sent events have keepalives. The timeout cancels `run`, which is safe.
        while self.lines.mode == TreeMode::Resumable {
            match timeout(interval.min(events::KEEPALIVE_INTERVAL), self.run()).await {
                Ok(piece) => return piece,
                Err(_) => self.watch.tick(),
            }
        }
        self.run().await
    }

    /// Performs the tasks of the watch until there is output. Loses none if it is cancelled.
    async fn run(&mut self) -> Result<Option<Bytes>, axum_core::BoxError> {
        let mut is_behind = false;
        let mut waker = quorate_net::PacedWaker::default();
        loop {
            let next = match poll_fn(|context| self.watch.poll(waker.get(context))).await {
                TreeTask::Step => self.step(is_behind).await?,
                TreeTask::Keepalive(index) => return Ok(Some(events::keepalive(index).into())),
                // A complete, empty response would look like a timeout, after which a client waits
                // again without noticing what it has missed.
                TreeTask::End(TreeEnd::Compacted) if self.lines.mode == TreeMode::Once => {
                    return Err("the next event was compacted".into());
                }
                TreeTask::End(TreeEnd::Complete | TreeEnd::Compacted) => return Ok(None),
                TreeTask::End(TreeEnd::Stopping) => return Err("the member is stopping".into()),
                TreeTask::End(TreeEnd::Denied) => {
                    // Let the connection send earlier events first.
                    tokio::task::yield_now().await;
                    return Err(DENIED.into());
                }
            };
            if !self.lines.buffer.is_empty() {
                return Ok(Some(std::mem::take(&mut self.lines.buffer).into()));
            }
            is_behind = next != Next::Wait;
        }
    }

    /// A watch that `is_behind` reads the history in turns with other long reads.
    async fn step(&mut self, is_behind: bool) -> Result<Next, ReadError> {
        let step = |store: &Store, values: &dyn Values| {
            // An earlier attempt may have failed after some events.
            self.lines.buffer = Vec::new();
            let values = &ReservedValues::new(&self.memory, values);
            self.watch.step(store, values, &mut self.lines).map_err(ReadError::from)
        };
        let next = if is_behind {
            self.node.reader().read_in_turn(&self.memory, step).await?
        } else {
            self.node.reader().read(&self.memory, step).await?
        };
        // The 200 status has already been sent, so the error goes into the body.
        if self.watch.end() == Some(TreeEnd::Denied) {
            let error = Error::of_request(Code::Unauthorized, DENIED).body();
            self.lines.buffer = match self.lines.mode {
                TreeMode::Resumable => events::error(&error),
                TreeMode::Once | TreeMode::Stream => error,
            };
        }
        Ok(next)
    }
}

impl TreeOutput for Lines {
    fn may_read(&self, store: &Store, requester: &Requester) -> bool {
        access::may_read(store, requester, &self.path, self.recursive).is_ok()
    }

    fn send(&mut self, event: &Event, mut siblings: impl Iterator) {
        let buffer = &mut self.buffer;
        match self.mode {
            TreeMode::Resumable => return events::event(buffer, event, siblings.next().is_none()),
            // The client learns how many events of this index it does not get.
            TreeMode::Once => render::event(buffer, event, siblings.count()),
            TreeMode::Stream => render::event(buffer, event, 0),
        }
        buffer.push(b'\n');
    }

    fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }
}
