//! Lets another member upload the entries that the leader lacks.
//!
//! A member that has received its state, because it is new or was repaired, has no earlier entries.
//! If it becomes the leader before the backup has them, it cannot continue the log. But the other
//! members keep what the backup lacks (MEMBER-4), and any of them may upload committed entries. So
//! the leader asks one of them to run a round, and checks the repository until the log ends with an
//! entry that it has. Clients notice nothing of that.
//!
//! BACKUP-22: a leader leaves a gap only after it has asked the other voters in vain.

use std::time::Duration;

use quorate_member::UploadRequest;
use quorate_planted::planted;

use crate::config::WriterConfig;
use crate::host::MemberView;

/// A voter is asked for this number of upload intervals, and longer while the log grows.
const ATTEMPT_ROUNDS: u32 = 5;
/// The most voters that are asked. No new write is backed up meanwhile.
const MAX_ATTEMPTS: usize = 4;

/// The attempts of a leader to have its backup continued.
#[derive(Default)]
pub(crate) struct Delegation {
    pub(crate) request: Option<UploadRequest>,
    /// When the request last changed.
    since: Duration,
}

impl Delegation {
    /// Takes the last index in the backup, which the leader cannot continue. Returns whether it
    /// should keep waiting.
    pub(crate) fn advance(
        &mut self,
        index: u64,
        member: &MemberView,
        config: &WriterConfig,
    ) -> bool {
        if planted!(NewLeaderLeavesGap) {
            return false;
        }
        let mut request = UploadRequest { index, attempt: 0 };
        if let Some(previous) = self.request {
            let is_late = member.now - self.since >= config.upload_interval * ATTEMPT_ROUNDS;
            request.attempt = previous.attempt;
            if previous.index == index && is_late {
                request.attempt += 1;
            }
        }
        if self.request != Some(request) {
            self.since = member.now;
        }
        let has_voter = request.attempt < member.peers.voters.min(MAX_ATTEMPTS);
        self.request = has_voter.then_some(request);
        has_voter
    }
}
