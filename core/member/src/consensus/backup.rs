//! The leader tells the other members how much of the log is in the continuous backup.
//!
//! Only the leader uploads, but any member may have to continue. The index is not replicated: a
//! member that does not learn it keeps more of its log than it needs to.

use super::{Consensus, Effect};
use crate::frame::Frame;

/// Ticks between two reports of the leader.
const REPORT_TICKS: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct BackupProgress {
    pub(super) index: u64,
    ticks: u32,
}

impl Consensus {
    /// The backup has the log up to this index, as far as this member knows; 0 if it has heard of
    /// no upload since its start.
    pub fn backed_up(&self) -> u64 {
        self.backup.index
    }

    /// Called once per tick, with the last index that this member has uploaded.
    pub(crate) fn share_backed_up(&mut self, uploaded: u64, out: &mut Vec<Effect>) {
        self.backup.index = self.backup.index.max(uploaded);
        self.backup.ticks = (self.backup.ticks + 1) % REPORT_TICKS;
        if self.backup.ticks == 0 && self.raft.is_leader() {
            self.send_to_others(&Frame::BackedUp(self.backup.index), out);
        }
    }
}
