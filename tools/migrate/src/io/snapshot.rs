//! Reads a downloaded snapshot on another thread.

use std::fmt::Display;
use std::sync::Arc;

use futures_util::stream::{self, LocalBoxStream};
use quorate_client::{Client, Error};
use quorate_etcd_files::bolt::Database;
use quorate_etcd_files::{Download, History};
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::mirrorpb::Write;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::errors::request_error;
use crate::host::{Chunk, Snapshot};
use crate::limits::write_bytes;
use crate::stop::Stop;

/// Size of the versions that the reading thread passes on at once, in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// Downloads to a file without a name, which is deleted when it is closed.
pub(super) async fn download(client: &Client, on_progress: &dyn Fn()) -> Result<Snapshot, Stop> {
    let directory = std::env::temp_dir();
    let failed = |error| Stop::Fail(format!("{}: {error}", directory.display()));
    let mut download = Download::new(tempfile::tempfile_in(&directory).map_err(failed)?);
    let rpc = async |connection| {
        let client = MaintenanceClient::new(connection);
        let mut client = client.max_decoding_message_size(usize::MAX);
        client.snapshot(SnapshotRequest {}).await
    };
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

fn open(database: Database) -> Result<Snapshot, Stop> {
    let database = Arc::new(database);
    let history = History::new(&database).map_err(unreadable)?;
    let compacted = history.compacted();
    let auth = history.auth().clone();
    drop(history);
    Ok(Snapshot { compacted, auth, read: Box::new(move || read(database.clone())) })
}

/// Reads all versions on another thread.
fn read(database: Arc<Database>) -> LocalBoxStream<'static, Result<Chunk, Stop>> {
    let (sender, mut receiver) = mpsc::channel(2);
    spawn_blocking(move || {
        // The receiver stops after a failure.
        let send = |chunk| drop(sender.blocking_send(chunk));
        let mut writes = Vec::new();
        let mut bytes = 0;
        let latest = History::new(&database).and_then(|mut history| {
            history.versions(&mut |kv, sub| {
                bytes += write_bytes(&kv);
                writes.push(Write { kv: Some(kv), sub });
                if bytes >= CHUNK_BYTES {
                    send(Ok(Chunk { writes: std::mem::take(&mut writes), latest: 0 }));
                    bytes = 0;
                }
            })
        });
        send(latest.map(|latest| Chunk { writes, latest }).map_err(unreadable));
    });
    Box::pin(stream::poll_fn(move |context| receiver.poll_recv(context)))
}

fn unreadable(error: impl Display) -> Stop {
    Stop::Fail(format!("cannot read the snapshot: {error}"))
}
