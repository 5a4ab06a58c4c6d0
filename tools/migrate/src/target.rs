//! The new cluster: repeats writes at their revisions.

use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use quorate_proto::Reason;
use quorate_proto::inspect::NamesRequest;
use quorate_proto::mirrorpb::{
    BeginRequest, EndRequest, SetLeasesRequest, StatusRequest, StatusResponse, Write, WriteRequest,
};

use crate::client::Client;
use crate::env::Env;
use crate::limits::write_bytes;
use crate::request::Call;
use crate::source::Source;
use crate::stop::{RequestError, Stop};
use crate::window::Window;

/// Ends the message of a write for which the target has no space.
const NO_SPACE_ADVICE: &str =
    ": free up disk space in the new cluster, or raise its --quota-backend-bytes or memory limit";

/// Separates nothing, so that the names below the empty prefix are all keys.
const NO_DELIMITER: &str = "\u{10ffff}\u{10ffff}";

/// The new cluster.
pub(crate) struct Target {
    pub(crate) client: Client,
    revision: Cell<i64>,
    /// The last compaction of the source.
    pub(crate) compacted: Cell<i64>,
    /// The attempt that this process has begun last.
    attempt: Cell<u64>,
    has_sent_end: Cell<bool>,
    was_full: Cell<bool>,
    pub(crate) window: Cell<Window>,
    pub(crate) env: Env,
}

impl Target {
    pub(crate) fn new(client: Client, env: &Env) -> Self {
        Self {
            client,
            revision: Cell::new(0),
            compacted: Cell::new(-1),
            attempt: Cell::new(0),
            has_sent_end: Cell::new(false),
            was_full: Cell::new(false),
            window: Cell::new(Window::new(env.limits.in_flight_bytes)),
            env: env.clone(),
        }
    }

    /// Whether this process has sent a request that may have let clients write.
    pub(crate) fn has_sent_end(&self) -> bool {
        self.has_sent_end.get()
    }

    /// Whether the cluster has refused a request for lack of space since the last call.
    pub(crate) fn take_was_full(&self) -> bool {
        self.was_full.take()
    }

    /// Whether this process has called [`Self::begin_attempt`], which also completes a return.
    pub(crate) fn has_begun_attempt(&self) -> bool {
        self.attempt.get() > 0
    }

    /// The last revision that was copied, as of the last response.
    pub(crate) fn revision(&self) -> i64 {
        self.revision.get()
    }

    pub(crate) async fn status(&self) -> Result<StatusResponse, Stop> {
        match self.client.request(StatusRequest::default(), true).await {
            Err(error) if error.reason == Some(Reason::UnknownMethod) => Err(Stop::fail(
                "--to is not a Quorate cluster: --from is always etcd, even with --back",
            )),
            result => self.accept(result),
        }
    }

    /// The status with the IDs of all leases.
    pub(crate) async fn status_with_leases(&self) -> Result<StatusResponse, Stop> {
        self.send(StatusRequest { with_leases: true }, true).await
    }

    pub(crate) async fn begin(&self, source: u64, complete_at: i64) -> Result<(), Stop> {
        let request = BeginRequest { source, complete_at, attempt: 0 };
        self.send(request, true).await.map(drop)
    }

    /// Like [`Self::begin`], and makes the cluster refuse each earlier `End` that is in flight.
    pub(crate) async fn begin_attempt(
        &self,
        status: &StatusResponse,
        complete_at: i64,
    ) -> Result<(), Stop> {
        let source = status.source;
        let attempt = status.attempt.saturating_add(1);
        self.attempt.set(attempt);
        let request = BeginRequest { source, complete_at, attempt };
        match self.send(request, true).await {
            // An `End` in flight may have come first. The retry reads the status again.
            Err(Stop::Fail(reason)) => Err(Stop::Retry(reason)),
            result => result.map(drop),
        }
    }

    /// Repeats writes, up to `revision`.
    pub(crate) async fn write(
        &self,
        source: &Source,
        writes: Vec<Write>,
        revision: i64,
    ) -> Result<(), Stop> {
        self.write_after(source, self.revision(), writes, revision).await
    }

