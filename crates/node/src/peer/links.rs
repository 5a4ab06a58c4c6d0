//! Connections to the other members: one each, for outgoing frames.
//!
//! Frames from a member arrive on the connection that it opened. A link that is down drops frames, and the replica is
//! informed. A link that is up delivers them in order. Its queue is limited, so a peer that does not read uses bounded
//! memory.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_member::Input;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::connect::{Connected, EtcdMember, LinkError, connect, has_leader, is_etcd};
use super::hello::{LINK, MISMATCH};
use super::{PING, wire};
use crate::Node;
use crate::data_dir::WipeAdvice;

/// Maximum number of bytes queued for one peer; beyond it, the link counts as broken.
const MAX_QUEUED: usize = 96 << 20;
/// Bytes per write (approximate).
const WRITE_BYTES: usize = 1 << 20;
/// Delay before reconnecting; it doubles up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for a peer to accept a write.
const STALL: Duration = Duration::from_secs(10);
/// Timeout for finding out whether a peer runs etcd.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the round trip is measured.
const PING_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
/// The connections of this member to the others.
pub struct Links(Mutex<BTreeMap<u64, Link>>);

struct Link {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

/// The state of a connection.
pub struct LinkState {
    /// The member at its other end.
    pub member: u64,
    pub is_up: bool,
    /// Number of dropped frames.
    pub lost: u64,
}

struct Shared {
    member: u64,
    lost: AtomicU64,
    urls: Mutex<Vec<String>>,
    queue: Mutex<Queue>,
    wake: Notify,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<(u8, Bytes)>,
    bytes: usize,
    up_since: Option<Instant>,
}

impl Links {
    /// Keeps links to these members only, with their peer URLs.
    pub fn set(&self, node: &Node, members: &[(u64, Vec<String>)]) {
        let mut links = self.links();
        links.retain(|id, link| {
            let stays = members.iter().any(|(member, _)| member == id);
            if !stays {
                link.task.abort();
            }
            stays
        });
        for (member, urls) in members {
            if let Some(link) = links.get(member) {
                link.shared.urls().clone_from(urls);
                continue;
            }
            let shared = Arc::new(Shared {
                member: *member,
                lost: AtomicU64::new(0),
                urls: Mutex::new(urls.clone()),
                queue: Mutex::default(),
                wake: Notify::new(),
            });
            node.step(Input::Unreachable { member: *member });
            let task = tokio::spawn(shared.clone().run(node.clone()));
            links.insert(*member, Link { shared, task });
        }
    }

    /// Queues a frame. It is lost if the link is down, or breaks before the peer has read it.
    pub fn send(&self, member: u64, channel: u8, frame: Bytes) {
        let links = self.links();
        let Some(link) = links.get(&member) else {
            return;
        };
        let mut queue = link.shared.queue();
        // A full queue breaks the link, but only after the current write has ended.
        if queue.up_since.is_none() || queue.bytes > MAX_QUEUED {
            link.shared.lost.fetch_add(1, Relaxed);
            return;
        }
        queue.bytes += frame.len();
        queue.frames.push_back((channel, frame));
        drop(queue);
        link.shared.wake.notify_one();
    }

    pub fn is_up(&self, member: u64) -> bool {
        let links = self.links();
        links
            .get(&member)
            .is_some_and(|link| link.shared.queue().up_since.is_some())
    }

    /// Whether the link has been up since `at`.
    pub(crate) fn is_up_since(&self, member: u64, at: Instant) -> bool {
        let links = self.links();
        let up_since = links
            .get(&member)
            .and_then(|link| link.shared.queue().up_since);
        up_since.is_some_and(|up| up <= at)
    }

    /// The state of each connection.
    pub fn states(&self) -> Vec<LinkState> {
        let links = self.links();
        let states = links.iter().map(|(member, link)| LinkState {
            member: *member,
            is_up: link.shared.queue().up_since.is_some(),
            lost: link.shared.lost.load(Relaxed),
        });
        states.collect()
    }

    pub fn is_empty(&self) -> bool {
        self.links().is_empty()
    }

    pub fn urls(&self, member: u64) -> Vec<String> {
        let links = self.links();
        links
            .get(&member)
            .map_or_else(Vec::new, |link| link.shared.urls().clone())
    }

