//! Sends the state to a member that lags too far or whose own state is wrong, on a separate
//! connection.
//!
//! The sender reads its state a few versions at a time, and continues to serve requests. The
//! receiver appends values to its log as they arrive, and builds the new state next to the old one.
//! Both keep only a few chunks in memory; the receiver also keeps the new index. The driver then
//! installs the received state.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_backup_io::compression::{compress, decompress, is_compressed};
use quorate_member::transfer::{Receiving, Sending};
use quorate_member::{Input, Member};
use quorate_store::ValueError;
use quorate_store::command::COMPRESSION_FORMAT;
use tokio::io::{AsyncRead, AsyncWriteExt as _};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::connect::{CONNECT_TIMEOUT, Connected, LinkError, connect};
use super::hello::{PULL_STATE, STATE};
use super::peers::Peers;
use crate::inbox::PeerInput;
use crate::links::OFFER_STATE;
use crate::reader::Reader;
use crate::spool::Spool;
use crate::throttle::RequestThrottle;
use crate::unlocked::{Unlocked, spawn_blocking};
use crate::wire::{self, Frames};

/// Size of a chunk in bytes (approximate).
const CHUNK_BYTES: usize = 512 << 10;
/// Maximum number of versions read per lock of the state machine.
const MAX_VERSIONS: usize = 512;
/// Maximum number of chunks queued for the socket.
const WAITING: usize = 4;
/// The receiver reads further chunks while up to this many bytes are not durable yet.
const UNSYNCED_BYTES: usize = 8 << 20;
/// Chunks are compressed once the sender has waited for the link this much longer than it would
/// for one of [`FAST_BYTES_PER_SECOND`].
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// Above this, the receiver's disk is usually the limit.
const FAST_BYTES_PER_SECOND: f64 = 80e6;
/// Timeout for the other side to read or send anything.
const STALL: Duration = Duration::from_secs(60);
/// Interval of progress messages in the log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The receiver's answer once the state is installed.
const DONE: &[u8] = b"done";

#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("{0}")]
    Link(#[from] LinkError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Value(#[from] ValueError),
    #[error("the other member neither read nor sent anything for {} s", STALL.as_secs())]
    Stalled,
    #[error("the receiver refused it: {0}")]
    Refused(String),
    #[error("the received data is invalid: {0}")]
    Malformed(String),
    #[error("this member's own state was replaced meanwhile")]
    Replaced,
    #[error("the member is stopping")]
    Stopped,
}

