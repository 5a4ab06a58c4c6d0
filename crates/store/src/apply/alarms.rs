//! Raises, clears and enforces alarms.

use crate::command::Body;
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
        } else if clients && by == AlarmBy::Member {
            false
        } else {
            self.alarms.remove(&alarm).is_some()
        };
        Reply::Alarm(affected.then_some(alarm))
    }

    /// Refuses a command that a raised alarm forbids.
    pub(crate) fn check_alarms(&self, body: &Body) -> Result<(), Refusal> {
        if self.alarms.is_empty() {
            return Ok(());
        }
        if writes(body) && self.is_raised(AlarmKind::Corrupt) {
            return Err(Refusal::Corrupt);
        }
        // Commands that add nothing still work, so that clients can free space.
        if body.growth_bytes().is_some() && self.is_raised(AlarmKind::NoSpace) {
            return Err(Refusal::NoSpace);
        }
        Ok(())
    }
}

/// Whether the CORRUPT alarm refuses it. Revoking stays allowed, because leases must still expire.
fn writes(body: &Body) -> bool {
    match body {
        Body::Put(_)
        | Body::DeleteRange(_)
        | Body::Txn(_)
        | Body::Compact { .. }
        | Body::LeaseGrant { .. }
        | Body::Tree(_)
        | Body::Mirror(_) => true,
        Body::LeaseRevoke { .. }
        | Body::LeaseRenew { .. }
        | Body::LeaseRenewBatch { .. }
        | Body::LeaseEnds { .. }
        | Body::Alarm { .. }
        | Body::Expire
        | Body::Tick
        | Body::Member { .. }
        | Body::Auth(_) => false,
    }
}
