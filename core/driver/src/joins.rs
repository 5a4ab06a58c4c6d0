//! Watches the progress of members that join: they are learners until they have caught up.
//!
//! A join cannot be given up, because only an operator knows whether the server will still come.
//! But until it ends, the cluster tolerates fewer failures than its size suggests.

use std::collections::BTreeMap;

use quorate_member::Consensus;
use quorate_store::Role;

use crate::work::Idle;

/// The joining members, by id. Empty unless this member leads.
#[derive(Debug, Default)]
pub(crate) struct Joins(BTreeMap<u64, Idle>);

impl Joins {
    /// Each joining member with the last index that it has acknowledged. That is 0 while its limits
    /// delay its promotion, so that further entries do not count as progress.
    pub(crate) fn positions(consensus: &Consensus) -> Vec<(u64, u64)> {
        let is_joining = |id| {
            let mut members = consensus.members().iter();
            members.any(|member| member.id == id && member.role == Role::Joining)
        };
        let peers = consensus.progress().into_iter();
        let joining = peers.filter(|peer| is_joining(peer.member));
        let positions = joining.map(|peer| match consensus.insufficient_limit(peer.member) {
            Some(_) => (peer.member, 0),
            None => (peer.member, peer.matched),
        });
        positions.collect()
    }

    /// What a join waits for. `limit` is the result of [`Consensus::insufficient_limit`].
    pub(crate) fn cause(limit: Option<&str>) -> String {
        match limit {
            Some(limit) => format!("the new member's {limit} is too small for the data"),
            None => "waiting for the new member to start and catch up".into(),
        }
    }

    /// Call this once per tick. A state transfer is supervised by itself, so it counts as progress.
    pub(crate) fn tick(&mut self, positions: &[(u64, u64)], has_transfer: impl Fn(u64) -> bool) {
        let is_watched = |id: u64| positions.iter().any(|(member, _)| *member == id);
        self.0.retain(|id, _| is_watched(*id) && !has_transfer(*id));
        for (member, index) in positions {
            self.0.entry(*member).or_default().tick(*index);
        }
    }

    /// Each joining member with its ticks without progress.
    pub(crate) fn idle_ticks(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(member, idle)| (*member, idle.ticks))
    }
}
