//! Replaces this member's state with one received from another member, step by step.
//!
//! The state's values are in the log already. The log is made to continue after the new state, a
//! checkpoint of it is written, and consensus layer and state machine restart from it. Until that
//! checkpoint is durable, a crash brings back the old state.

use quorate_planted::{planted, test_assert};

use super::Member;
use crate::Halt;
use crate::checkpoint::Checkpoint;
use crate::clocks::Now;
use crate::effect::Effect;
use crate::effect::Task;
use crate::input::Input;
use crate::quarantine::StateUse;

/// Progress of an installation.
#[derive(Debug, Default)]
pub(super) enum Install {
    #[default]
    None,
    /// Waits until other background work has ended. Has the index and term of the received state.
    Waiting(u64, u64),
    /// Its checkpoint is being written.
    Saving,
    /// Its checkpoint is durable.
    Saved(Checkpoint),
}

impl Install {
    pub(super) fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }
}

impl Member {
    /// Whether a state that ends with this entry is needed.
    pub fn wants_state(&self, index: u64, term: u64) -> bool {
        self.consensus.use_of(index, term) != StateUse::None
    }

    /// Notes that the files were kept: see [`crate::Consensus::must_keep_files`].
    pub fn note_files_kept(&mut self) {
        self.consensus.note_files_kept();
    }

    /// Whether an earlier transfer has left a copy of the files with all applied entries (FORK-3).
    pub fn has_current_copy(&self) -> bool {
        self.copied_index == Some(self.applied)
    }

    /// Notes such a copy.
    pub fn note_current_copy(&mut self) {
        self.copied_index = Some(self.applied);
    }

    /// Takes a complete received state that ends with this entry. [`Effect::ReplaceState`] or
    /// [`Effect::DropState`] will follow.
    pub fn received_state(&mut self, index: u64, term: u64) {
        test_assert!(self.install.is_none(), "one state is installed at a time");
        self.install = Install::Waiting(index, term);
    }

    /// Notes that `bytes` bytes of a state were received in vain. Those that are among entries stay
    /// in the log until checkpoints free them.
    pub fn discarded_state(&mut self, bytes: u64) {
        self.schedule.grew_by(bytes);
    }

    pub(super) fn advance_install(&mut self, now: Now, out: &mut Vec<Effect>) -> Result<(), Halt> {
        match self.install {
            Install::Waiting(index, term) => self.begin_install(now, index, term, out),
            // Only terms and votes are still being written (MEMBER-1). They must be durable first.
            Install::Saved(_) if self.persisting == 0 => {
                out.push(Effect::ReplaceState);
                Ok(())
            }
            Install::None | Install::Saving | Install::Saved(_) => Ok(()),
        }
    }

    fn begin_install(
        &mut self,
        now: Now,
        index: u64,
        term: u64,
        out: &mut Vec<Effect>,
    ) -> Result<(), Halt> {
        // Decide again at every turn: meanwhile the member may have caught up, or won an election.
        let used = self.consensus.use_of(index, term);
        if used == StateUse::Fork {
            return Err(Halt::Contradiction { index, term });
        }
        let leads = self.consensus.status().leader == Some(self.settings.member);
        // An entry has failed since the transfer began (REPAIR-5). This member asks for the state
        // again, and the next transfer begins by keeping the files.
        let mut must_keep_files = self.consensus.must_keep_files();
        if planted!(ReplacesOnlyCopy) {
            must_keep_files = false;
        }
        if used == StateUse::None || leads || must_keep_files {
            self.install = Install::None;
            out.push(Effect::DropState);
            return self.step(now, Input::Installing(false), out);
        }
        // Stop the log from growing, then wait until no task and no write uses the old state.
        self.step(now, Input::Installing(true), out)?;
        let mut is_checkpointing = self.is_checkpointing;
        if planted!(InstallsOverCheckpoint) {
            is_checkpointing = false;
        }
        if is_checkpointing || self.is_reclaiming {
            // This function runs again in the next turn.
            out.push(Effect::CancelTasks);
        } else if self.persisting == 0 {
            if used == StateUse::StateOnly {
                // The log is intact and its entries are applied again, so it need not be changed.
                out.push(Effect::ReplaceState);
            } else {
                self.install = Install::Saving;
                let hard = self.consensus.hard();
                out.push(Effect::Start(Task::SaveState { hard }));
            }
        }
        Ok(())
    }
}
