//! Copies the versions in a snapshot of the source that the target does not have.
//!
//! The source may have compacted the deletion of a key that the target has. The snapshot then has no version of this key up to the
//! compaction, and the key is deleted at the first revision after the target's.

use std::collections::HashSet;
use std::fs::File;
use std::pin::pin;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use quorate_etcd_files::bolt::Database;
use quorate_etcd_files::{History, ImportError, KeyVersion};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::mirrorpb::Write;
use quorate_proto::mvccpb::KeyValue;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;

use super::progress::Progress;
use super::source::Source;
use super::target::Target;
use super::watchdog::Watchdog;
use super::{Stop, users, write_bytes};
use crate::command::Migrate;
use crate::output::note;

/// Copies what is missing up to a snapshot that is taken now. `latest` is of a read before.
pub(super) async fn run(
    source: &Source,
    target: &Target,
    latest: &ResponseHeader,
    command: &Migrate,
) -> Result<(), Stop> {
    // First, so that the target refuses writes and stale reads during the download.
    target.begin(latest.cluster_id, latest.revision).await?;
    note("reading a snapshot of etcd");
    let database = source.snapshot().await?;
    let history = History::new(&database)?;
    // Before the keys, so that they are never readable without a login.
    if !command.without_auth {
        users::copy(history.auth(), target).await?;
    }
    let compacted = history.compacted();
    if compacted > latest.revision {
        // etcd has compacted during the download, so the gap in its history ends later.
        target.begin(latest.cluster_id, compacted).await?;
    }
    target.compacted.set(compacted);
    let after = target.revision();
    let names = match after < compacted && after > 1 {
        true => target.names().await?,
        false => Vec::new(),
    };
    let (batches, received) = mpsc::channel(2);
    let writer = BatchWriter {
        gap: after + 1,
        missing: names.into_iter().collect(),
        writes: Vec::new(),
        bytes: 0,
        max_bytes: target.limits.batch_bytes,
        batches,
    };
    let watchdog = source.watchdog.clone();
    let reading = spawn_blocking(move || read(&database, after, writer, &watchdog));
    write(source, target, received, latest.revision).await?;
    reading.await.expect("reading a snapshot does not panic")?;
    target.set_leases(source.leases(false).await?).await
}

/// Sends the batches, several at a time.
async fn write(
    source: &Source,
    target: &Target,
    mut batches: mpsc::Receiver<Batch>,
    latest: i64,
) -> Result<(), Stop> {
    let max_bytes = target.limits.in_flight_bytes;
    let (mut sent, window) = (target.revision(), Semaphore::new(max_bytes));
    let mut progress = Progress::new("copied", sent);
    let admitted = stream::poll_fn(|context| batches.poll_recv(context)).then(async |batch| {
        let bytes = batch.bytes.min(max_bytes) as u32;
        (batch, window.acquire_many(bytes).await)
    });
    let requests = admitted.map(|(batch, permit)| {
        let after = std::mem::replace(&mut sent, batch.revision);
        let response = target.write_after(source, after, batch.writes, batch.revision);
        response.inspect(|_| drop(permit))
    });
    let mut responses = pin!(requests.buffered(usize::MAX));
    while let Some(response) = responses.next().await {
        response?;
        progress.show(target.revision(), latest.max(target.revision()));
    }
    Ok(())
}

/// Whole revisions.
struct Batch {
    bytes: usize,
    /// The last one.
    revision: i64,
    writes: Vec<Write>,
}

/// Sends all versions after `after` in batches.
fn read(
    database: &Database<File>,
    after: i64,
    mut writer: BatchWriter,
    watchdog: &Watchdog,
) -> Result<(), ImportError> {
    if !writer.missing.is_empty() {
        let mut history = History::new(database)?;
        let compacted = history.compacted();
        history.versions(&mut |version| {
            watchdog.step();
            if version.kv.mod_revision <= compacted {
                writer.missing.remove(&version.kv.key);
            }
        })?;
    }
    let latest = History::new(database)?.versions(&mut |version| {
        watchdog.step();
        if version.kv.mod_revision > after {
            writer.add(version);
        }
    })?;
    writer.delete_missing();
    writer.send(latest.max(after));
    Ok(())
}

/// Divides versions into batches.
struct BatchWriter {
    /// The revision at which missing keys are deleted.
    gap: i64,
    /// Keys of the target that the source may have deleted before its compaction.
    missing: HashSet<Bytes>,
    writes: Vec<Write>,
    bytes: usize,
    max_bytes: usize,
    batches: mpsc::Sender<Batch>,
}

impl BatchWriter {
    fn add(&mut self, KeyVersion { kv, sub }: KeyVersion) {
        if kv.mod_revision > self.gap {
            self.delete_missing();
        }
        let last = self.writes.last().and_then(|write| write.kv.as_ref());
        let last = last.map_or(kv.mod_revision, |last| last.mod_revision);
        if last < kv.mod_revision && self.bytes >= self.max_bytes {
            self.send(last);
        }
        self.push(kv, sub);
    }

    /// Deletes the keys that the source has deleted, after the other writes of that revision.
    fn delete_missing(&mut self) {
        let next = self.writes.last().map_or(0, |write| write.sub + 1);
        for (key, sub) in std::mem::take(&mut self.missing).into_iter().zip(next..) {
            let kv = KeyValue {
                key,
                mod_revision: self.gap,
                ..KeyValue::default()
            };
            self.push(kv, sub);
        }
    }

    fn push(&mut self, kv: KeyValue, sub: u32) {
        self.bytes += write_bytes(&kv);
        let kv = Some(kv);
        self.writes.push(Write { kv, sub });
    }

    fn send(&mut self, revision: i64) {
        let writes = std::mem::take(&mut self.writes);
        let bytes = std::mem::take(&mut self.bytes);
        // The receiver stops after a failure.
        let _ = self.batches.blocking_send(Batch {
            bytes,
            revision,
            writes,
        });
    }
}
