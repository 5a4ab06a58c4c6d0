//! Copies the versions in a snapshot of the source that the target does not have.
//!
//! The source may have compacted the deletion of a key that the target has. The snapshot then has
//! no version of this key up to the compaction, and the key is deleted at the first revision after
//! the target's.
//!
//! COPY-1: up to the source's compaction, a repeated copy sends one batch at a time. Otherwise a
//!     late batch of an older snapshot could take the turn of one, and add keys whose deletion the
//!     following batches lack. This way, the copy stops at once, and its retry finds these keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesOrdered;
use quorate_planted::{planted, test_assert};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::mirrorpb::{StatusResponse, Write};
use quorate_proto::mvccpb::KeyValue;

use crate::host::Snapshot;
use crate::limits::write_bytes;
use crate::pair::Pair;
use crate::progress::Progress;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::Target;
use crate::users;

/// Whether a watch of the source can bring the target up to date. `compacted` is of the source.
pub(crate) fn is_complete(status: &StatusResponse, compacted: i64) -> bool {
    let revision = status.header.unwrap_or_default().revision;
    // Old versions of etcd lose deletions at the compacted revision.
    status.is_mirror && revision >= status.complete_at && revision >= compacted
}

/// Copies what is missing up to a snapshot that is taken now. `latest` is of a read before.
/// `is_repeated`: the target is a mirror already, so older batches may be in flight.
pub(crate) async fn run(
    pair: Pair<'_>,
    latest: &ResponseHeader,
    is_repeated: bool,
) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    // First, so that the target refuses writes and stale reads during the download.
    target.begin(latest.cluster_id, latest.revision).await?;
    source.env.note("reading a snapshot of etcd");
    let snapshot = source.snapshot().await?;
    // Before the keys, so that they are never readable without a login.
    if !command.without_auth {
        users::copy(&snapshot.auth, target).await?;
    }
    let mut complete_at = snapshot.compacted;
    if planted!(CompleteBeforeCompaction) {
        complete_at = latest.revision;
    }
    if complete_at > latest.revision {
        // etcd has compacted during the download, so the gap in its history ends later.
        target.begin(latest.cluster_id, complete_at).await?;
    }
    target.compacted.set(snapshot.compacted);
    write(source, target, &snapshot, latest.revision, is_repeated).await?;
    target.copy_leases(source, false).await
}

/// Sends all versions after the target's revision. `goal` is only for reports of progress.
async fn write(
    source: &Source,
    target: &Target,
    snapshot: &Snapshot,
    goal: i64,
    is_repeated: bool,
) -> Result<(), Stop> {
    let after = target.revision();
    let mut batcher = Batcher {
        gap: after + 1,
        deleted: deleted_keys(target, snapshot).await?,
        batch: Batch::default(),
        max_bytes: target.env.limits.batch_bytes,
    };
    let mut serial_until = if is_repeated { snapshot.compacted } else { 0 };
    if planted!(PipelinesAcrossCompaction) {
        serial_until = 0;
    }
    let mut pipeline = Pipeline {
        source,
        target,
        in_flight: FuturesOrdered::new(),
        in_flight_bytes: 0,
        sent_revision: after,
        serial_until,
        goal,
        progress: Progress::new(&target.env, "copied", after),
    };
    let mut chunks = (snapshot.read)();
    let mut latest = 0;
    while let Some(chunk) = chunks.try_next().await? {
        target.env.watchdog.step();
        latest = chunk.latest;
        for (kv, sub) in chunk.versions().filter(|(kv, _)| kv.mod_revision > after) {
            if let Some(batch) = batcher.add(kv, sub) {
                pipeline.send(batch).await?;
            }
        }
    }
    assert!(latest > 0, "the snapshot was read to its end");
    pipeline.send(batcher.finish(latest.max(after))).await?;
    pipeline.wait_until(None).await
}

