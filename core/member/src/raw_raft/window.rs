//! Keeps a stream of small appends flowing to a follower whose disk is slow.
//!
//! The library pauses a follower after [`super::MAX_IN_FLIGHT`] unacknowledged appends, whatever
//! their size. With syncs of 200 ms, that is 160 writes a second, and the follower's clients would
//! wait for its disk. So small appends may exceed that number.

use std::collections::VecDeque;

use quorate_planted::test_assert;
use raft::ProgressState;
use raft::eraftpb::Message;

use super::RawRaft;

/// While the unacknowledged appends have fewer bytes of commands than this, more may follow.
const MAX_BYTES: usize = 4 << 20;
/// The same for their number.
const MAX_APPENDS: usize = 4_096;

/// The unacknowledged appends to one follower.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The last index of each, and the length of its commands in bytes.
    appends: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl Window {
    pub(super) fn add(&mut self, append: &Message) {
        let mut bytes = append.entries.iter().map(|entry| entry.data.len()).sum();
        self.bytes += bytes;
        // The library sends one more for each heartbeat, also to a follower that hangs for days.
        if self.appends.len() >= MAX_APPENDS {
            bytes += self.appends.pop_back().map_or(0, |(_, bytes)| bytes);
        }
        let last = append.index + append.entries.len() as u64;
        self.appends.push_back((last, bytes));
    }

    fn acknowledge(&mut self, index: u64) {
        while let Some((_, bytes)) = self.appends.pop_front_if(|(last, _)| *last <= index) {
            self.bytes -= bytes;
        }
        test_assert!(!self.appends.is_empty() || self.bytes == 0, "an empty window has no bytes");
    }
}

impl RawRaft {
    /// Resumes the followers that the library has paused although their windows have room.
    pub(super) fn widen_windows(&mut self) {
        if !self.is_leader() {
            self.windows.clear();
            return;
        }
        let last = self.last_index();
        let raft = &mut self.node.raft;
        self.windows.retain(|&member, window| {
            let progress = raft.mut_prs().get_mut(member);
            let Some(progress) = progress.filter(|peer| peer.state == ProgressState::Replicate)
            else {
                return false;
            };
            window.acknowledge(progress.matched);
            if progress.ins.full() && window.bytes < MAX_BYTES && window.appends.len() < MAX_APPENDS
            {
                progress.ins.free_first_one();
                if progress.next_idx <= last {
                    raft.send_append(member);
                }
            }
            true
        });
    }
}
