//! The task of a link: connects to a member again and again, and writes the frames queued for it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_member::Input;
use quorate_net::tls::Tls;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::admission::Admission;
use super::connect::{Connected, EtcdMember, LinkError, connect, has_leader, is_etcd};
use super::hello::{LINK, MISMATCH};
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
        let (admission, outbox) = (&self.admission, &self.outbox);
        let mut pause = FIRST_PAUSE;
        let mut last_error = String::new();
        let mut at = 0;
        loop {
            let urls = outbox.urls().clone();
            let url = urls.get(at % urls.len().max(1)).cloned();
            at += 1;
            let may_refuse_us = admission.accepts_refusal_from(outbox.member);
            // Before the hello: this may change while the response is under way.
            let is_newly_restored = admission.is_newly_restored();
            let connected = match &url {
                Some(url) => connect(admission, &self.tls, outbox.member, url, LINK).await,
                None => Err(LinkError::NoAddress),
            };
            match connected {
                Ok((connected, theirs)) => {
                    pause = FIRST_PAUSE;
                    last_error.clear();
                    at -= 1;
                    outbox.up();
                    admission.inbox.step(Input::Reachable {
                        member: outbox.member,
                        format: theirs.format,
                    });
                    tracing::info!(peer = format!("{:x}", outbox.member), "connected to a peer");
                    let error = self.serve(connected).await;
                    outbox.down();
                    admission.process.metrics().peers.broke(outbox.member);
                    admission.inbox.step(Input::Unreachable {
                        member: outbox.member,
                    });
                    tracing::warn!(peer = format!("{:x}", outbox.member), %error, "lost the \
                    connection to a peer");
                }
                Err(error) => {
                    if let LinkError::Refused { status, text } = &error
                        && admission.is_final_refusal(outbox.member, *status)
                        && may_refuse_us
                        && (!is_newly_restored || self.is_working(url.as_deref()).await)
                    {
                        admission.stop_after_refusal(*status, text);
                        return;
                    }
                    // The peer may run etcd. Otherwise a new member would wait for it, and serve an empty store.
                    if matches!(error, LinkError::NotQuorate)
                        && may_refuse_us
                        && admission.cluster.has_never_had_leader()
                        && let Some(url) = &url
                        && is_etcd(&self.tls, url, PROBE_TIMEOUT).await
                        && admission.cluster.has_never_had_leader()
                    {
                        let why = EtcdMember {
                            url: url.clone(),
                            flags: admission.process.config().import_flags.clone(),
                        };
                        admission.inbox.halt(why.to_string());
                        return;
                    }
                    // Log each reason only once: the peer may be away for days.
                    let text = error.to_string();
                    if last_error != text {
                        let hint = text.contains(MISMATCH).then(|| {
                            let advice = WipeAdvice::new(&admission.process.config().data_dir);
                            format!("If this member is the one with wrong data, stop it. {advice}")
                        });
                        tracing::warn!(
                            peer = format!("{:x}", outbox.member),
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
            process.metrics().peers.sent(outbox.member, frames, bytes);
            out.clear();
            if out.capacity() > 2 * WRITE_BYTES {
                out = BytesMut::new();
            }
        }
    }

    /// Whether the member at `url` has a leader. If not, it may be left from an earlier restore of the
    /// same data, to which newly restored members look like wiped ones (LINEAGE-1).
    async fn is_working(&self, url: Option<&str>) -> bool {
        let (url, election_timeout) = (
            url.unwrap_or_default(),
            self.admission.process.config().election_timeout,
        );
        has_leader(&self.tls, url, election_timeout)
            .await
            .unwrap_or(false)
    }
}
