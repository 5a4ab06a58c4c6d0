//! The order in which a batch of committed entries becomes visible.
//!
//! Clients run on other threads, and may look at the member between any two steps. They learn of a
//! write in three ways: from its response, by reading the state, and from a watch event. Whichever
//! comes first, everything that derives from the write must already show it.
//!
//! DRIVER-1: watchers and the `Member` learn of applied entries before the state is unlocked, and
//!     responses are sent after that. So a client that has seen a change also finds it in the lease
//!     table, the status and the purge.

use quorate_planted::planted;
use quorate_store::Outcome;
use quorate_store::command::RequestId;

use crate::Halt;
use crate::effect::Committed;
use crate::input::Input;
use crate::state_machine::Applied;

/// The steps of [`apply_batch`], which the owner of a member performs with one batch.
pub trait Applier {
    /// Calls [`crate::StateMachine::apply_slice`]. The state stays locked until [`Self::unlock`].
    ///
    /// # Errors
    /// Those of that call.
    fn apply(&mut self) -> Result<Applied, Halt>;

    /// Calls [`crate::Member::failed`].
    ///
    /// # Errors
    /// Those of that call.
    fn failed(&mut self, halt: Halt) -> Result<Input, Halt>;

    /// Notifies watchers, and updates what is copied from the state.
    fn publish(&mut self, applied: &Applied);

    /// Calls [`crate::Member::step`], and keeps its effects for later.
    ///
    /// # Errors
    /// Those of that call.
    fn step(&mut self, input: Input) -> Result<(), Halt>;

    /// Lets clients read the state again.
    fn unlock(&mut self);

    /// Passes the outcomes of these entries to the requests that wait for them.
    fn respond(&mut self, entries: Vec<Committed>, outcomes: Vec<(RequestId, Outcome)>);
}

/// Performs [`crate::Effect::Apply`] in the order of DRIVER-1.
///
/// # Errors
/// [`Halt`]: this member must stop.
pub fn apply_batch(owner: &mut impl Applier) -> Result<(), Halt> {
    let applied = match owner.apply() {
        Ok(applied) => applied,
        Err(halt) => {
            let stepped = owner.failed(halt).and_then(|input| owner.step(input));
            owner.unlock();
            return stepped;
        }
    };
    if planted!(PublishesAfterUnlock) {
        owner.unlock();
    }
    owner.publish(&applied);
    if planted!(RespondsBeforeLeaseTable) {
        owner.respond(applied.entries.clone(), applied.outcomes.clone());
    }
    let stepped = owner.step(Input::Applied(applied.notice));
    owner.unlock();
    // The entries took effect, even if the member must stop now.
    owner.respond(applied.entries, applied.outcomes);
    stepped
}
