//! Lets an election take as long as the disks need.
//!
//! In plain Raft, a vote takes two syncs in a row: the candidate's, and then the voter's. If these
//! last longer than the election timeout, a new term begins before any vote arrives, and no leader
//! is ever elected. A longer timeout would slow down every failover, so these rules apply instead.
//! No member waits for the sync of a candidate, so one whose disk hangs blocks nobody.
//!
//! ELECTION-1: the timer of a member without a leader stops while it waits for its own disk.
//! ELECTION-2: a candidate whose log is durable requests votes while it syncs its own, so that no
//!     rival runs meanwhile. It counts them only once its own is durable. It keeps counting after
//!     its timeout, until it leads, follows, or enters another term.
//! ELECTION-3: a member that is still syncing its term or vote grants no pre-vote, because the
//!     election of that term is still open.
//! ELECTION-4: a pre-vote counts only for the term for which it was granted.
//!
//! A request promises nothing. If the candidate crashes and forgets the term, it has never led in
//! it, and its log still has every committed entry that the voters have compared with theirs.
//! etcd's Raft does the same with asynchronous writes.
//!
//! Source: docs/decisions/022-failover.md.

use quorate_planted::{planted, test_assert};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RawRaft;

impl RawRaft {
    /// Whether the election timer waits for the disk (ELECTION-1). Nothing that this member sent
    /// would leave before the sync anyway.
    pub(super) fn is_timer_stopped(&self) -> bool {
        if planted!(TimesOutDuringSync) {
            return false;
        }
        self.leader().is_none() && self.awaits_disk()
    }

    /// Whether a vote request may leave before the candidate's sync (ELECTION-2). Not in a
    /// transfer: there, a hung candidate would depose a working leader.
    pub(super) fn is_early_vote_request(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestVote
            && message.context.is_empty()
            && self.outstanding.len() == 1
            && self.last_synced() == self.last_index()
    }

    /// Whether a pre-vote request arrives before this member's term is durable (ELECTION-3).
    pub(super) fn is_early_pre_vote(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestPreVote && !self.is_term_durable()
    }

    /// Whether a pre-vote was granted for a term that has begun meanwhile (ELECTION-4). raft 0.7
    /// would count it for the next term, and so end an election that still waits for slow votes.
    pub(super) fn is_late_pre_vote(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestPreVoteResponse
            && !message.reject
            && message.term <= self.term()
    }

    /// Whether a message is part of an election in which this member must not take part yet: a peer
    /// may be about to prove that a rescue has replaced the cluster (HANDSHAKE-6).
    pub(super) fn precedes_first_dials(&mut self, message: &Message) -> bool {
        if planted!(VotesBeforeDialling) {
            return false;
        }
        // With a leader, it would not stop anyway.
        self.awaits_peers &= self.leader().is_none();
        self.awaits_peers
            && matches!(
                message.get_msg_type(),
                MessageType::MsgRequestPreVote
                    | MessageType::MsgRequestPreVoteResponse
                    | MessageType::MsgRequestVote
                    | MessageType::MsgRequestVoteResponse
            )
    }

    /// Forgets a leader that has been silent for an election timeout.
    pub(crate) fn forget_silent_leader(&mut self) {
        let raft = &self.node.raft;
        if self.leader().is_some() && raft.election_elapsed >= raft.election_timeout() {
            self.node.raft.become_follower(self.term(), 0);
            self.draw_election_timeout();
        }
    }

    /// Forgets the votes when a candidacy begins or ends.
    pub(super) fn reset_votes(&mut self, is_new_term: bool) {
        match self.node.raft.state {
            StateRole::Candidate if is_new_term => self.votes = Some(Vec::new()),
            StateRole::Candidate | StateRole::PreCandidate if !is_new_term => {}
            _ => self.votes = None,
        }
    }

    /// Takes a granted vote.
    pub(super) fn add_vote(&mut self, vote: Message) {
        if planted!(DropsLateVotes) && self.node.raft.state == StateRole::PreCandidate {
            return;
        }
        let (term, _) = self.role;
        if let Some(votes) = &mut self.votes
            && vote.term == term
        {
            votes.retain(|other| other.from != vote.from);
            votes.push(vote);
            self.count_votes();
        }
    }

    /// Passes all votes to the library, which forgets them when it times out (ELECTION-2).
    pub(super) fn count_votes(&mut self) {
        // A new leader appends an entry (MEMBER-1). And the library panics if a candidate wins
        // after it has applied its own removal.
        let raft = &self.node.raft;
        let may_win = !self.installing && raft.prs().get(raft.id).is_some();
        let has_votes = self.votes.as_ref().is_some_and(|votes| !votes.is_empty());
        let mut is_term_durable = self.is_term_durable();
        if planted!(CountsVotesBeforeSync) {
            is_term_durable = true;
        }
        if !has_votes || !may_win || !is_term_durable {
            return;
        }
        let votes = self.votes.clone().unwrap_or_default();
        let raft = &mut self.node.raft;
        let id = raft.id;
        test_assert!(
            matches!(raft.state, StateRole::Candidate | StateRole::PreCandidate),
            "ELECTION-2: a member that leads or follows counts no votes"
        );
        test_assert!(raft.vote == id, "ELECTION-2: a candidate has voted for itself");
        test_assert!(
            votes.iter().all(|vote| vote.term == raft.term),
            "ELECTION-2: only votes of this term count"
        );
        raft.state = StateRole::Candidate;
        raft.mut_prs().reset_votes();
        raft.mut_prs().record_vote(id, true);
        for vote in votes {
            // It fails only for a voter that was removed meanwhile.
            let _ = self.node.step(vote);
        }
        self.note_role();
    }
}
