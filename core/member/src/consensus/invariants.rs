//! What holds after every step of the consensus layer. Only the tests and the simulator check it.

use quorate_planted::test_assert;

use super::Consensus;
use crate::effect::Effect;
use crate::quarantine::Quarantine;

/// The values before a step that its result is compared with.
#[derive(Clone, Copy)]
pub(super) struct BeforeStep {
    committed: u64,
    is_quarantined: bool,
    has_lost_log: bool,
}

impl Consensus {
    pub(super) fn before_step(&self) -> BeforeStep {
        BeforeStep {
            committed: self.raft.committed(),
            is_quarantined: self.repair.quarantine.is_some(),
            has_lost_log: self.has_lost_log(),
        }
    }

    fn has_lost_log(&self) -> bool {
        matches!(self.repair.quarantine, Some(Quarantine::Lost { .. }))
    }

    /// Checks the state after a step, and the `effects` of that step.
    pub(super) fn check_invariants(&self, before: BeforeStep, effects: &[Effect]) {
        let committed = self.raft.committed();
        test_assert!(committed >= before.committed, "the commit index never decreases");
        test_assert!(
            [self.applied, self.raft.delivered(), committed, self.raft.last_index()].is_sorted(),
            "CONSENSUS-1: an entry is logged, then committed, then applied"
        );

        let exposes_state =
            |effect: &Effect| matches!(effect, Effect::ReadReady { .. } | Effect::SendState { .. });
        let stays_quarantined = before.is_quarantined && self.repair.quarantine.is_some();
        test_assert!(
            !stays_quarantined || !effects.iter().any(exposes_state),
            "REPAIR-1: a quarantined state reaches no client or peer"
        );

        if before.has_lost_log {
            let uses_log =
                |effect: &Effect| matches!(effect, Effect::Persist(_) | Effect::Apply(_));
            test_assert!(!effects.iter().any(uses_log), "REPAIR-2: a lost log is not used");
            test_assert!(self.has_lost_log(), "REPAIR-2: only a received state replaces the log");
            return;
        }

        let is_leader = self.raft.is_leader();
        test_assert!(self.leadership.is_active == is_leader, "each change of role is handled");
        test_assert!(
            is_leader || self.leadership.pending.is_empty(),
            "FORWARD-1, FORWARD-2: no command stays in the leader's queue for a later term"
        );
        self.attempts.check_invariants(self.raft.term());
        self.reads.check_invariants(self.member, self.raft.leader());
    }
}
