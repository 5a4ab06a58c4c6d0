//! The leader tells the other members how much of the log is in the continuous backup.
//!
//! Usually only the leader uploads, but any member may have to continue. The index is not
//! replicated: a member that does not learn it keeps more of its log than it needs to.
//!
//! A leader that has just received its state lacks the entries before that. If the backup lacks
//! some of them, too, it asks one voter at a time to upload them. Earlier builds drop that frame.

use super::{Consensus, Effect};
use crate::clocks::Now;
use crate::frame::Frame;

/// Ticks between two reports of the leader.
const REPORT_TICKS: u32 = 10;

/// What the writer of a backup wants the other members to know while its member leads.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct BackupNotice {
    /// A hash of its backup location; 0 unless the cluster has used that.
    pub location: u64,
    /// Set while it cannot continue the backup from its own log.
    pub upload_request: Option<UploadRequest>,
}

/// Asks another member to continue the backup once.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct UploadRequest {
    /// The last entry in the backup.
    pub index: u64,
    /// Counts from 0. Each attempt goes to the next voter.
    pub attempt: usize,
}

/// What the writer of a backup learns from the other members.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupPeers {
    /// The number of other voters.
    pub voters: usize,
    /// The last [`BackupNotice::location`] of a leader; `None` if no leader has sent one.
    pub leader_location: Option<u64>,
    /// The [`UploadRequest::index`], while the leader asks this member.
    pub upload_request: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct BackupProgress {
    pub(super) index: u64,
    ticks: u32,
    /// The notice at the last tick.
    notice: BackupNotice,
    leader_location: Option<u64>,
    upload_request: Option<ReceivedRequest>,
}

/// An [`UploadRequest`], which is valid only during the term of its leader.
#[derive(Clone, Copy, Debug)]
struct ReceivedRequest {
    term: u64,
    index: u64,
}

impl Consensus {
    /// The backup has the log up to this index, as far as this member knows; 0 if it has heard of
    /// no upload since its start.
    pub fn backed_up(&self) -> u64 {
        self.backup.index
    }

    /// What the other members have said about the backup.
    pub fn backup_peers(&self) -> BackupPeers {
        let request = self.backup.upload_request.filter(|request| request.term == self.raft.term());
        BackupPeers {
            voters: self.voters().filter(|voter| *voter != self.member).count(),
            leader_location: self.backup.leader_location,
            upload_request: request.map(|request| request.index),
        }
    }

    /// Called once per tick, with the last index that this member has uploaded.
    pub(crate) fn share_backed_up(
        &mut self,
        now: Now,
        uploaded: u64,
        notice: BackupNotice,
        out: &mut Vec<Effect>,
    ) {
        self.backup.index = self.backup.index.max(uploaded);
        self.backup.ticks = (self.backup.ticks + 1) % REPORT_TICKS;
        let has_changed = std::mem::replace(&mut self.backup.notice, notice) != notice;
        let is_due = self.backup.ticks == 0 || has_changed;
        if !is_due || !self.raft.is_leader() {
            return;
        }
        let mut voters = self.successors(now);
        voters.sort_unstable();
        for member in self.others() {
            let request = notice
                .upload_request
                .filter(|request| voters.iter().cycle().nth(request.attempt) == Some(&member));
            let index = request.map_or(0, |request| request.index);
            // First, because the location decides what the index means to a new member.
            out.push(Frame::BackupNotice(notice.location, index).send_to(member));
        }
        self.send_to_others(&Frame::BackedUp(self.backup.index), out);
    }

    pub(super) fn receive_backup_notice(&mut self, from: u64, location: u64, index: u64) {
        self.backup.leader_location = Some(location);
        if self.raft.leader() == Some(from) {
            self.backup.upload_request =
                (index > 0).then_some(ReceivedRequest { term: self.raft.term(), index });
        }
    }
}
