//! The task of one connection with a peer: reads its frames, and writes what the driver orders.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_backup_io::compression::compress;
use quorate_driver::{ConnectionId, NetworkInput, Peer, Purpose};
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::mpsc::{Receiver, Sender};

use super::peers::Peers;
use crate::inbox::Connected;
use crate::links::{Outbox, PING, WRITE_BYTES};
use crate::wire::{self, Frames, TrafficCounters};

/// How often the round trip is measured.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A link that has carried a frame this recently needs no keepalive.
const RECENT_WRITE: Duration = Duration::from_millis(250);
/// A state is compressed once the sender has waited for the connection this much longer than it
/// would for one of [`FAST_BYTES_PER_SECOND`].
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// Above this, the receiver's disk is usually the limit.
const FAST_BYTES_PER_SECOND: f64 = 80e6;

/// What a connection writes next.
pub(super) enum Order {
    /// This short frame.
    Signal(Bytes),
    /// The frames of this link, from now on.
    WriteLink(Arc<Outbox>),
    /// The frames of a state, until the channel ends.
    WriteState(Receiver<Bytes>),
    /// This frame, and then nothing more.
    Finish(Bytes),
}

pub(super) struct Connection {
    pub(super) peers: Arc<Peers>,
    pub(super) id: ConnectionId,
    pub(super) purpose: Purpose,
    pub(super) traffic: Arc<TrafficCounters>,
    /// Takes the frames of a received state.
    pub(super) frames: Sender<Bytes>,
}

impl Connection {
    /// Runs until the connection ends, and reports that to the driver.
    pub(super) async fn serve(self, connected: Connected, peer: Peer, orders: Receiver<Order>) {
        let (read, write) = tokio::io::split(connected);
        let writer = Writer {
            peers: self.peers.clone(),
            traffic: self.traffic.clone(),
            orders,
            write,
            buffer: BytesMut::new(),
        };
        let result = tokio::select! {
            // If a write fails because the peer has closed, its last frame may say why.
            biased;
            result = self.read(read, peer.member) => result,
            result = writer.run() => result,
        };
        if self.purpose == Purpose::Link {
            self.peers.admission.handshake().note_alive(peer.member, None);
        }
        let reason =
            result.map_or_else(|error| error.to_string(), |()| "connection closed by peer".into());
        self.peers.base.inbox.network(NetworkInput::Closed(self.id, reason));
    }

    async fn read(&self, read: ReadHalf<Connected>, member: u64) -> io::Result<()> {
        let peers = &self.peers;
        let mut frames = Frames::new(read, self.traffic.clone());
        while let Some(frame) = frames.next().await? {
            match self.purpose {
                // A keepalive. `Frames` has already counted it as traffic.
                _ if frame.is_empty() => {}
                Purpose::Link => {
                    let metrics = peers.base.process.metrics();
                    metrics.peers.received(member, frame.len() as u64);
                    peers.peer_frame(member, frame).await;
                }
                Purpose::SendState if frame.len() == 1 => {}
                // The connection must stay open for the echo.
                Purpose::Probe => peers.base.inbox.network(NetworkInput::Response(self.id, frame)),
                Purpose::SendState => {
                    peers.base.inbox.network(NetworkInput::Response(self.id, frame));
                    break;
                }
                Purpose::ReceiveState => {
                    // While the job applies backpressure, nothing is read. The driver must not
                    // mistake that for a silent peer.
                    self.traffic.is_paused.store(true, Relaxed);
                    // Once the job has ended, the rest of the state is skipped.
                    let _ = self.frames.send(frame).await;
                    self.traffic.is_paused.store(false, Relaxed);
                }
            }
        }
        Ok(())
    }
}

struct Writer {
    peers: Arc<Peers>,
    traffic: Arc<TrafficCounters>,
    orders: Receiver<Order>,
    write: WriteHalf<Connected>,
    buffer: BytesMut,
}

