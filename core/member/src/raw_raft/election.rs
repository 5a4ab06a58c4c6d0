//! Lets an election take as long as the disks need.
//!
//! A vote takes two syncs in a row: the candidate's, and then the voter's. If these last longer
//! than the election timeout, plain Raft begins a new term before any vote arrives, and never
//! elects a leader. A longer timeout would slow down every failover, so these rules apply instead.
//! No member waits for the sync of a candidate, so one whose disk hangs blocks nobody.
//!
//! ELECTION-1: the timer of a member without a leader stops while it waits for its own disk.
//! ELECTION-2: a candidate counts the votes of its term also after its timeout, while it asks for
//!     pre-votes. It stops once it leads, follows, or enters another term.
//! ELECTION-3: a member grants no pre-vote while the election of its term is probably still open:
//!     while it syncs its term or vote and, as a candidate, while voters with such a disk would.
//!
//! Source: docs/decisions/022-failover.md.

use std::collections::BTreeSet;

use quorate_planted::planted;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RawRaft;

/// How many times as long as for its own sync a candidate waits for those of the voters. A voter
/// may have to finish another write first.
const VOTER_SYNCS: usize = 3;
/// The limit of that wait, in election timeouts.
const MAX_WAIT_ELECTIONS: usize = 20;

/// This member's candidacy in the current term.
#[derive(Debug, Default)]
pub(super) struct Candidacy {
    /// The members that have voted for it; empty if it is no candidate (ELECTION-2).
    votes: BTreeSet<u64>,
    /// Ticks for which it grants no pre-vote (ELECTION-3).
    wait_ticks: usize,
}

impl RawRaft {
    /// Called once per tick. Returns whether the timer stops (ELECTION-1): nothing that this member
    /// sent would leave before the sync anyway.
    pub(super) fn tick_election(&mut self) -> bool {
        let is_waiting = self.leader().is_none() && self.awaits_disk();
        let Candidacy { votes, wait_ticks } = &mut self.candidacy;
        *wait_ticks = if is_waiting && !votes.is_empty() {
            (*wait_ticks + VOTER_SYNCS).min(MAX_WAIT_ELECTIONS * self.node.raft.election_timeout())
        } else {
            wait_ticks.saturating_sub(1)
        };
        is_waiting && !planted!(TimesOutDuringSync)
    }

    /// ELECTION-3.
    pub(super) fn is_early_pre_vote(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestPreVote
            && (!self.is_term_durable() || self.candidacy.wait_ticks > 0)
    }

    /// Forgets the votes when a candidacy begins or ends (ELECTION-2).
    pub(super) fn reset_votes(&mut self, is_new_term: bool) {
        match self.node.raft.state {
            StateRole::Candidate if is_new_term => {
                self.candidacy = Candidacy { votes: [self.node.raft.id].into(), wait_ticks: 0 }
            }
            StateRole::Candidate | StateRole::PreCandidate if !is_new_term => {}
            _ => self.candidacy = Candidacy::default(),
        }
    }

    /// Notes a granted vote before the library sees it. If the library has timed out and dropped
    /// the earlier votes, restores them (ELECTION-2).
    pub(super) fn count_vote(&mut self, vote: &Message) {
        if self.candidacy.votes.is_empty() || vote.term != self.term() || planted!(DropsLateVotes) {
            return;
        }
        if self.node.raft.state == StateRole::PreCandidate {
            self.node.raft.state = StateRole::Candidate;
            let tracker = self.node.raft.mut_prs();
            tracker.reset_votes();
            self.candidacy.votes.iter().for_each(|voter| tracker.record_vote(*voter, true));
        }
        self.candidacy.votes.insert(vote.from);
    }
}
