//! How many voters a cluster can lose, according to what its voters have demonstrably done.
//!
//! A voter counts only if it answers the leader, acknowledges entries in time, can serve, and
//! exchanges a large probe with each other voter. No cause of a failure needs to be known.
//! `consensus::health` collects these outcomes.

use std::collections::BTreeSet;

use quorate_store::wire;

use crate::progress::quorum;

/// The leader's verdict on the voters.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Health {
    /// Writes continue if this many further voters fail, including the leader.
    pub tolerated_failures: u32,
    /// Why that is less than the number of voters allows. Empty if all work.
    pub faults: Vec<VoterFault>,
}

/// What a voter has failed to do. Each has the id of that voter first.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum VoterFault {
    /// It has not answered the leader for an election timeout, or has missed the last check.
    Silent(u64),
    /// It has not acknowledged an entry that the leader logged ten seconds ago.
    Behind(u64),
    /// It is in quarantine, is stalled, is about to stop, or its disk has failed a probe.
    NotServing(u64),
    /// It does not exchange a large probe with this other voter.
    Disconnected(u64, u64),
}

/// How much a probe sends to a peer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ProbeSize {
    /// Enough to find a wrong MTU.
    Small,
    /// Enough to also find a path that is throttled, or stalls after its first packets.
    Large,
}

wire! { struct Health { tolerated_failures, faults } }
wire! {
    enum VoterFault {
        0 => Silent(member),
        1 => Behind(member),
        2 => NotServing(member),
        3 => Disconnected(member, peer),
    } else "fault of a voter"
}

impl Health {
    /// Counts the voters that work, and that all reach each other. These include the leader if it
    /// works: it stays in office while it has a quorum for its small heartbeats.
    pub(crate) fn of(voters: &BTreeSet<u64>, leader: u64, faults: Vec<VoterFault>) -> Self {
        let mut working = voters.clone();
        let mut pairs = Vec::new();
        for fault in &faults {
            match *fault {
                VoterFault::Silent(member)
                | VoterFault::Behind(member)
                | VoterFault::NotServing(member) => _ = working.remove(&member),
                VoterFault::Disconnected(member, peer) => pairs.push([member, peer]),
            }
        }
        // Leaving out the follower with the most broken links first may count too few, but never
        // too many.
        while let Some(worst) = worst_follower(&pairs, leader) {
            working.remove(&worst);
            pairs.retain(|pair| !pair.contains(&worst));
        }
        let spare = working.len().saturating_sub(quorum(voters.len()));
        Self { tolerated_failures: spare as u32, faults }
    }
}

/// The member other than `leader` that is in the most pairs.
fn worst_follower(pairs: &[[u64; 2]], leader: u64) -> Option<u64> {
    let followers = pairs.iter().flatten().copied().filter(|member| *member != leader);
    followers.max_by_key(|member| pairs.iter().filter(|pair| pair.contains(member)).count())
}

#[cfg(test)]
mod tests {
    use super::VoterFault::{Behind, Disconnected, Silent};
    use super::*;

    #[test]
    fn only_voters_that_all_reach_each_other_and_the_leader_count() {
        for (voters, faults, tolerated) in [
            (1, vec![], 0),
            (3, vec![], 1),
            (3, vec![Behind(1)], 0),
            (3, vec![Silent(2), Silent(3)], 0),
            (3, vec![Disconnected(2, 3)], 0),
            (5, vec![Disconnected(2, 3), Disconnected(2, 4), Disconnected(2, 5)], 1),
            (5, vec![Disconnected(2, 3), Disconnected(4, 5)], 0),
            (5, vec![Disconnected(1, 2), Disconnected(1, 3)], 0),
        ] {
            let health = Health::of(&(1..=voters).collect(), 1, faults);
            assert_eq!(health.tolerated_failures, tolerated, "{voters}: {health:?}");
        }
    }
}
