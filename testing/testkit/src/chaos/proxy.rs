//! A network of proxies: one in front of each member's peer port, with a gate for each direction.
//!
//! A shut gate holds data back, like a network that drops packets: connections stay open, and the
//! data is delivered when the gate opens, unless the connections were reset meanwhile. A slow gate
//! delays data, in order. Directions are those of the data, not of the connection. A silenced
//! connection stays open, but never carries data again.
//!
//! Independent of the protocol.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_model::history::Member;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::os;

/// Maximum chunks in flight per direction of a connection, each of at most [`CHUNK`] bytes.
const UNDER_WAY: usize = 256;
const CHUNK: usize = 16 << 10;

/// One direction between two members.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Gate {
    is_shut: bool,
    delay: Duration,
    /// Incremented to close all connections of the pair.
    resets: u64,
    /// Incremented to silence all connections of the pair.
    silences: u64,
}

/// The gates between all members, and their processes.
pub(super) struct Proxies {
    gates: Vec<Vec<watch::Sender<Gate>>>,
    /// The process of each running member.
    pids: Mutex<Vec<Option<u32>>>,
}

impl Proxies {
    /// Starts a proxy for each member: `(port that peers connect to, port that it listens on)`.
    pub(super) async fn start(ports: &[(u16, u16)]) -> Result<Arc<Self>> {
        let row = || ports.iter().map(|_| watch::Sender::new(Gate::default()));
        let proxies = Arc::new(Self {
            gates: ports.iter().map(|_| row().collect()).collect(),
            pids: Mutex::new(vec![None; ports.len()]),
        });
        for (to, (dialled, listens)) in ports.iter().enumerate() {
            let listener = TcpListener::bind(("127.0.0.1", *dialled)).await?;
            tokio::spawn(serve(Arc::clone(&proxies), listener, to, *listens));
        }
        Ok(proxies)
    }

    /// Sets the current process of a member.
    pub(super) fn is_run_by(&self, member: Member, pid: Option<u32>) {
        self.pids.lock().expect("no task panics with it")[member] = pid;
    }

    /// Blocks data from one member to another.
    pub(super) fn shut(&self, from: Member, to: Member) {
        self.gates[from][to].send_modify(|gate| gate.is_shut = true);
    }

    /// Removes the block and the delay from one member to another.
    pub(super) fn open(&self, from: Member, to: Member) {
        self.gates[from][to].send_modify(|gate| {
            (gate.is_shut, gate.delay) = (false, Duration::ZERO);
        });
    }

    /// Delays data from one member to another.
    pub(super) fn slow(&self, from: Member, to: Member, delay: Duration) {
        self.gates[from][to].send_modify(|gate| gate.delay = delay);
    }

    /// Closes all connections between two members, and drops data in flight.
    pub(super) fn reset(&self, one: Member, other: Member) {
        for (from, to) in [(one, other), (other, one)] {
            self.gates[from][to].send_modify(|gate| gate.resets += 1);
        }
    }

    /// Stops forwarding on the current connections between two members. New connections work.
    pub(super) fn silence(&self, one: Member, other: Member) {
        for (from, to) in [(one, other), (other, one)] {
            self.gates[from][to].send_modify(|gate| gate.silences += 1);
        }
    }

    /// The member that opened a connection. All connect from 127.0.0.1, so only the system knows.
    fn member_of(&self, stream: &TcpStream) -> Result<Option<Member>> {
        let pids = self.pids.lock().expect("no task panics with it").clone();
        let (from, to) = (stream.peer_addr()?.port(), stream.local_addr()?.port());
        let running: Vec<_> = pids.iter().flatten().copied().collect();
        let owner = os::owner_of_connection(&running, from, to)?;
        Ok(owner.and_then(|owner| pids.iter().position(|pid| *pid == Some(owner))))
    }
}

/// Accepts the connections to one member.
async fn serve(proxies: Arc<Proxies>, listener: TcpListener, to: Member, port: u16) {
    while let Ok((stream, _)) = listener.accept().await {
        // The lookup reads every socket of the machine. On this thread, it would stall all links
        // until the members reconnect, which causes more lookups.
        let shared = Arc::clone(&proxies);
        let lookup = tokio::task::spawn_blocking(move || (shared.member_of(&stream), stream));
        let Ok((member, stream)) = lookup.await else {
            return;
        };
        match member {
            Ok(Some(from)) => {
                let (out, back) = (&proxies.gates[from][to], &proxies.gates[to][from]);
                tokio::spawn(connection(stream, port, out.subscribe(), back.subscribe()));
            }
            // It ended before the lookup.
            Ok(None) => {}
            Err(error) => println!("proxy before member {to}: {error:#}"),
        }
    }
}

