//! Downloads a snapshot, and reads it on another thread.

use std::fs::File;
use std::sync::Arc;

use futures_util::stream::{self, LocalBoxStream};
use quorate_client::{Client, Error};
use quorate_etcd_files::bolt::Database;
use quorate_etcd_files::{Download, History, ImportError};
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::mirrorpb::{V2Write, Write};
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
    open(database.map_err(|error| unreadable(error.into()))?)
}

pub(super) fn open(database: Database<File>) -> Result<Snapshot, Stop> {
    let database = Arc::new(database);
    let history = History::new(&database).map_err(unreadable)?;
    let (compacted, auth) = (history.compacted(), history.auth().clone());
    let (leases, for_v2) = (history.leases(), database.clone());
    let revision = history.saved_revision();
    drop(history);
    Ok(Snapshot {
        revision,
        compacted,
        auth,
        leases,
        read_v2: Box::new(move || Box::pin(read_v2(for_v2.clone()))),
        read: Box::new(move || read(database.clone())),
    })
}

/// This reads all versions, and must not delay the renewals of a job.
async fn read_v2(database: Arc<Database<File>>) -> Result<Vec<V2Write>, Stop> {
    let nodes = spawn_blocking(move || History::new(&database).and_then(History::v2_nodes)).await;
    let nodes = nodes.map_err(|error| Stop::Fail(error.to_string()))?;
    nodes.map_err(unreadable)
}

fn read(database: Arc<Database<File>>) -> LocalBoxStream<'static, Result<Chunk, Stop>> {
    let (sender, mut receiver) = mpsc::channel(2);
    spawn_blocking(move || {
        // The receiver stops after a failure.
        let send = |chunk| drop(sender.blocking_send(chunk));
        let (mut writes, mut bytes) = (Vec::new(), 0);
        let mut add = |kv, sub| {
            bytes += write_bytes(&kv);
            writes.push(Write { kv: Some(kv), sub });
            if bytes >= CHUNK_BYTES {
                let writes = std::mem::take(&mut writes);
                send(Ok(Chunk { writes, latest: 0 }));
                bytes = 0;
            }
        };
        let latest = History::new(&database).and_then(|mut history| history.versions(&mut add));
        let latest = latest.map_err(unreadable);
        send(latest.map(|latest| Chunk { writes, latest }));
    });
    Box::pin(stream::poll_fn(move |context| receiver.poll_recv(context)))
}

fn unreadable(error: ImportError) -> Stop {
    Stop::Fail(format!("cannot read the snapshot: {error}"))
}
