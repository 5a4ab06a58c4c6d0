//! Takes a write through the production [`SpaceCheck`], with the waits of `node::space`.

use quorate_member::admission::{SpaceCheck, SpaceStep};
use quorate_store::{AlarmKind, Operation, StoreId};

use crate::node::{ReadKey, SimNode};

/// How long a write waits for the read index, in milliseconds.
const READ_TIMEOUT_MS: u64 = 3_000;

/// A write that is not admitted yet.
#[derive(Debug)]
pub(crate) struct WaitingWrite {
    pub(crate) store: StoreId,
    pub(crate) operation: Operation,
    /// `None` if it adds nothing to the state.
    pub(crate) check: Option<SpaceCheck>,
    /// What it has waited for last, and until when.
    pub(crate) wait: Option<(Wait, u64)>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait {
    /// The id of the read.
    Read(u64),
    Purge,
    Alarm,
}

/// The result of [`WaitingWrite::advance`].
pub(crate) enum Admission {
    Admitted,
    Refused,
    /// The member cannot confirm that its state is current.
    Unavailable,
    /// It has started this read, and waits for it.
    Reading(ReadKey),
    Waiting,
}

impl WaitingWrite {
    pub(crate) fn new(store: StoreId, operation: Operation) -> Self {
        Self { store, check: SpaceCheck::of(&operation), operation, wait: None }
    }

    /// Takes the next step at a running member that has the store.
    pub(crate) fn advance(&mut self, node: &mut SimNode, now_ms: u64) -> Admission {
        let Some(check) = &mut self.check else {
            return Admission::Admitted;
        };
        let (member, is_default) = (node.running_mut(), self.store == StoreId::DEFAULT);
        let state = member.state_machine.state();
        let store = state.get(self.store).expect("the member has the store");
        if let Some((wait, deadline_ms)) = self.wait {
            let is_over = match wait {
                Wait::Read(id) => !member.is_reading(id),
                Wait::Purge if is_default => member.is_purged(),
                Wait::Purge => store.is_purged(),
                Wait::Alarm => {
                    state.is_raised_for_cluster(AlarmKind::NoSpace)
                        || store.is_raised(AlarmKind::NoSpace)
                }
            };
            if !is_over && now_ms < deadline_ms {
                return Admission::Waiting;
            } else if !is_over && matches!(wait, Wait::Read(_)) {
                return Admission::Unavailable;
            }
        }
        let step =
            check.advance(member.id, &member.limits, (state, store), member.is_low_on_space());
        let (wait, timeout) = match step {
            SpaceStep::Admit => return Admission::Admitted,
            SpaceStep::Refuse => return Admission::Refused,
            SpaceStep::AwaitReadIndex if member.is_quarantined() => return Admission::Unavailable,
            SpaceStep::AwaitReadIndex => {
                let key = node.read();
                self.wait = Some((Wait::Read(key.2), now_ms + READ_TIMEOUT_MS));
                return Admission::Reading(key);
            }
            SpaceStep::AwaitPurge(timeout) => (Wait::Purge, timeout),
            SpaceStep::AwaitAlarm(mut refusal, timeout) => {
                // A tenant has its own quota, but a full disk concerns the default store.
                if !is_default {
                    let largest = member.tenant_refusals.entry(self.store).or_default();
                    *largest = std::mem::take(&mut refusal.refused_for_quota).max(*largest);
                }
                member.refusals.merge(refusal);
                (Wait::Alarm, timeout)
            }
        };
        self.wait = Some((wait, now_ms + timeout.as_millis() as u64));
        Admission::Waiting
    }
}