/// Sends the current state to a member, and reports the result to the consensus layer.
pub(crate) fn send(peers: &Arc<Peers>, member: u64) {
    let peers = peers.clone();
    tokio::spawn(async move {
        let began = Instant::now();
        let sent = send_to(&peers, member).await;
        let peer = format!("{member:x}");
        match &sent {
            Ok(bytes) => {
                let took_ms = began.elapsed().as_millis() as u64;
                tracing::info!(peer, bytes, took_ms, "sent the state to a member");
            }
            Err(error) => {
                tracing::warn!(peer, %error, "could not send the state to a member");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        peers.inbox.step(Input::StateSent {
            member,
            ok: sent.is_ok(),
        });
    });
}

/// Opens a connection to the URL that works for the link, if there is one.
async fn dial(
    peers: &Peers,
    member: u64,
    path: &'static str,
) -> Option<Result<Connected, LinkError>> {
    let url = peers.links.outbox(member)?.dialled_url.borrow().clone()?;
    let dial = peers
        .admission
        .decide(|handshake, view| handshake.dial(view, member))
        .await;
    let connected = connect(&peers.admission, &peers.tls, &dial, &url, path).await;
    Some(connected.map(|(connected, _)| connected))
}

/// Receives the state from a member that has offered it, because it cannot connect to this one.
pub(super) async fn pull(peers: Arc<Peers>, member: u64) {
    match dial(&peers, member, PULL_STATE)
        .await
        .unwrap_or(Err(LinkError::NoAddress))
    {
        Ok(connected) => receive(&peers, member, connected).await,
        Err(error) => {
            tracing::warn!(peer = format!("{member:x}"), %error, "could not pull the state")
        }
    }
}

async fn send_to(peers: &Arc<Peers>, member: u64) -> Result<u64, TransferError> {
    let connected = match dial(peers, member, STATE).await {
        Some(connected) => connected?,
        None if peers.links.is_up(member) => {
            let pulled = peers.expect_pull(member);
            peers.links.send(member, OFFER_STATE, Bytes::new());
            let pulled = tokio::time::timeout(CONNECT_TIMEOUT, pulled).await;
            pulled
                .ok()
                .and_then(Result::ok)
                .ok_or(LinkError::TimedOut)?
        }
        None => return Err(io::Error::from(io::ErrorKind::NotConnected).into()),
    };
    let (read, mut write) = tokio::io::split(connected);
    let (sender, mut chunks) = mpsc::channel::<Bytes>(WAITING);
    let walking = peers.reader.clone();
    let walk = spawn_blocking(move |thread| walk(&walking, thread, member, sender));
    let all_read = |it: &mut Member| it.consensus().all_read(COMPRESSION_FORMAT);
    let may_compress = peers.reader.cluster.member.with(all_read);
    let (mut bytes, mut waited) = (0, Duration::ZERO);
    let mut out = BytesMut::new();
    while let Some(chunk) = chunks.recv().await {
        if may_compress && is_slow(bytes, waited) {
            // The compressed chunk is freed where it was allocated (see `Spool::in_flight`).
            let compressed = tokio::task::spawn_blocking(move || {
                wire::put(compress(&chunk).as_deref().unwrap_or(&chunk), &mut out);
                out
            });
            out = compressed.await.map_err(|_| TransferError::Stopped)?;
        } else {
            wire::put(&chunk, &mut out);
        }
        bytes += out.len() as u64;
        let began = Instant::now();
        let written = tokio::time::timeout(STALL, write.write_all(&out)).await;
        written.map_err(|_| TransferError::Stalled)??;
        waited += began.elapsed();
        out.clear();
    }
    walk.await.map_err(|_| TransferError::Stopped)??;
    write.flush().await?;
    // The receiver writes a checkpoint before it answers.
    let mut frames = Frames::new(read);
    match frames.next().await? {
        Some(response) if &response[..] == DONE => Ok(bytes),
        Some(response) => Err(TransferError::Refused(
            String::from_utf8_lossy(&response).into(),
        )),
        None => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
    }
}

/// Whether a link is slow, after the sender has `waited` for it to take these bytes.
fn is_slow(bytes: u64, waited: Duration) -> bool {
    waited > SLOW_AFTER + Duration::from_secs_f64(bytes as f64 / FAST_BYTES_PER_SECOND)
}

fn walk(
    reader: &Arc<Reader>,
    thread: &mut Unlocked,
    member: u64,
    sender: mpsc::Sender<Bytes>,
) -> Result<(), TransferError> {
    let (mut sending, guard) = reader.state.begin_walk(thread, Sending::begin);
    let mut spool = Spool::new(reader, sender);
    tracing::info!(
        peer = format!("{member:x}"),
        index = sending.index(),
        "sending the state to a member"
    );
    spool.send(sending.head().into())?;
    let throttle = RequestThrottle::new(reader.process.metrics());
    let limits = (MAX_VERSIONS, CHUNK_BYTES);
    let (mut chunk, mut bytes, mut reported) = (Vec::new(), 0, Instant::now());
    let mut more = true;
    while more {
        let before = chunk.len();
        more = reader.read_blocking(thread, |state_machine, values| {
            // This may run again, after a value that was not in memory was loaded.
            chunk.truncate(before);
            sending.frame(state_machine, values, limits, &mut chunk)
        })?;
        if guard.is_over() {
            return Err(TransferError::Replaced);
        }
        if chunk.len() >= CHUNK_BYTES {
            bytes += chunk.len();
            spool.send(std::mem::take(&mut chunk).into())?;
        }
        throttle.pause();
        if reported.elapsed() > PROGRESS_INTERVAL {
            reported = Instant::now();
            tracing::info!(peer = format!("{member:x}"), bytes, "sending the state");
        }
    }
    chunk.extend_from_slice(&sending.end());
    drop(guard);
    Ok(spool.finish(chunk.into())?)
}

/// Receives a state from a member.
pub(super) async fn receive(peers: &Arc<Peers>, member: u64, connected: Connected) {
    let peer = format!("{member:x}");
    let (read, mut write) = tokio::io::split(connected);
    let (receiving, from) = (peers.clone(), peer.clone());
    // Held until the state is installed.
    let turn = peers.begin_receiving();
    let taken = match &turn {
        Some(_) => tokio::task::spawn_blocking(move || take(&receiving, &from, read)).await,
        None => Ok(Err(TransferError::Refused(
            "another state is being received".into(),
        ))),
    };
    let taken = match taken {
        Ok(Ok(Some(state_machine))) => {
            let (sender, result) = oneshot::channel();
            peers
                .inbox
                .peer_input(PeerInput::Install(Box::new(state_machine), sender));
            result
                .await
                .unwrap_or(Err("the member is stopping".to_owned()))
        }
        Ok(Ok(None)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the receiving thread panicked".to_owned()),
    };
    drop(turn);
    if let Err(error) = &taken {
        tracing::warn!(
            peer,
            error,
            "could not install the state that a member sent"
        );
    }
    let response = taken.err().map_or(DONE.to_vec(), String::into_bytes);
    let mut out = BytesMut::new();
    wire::put(&response, &mut out);
    // The sender may be gone; the state is installed anyway.
    let _ = write.write_all(&out).await;
    let _ = write.shutdown().await;
}

/// Reads the state from the connection. Returns `None` if this member cannot use it, for example
/// because its log contains it.
fn take(
    peers: &Arc<Peers>,
    peer: &str,
    read: impl AsyncRead + Unpin,
) -> Result<Option<quorate_member::StateMachine>, TransferError> {
    let garbled = |error: &dyn std::fmt::Display| TransferError::Malformed(error.to_string());
    let mut frames = Frames::new(read);
    let mut next = || {
        let next = tokio::time::timeout(STALL, frames.next());
        Handle::current()
            .block_on(next)
            .map_err(|_| TransferError::Stalled)?
            .map_err(TransferError::Io)
    };
    let end = || TransferError::Io(io::ErrorKind::UnexpectedEof.into());
    let head = next()?.ok_or_else(end)?;
    let mut receiving = Receiving::begin(head).map_err(|error| garbled(&error))?;
    let (index, term) = receiving.applied();
    let member = &peers.reader.cluster.member;
    if !member.with(|member| member.wants_state((index, term))) {
        return Ok(None);
    }
    tracing::info!(peer, index, "receiving the state of another member");
    let (mut bytes, mut reported) = (0, Instant::now());
    let (mut unsynced, mut unsynced_bytes) = (VecDeque::new(), 0);
    while !receiving.is_complete() {
        let mut frame = next()?.ok_or_else(end)?;
        bytes += frame.len();
        // No item of a state begins as a compressed frame does.
        if is_compressed(&frame) {
            let content = decompress(&frame, wire::MAX_BYTES as u64);
            frame = content.map_err(|error| garbled(&error))?.into();
        }
        if frame.is_empty() {
            return Err(garbled(&"a frame is empty"));
        }
        unsynced_bytes += frame.len();
        let (values, is_last) = Receiving::values(&frame).map_err(|error| garbled(&error))?;
        let copying = (!values.is_empty()).then(|| peers.reader.state.log.begin_copy(values));
        unsynced.push_back((frame, copying));
        while (is_last || unsynced_bytes > UNSYNCED_BYTES)
            && let Some((frame, copying)) = unsynced.pop_front()
        {
            unsynced_bytes -= frame.len();
            let positions = copying.map_or(Ok(Vec::new()), |copying| copying.recv());
            let positions = positions.map_err(|_| TransferError::Stopped)?;
            receiving
                .take(frame, &positions)
                .map_err(|error| garbled(&error))?;
        }
        if reported.elapsed() > PROGRESS_INTERVAL {
            reported = Instant::now();
            tracing::info!(peer, bytes, "receiving the state");
        }
    }
    let state_machine = receiving.finish().map_err(|error| garbled(&error))?;
    tracing::info!(peer, index, bytes, "received the state");
    Ok(Some(state_machine))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_slow_by_its_rate_and_not_by_one_pause() {
        let is_slow = |megabytes: u64, ms| is_slow(megabytes << 20, Duration::from_millis(ms));
        assert!(!is_slow(1, 400) && !is_slow(1_000, 10_000));
        assert!(is_slow(10, 1_000));
    }
}
