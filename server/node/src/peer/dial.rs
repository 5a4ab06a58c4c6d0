//! One attempt to connect to a member, and the reaction to its refusal.

use std::time::{Duration, Instant};

use quorate_driver::{Peer, Purpose};
use quorate_member::handshake::{Dial, PeerRefusal, Reaction};

use super::connect::{EtcdMember, LinkError, connect, has_leader, is_etcd};
use super::hello::{LINK, PROBE, PULL_STATE, STATE};
use super::peers::Peers;
use crate::inbox::Connected;

/// Timeout for finding out whether a peer runs etcd.
const ETCD_TIMEOUT: Duration = Duration::from_secs(1);

impl Peers {
    /// Connects to a member. The refusal of a link may stop this member.
    pub(super) async fn dial(
        &self,
        member: u64,
        url: &str,
        purpose: Purpose,
    ) -> Result<(Connected, Peer), LinkError> {
        if url.is_empty() {
            return Err(LinkError::NoAddress);
        }
        let path = match purpose {
            Purpose::Link => LINK,
            Purpose::SendState => STATE,
            Purpose::ReceiveState => PULL_STATE,
            Purpose::Probe => PROBE,
        };
        let admission = &self.admission;
        let dial = admission.decide(|handshake, view| handshake.dial(view, member, url));
        let dial = dial.await;
        let contacts = &self.inspector.contacts;
        let error = match connect(self, &dial, url, path).await {
            Ok((connected, theirs)) => {
                contacts.lock().note_connected(member);
                return Ok((connected, (&theirs).into()));
            }
            Err(error) => error,
        };
        // A hint may be out of date, so only a sign of this very member counts there.
        let failure = error.failure(url);
        let is_member = failure.is_alive && !matches!(error, LinkError::OtherCluster(..));
        if dial.hello.hint.is_none() || is_member {
            contacts.lock().note_failure(Instant::now(), member, url, failure);
        }
        if purpose == Purpose::Link
            && let Some(reason) = self.stop_reason(&dial, url, &error).await
        {
            // Only a rejection expels this member. A peer that runs etcd says nothing about its
            // data.
            if matches!(error, LinkError::Refused { .. }) {
                admission.expel(reason);
            } else {
                admission.base.inbox.halt(reason);
            }
        }
        Err(error)
    }

    /// Passes a refusal to the handshake, and runs the probe that it requests. Returns the text for
    /// the operator if this member must stop.
    async fn stop_reason(&self, dial: &Dial, url: &str, error: &LinkError) -> Option<String> {
        let config = self.base.process.config();
        let (status, reason) = match error {
            LinkError::Refused { status, text } => (*status, text.clone()),
            LinkError::NotQuorate => {
                let url = url.to_owned();
                let flags = config.import_flags.clone();
                (PeerRefusal::UNKNOWN, EtcdMember { url, flags }.to_string())
            }
            // Network errors and unexpected peers never stop this member.
            _ => return None,
        };
        let admission = &self.admission;
        let mut probe = None;
        loop {
            let reaction =
                admission.decide(|handshake, view| handshake.refused(view, dial, status, probe));
            probe = Some(match reaction.await {
                Reaction::Retry => return None,
                Reaction::Stop => return Some(reason),
                Reaction::ProbeEtcd => is_etcd(&self.base.tls, url, ETCD_TIMEOUT).await,
                Reaction::ProbeLeader => {
                    let result = has_leader(&self.base.tls, url, config.election_timeout).await;
                    // An unreachable peer is no evidence of a leader.
                    result.unwrap_or(false)
                }
            });
        }
    }
}
