//! Detects a leader whose log belongs to another timeline of this cluster.
//!
//! Raft identifies an entry by its index and term. That fails once the disks of a majority were
//! rolled back: they forget their votes, and use a term again for other entries. So a leader adds
//! two numbers to each append and heartbeat: the index of its last entry, and the *fingerprint* of
//! the entry that the message names. For a heartbeat, that is the last one. They travel in fields
//! that the library uses only in other messages.
//!
//! FORK-1: a member takes no entry from a leader that contradicts its log. It stops instead.
//! FORK-2: a follower answers a linearizable read only after the leader has shown, on the
//!     current connection, that it has this member's last committed entry.

use quorate_planted::planted;
use raft::Storage as _;
use raft::eraftpb::{Message, MessageType};

use super::RawRaft;
use crate::Halt;

/// What a follower knows about the log of its leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderHistory {
    /// The commit index when this process started, or entered its term. No message from the leader
    /// of this term is older than that.
    pub(super) min_last_index: u64,
    /// The leader has shown that it has this member's last committed entry (FORK-2).
    pub(crate) is_confirmed: bool,
}

impl LeaderHistory {
    pub(super) fn after(committed: u64) -> Self {
        Self { min_last_index: committed, is_confirmed: false }
    }
}

impl RawRaft {
    /// See [`crate::storage::RaftStorage::fingerprint`].
    pub(crate) fn fingerprint(&self, index: u64, term: u64) -> u64 {
        let storage = self.node.store();
        if storage.term(index) == Ok(term) { storage.fingerprint(index) } else { 0 }
    }

    /// Adds the two numbers to a message of this leader.
    pub(super) fn describe_log(&self, message: &mut Message) {
        match message.get_msg_type() {
            MessageType::MsgAppend => {}
            MessageType::MsgHeartbeat => {
                message.index = self.last_index();
                message.log_term = self.last_term();
            }
            _ => return,
        }
        message.commit_term = self.last_index();
        message.reject_hint = self.fingerprint(message.index, message.log_term);
    }

    /// Compares a message of a leader with this member's log (FORK-1). Returns whether the
    /// message confirms the leader's history (FORK-2).
    pub(super) fn compare_log(&self, message: &Message) -> Result<bool, Halt> {
        let kinds = [MessageType::MsgAppend, MessageType::MsgHeartbeat];
        if !kinds.contains(&message.get_msg_type()) || message.term < self.term() {
            return Ok(false);
        }
        if planted!(TrustsEqualTerms) {
            return Ok(true);
        }
        let last_index = message.commit_term;
        let fingerprint = message.reject_hint;
        let storage = self.node.store();
        let committed = self.committed();
        let index = message.index;
        let term = message.log_term;
        let is_new_term = message.term > self.term();
        let min_last_index = if is_new_term { committed } else { self.history.min_last_index };
        let local_term = storage.term(index);
        let local_fingerprint = self.fingerprint(index, term);
        let has_other_term =
            index <= committed && local_term.as_ref().is_ok_and(|local| *local != term);
        let has_other_data =
            fingerprint != local_fingerprint && fingerprint.min(local_fingerprint) > 0;
        if last_index < min_last_index || has_other_term || has_other_data {
            return Err(Halt::Contradiction { index, term });
        }
        if let Some(entry) = message.entries.iter().find(|entry| storage.has_other_data(entry)) {
            return Err(Halt::Contradiction { index: entry.index, term: entry.term });
        }
        Ok(local_term == Ok(term) && index + message.entries.len() as u64 >= committed)
    }
}
