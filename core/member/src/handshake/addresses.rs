//! Finds the members of a cluster without `--join` after their addresses have changed.
//!
//! The state records each member's peer URLs, but changing them takes a quorum. So a member dials
//! the recorded URLs first, and then *hints*: those that `--initial-cluster` has for the peer's
//! name. The usual checks decide who has responded there, so a wrong hint only costs a dial.
//!
//! kubeadm lists only the earlier members in that flag. For a peer that it lacks, the hints are the
//! URLs in that peer's first call. If later calls counted, a copy of a directory that is started
//! elsewhere would take the place of a member that is down.
//!
//! A recorded URL may be a proxy that an operator has chosen. So a member refuses each peer's first
//! call to an advertised URL that is not recorded. The peer then tries the recorded ones again,
//! now that the member is certainly running.
//!
//! ADDRESS-1: a member records only its own advertised URLs, and only if a peer has reached it
//!     there after that second round, and none has reached it at a recorded one.

use std::collections::{BTreeMap, BTreeSet};

use quorate_planted::planted;
use quorate_store::MemberInfo;

use super::hello::{Hello, PeerRefusal};

#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The URLs of this member's flags; empty if they are only a default.
    pub(super) advertised: Vec<String>,
    /// `--initial-cluster`, by name.
    pub(super) flags: BTreeMap<String, Vec<String>>,
    /// The URLs that each member had in its first call.
    announced: BTreeMap<u64, Vec<String>>,
    /// The peers that were refused once, each with the URL that it had dialled.
    first_calls: BTreeSet<(u64, String)>,
    is_reached_as_recorded: bool,
    is_reached_as_advertised: bool,
}

impl Addresses {
    /// The recorded URLs of a peer, followed by the hints.
    pub(super) fn of(&self, peer: &MemberInfo) -> Vec<String> {
        let hints = self.flags.get(&peer.name).or(self.announced.get(&peer.id));
        with_hints(&peer.peer_urls, hints.into_iter().flatten())
    }

    /// Whether a peer may well not be at `url`: it is not recorded, or from before a move.
    pub(super) fn is_hint(&self, peer: &MemberInfo, url: &str) -> bool {
        let lacks = |urls: &Vec<String>| urls.iter().all(|known| known != url);
        lacks(&peer.peer_urls)
            || self.is_reached_as_advertised && self.flags.get(&peer.name).is_some_and(lacks)
    }

    /// Notes the call of a member that has passed all other checks.
    pub(super) fn note_call(
        &mut self,
        theirs: &Hello,
        peer_urls: Vec<String>,
        recorded: &[String],
    ) -> Result<(), PeerRefusal> {
        // The caller's state may be older than this member's.
        match theirs.hint.as_ref().filter(|url| !recorded.contains(url)) {
            None => self.is_reached_as_recorded = true,
            Some(url) if self.advertised.contains(url) => {
                let mut is_first_call = self.first_calls.insert((theirs.member, url.clone()));
                if planted!(TrustsHint) {
                    is_first_call = false;
                }
                if is_first_call {
                    return Err(PeerRefusal::UnrecordedUrl);
                }
                self.is_reached_as_advertised = true;
            }
            Some(_) => {}
        }
        self.announced.entry(theirs.member).or_insert(peer_urls);
        Ok(())
    }

    /// Whether peers reach this member only at URLs that are not recorded yet (ADDRESS-1).
    pub(super) fn has_moved(&self) -> bool {
        self.is_reached_as_advertised && !self.is_reached_as_recorded
    }
}

/// Appends the hints that are new.
pub(super) fn with_hints<'a>(
    recorded: &[String],
    hints: impl IntoIterator<Item = &'a String>,
) -> Vec<String> {
    let mut urls = recorded.to_vec();
    for hint in hints {
        if !urls.contains(hint) {
            urls.push(hint.clone());
        }
    }
    urls
}
