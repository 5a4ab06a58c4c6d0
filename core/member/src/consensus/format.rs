//! Which data format a cluster writes.
//!
//! The first leader of a new cluster chooses the newest format that it and its peers read. From
//! then on, only the operator's consent changes it ([`Operation::UpgradeFormat`]). The format is
//! the first byte of each command, so a new leader finds it at the end of its log.
//!
//! FORMAT-1: without the operator's consent, the log of an existing cluster gets no command of a
//!     later format. So any member can go back to the build that it ran before.
//! FORMAT-2: the consent is logged only while all members are connected, and read the new format.
//!
//! Source: docs/decisions/033-consent.md.
//!
//! [`Operation::UpgradeFormat`]: quorate_store::Operation::UpgradeFormat

use std::collections::BTreeMap;

use quorate_planted::planted;
use quorate_store::command::{FIRST_FORMAT, Proposal};

use crate::boot::Boot;
use crate::state_machine::Notice;

/// What a member knows about formats.
pub(super) struct Formats {
    /// The newest one that this build reads.
    max: u8,
    /// That of the applied state.
    applied: u8,
    /// See [`crate::StateMachine::is_new`].
    is_state_new: bool,
    /// That of a leader's log; `None` before the first command of a new cluster.
    logged: Option<u8>,
    /// The newest one that each connected member reads.
    pub(super) peers: BTreeMap<u64, u8>,
}

impl Formats {
    pub(super) fn new(boot: &Boot) -> Self {
        Self {
            max: boot.settings.max_format,
            applied: boot.format.max(FIRST_FORMAT),
            is_state_new: boot.is_new,
            logged: None,
            peers: BTreeMap::new(),
        }
    }

    pub(super) fn note_applied(&mut self, notice: &Notice) {
        self.applied = self.applied.max(notice.format);
        self.is_state_new = notice.is_new;
    }

    /// Begins to lead. `last_format` is that of the last command that may not be applied yet.
    pub(super) fn begin_term(&mut self, last_format: Option<u8>) {
        self.logged = match last_format {
            Some(format) => Some(format.max(self.applied)),
            None if self.is_state_new => None,
            None => Some(self.applied),
        };
    }

    /// Whether a command of this member's clients may go to the leader, who may run an older build.
    pub(super) fn may_propose(
        &self,
        proposal: &Proposal,
        others: impl Iterator<Item = u64>,
    ) -> bool {
        proposal.format() <= self.applied || self.is_valid_consent(proposal, others)
    }

    /// Whether a leader may log a command.
    pub(super) fn may_append(
        &self,
        proposal: &Proposal,
        others: impl Iterator<Item = u64>,
    ) -> bool {
        proposal.format() <= self.logged.unwrap_or(FIRST_FORMAT)
            || self.is_valid_consent(proposal, others)
    }

    /// Whether a command is the operator's consent to a format that all members read (FORMAT-2).
    fn is_valid_consent(&self, proposal: &Proposal, mut others: impl Iterator<Item = u64>) -> bool {
        if planted!(ConsentIgnoresOldMember) {
            return proposal.is_upgrade();
        }
        proposal.is_upgrade()
            && others.all(|member| self.peers.get(&member) >= Some(&proposal.format()))
    }

    /// The format in which a leader logs these commands, which have passed [`Self::may_append`].
    pub(super) fn for_batch(&mut self, batch: &[Proposal]) -> u8 {
        if planted!(UpgradesWithoutConsent) {
            self.logged = None;
        }
        let logged = self.logged.unwrap_or_else(|| self.newest_common());
        let format = batch.iter().map(Proposal::format).fold(logged, u8::max);
        self.logged = Some(format);
        format
    }

    /// The newest format that this member and all connected ones read.
    fn newest_common(&self) -> u8 {
        self.peers.values().copied().fold(self.max, u8::min).max(FIRST_FORMAT)
    }
}
