//! Replaces a lost leader without waiting for a random timeout.
//!
//! SUCCESSION-1: a follower gives up its leader only on its own evidence, and then asks for
//!     pre-votes. So a leader that a majority hears is never deposed.
//! SUCCESSION-2: of the voters that give up together, the one with the longest log wins, then that
//!     with the highest priority, then the lowest id. After half an election timeout, that order no
//!     longer counts.
//!
//! Source: docs/decisions/022-failover.md.

use std::cmp::Reverse;

use quorate_planted::{planted, test_assert};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::{RawRaft, refused};
use crate::Halt;

impl RawRaft {
    /// Makes a voter forget its leader, and campaign if it may (SUCCESSION-1).
    pub(crate) fn give_up_leader(&mut self) -> Result<(), Halt> {
        // A new leader appends an entry, which an installation forbids (MEMBER-1). A lone voter
        // campaigns at its next tick, when nothing is being written.
        if !self.has_other_leader()
            || self.installing
            || !self.node.raft.promotable()
            || self.is_lone_voter()
        {
            return Ok(());
        }
        let term = self.term();
        self.node.raft.become_follower(term, 0);
        self.draw_election_timeout();
        self.skipped_elections = 0;
        if planted!(SkipsPreVote) {
            self.node.raft.campaign(raft::CAMPAIGN_TRANSFER);
        } else if !self.non_electable {
            self.succession_ticks = self.node.raft.election_timeout() / 2;
            self.node.campaign().map_err(refused)?;
        }
        test_assert!(self.term() == term, "SUCCESSION-1: a follower only asks for pre-votes");
        self.note_role();
        Ok(())
    }

    /// Called once per tick, before the library's own.
    pub(super) fn tick_succession(&mut self) -> Result<(), Halt> {
        self.succession_ticks = self.succession_ticks.saturating_sub(1);
        // The first of these ticks may have come just after the leader's last message.
        if self.node.raft.election_elapsed >= self.node.raft.election_timeout() {
            self.give_up_leader()?;
        }
        Ok(())
    }

    /// Settles a contest with another candidate (SUCCESSION-2). Returns whether this member is the
    /// better one, so that the message must be dropped.
    pub(super) fn outranks(&mut self, message: &Message) -> Result<bool, Halt> {
        if planted!(SplitsVotes) {
            return Ok(false);
        }
        let is_contest = message.get_msg_type() == MessageType::MsgRequestPreVote
            && message.term == self.term() + 1
            && self.node.raft.state == StateRole::PreCandidate
            && self.succession_ticks > 0;
        if !is_contest || self.installing || self.is_lone_voter() {
            return Ok(false);
        }
        let id = self.node.raft.id;
        let from = message.from;
        let priorities = &self.priorities;
        let local_rank = (self.last_term(), self.last_index(), priorities.local, Reverse(id));
        if local_rank < (message.log_term, message.index, priorities.of(from), Reverse(from)) {
            self.node.raft.become_follower(self.term(), 0);
            self.note_role();
            return Ok(false);
        }
        // The sender may have ignored the first request, because it still had its leader.
        self.node.campaign().map_err(refused)?;
        test_assert!(
            self.node.raft.state == StateRole::PreCandidate,
            "SUCCESSION-2: a contest starts no new term"
        );
        Ok(true)
    }
}
