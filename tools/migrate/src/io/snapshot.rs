//! Reads a downloaded snapshot, or a store from a backup, on another thread.

use std::fmt::Display;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::stream::{self, LocalBoxStream};
use quorate_backup::Restored;
use quorate_client::{Client, Error};
use quorate_etcd_files::bolt::Database;
use quorate_etcd_files::{Download, HashedVersions, History, KeysDigest, v2_nodes};
use quorate_proto::convert;
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::mirrorpb::{Lease, Write};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Head, Key, KeyVersion, Revision, Store, ValueError, Values};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::errors::Program;
use crate::host::{Chunk, Snapshot};
use crate::limits::write_bytes;
use crate::stop::Stop;

/// Size of the versions that the reading thread passes on at once, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// Downloads to a file without a name, which is deleted when it is closed.
pub(super) async fn download(
    client: &Client,
    program: Program,
    on_progress: &dyn Fn(),
) -> Result<Snapshot, Stop> {
    let directory = std::env::temp_dir();
    let failed = |error| Stop::Fail(format!("{}: {error}", directory.display()));
    let mut download = Download::new(tempfile::tempfile_in(&directory).map_err(failed)?);
    let rpc = async |connection| {
        let client = MaintenanceClient::new(connection);
        let mut client = client.max_decoding_message_size(usize::MAX);
        let request = SnapshotRequest::of(SnapshotRequest::CURRENT_STORE);
        client.snapshot(request).await
    };
    let request_error = |error| program.request_error(error);
    let mut responses = client.call(rpc, true).await.map_err(request_error)?;
    let broken = |status| request_error(Error::from(status));
    while let Some(response) = responses.message().await.map_err(broken)? {
        download.append(&response.blob).map_err(failed)?;
        on_progress();
    }
    let incomplete = || Stop::retry("snapshot checksum mismatch");
    let database = Database::open(download.finish().ok_or_else(incomplete)?);
    open(database.map_err(unreadable)?)
}

pub(super) fn open(database: Database) -> Result<Snapshot, Stop> {
    let database = Arc::new(database);
    let history = History::new(&database).map_err(unreadable)?;
    let (compacted, auth) = (history.compacted(), history.auth().clone());
    let (leases, for_v2) = (history.leases(), database.clone());
    let revision = history.saved_revision();
    drop(history);
    let v2_nodes = move || History::new(&for_v2).and_then(History::v2_nodes).map_err(unreadable);
    let read = reader(move |out| {
        History::new(&database).and_then(|mut history| history.versions(out)).map_err(unreadable)
    });
    let read_v2 = Box::new(move || blocking(v2_nodes.clone()).boxed_local());
    Ok(Snapshot { revision, compacted, checksum: None, auth, leases, read_v2, read })
}

/// The store of a restore, as of the restored revision.
pub(super) async fn of_backup(
    restored: Restored,
    values: Box<dyn Values + Send + Sync>,
) -> Result<Snapshot, Stop> {
    let Head { revision, compacted, auth, leases, .. } = restored.head.clone();
    let leases = leases.iter().map(|lease| Lease { id: lease.id, ttl: lease.ttl_s.max(1) });
    let source = Arc::new(RestoredStore { restored, values });
    let (for_checksum, for_v2) = (source.clone(), source.clone());
    let v2_nodes = move || {
        let time = for_v2.restored.state_machine.time();
        v2_nodes((for_v2.restored.store(), &*for_v2.values), revision, time).map_err(unreadable)
    };
    Ok(Snapshot {
        revision: revision.to_wire(),
        compacted,
        checksum: Some(blocking(move || for_checksum.checksum().map_err(unreadable)).await?),
        auth,
        leases: leases.collect(),
        read_v2: Box::new(move || blocking(v2_nodes.clone()).boxed_local()),
        read: reader(move |out| source.read(out).map(|()| revision.to_wire()).map_err(unreadable)),
    })
}

struct RestoredStore {
    restored: Restored,
    values: Box<dyn Values + Send + Sync>,
}

impl RestoredStore {
    fn visit(&self, out: &mut dyn FnMut(Revision, &Key, &KeyVersion, bool)) {
        let Head { revision, compacted, .. } = self.restored.head;
        let oldest = Revision::oldest_after(compacted);
        let mut out =
            |key: &Key, version: &KeyVersion, is_newest| out(oldest, key, version, is_newest);
        self.restored.store().retained_versions(
            &mut None,
            (oldest, revision),
            usize::MAX,
            &mut out,
        );
    }

    fn version(&self, key: &Key, revision: Revision) -> &KeyVersion {
        self.restored.store().version_written_at(key, revision).expect("it was visited")
    }

    fn checksum(&self) -> Result<u32, ValueError> {
        let (mut versions, mut digest) = (HashedVersions::default(), KeysDigest::default());
        self.visit(&mut |oldest, key, version, is_newest| {
            versions.add(oldest, key, version, is_newest)
        });
        for (revision, _, key) in versions.in_order() {
            digest.add(&key, self.version(&key, revision), &*self.values)?;
        }
        Ok(digest.sum())
    }

    fn read(&self, out: &mut dyn FnMut(KeyValue, u32)) -> Result<(), ValueError> {
        let mut versions = Vec::new();
        self.visit(&mut |_, key, version, _| {
            versions.push((version.revision, version.sub, key.clone()))
        });
        versions.sort_unstable();
        for (revision, sub, key) in versions {
            let stored = Store::key_value(&key, self.version(&key, revision), &*self.values)?;
            let mut kv = convert::key_value(stored);
            if kv.version == 0 {
                // etcd's tombstones have no such revision, but a snapshot is read with this one.
                kv.create_revision = kv.mod_revision;
            }
            out(kv, sub);
        }
        Ok(())
    }
}

/// For work that reads all versions, and must not delay the renewals of a job.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Stop> + Send + 'static,
) -> Result<T, Stop> {
    spawn_blocking(work).await.map_err(|error| Stop::Fail(error.to_string()))?
}

/// Reads on another thread. `versions` returns the latest revision.
fn reader(
    versions: impl Fn(&mut dyn FnMut(KeyValue, u32)) -> Result<i64, Stop> + Clone + Send + 'static,
) -> Box<dyn Fn() -> LocalBoxStream<'static, Result<Chunk, Stop>>> {
    Box::new(move || {
        let (versions, (sender, mut receiver)) = (versions.clone(), mpsc::channel(2));
        spawn_blocking(move || {
            // The receiver stops after a failure.
            let send = |chunk| drop(sender.blocking_send(chunk));
            let (mut writes, mut bytes) = (Vec::new(), 0);
            let latest = versions(&mut |kv, sub| {
                bytes += write_bytes(&kv);
                writes.push(Write { kv: Some(kv), sub });
                if bytes >= CHUNK_BYTES {
                    send(Ok(Chunk { writes: std::mem::take(&mut writes), latest: 0 }));
                    bytes = 0;
                }
            });
            send(latest.map(|latest| Chunk { writes, latest }));
        });
        Box::pin(stream::poll_fn(move |context| receiver.poll_recv(context)))
    })
}

fn unreadable(error: impl Display) -> Stop {
    Stop::Fail(format!("cannot read the snapshot: {error}"))
}
