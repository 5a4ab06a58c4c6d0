//! Until when each member is known to have followed this leader.
//!
//! A frame that arrives now may have been sent long ago, so it proves nothing about the present.
//! The leader therefore appends its own clock to the context of each heartbeat, which followers of
//! all versions return unchanged.
//!
//! CONTACT-1: a member that has answered a heartbeat had not voted in a later term when that
//!     heartbeat was sent.

use quorate_planted::test_assert;
use raft::eraftpb::{Message, MessageType};

use super::RawRaft;
use crate::clocks::Monotonic;

/// The length of a time in a context. The library's own contexts have 0 or 8 bytes.
const TIME_BYTES: usize = 6;
/// With fewer ticks in an election timeout, each heartbeat is needed.
const MIN_TICKS_TO_SKIP: usize = 10;

impl RawRaft {
    /// When the newest heartbeat was sent that `member` has answered.
    pub(crate) fn followed_at(&self, member: u64) -> Option<Monotonic> {
        self.followed_at.get(&member).copied()
    }

    /// Drops the heartbeats that this tick has queued after the first `queued` messages, if all
    /// peers have acknowledged an entry that is newer than the last tick. Never does so twice in a
    /// row, so that the times above stay recent.
    pub(super) fn skip_heartbeats(&mut self, queued: usize) {
        let raft = &self.node.raft;
        let last = self.last_index();
        let skips = self.heartbeat_index.is_some_and(|index| index < last)
            && raft.election_timeout() >= MIN_TICKS_TO_SKIP
            && raft.prs().conf().learners().is_empty()
            && raft.prs().iter().all(|(id, peer)| *id == raft.id || peer.matched == last)
            && raft.msgs[queued..].iter().all(|heartbeat| heartbeat.context.is_empty());
        self.heartbeat_index = (!skips).then_some(last);
        if skips {
            self.node.raft.msgs.truncate(queued);
        }
    }

    pub(super) fn add_time(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            test_assert!(
                message.context.len().is_multiple_of(8),
                "CONTACT-1: the length of a context shows whether it has a time"
            );
            let time = self.now.0.to_le_bytes();
            message.context = [&message.context[..], &time[..TIME_BYTES]].concat().into();
        }
    }

    /// Removes the time from a response, before the library sees it.
    pub(super) fn take_time(&mut self, message: &mut Message) {
        let len = message.context.len();
        if message.get_msg_type() != MessageType::MsgHeartbeatResponse || len % 8 != TIME_BYTES {
            return;
        }
        let mut time = [0; 8];
        time[..TIME_BYTES].copy_from_slice(&message.context.split_off(len - TIME_BYTES));
        // The time of another term may be that of another process.
        let is_current = self.is_leader() && message.term == self.term();
        if is_current && self.node.raft.prs().get(message.from).is_some() {
            let newest = self.followed_at.entry(message.from).or_default();
            *newest = Monotonic(u64::from_le_bytes(time)).min(self.now).max(*newest);
        }
    }
}