impl Writer {
    /// Returns only if a write fails.
    async fn run(mut self) -> io::Result<()> {
        while let Some(order) = self.orders.recv().await {
            match order {
                Order::Signal(frame) => self.write_frame(&frame).await?,
                Order::WriteLink(outbox) => self.write_link(&outbox).await?,
                Order::WriteState(frames) => self.write_state(frames).await?,
                Order::Finish(frame) => {
                    self.write_frame(&frame).await?;
                    self.write.shutdown().await?;
                }
            }
        }
        // Returning would cancel the reading half, which must run until the peer closes.
        pending().await
    }

    async fn write_link(&mut self, outbox: &Outbox) -> io::Result<()> {
        let process = self.peers.base.process.clone();
        let mut ping_at = Instant::now();
        let mut written_at = ping_at;
        loop {
            let now = Instant::now();
            if now >= ping_at {
                ping_at = now + PING_INTERVAL;
                // The payload is the time since this member started, in nanoseconds.
                let nanos = process.started.elapsed().as_nanos() as u64;
                outbox.push(PING, Bytes::copy_from_slice(&nanos.to_le_bytes()));
            }
            let frames = outbox.take(&mut self.buffer)?;
            if frames == 0 {
                tokio::select! {
                    biased;
                    () = outbox.wake.notified() => {}
                    Some(Order::Signal(frame)) = self.orders.recv() => {
                        if !frame.is_empty() || written_at.elapsed() >= RECENT_WRITE {
                            self.write_frame(&frame).await?;
                        }
                    }
                    () = tokio::time::sleep_until(ping_at.into()) => {}
                }
                continue;
            }
            written_at = now;
            let bytes = self.buffer.len() as u64;
            self.flush().await?;
            process.metrics().peers.sent(outbox.member, frames as u64, bytes);
        }
    }

    async fn write_state(&mut self, mut frames: Receiver<Bytes>) -> io::Result<()> {
        let mut bytes = 0;
        let mut waited = Duration::ZERO;
        loop {
            let frame = tokio::select! {
                frame = frames.recv() => match frame {
                    Some(frame) => frame,
                    None => return Ok(()),
                },
                Some(Order::Signal(frame)) = self.orders.recv() => {
                    self.write_frame(&frame).await?;
                    continue;
                }
            };
            // On a fast network, compression would become the bottleneck.
            if is_slow(bytes, waited) {
                // The compressed frame is freed where it was allocated (see `Spool::in_flight`).
                let mut buffer = std::mem::take(&mut self.buffer);
                let compressed = tokio::task::spawn_blocking(move || {
                    wire::put(compress(&frame).as_deref().unwrap_or(&frame), &mut buffer);
                    buffer
                });
                self.buffer = compressed.await?;
            } else {
                wire::put(&frame, &mut self.buffer);
            }
            let began = Instant::now();
            bytes += self.buffer.len() as u64;
            self.flush().await?;
            waited += began.elapsed();
            self.traffic.progress.fetch_add(1, Relaxed);
        }
    }

    async fn write_frame(&mut self, frame: &[u8]) -> io::Result<()> {
        wire::put(frame, &mut self.buffer);
        self.flush().await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.write.write_all(&self.buffer).await?;
        self.buffer.clear();
        // Do not hold on to the memory of one huge frame for the life of the connection.
        if self.buffer.capacity() > 2 * WRITE_BYTES {
            self.buffer = BytesMut::new();
        }
        // TLS may still buffer some of it.
        self.write.flush().await
    }
}

/// Whether a connection is slow, after the sender has `waited` for it to take these bytes.
fn is_slow(bytes: u64, waited: Duration) -> bool {
    waited > SLOW_AFTER + Duration::from_secs_f64(bytes as f64 / FAST_BYTES_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_slow_by_its_rate_and_not_by_one_pause() {
        let is_slow = |megabytes: u64, ms| is_slow(megabytes << 20, Duration::from_millis(ms));
        assert!(!is_slow(1, 400) && !is_slow(1_000, 10_000));
        assert!(is_slow(10, 1_000));
    }
}
