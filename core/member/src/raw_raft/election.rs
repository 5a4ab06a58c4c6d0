//! Lets an election take as long as the disks need.
//!
//! A vote takes two syncs in a row: the candidate's, and then the voter's. If these last longer
//! than the election timeout, plain Raft begins a new term before any vote arrives, and never
//! elects a leader. A longer timeout would slow down every failover, so these rules apply instead.
//! None of them makes a member wait for another one, so a hung candidate blocks nobody.
//!
//! ELECTION-1: the timer of a member without a leader stops while it waits for its own disk.
//! ELECTION-2: a candidate counts the votes of its term also after its timeout, while it asks for
//!     pre-votes. It stops once it leads, follows, or enters another term.
//! ELECTION-3: a member that is still syncing its term or vote grants no pre-vote, because the
//!     election of that term is still open.
//!
//! Source: docs/decisions/022-failover.md.

use quorate_planted::planted;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RawRaft;

impl RawRaft {
    /// ELECTION-1. Nothing that this member sent would leave before the sync anyway.
    pub(super) fn is_timer_stopped(&self) -> bool {
        self.leader().is_none() && self.awaits_disk() && !planted!(TimesOutDuringSync)
    }

    /// ELECTION-3.
    pub(super) fn is_early_pre_vote(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestPreVote && !self.is_term_durable()
    }

    /// Forgets the votes when a candidacy begins or ends (ELECTION-2).
    pub(super) fn reset_votes(&mut self, is_new_term: bool) {
        match self.node.raft.state {
            StateRole::Candidate if is_new_term => self.votes = [self.node.raft.id].into(),
            StateRole::Candidate | StateRole::PreCandidate if !is_new_term => {}
            _ => self.votes.clear(),
        }
    }

    /// Notes a granted vote before the library sees it. If the library has timed out and dropped
    /// the earlier votes, restores them (ELECTION-2).
    pub(super) fn count_vote(&mut self, vote: &Message) {
        if self.votes.is_empty() || vote.term != self.term() || planted!(DropsLateVotes) {
            return;
        }
        if self.node.raft.state == StateRole::PreCandidate {
            self.node.raft.state = StateRole::Candidate;
            let tracker = self.node.raft.mut_prs();
            tracker.reset_votes();
            self.votes.iter().for_each(|voter| tracker.record_vote(*voter, true));
        }
        self.votes.insert(vote.from);
    }
}