    /// The same, as soon as the requests in flight have brought the cluster to the revision
    /// `after`.
    pub(crate) async fn write_after(
        &self,
        source: &Source,
        after: i64,
        writes: Vec<Write>,
        revision: i64,
    ) -> Result<(), Stop> {
        let writes = last_writes(&self.env, writes);
        let kvs = writes.iter().filter_map(|write| write.kv.as_ref());
        let bytes: usize = kvs.clone().map(write_bytes).sum();
        if bytes > self.env.limits.request_bytes {
            return Err(Stop::Fail(format!(
                "etcd revision {revision} changes {bytes} bytes, too many for one request: compact \
                 etcd at a later revision and migrate it to a new, empty cluster"
            )));
        }
        let leases: BTreeSet<i64> = kvs.map(|kv| kv.lease).filter(|id| *id != 0).collect();
        let request = WriteRequest {
            after,
            revision,
            compacted: self.compacted.get(),
            leases: source.leases_of_keys(leases.into_iter().collect::<Vec<_>>()).await?,
            writes,
        };
        let result = self.client.request(request, false).await;
        self.window.update(|window| match &result {
            Ok(_) => window.grown(bytes, self.env.limits.in_flight_bytes),
            Err(error) if error.reason == Some(Reason::TooManyRequests) => window.halved(),
            Err(_) => window,
        });
        self.accept(result)?;
        self.env.watchdog.copied(revision);
        Ok(())
    }

    /// Makes the leases equal to those of the source. Of a shared one, it gets only those that its
    /// keys have used.
    pub(crate) async fn copy_leases(&self, source: &Source, is_last: bool) -> Result<(), Stop> {
        let mut only = None;
        if source.prefix.is_some() {
            let used = self.status_with_leases().await?.leases;
            only = Some(used.iter().map(|lease| lease.id).collect());
        }
        let leases = source.leases(is_last, only).await?;
        self.send(SetLeasesRequest { leases }, true).await.map(drop)
    }

    /// Adds the v2 nodes of the request, and lets clients write.
    pub(crate) async fn end(&self, v2: EndRequest) -> Result<(), Stop> {
        let revision = self.revision();
        let attempt = self.attempt.get();
        self.has_sent_end.set(true);
        let request = EndRequest { revision, attempt, ..v2 };
        self.send(request, false).await?;
        self.env.watchdog.step();
        Ok(())
    }

    /// Ends the attempt of this status, or its freeze.
    pub(crate) async fn end_attempt(&self, status: &StatusResponse) -> Result<(), Stop> {
        self.attempt.set(status.attempt);
        self.end(EndRequest::default()).await
    }

    /// The names of all keys.
    pub(crate) async fn names(&self) -> Result<Vec<Bytes>, Stop> {
        let mut names = Vec::new();
        let mut from = Bytes::new();
        loop {
            let request = NamesRequest {
                delimiter: NO_DELIMITER.to_owned(),
                limit: self.env.limits.names,
                allow_incomplete: true,
                from,
                ..NamesRequest::default()
            };
            let response = self.client.request(request, true).await?;
            self.env.watchdog.step();
            names.extend(response.names);
            from = response.next;
            if from.is_empty() {
                return Ok(names);
            }
        }
    }

    pub(crate) async fn send<R: Call<Response = StatusResponse>>(
        &self,
        request: R,
        is_repeatable: bool,
    ) -> Result<StatusResponse, Stop> {
        self.accept(self.client.request(request, is_repeatable).await)
    }

    /// Records the result of a request to the mirror.
    fn accept(&self, result: Result<StatusResponse, RequestError>) -> Result<StatusResponse, Stop> {
        let response = result.map_err(|mut error| {
            if error.reason == Some(Reason::NoSpace) {
                self.was_full.set(true);
                error.text += NO_SPACE_ADVICE;
            }
            error
        })?;
        let header = response.header.unwrap_or_default();
        self.revision.set(header.revision);
        Ok(response)
    }
}

/// Whether the target has keys or directories from the v2 store of the source.
pub(crate) fn has_v2_copy(status: &StatusResponse) -> bool {
    status.is_v2 || status.copied_to > status.ended_at
}

/// Keeps the last write of a key in each revision. etcd lets some transactions write a key twice,
/// and its reads see only the last write, too.
fn last_writes(env: &Env, mut writes: Vec<Write>) -> Vec<Write> {
    // Only a revision with several writes has one with a position above 0.
    if writes.iter().all(|write| write.sub == 0) {
        return writes;
    }
    let mut seen = HashSet::new();
    let mut replaced = None;
    writes.reverse();
    writes.retain(|write| {
        let Some(kv) = &write.kv else { return true };
        let is_last = seen.insert((kv.mod_revision, kv.key.clone()));
        if !is_last {
            replaced = Some((kv.mod_revision, kv.key.clone()));
        }
        is_last
    });
    writes.reverse();
    if let Some((revision, key)) = replaced {
        env.note(format_args!(
            "etcd revision {revision} writes \"{}\" twice: the copy has only the last write",
            key.escape_ascii()
        ));
    }
    writes
}
