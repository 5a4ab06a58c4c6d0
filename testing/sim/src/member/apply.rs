//! Applies a batch in the production order, and looks at the member as the fastest client would.

use quorate_member::{Applied, Applier, Committed, Effect, Halt, Input, Now, apply_batch};
use quorate_store::Outcome;
use quorate_store::command::RequestId;

use super::{MemberEvent, SimMember};

/// One batch on its way through a member.
struct Applying<'a> {
    member: &'a mut SimMember,
    now: Now,
    /// The entries to apply, and then those that were applied.
    entries: Vec<Committed>,
    effects: &'a mut Vec<Effect>,
    /// The responses; `None` if the batch could not be applied.
    outcomes: Option<Vec<(RequestId, Outcome)>>,
}

impl SimMember {
    /// Appends the effects that the batch causes to `effects`.
    pub(super) fn apply_all(
        &mut self,
        now: Now,
        entries: Vec<Committed>,
        effects: &mut Vec<Effect>,
        out: &mut Vec<MemberEvent>,
    ) -> Result<(), Halt> {
        let mut applying = Applying { member: self, now, entries, effects, outcomes: None };
        let result = apply_batch(&mut applying);
        let (entries, outcomes) = (applying.entries, applying.outcomes);
        if let Some(outcomes) = outcomes.filter(|_| !entries.is_empty()) {
            let mut outcomes = outcomes.into_iter();
            let entries = entries.into_iter().map(|entry| {
                let outcome = (!entry.data.is_empty()).then(|| outcomes.next());
                (entry, outcome.map(|outcome| outcome.expect("one for each command")))
            });
            let (entries, has_diverged) = (entries.collect(), self.has_diverged);
            out.push(MemberEvent::Applied { entries, has_diverged });
        }
        result
    }
}

impl Applying<'_> {
    /// Checks what a client finds that has just learned of the batch through `source`.
    fn check_visible(&self, source: &str) {
        let consensus = self.member.member.consensus();
        if consensus.quarantine().is_some() {
            return;
        }
        let mut leases = consensus.leases_by_end();
        leases.sort_unstable();
        let store = self.member.state_machine.store();
        let is_current = store.running_leases().map(|lease| lease.id).eq(leases);
        assert!(is_current, "DRIVER-1: the leases after {source}");
        let (status, applied) = (consensus.status(), self.member.state_machine.applied().0);
        assert_eq!(status.applied, applied, "DRIVER-1: the status after {source}");
    }
}

impl Applier for Applying<'_> {
    fn apply(&mut self) -> Result<Applied, Halt> {
        let applied = self.member.apply(std::mem::take(&mut self.entries))?;
        if let Some(backlog) = &self.member.backlog {
            backlog.add(&applied.entries);
            backlog.add(&applied.located);
        }
        self.outcomes = Some(Vec::new());
        Ok(applied)
    }

    fn failed(&mut self, halt: Halt) -> Result<Input, Halt> {
        self.member.member.failed(halt)
    }

    /// These members have no open streams; `crate::watch` has them.
    fn publish(&mut self, _: &Applied) {}

    fn step(&mut self, input: Input) -> Result<(), Halt> {
        self.member.member.step(self.now, input, self.effects)
    }

    fn unlock(&mut self) {
        if self.outcomes.is_some() {
            self.check_visible("a read");
        }
    }

    fn respond(&mut self, entries: Vec<Committed>, outcomes: Vec<(RequestId, Outcome)>) {
        self.check_visible("a response");
        (self.entries, self.outcomes) = (entries, Some(outcomes));
    }
}