    pub fn close(&self) {
        for link in std::mem::take(&mut *self.links()).into_values() {
            link.task.abort();
        }
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<u64, Link>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    fn urls(&self) -> MutexGuard<'_, Vec<String>> {
        self.urls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(self: Arc<Self>, node: Node) {
        let mut pause = FIRST_PAUSE;
        let mut last_error = String::new();
        let mut at = 0;
        loop {
            let urls = self.urls().clone();
            let url = urls.get(at % urls.len().max(1)).cloned();
            at += 1;
            let may_refuse_us = node.accepts_refusal_from(self.member);
            // Before the hello: this may change while the response is under way.
            let is_newly_restored = node.is_newly_restored();
            let connected = match &url {
                Some(url) => connect(&node, self.member, url, LINK).await,
                None => Err(LinkError::NoAddress),
            };
            match connected {
                Ok((connected, theirs)) => {
                    pause = FIRST_PAUSE;
                    last_error.clear();
                    at -= 1;
                    self.up();
                    node.step(Input::Reachable {
                        member: self.member,
                        format: theirs.format,
                    });
                    tracing::info!(peer = format!("{:x}", self.member), "connected to a peer");
                    let error = self.serve(&node, connected).await;
                    self.down();
                    node.metrics().peers.broke(self.member);
                    node.step(Input::Unreachable {
                        member: self.member,
                    });
                    tracing::warn!(peer = format!("{:x}", self.member), %error, "lost the \
                    connection to a peer");
                }
                Err(error) => {
                    if let LinkError::Refused { status, text } = &error
                        && node.is_final_refusal(self.member, *status)
                        && may_refuse_us
                        && (!is_newly_restored || is_working(&node, url.as_deref()).await)
                    {
                        node.stop_after_refusal(*status, text);
                        return;
                    }
                    // The peer may run etcd. Otherwise a new member would wait for it, and serve an empty store.
                    if matches!(error, LinkError::NotQuorate)
                        && may_refuse_us
                        && node.has_never_had_leader()
                        && let Some(url) = &url
                        && is_etcd(node.tls(), url, PROBE_TIMEOUT).await
                        && node.has_never_had_leader()
                    {
                        let why = EtcdMember {
                            url: url.clone(),
                            flags: node.config().import_flags.clone(),
                        };
                        node.stop_because(why.to_string());
                        return;
                    }
                    // Log each reason only once: the peer may be away for days.
                    let text = error.to_string();
                    if last_error != text {
                        let hint = text.contains(MISMATCH).then(|| {
                            let advice = WipeAdvice::new(&node.config().data_dir);
                            format!("If this member is the one with wrong data, stop it. {advice}")
                        });
                        tracing::warn!(
                            peer = format!("{:x}", self.member),
                            url = url.unwrap_or_default(),
                            hint,
                            error = text,
                            "cannot connect to a peer"
                        );
                        last_error = text;
                    }
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(LONGEST_PAUSE);
                }
            }
        }
    }

    fn up(&self) {
        self.queue().up_since = Some(Instant::now());
    }

    fn down(&self) {
        *self.queue() = Queue::default();
    }

    /// Writes queued frames until the connection breaks.
    async fn serve(&self, node: &Node, connected: Connected) -> io::Error {
        let (mut read, mut write) = tokio::io::split(connected);
        let mut nothing = [0; 16];
        let mut out = BytesMut::new();
        let mut ping_at = Instant::now();
        loop {
            if Instant::now() >= ping_at {
                ping_at = Instant::now() + PING_EVERY;
                let frame = node.ping();
                let mut queue = self.queue();
                queue.bytes += frame.len();
                queue.frames.push_back((PING, frame));
            }
            let taken = match self.take(&mut out) {
                Ok(taken) => taken,
                Err(error) => return error,
            };
            if taken == 0 {
                tokio::select! {
                    () = self.wake.notified() => continue,
                    () = tokio::time::sleep_until(ping_at.into()) => continue,
                    // The peer sends nothing on this connection, so a read returns only when the connection has ended.
                    end = read.read(&mut nothing) => {
                        return end.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into());
                    }
                }
            }
            let writing = async {
                write.write_all(&out).await?;
                // TLS may still buffer some of it.
                write.flush().await
            };
            let written = tokio::time::timeout(STALL, writing).await;
            match written {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return error,
                Err(_) => return io::ErrorKind::TimedOut.into(),
            }
            let (frames, bytes) = (taken as u64, out.len() as u64);
            node.metrics().peers.sent(self.member, frames, bytes);
            out.clear();
            if out.capacity() > 2 * WRITE_BYTES {
                out = BytesMut::new();
            }
        }
    }

    /// Moves about [`WRITE_BYTES`] of frames to `out`. Returns their number.
    fn take(&self, out: &mut BytesMut) -> io::Result<usize> {
        let mut queue = self.queue();
        if queue.bytes > MAX_QUEUED {
            let why = "the peer does not read from the connection";
            return Err(io::Error::new(io::ErrorKind::TimedOut, why));
        }
        let mut taken = 0;
        while out.len() < WRITE_BYTES
            && let Some((channel, frame)) = queue.frames.pop_front()
        {
            queue.bytes -= frame.len();
            let parts = [&[channel][..], &frame];
            out.extend_from_slice(&wire::head(&parts));
            parts.iter().for_each(|part| out.extend_from_slice(part));
            taken += 1;
        }
        Ok(taken)
    }
}

/// Whether the member at `url` has a leader. If not, it may be left from an earlier restore of the
/// same data, to which newly restored members look like wiped ones (LINEAGE-1).
async fn is_working(node: &Node, url: Option<&str>) -> bool {
    let (url, election_timeout) = (url.unwrap_or_default(), node.config().election_timeout);
    has_leader(node.tls(), url, election_timeout)
        .await
        .unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn queue_is_written_in_pieces_and_breaks_the_link_when_it_is_full() {
        let (links, member) = (Links::default(), 1);
        let shared = Arc::new(Shared {
            member,
            lost: AtomicU64::new(0),
            urls: Mutex::default(),
            queue: Mutex::default(),
            wake: Notify::new(),
        });
        shared.queue().up_since = Some(Instant::now());
        let link = Link {
            shared: shared.clone(),
            task: tokio::spawn(async {}),
        };
        links.links().insert(member, link);
        let frame = Bytes::from(vec![0; WRITE_BYTES / 2]);
        let send = |count| (0..count).for_each(|_| links.send(member, PING, frame.clone()));
        let capacity = MAX_QUEUED / frame.len();
        send(capacity);
        for _ in 0..capacity / 2 {
            assert_eq!(shared.take(&mut BytesMut::new()).unwrap(), 2);
        }
        send(100 * capacity);
        assert_eq!(shared.queue().frames.len(), capacity + 1);
        assert!(shared.take(&mut BytesMut::new()).is_err());
    }
}
