//! The frames that arrive from other members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver::NetworkInput;
use quorate_member::LeaseQuery;
use quorate_net::tls::Tls;
use quorate_store::codec::{Read, Write as _};
use quorate_store::{Revision, UnixMs};

use super::admission::Admission;
use crate::activity::Activity;
use crate::base::Base;
use crate::inspect::Inspector;
use crate::leases::Leases;
use crate::links::{Links, OFFER_STATE, PING, PONG, REPLICA, REQUEST, RESPONSE, RequestKind};
use crate::process::wall_clock;
use crate::reader::Reader;

/// Largest accepted difference between members' wall clocks. As in etcd.
const MAX_DRIFT: Duration = Duration::from_secs(1);

/// The connections to and from other members.
pub struct Peers {
    pub(crate) base: Arc<Base>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) leases: Leases,
    pub(crate) inspector: Arc<Inspector>,
    pub(crate) activity: Arc<Activity>,
}

impl Peers {
    /// The connections to the other members.
    pub fn links(&self) -> &Links {
        &self.base.links
    }

    /// TLS for connections between members.
    pub fn tls(&self) -> &Arc<Tls> {
        &self.base.tls
    }

    /// Handles a frame from a member. Waits while too many frames are queued.
    pub(crate) async fn peer_frame(self: &Arc<Self>, member: u64, frame: Bytes) {
        let Some(channel) = frame.first().copied() else {
            return;
        };
        let frame = frame.slice(1..);
        match channel {
            REPLICA => {
                let retry_interval = self.base.process.config().heartbeat_interval;
                self.base.inbox.peer_frame(member, frame, retry_interval).await;
            }
            REQUEST => {
                // Reading a value may block, which must not delay the next frames.
                let peers = self.clone();
                tokio::spawn(async move { peers.respond(member, frame).await });
            }
            RESPONSE => self.base.links.complete(frame),
            PING => {
                let now = self.base.process.now().monotonic;
                self.admission.handshake().note_alive(member, Some(now));
                // Echo the peer's timestamp for the round trip, and append our clock for its drift
                // check.
                let mut pong = frame.to_vec();
                pong.u64(wall_clock().0);
                self.base.links.send(member, PONG, pong.into());
            }
            PONG => self.handle_pong(member, frame),
            OFFER_STATE => self.base.inbox.network(NetworkInput::Offer(member)),
            // Ignore frames that only a later version knows.
            _ => {}
        }
    }

    /// Responds to a request, unless it is malformed. The response is empty if this member is not
    /// the leader, has no such value, or does not know the kind of request.
    async fn respond(&self, member: u64, frame: Bytes) -> Option<()> {
        let mut read = Read::new(frame);
        let number = read.u64().ok()?;
        let code = read.u8().ok()?;
        let response = match RequestKind::from_code(code) {
            Some(RequestKind::Status) => self.inspector.encoded_status(read.rest()).await,
            Some(RequestKind::Activity) => Some(self.activity.respond(read.rest())?),
            Some(RequestKind::CloseClient) => {
                Some(self.activity.respond_to_close(read.u64().ok()?).await)
            }
            Some(RequestKind::Value) => {
                let revision = Revision::from_wire(read.u64().ok()?.try_into().ok()?)?;
                self.reader.intact_value(read.bytes().ok()?, revision).await
            }
            Some(RequestKind::RenewLeases) => Some(self.leases.respond(LeaseQuery::Renew, read)),
            Some(RequestKind::LeaseTime) => Some(self.leases.respond(LeaseQuery::TimeLeft, read)),
            None => None,
        };
        let mut frame = Vec::new();
        frame.u64(number);
        frame.extend_from_slice(&response.unwrap_or_default());
        self.base.links.send(member, RESPONSE, frame.into());
        Some(())
    }

    fn handle_pong(&self, member: u64, frame: Bytes) {
        let mut read = Read::new(frame);
        // This is our own uptime from the ping, so the peer's clock does not affect the round trip.
        let Ok(sent) = read.u64() else {
            return;
        };
        let (_, uptime) = self.base.process.started();
        let Some(took) = uptime.checked_sub(Duration::from_nanos(sent)) else {
            return;
        };
        let sent = quorate_member::Monotonic(sent / 1_000_000);
        self.admission.handshake().note_pong(member, sent);
        self.base.process.metrics().peers.round_trip(member, took);
        if let Ok(theirs) = read.u64() {
            self.compare_clocks(member, UnixMs(theirs), wall_clock(), took);
        }
    }

    /// Warns once if the wall clocks of this member and another one differ, until they agree again.
    fn compare_clocks(&self, member: u64, theirs: UnixMs, ours: UnixMs, took: Duration) {
        let drift = clock_drift(theirs, ours, took);
        let ahead_ms = drift.unwrap_or_default();
        let is_new = self.base.process.metrics().peers.clock_ahead(member, ahead_ms);
        if is_new && let Some(drift_ms) = drift {
            tracing::warn!(
                peer = format!("{member:x}"),
                drift_ms,
                "prober found high clock drift: the clocks of this member and a peer differ by \
                more than 1 s; check their time synchronization"
            );
        }
    }
}

/// By how many milliseconds another member's clock is ahead, if it differs by more than
/// [`MAX_DRIFT`]. That clock was read at some point of the round trip that just ended.
fn clock_drift(theirs: UnixMs, ours: UnixMs, took: Duration) -> Option<i64> {
    let took_ms = i64::try_from(took.as_millis()).ok()?;
    let ahead_ms = theirs.0.wrapping_sub(ours.0) as i64;
    let is_high = |drift_ms: i64| drift_ms.unsigned_abs() > MAX_DRIFT.as_millis() as u64;
    // The true offset lies between these bounds. Report it only if the whole interval is out of
    // tolerance, so that a slow network raises no false alarm.
    let min = ahead_ms;
    let max = ahead_ms.saturating_add(took_ms);
    let is_sure = is_high(min) && is_high(max) && (min > 0) == (max > 0);
    is_sure.then_some(ahead_ms.saturating_add(took_ms / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_is_reported_only_if_the_round_trip_cannot_explain_it() {
        let drift = |theirs, took_ms| {
            clock_drift(UnixMs(theirs), UnixMs(100_000), Duration::from_millis(took_ms))
        };
        assert_eq!(drift(102_000, 10), Some(2_005));
        assert_eq!(drift(98_000, 10), Some(-1_995));
        for (theirs, took_ms) in [(100_900, 10), (99_100, 10), (95_000, 9_000), (95_000, 5_000)] {
            assert_eq!(drift(theirs, took_ms), None, "{theirs} {took_ms}");
        }
    }
}