/// The keys of the target whose deletion the source has compacted.
async fn deleted_keys(target: &Target, snapshot: &Snapshot) -> Result<BTreeSet<Bytes>, Stop> {
    if !(2..snapshot.compacted).contains(&target.revision()) {
        return Ok(BTreeSet::new());
    }
    let mut keys: BTreeSet<_> = target.names().await?.into_iter().collect();
    let mut chunks = (snapshot.read)();
    while let Some(chunk) = chunks.try_next().await? {
        target.env.watchdog.step();
        let kvs = chunk.writes.into_iter().filter_map(|write| write.kv);
        for kv in kvs.filter(|kv| kv.mod_revision <= snapshot.compacted) {
            keys.remove(&kv.key);
        }
    }
    Ok(keys)
}

/// Sends batches, several at a time.
struct Pipeline<'a> {
    source: &'a Source,
    target: &'a Target,
    /// Each returns the size of its batch.
    in_flight: FuturesOrdered<LocalBoxFuture<'a, Result<usize, Stop>>>,
    in_flight_bytes: usize,
    /// The last revision of the last batch.
    sent_revision: i64,
    /// Before this revision, a batch waits for the response to the previous one.
    serial_until: i64,
    goal: i64,
    progress: Progress<'a>,
}

impl Pipeline<'_> {
    async fn send(&mut self, batch: Batch) -> Result<(), Stop> {
        let source = self.source;
        let target = self.target;
        let after = std::mem::replace(&mut self.sent_revision, batch.revision);
        if after < self.serial_until {
            // Up to the source's compaction, a repeated copy sends one batch at a time (COPY-1).
            self.wait_until(None).await?;
            test_assert!(self.in_flight.is_empty(), "COPY-1: no other batch is in flight");
        } else {
            let room = target.window.get().bytes.checked_sub(batch.bytes);
            self.wait_until(room).await?;
        }
        self.in_flight_bytes += batch.bytes;
        self.in_flight.push_back(Box::pin(async move {
            let response = target.write_after(source, after, batch.writes, batch.revision);
            response.await.map(|()| batch.bytes)
        }));
        Ok(())
    }

    /// Waits until at most `max_bytes` are in flight; with `None`, for all responses.
    async fn wait_until(&mut self, max_bytes: Option<usize>) -> Result<(), Stop> {
        while max_bytes.is_none_or(|max_bytes| self.in_flight_bytes > max_bytes)
            && let Some(bytes) = self.in_flight.try_next().await?
        {
            self.in_flight_bytes -= bytes;
            let revision = self.target.revision();
            self.progress.show(revision, self.goal.max(revision));
        }
        Ok(())
    }
}

/// Complete revisions.
#[derive(Default)]
struct Batch {
    bytes: usize,
    /// The last one.
    revision: i64,
    writes: Vec<Write>,
}

/// Divides versions into batches.
struct Batcher {
    /// The revision at which `deleted` are deleted.
    gap: i64,
    deleted: BTreeSet<Bytes>,
    batch: Batch,
    max_bytes: usize,
}

impl Batcher {
    /// Returns the batch before this version, if it is full.
    fn add(&mut self, kv: KeyValue, sub: u32) -> Option<Batch> {
        if kv.mod_revision > self.gap {
            self.delete_keys();
        }
        let is_full = self.batch.revision < kv.mod_revision && self.batch.bytes >= self.max_bytes;
        let full = is_full.then(|| std::mem::take(&mut self.batch));
        self.push(kv, sub);
        full
    }

    /// Returns the last batch, which brings the target to `revision`.
    fn finish(mut self, revision: i64) -> Batch {
        self.delete_keys();
        self.batch.revision = revision;
        self.batch
    }

    /// Deletes the keys that the source has deleted, after the other writes of that revision.
    fn delete_keys(&mut self) {
        let next = self.batch.writes.last().map_or(0, |write| write.sub + 1);
        for (key, sub) in std::mem::take(&mut self.deleted).into_iter().zip(next..) {
            let kv = KeyValue { key, mod_revision: self.gap, ..KeyValue::default() };
            self.push(kv, sub);
        }
    }

    fn push(&mut self, kv: KeyValue, sub: u32) {
        self.batch.bytes += write_bytes(&kv);
        self.batch.revision = kv.mod_revision;
        self.batch.writes.push(Write { kv: Some(kv), sub });
    }
}
