//! The Snapshot call: streams a file in etcd's format while it is generated.
//!
//! A blocking thread writes the file to the stream, and needs memory only for the index. The more
//! requests the member answers, the longer the thread sleeps between its steps (`node::throttle`).
//! A slow client does not delay purging (`node::spool`). It still occupies a thread, so the
//! snapshot is aborted if the client reads nothing for a minute, or takes longer than the size
//! allows (docs/decisions/005-snapshots.md).
//!
//! Source: docs/spec/v3-api.md §2.12.

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use quorate_etcd_files::{Hashing, SnapshotHeader, SnapshotWriter, WriteError};
use quorate_net::memory::CallMemory;
use quorate_proto::etcdserverpb::SnapshotResponse;
use quorate_store::{LEASE_COPY_MEMORY_BYTES, Store};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use super::{Api, status};
use crate::audit::{AuditEntry, Outcome};
use crate::version;
use quorate_node::{Node, SnapshotSource, Spool, Unavailable};

/// Size of a blob, in bytes. Twice etcd's, so that the file of an empty store fits in one blob, as
/// it does in etcd.
const BLOB_BYTES: usize = 64 << 10;
/// Number of blobs buffered for the client.
const BUFFERED_BLOBS: usize = 4;
/// The approximate memory of a snapshot, and that for each version of a key, in bytes.
const BUFFER_BYTES: u64 = 1 << 20;
const VERSION_BYTES: u64 = 32;
/// The same for each v2 TTL, which becomes a lease.
const TTL_BYTES: u64 = 40;
/// A snapshot is aborted if its client reads nothing for this long.
const STALL_LIMIT: Duration = Duration::from_secs(60);
/// Time limit of a snapshot: this, plus its size divided by `MIN_BYTES_PER_SECOND`.
const MIN_TIME_LIMIT: Duration = Duration::from_secs(600);
const MIN_BYTES_PER_SECOND: u64 = 4 << 20;

/// Starts a snapshot and returns its responses. `entry` is logged when it ends.
///
/// # Errors
/// If too many are in progress, or there is no memory for another one.
pub(super) async fn stream(
    api: &Api,
    memory: &CallMemory<'_>,
    mut entry: AuditEntry,
) -> Result<impl Stream<Item = Result<SnapshotResponse, Status>> + Send + 'static, Status> {
    // Fail instead of queueing.
    let Ok(permit) = api.resources.snapshots.clone().try_acquire_owned() else {
        let status = status::unavailable(Unavailable::TooManyRequests);
        entry.refuse(status.message());
        return Err(status);
    };
    let version_count = api.view(Store::version_count).await as u64;
    // A key and its value are copied into a row, and that into a page.
    let row_bytes = 3 * api.node.config().max_request_bytes;
    let ttl_count = api.view(Store::deadline_count).await as u64;
    let index_bytes = VERSION_BYTES * version_count + TTL_BYTES * ttl_count;
    // The snapshot keeps the leases as they were, while the store changes its own copy.
    let lease_bytes = LEASE_COPY_MEMORY_BYTES * api.view(|store| store.leases().len()).await as u64;
    let bytes = BUFFER_BYTES + row_bytes + index_bytes + lease_bytes;
    let reservation = match memory.reserve_apart(bytes).await.map_err(status::no_memory) {
        Ok(reservation) => reservation,
        Err(status) => {
            entry.refuse(status.message());
            return Err(status);
        }
    };
    let (sender, mut blobs) = mpsc::channel(BUFFERED_BLOBS);
    let (end, ended) = oneshot::channel();
    let node = api.node.clone();
    let file_bytes = Arc::new(OnceLock::<u64>::new());
    let size = file_bytes.clone();
    // Read before the hold begins, so that `write_file` notices any replacement of the state.
    let state = node.state().state_number();
    api.node.reader().clone().hold(move |header, source| {
        let result = write_file(&node, state, header, source, sender, &size, &mut entry);
        let logged = entry.finish(match &result {
            Ok(()) => Outcome::Done,
            // The client may have received a part of the keys.
            Err(status) => Outcome::Unknown(status.message()),
        });
        // First, so that the client can start another snapshot at once.
        drop((permit, reservation));
        // This fails only if the client has disconnected.
        let _ = end.send((result, logged));
    });
    let mut sent_bytes = 0;
    let responses = stream::poll_fn(move |context| blobs.poll_recv(context)).map(move |blob| {
        sent_bytes += blob.len() as u64;
        let file_bytes = file_bytes.get().expect("it is set before the first blob");
        Ok(SnapshotResponse {
            // As in etcd.
            header: None,
            // The last blob, the hash, is not part of the file.
            remaining_bytes: file_bytes.saturating_sub(sent_bytes),
            blob,
            version: version::CLUSTER_VERSION.to_owned(),
        })
    });
    // The client must get an error if the file is incomplete.
    let end = stream::once(ended).filter_map(|ended| async {
        let Ok((result, logged)) = ended else {
            return Some(Err(Status::internal("the snapshot thread panicked")));
        };
        logged.await;
        result.err().map(Err)
    });
    Ok(responses.chain(end))
}

/// Sets `size` to that of the file, and sends its blobs. `state` is the number that the member's
/// state had before it was held.
fn write_file(
    node: &Node,
    state: u64,
    header: SnapshotHeader,
    source: SnapshotSource<'_>,
    sender: mpsc::Sender<Bytes>,
    size: &OnceLock<u64>,
    entry: &mut AuditEntry,
) -> Result<(), Status> {
    let began = Instant::now();
    // Admission has checked this, but a migration may have started since.
    if header.head.is_incomplete() {
        return Err(status::unavailable(Unavailable::Incomplete));
    }
    let revision = header.head.revision;
    let mut writer = SnapshotWriter::new(source, header);
    let bytes = *size.get_or_init(|| writer.bytes());
    entry.describe(format_args!("revision={revision} bytes={bytes}"));
    let allowed = MIN_TIME_LIMIT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
    let mut spool = Spool::new(node.reader(), sender);
    spool.limit_time(STALL_LIMIT, Some(began + allowed));
    let written = writer.write(Hashing::new(Blobs { spool, buffer: BytesMut::new() }));
    // Purging resumes.
    drop(writer);
    // The file may be a mix of two states.
    if node.state().quarantine().is_some() || node.state().state_number() != state {
        return Err(Status::aborted(
            "the snapshot was aborted: this member's state is being replaced",
        ));
    }
    // Send the hash only after that check, so that a mixed file never verifies.
    let sent = written
        .map(Hashing::finish)
        .and_then(|(blobs, hash)| Ok(blobs.spool.finish(hash.into())?));
    match sent {
        Ok(()) => {
            let took = began.elapsed();
            node.metrics().snapshots.record(took);
            entry.describe(format_args!("took_ms={}", took.as_millis()));
            Ok(())
        }
        Err(WriteError::Value(error)) => Err(status::value(error)),
        Err(WriteError::Io(error)) => {
            Err(Status::aborted(format!("the snapshot was aborted: {error}")))
        }
    }
}

/// Splits a file into blobs.
struct Blobs {
    spool: Spool,
    buffer: BytesMut,
}

impl Write for Blobs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A buffer of the exact size is never moved.
        let room = BLOB_BYTES - self.buffer.len();
        self.buffer.reserve(room);
        let taken = &bytes[..bytes.len().min(room)];
        self.buffer.extend_from_slice(taken);
        if taken.len() == room {
            self.flush()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let blob = std::mem::take(&mut self.buffer);
        self.spool.send(blob.freeze())
    }
}