/// Forwards a connection until both sides are closed, or it is reset or silenced.
async fn connection(
    stream: TcpStream,
    port: u16,
    out: watch::Receiver<Gate>,
    back: watch::Receiver<Gate>,
) {
    let initial = *out.borrow();
    let mut changes = out.clone();
    let carried = async {
        passed(&mut out.clone()).await?;
        let onward = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        onward.set_nodelay(true)?;
        let (near_read, near_write) = stream.into_split();
        let (far_read, far_write) = onward.into_split();
        tokio::try_join!(carry(near_read, far_write, out), carry(far_read, near_write, back))
    };
    let mut carried = pin!(carried);
    let is_reset = |gate: &Gate| gate.resets != initial.resets;
    // After an error on one side, dropping both ends closes the other.
    tokio::select! {
        biased;
        _ = changes.wait_for(|gate| is_reset(gate) || gate.silences != initial.silences) => {}
        _ = &mut carried => return,
    }
    // `carried` is no longer polled, but keeps both ends open until a reset.
    let _ = changes.wait_for(is_reset).await;
}

async fn passed(gate: &mut watch::Receiver<Gate>) -> Result<()> {
    let open = gate.wait_for(|gate| !gate.is_shut).await;
    open.context("the network is gone").map(drop)
}

/// Forwards one direction of a connection.
async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut gate: watch::Receiver<Gate>,
) -> Result<()> {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(UNDER_WAY);
    let delays = gate.clone();
    let read = async move {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK);
            let is_end = from.read_buf(&mut chunk).await? == 0;
            let due = Instant::now() + delays.borrow().delay;
            // An empty chunk marks the end of the stream.
            if sender.send((due, chunk)).await.is_err() || is_end {
                return anyhow::Ok(());
            }
        }
    };
    let write = async move {
        while let Some((due, chunk)) = receiver.recv().await {
            tokio::time::sleep_until(due).await;
            passed(&mut gate).await?;
            to.write_all(&chunk).await?;
        }
        to.shutdown().await?;
        anyhow::Ok(())
    };
    tokio::try_join!(read, write).map(drop)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::Proxies;

    /// Two members, both in this process. Only the connecting one is registered.
    async fn pair() -> (std::sync::Arc<Proxies>, TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let reserved = crate::Port::reserve();
        let dialled = reserved.number;
        let ports = [(0, 0), (dialled, listener.local_addr().unwrap().port())];
        let proxies = Proxies::start(&ports).await.unwrap();
        proxies.is_run_by(0, Some(std::process::id()));
        let near = TcpStream::connect(("127.0.0.1", dialled)).await.unwrap();
        let (far, _) = listener.accept().await.unwrap();
        (proxies, near, far)
    }

    #[tokio::test]
    async fn a_closed_gate_delays_one_direction_without_losing_bytes() {
        let (proxies, mut near, mut far) = pair().await;
        proxies.shut(0, 1);
        near.write_all(b"held").await.unwrap();
        far.write_all(b"free").await.unwrap();
        let mut bytes = [0; 4];
        near.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"free");
        let early = timeout(Duration::from_millis(50), far.read(&mut bytes)).await;
        assert!(early.is_err(), "{early:?}");
        proxies.open(0, 1);
        far.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"held");
    }

    #[tokio::test]
    async fn a_reset_closes_both_ends() {
        let (proxies, mut near, mut far) = pair().await;
        proxies.shut(0, 1);
        proxies.reset(0, 1);
        let mut bytes = [0; 4];
        assert_eq!(near.read(&mut bytes).await.unwrap_or(0), 0);
        assert_eq!(far.read(&mut bytes).await.unwrap_or(0), 0);
    }

    #[tokio::test]
    async fn a_silenced_connection_forwards_neither_data_nor_its_close() {
        let (proxies, mut near, mut far) = pair().await;
        proxies.silence(0, 1);
        proxies.open(0, 1);
        near.write_all(b"lost").await.unwrap();
        drop(near);
        let read = timeout(Duration::from_millis(50), far.read(&mut [0; 4])).await;
        assert!(read.is_err(), "{read:?}");
    }

    #[tokio::test]
    async fn a_close_is_forwarded() {
        let (_proxies, near, mut far) = pair().await;
        drop(near);
        let mut bytes = [0; 4];
        assert_eq!(far.read(&mut bytes).await.unwrap_or(0), 0);
    }
}
