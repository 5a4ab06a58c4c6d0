//! The task of a link: connects to a member again and again, and writes the frames queued for it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_member::Input;
use quorate_member::handshake::{Dial, MISMATCH, PeerRefusal, Reaction};
use quorate_net::tls::Tls;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::admission::Admission;
use super::connect::{Connected, EtcdMember, LinkError, connect, has_leader, is_etcd};
use super::hello::LINK;
use crate::data_dir::WipeAdvice;
use crate::links::{Outbox, PING, WRITE_BYTES};

/// Delay before reconnecting; it doubles up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for a peer to accept a write.
const STALL: Duration = Duration::from_secs(10);
/// Timeout for finding out whether a peer runs etcd.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the round trip is measured.
const PING_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Dialer {
    pub(super) admission: Arc<Admission>,
    pub(super) tls: Arc<Tls>,
    pub(super) outbox: Arc<Outbox>,
}

impl Dialer {
    pub(super) async fn run(self) {
        let (admission, member) = (&self.admission, self.outbox.member);
        let (mut pause, mut last_error, mut failures) = (FIRST_PAUSE, String::new(), 0);
        loop {
            // After each failure, the next URL is tried.
            let urls = self.outbox.urls().clone();
            let url = urls.get(failures % urls.len().max(1));
            let dial = admission
                .decide(|handshake, view| handshake.dial(view, member))
                .await;
            let result = match url {
                Some(url) => connect(admission, &self.tls, &dial, url, LINK).await,
                None => Err(LinkError::NoAddress),
            };
            let error = match result {
                Ok((connected, theirs)) => {
                    self.use_connection(connected, theirs.format).await;
                    (pause, last_error) = (FIRST_PAUSE, String::new());
                    continue;
                }
                Err(error) => error,
            };
            let url = url.map_or("", String::as_str);
            if let Some(reason) = self.stop_reason(&dial, url, &error).await {
                return admission.inbox.halt(reason);
            }
            // Log each reason only once: the peer may be away for days.
            if last_error != error.to_string() {
                last_error = error.to_string();
                self.log_failure(url, &last_error);
            }
            tokio::time::sleep(pause).await;
            (pause, failures) = ((pause * 2).min(LONGEST_PAUSE), failures + 1);
        }
    }

    /// Passes a refusal to the handshake, and runs the probe that it requests. Returns the text for
    /// the operator if this member must stop.
    async fn stop_reason(&self, dial: &Dial, url: &str, error: &LinkError) -> Option<String> {
        let config = self.admission.process.config();
        let (status, reason) = match error {
            LinkError::Refused { status, text } => (
                *status,
                format!("{text}. {}", WipeAdvice::new(&config.data_dir)),
            ),
            LinkError::NotQuorate => {
                let (url, flags) = (url.to_owned(), config.import_flags.clone());
                (PeerRefusal::UNKNOWN, EtcdMember { url, flags }.to_string())
            }
            _ => return None,
        };
        let (admission, mut probe) = (&self.admission, None);
        loop {
            let reaction =
                admission.decide(|handshake, view| handshake.refused(view, dial, status, probe));
            probe = Some(match reaction.await {
                Reaction::Retry => return None,
                Reaction::Stop => return Some(reason),
                Reaction::ProbeEtcd => is_etcd(&self.tls, url, PROBE_TIMEOUT).await,
                Reaction::ProbeLeader => {
                    let result = has_leader(&self.tls, url, config.election_timeout).await;
                    result.unwrap_or(false)
                }
            });
        }
    }

    fn log_failure(&self, url: &str, error: &str) {
        let hint = error.contains(MISMATCH).then(|| {
            let advice = WipeAdvice::new(&self.admission.process.config().data_dir);
            format!("If this member is the one with wrong data, stop it. {advice}")
        });
        let peer = format!("{:x}", self.outbox.member);
        tracing::warn!(peer, url, hint, error, "cannot connect to a peer");
    }

    /// Tells the `Member` that the peer is reachable, until the connection breaks.
    async fn use_connection(&self, connected: Connected, format: u8) {
        let (admission, member) = (&self.admission, self.outbox.member);
        let peer = format!("{member:x}");
        self.outbox.up();
        admission.inbox.step(Input::Reachable { member, format });
        tracing::info!(peer, "connected to a peer");
        let error = self.serve(connected).await;
        self.outbox.down();
        admission.process.metrics().peers.broke(member);
        admission.inbox.step(Input::Unreachable { member });
        tracing::warn!(peer, %error, "lost the connection to a peer");
    }

    /// Writes queued frames until the connection breaks.
    async fn serve(&self, connected: Connected) -> io::Error {
        let (process, outbox) = (&self.admission.process, &self.outbox);
        let (mut read, mut write) = tokio::io::split(connected);
        let mut nothing = [0; 16];
        let mut out = BytesMut::new();
        let mut ping_at = Instant::now();
        loop {
            if Instant::now() >= ping_at {
                ping_at = Instant::now() + PING_EVERY;
                // The payload is the time since this member started, in nanoseconds.
                let nanos = process.started.elapsed().as_nanos() as u64;
                outbox.push(PING, Bytes::copy_from_slice(&nanos.to_le_bytes()));
            }
            let taken = match outbox.take(&mut out) {
                Ok(taken) => taken,
                Err(error) => return error,
            };
            if taken == 0 {
                tokio::select! {
                    () = outbox.wake.notified() => continue,
                    () = tokio::time::sleep_until(ping_at.into()) => continue,
                    // The peer sends nothing on this connection, so a read returns only when the
                    // connection has ended.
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
            process.metrics().peers.sent(outbox.member, frames, bytes);
            out.clear();
            if out.capacity() > 2 * WRITE_BYTES {
                out = BytesMut::new();
            }
        }
    }
}
