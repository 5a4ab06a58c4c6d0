//! The task of a link: connects to a member again and again.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::Input;
use quorate_member::handshake::{Dial, Hello, MISMATCH, PeerRefusal, Reaction};

use super::connect::{Connected, EtcdMember, LinkError, connect, has_leader, is_etcd};
use super::connection;
use super::hello::LINK;
use super::peers::Peers;
use crate::data_dir::WipeAdvice;
use crate::links::Outbox;

/// Delay before reconnecting; it doubles up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for finding out whether a peer runs etcd.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl Peers {
    /// Keeps connections to and from these members only. A removed member that missed its removal
    /// learns of it when it reconnects.
    pub(crate) fn link(self: &Arc<Self>, members: &[(u64, Vec<String>)]) {
        let ids = members.iter().map(|(id, _)| *id);
        self.process.metrics().peers.set_members(ids);
        self.links.set(members, |outbox| {
            let (peers, member) = (self.clone(), outbox.member);
            self.inbox.step(Input::Unreachable { member });
            tokio::spawn(Dialer { peers, outbox }.run())
        });
        self.retain_connections(|id| members.iter().any(|(member, _)| *member == id));
    }
}

struct Dialer {
    peers: Arc<Peers>,
    outbox: Arc<Outbox>,
}

impl Dialer {
    async fn run(self) {
        let (peers, mut urls) = (&self.peers, self.outbox.urls.subscribe());
        loop {
            let current = urls.borrow_and_update().clone();
            let (url, connected, theirs) = tokio::select! {
                dialled = self.dial(&current) => match dialled {
                    Some(dialled) => dialled,
                    None => return,
                },
                // An old address may not respond until the timeout.
                _ = urls.changed() => continue,
            };
            let is_duplex = !peers.process.config().join_urls.is_empty();
            self.outbox.dialled_url.send_replace(Some(url));
            connection::serve(peers, &theirs, connected, (is_duplex, true)).await;
            self.outbox.dialled_url.send_replace(None);
        }
    }

    /// Tries the URLs in turn until one works. Returns `None` if a refusal has stopped this member.
    async fn dial(&self, urls: &[String]) -> Option<(String, Connected, Hello)> {
        let (admission, member) = (&self.peers.admission, self.outbox.member);
        let (mut pause, mut logged, mut failures) = (FIRST_PAUSE, Vec::new(), 0);
        loop {
            let position = failures % urls.len().max(1);
            let dial = admission
                .decide(|handshake, view| handshake.dial(view, member))
                .await;
            let url = urls.get(position).map_or("", String::as_str);
            let result = match url {
                "" => Err(LinkError::NoAddress),
                url => connect(admission, &self.peers.tls, &dial, url, LINK).await,
            };
            let error = match result {
                Ok((connected, theirs)) => return Some((url.to_owned(), connected, theirs)),
                Err(error) => error,
            };
            if let Some(reason) = self.stop_reason(&dial, url, &error).await {
                match error {
                    LinkError::Refused { .. } => admission.expel(reason),
                    _ => admission.inbox.halt(reason),
                }
                return None;
            }
            // Log each reason only once for each URL: the peer may be away for days.
            logged.resize(urls.len().max(1), String::new());
            if logged[position] != error.to_string() {
                logged[position] = error.to_string();
                self.log_failure(url, &logged[position]);
            }
            tokio::time::sleep(pause).await;
            (pause, failures) = ((pause * 2).min(LONGEST_PAUSE), failures + 1);
        }
    }

    /// Passes a refusal to the handshake, and runs the probe that it requests. Returns the text for
    /// the operator if this member must stop.
    async fn stop_reason(&self, dial: &Dial, url: &str, error: &LinkError) -> Option<String> {
        let config = self.peers.admission.process.config();
        let (status, reason) = match error {
            LinkError::Refused { status, text } => (*status, text.clone()),
            LinkError::NotQuorate => {
                let (url, flags) = (url.to_owned(), config.import_flags.clone());
                (PeerRefusal::UNKNOWN, EtcdMember { url, flags }.to_string())
            }
            _ => return None,
        };
        let (admission, mut probe) = (&self.peers.admission, None);
        loop {
            let reaction =
                admission.decide(|handshake, view| handshake.refused(view, dial, status, probe));
            probe = Some(match reaction.await {
                Reaction::Retry => return None,
                Reaction::Stop => return Some(reason),
                Reaction::ProbeEtcd => is_etcd(&self.peers.tls, url, PROBE_TIMEOUT).await,
                Reaction::ProbeLeader => {
                    let result = has_leader(&self.peers.tls, url, config.election_timeout).await;
                    result.unwrap_or(false)
                }
            });
        }
    }

    fn log_failure(&self, url: &str, error: &str) {
        let hint = error.contains(MISMATCH).then(|| {
            let advice = WipeAdvice::new(&self.peers.admission.process.config().data_dir);
            format!("If this member is the one with wrong data, stop it. {advice}")
        });
        let peer = format!("{:x}", self.outbox.member);
        tracing::warn!(peer, url, hint, error, "cannot connect to a peer");
    }
}
