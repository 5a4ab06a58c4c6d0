//! Raises, clears and enforces alarms.

use crate::command::{Operation, RENEWAL_FORMAT};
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

    /// Refuses a command that a raised alarm forbids.
    pub(crate) fn check_alarms(&self, operation: &Operation, format: u8) -> Result<(), Refusal> {
        if self.alarms.is_empty() {
            return Ok(());
        }
        if writes(operation) && self.is_raised(AlarmKind::Corrupt) {
            return Err(Refusal::Corrupt);
        }
        if format >= RENEWAL_FORMAT && self.is_ttl_renewal(operation) {
            return Ok(());
        }
        // Commands that add nothing still work, so that clients can free space.
        if operation.growth_bytes().is_some() && self.is_raised(AlarmKind::NoSpace) {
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
        | Operation::UpgradeFormat
        | Operation::Member { .. }
        | Operation::Auth(_) => false,
    }
}
