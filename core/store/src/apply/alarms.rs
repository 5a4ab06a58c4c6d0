//! Raises, clears and enforces alarms.

use crate::command::Operation;
use crate::{Alarm, AlarmBy, AlarmKind, Refusal, Reply, Store};

impl Store {
    /// Raises or clears an alarm. Returns it unless there was nothing to clear.
    pub(crate) fn alarm(&mut self, alarm: Alarm, raise: bool, by: AlarmBy) -> Reply {
        let clients = self.alarms.get(&alarm) == Some(&AlarmBy::Client);
        let affected = if raise {
            // An alarm stays the operator's even if a member raises it again.
            let by = if clients { AlarmBy::Client } else { by };
            self.alarms.insert(alarm, by);
            true
        } else if clients && by != AlarmBy::Client {
            false
        } else {
            self.alarms.remove(&alarm).is_some()
        };
        Reply::Alarm(affected.then_some(alarm))
    }

    /// As [`Self::is_raised`], without the alarms of [`AlarmBy::Quota`].
    pub fn is_raised_except_quota(&self, kind: AlarmKind) -> bool {
        (self.alarms.iter()).any(|(alarm, by)| alarm.kind == kind && *by != AlarmBy::Quota)
    }

    /// Refuses a command that one of the alarms forbids for which `is_raised` returns true.
    pub(crate) fn check_alarms(
        &self,
        operation: &Operation,
        is_raised: fn(&Self, AlarmKind) -> bool,
    ) -> Result<(), Refusal> {
        if self.alarms.is_empty() {
            return Ok(());
        }
        if writes(operation) && is_raised(self, AlarmKind::Corrupt) {
            return Err(Refusal::Corrupt);
        }
        // Commands that add nothing still work, so that clients can free space.
        if operation.growth_bytes().is_some() && is_raised(self, AlarmKind::NoSpace) {
            return Err(Refusal::NoSpace);
        }
        Ok(())
    }
}

/// Whether the CORRUPT alarm refuses it. Revoking stays allowed, because leases must still expire.
fn writes(operation: &Operation) -> bool {
    match operation {
        Operation::Put(_)
        | Operation::DeleteRange(_)
        | Operation::Txn(_)
        | Operation::Compact { .. }
        | Operation::LeaseGrant { .. }
        | Operation::Tree(_)
        | Operation::Mirror(_) => true,
        Operation::LeaseRevoke { .. }
        | Operation::LeaseRenew { .. }
        | Operation::LeaseRenewBatch { .. }
        | Operation::LeaseEnds { .. }
        | Operation::Alarm { .. }
        | Operation::Expire
        | Operation::Tick
        | Operation::Tenant(_)
        | Operation::Member { .. }
        | Operation::Auth(_) => false,
    }
}
