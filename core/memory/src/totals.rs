//! Running sums over the holds that count against one limit: those of an owner, or all of them.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::account::{Balance, Purpose};
use crate::clients::Clients;
use crate::hold::{Hold, HoldId, SharedBuffer};

/// Memory counts as short for this long after a hold did not fit, in milliseconds.
pub(crate) const SHORTAGE_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) balance: Balance,
    pub(crate) clients: Clients,
    /// Memory counts as short before this time, because a hold did not fit into the limit.
    pub(crate) short_until_ms: u64,
    /// How many holds share each buffer. The balance counts it once.
    buffers: BTreeMap<SharedBuffer, usize>,
    holders: Holders,
}

/// The waiting calls that hold memory. A call that holds nothing frees nothing by running.
#[derive(Debug, Default)]
struct Holders {
    held_bytes: u64,
    by_age: BTreeSet<HoldId>,
    by_claim: BTreeSet<(u64, HoldId)>,
}

impl Totals {
    pub(crate) fn add(&mut self, id: HoldId, hold: &Hold) {
        self.balance.add(hold.purpose, hold.bytes);
        self.clients.add(hold);
        if let Some(buffer) = hold.shared {
            let hold_count = self.buffers.entry(buffer).or_default();
            *hold_count += 1;
            if *hold_count == 1 {
                self.balance.add(Purpose::Output, buffer.bytes);
            }
        }
        if let Some(waiter) = hold.waiter
            && waiter.claim.held_bytes > 0
        {
            self.holders.held_bytes += waiter.claim.held_bytes;
            self.holders.by_age.insert(id);
            self.holders.by_claim.insert((waiter.claim.bytes, id));
        }
    }

    /// Undoes [`Self::add`] of a hold that has not changed since.
    pub(crate) fn remove(&mut self, id: HoldId, hold: &Hold) {
        self.balance.remove(hold.purpose, hold.bytes);
        self.clients.remove(hold);
        if let Some(buffer) = hold.shared {
            let hold_count = self.buffers.get_mut(&buffer).expect("the hold was added");
            *hold_count -= 1;
            if *hold_count == 0 {
                self.buffers.remove(&buffer);
                self.balance.remove(Purpose::Output, buffer.bytes);
            }
        }
        if let Some(waiter) = hold.waiter
            && waiter.claim.held_bytes > 0
        {
            self.holders.held_bytes -= waiter.claim.held_bytes;
            self.holders.by_age.remove(&id);
            self.holders.by_claim.remove(&(waiter.claim.bytes, id));
        }
    }

    pub(crate) fn has_buffer(&self, buffer: SharedBuffer) -> bool {
        self.buffers.contains_key(&buffer)
    }

    pub(crate) fn note_shortage(&mut self, now_ms: u64) {
        self.short_until_ms = now_ms + SHORTAGE_MS;
    }

    /// How many bytes disconnects must free at once. Output cannot be refused, so nothing else
    /// limits it. The margin is for a state that has grown since the holds were granted.
    pub(crate) fn excess_bytes(&self, limit: u64) -> u64 {
        self.balance.total().saturating_sub(limit.saturating_add(limit / 4))
    }

    /// The lowest limit at which a waiting call that holds memory can continue, once all calls that
    /// do not wait have ended; 0 if there is no such call.
    pub(crate) fn min_limit_without_deadlock(&self) -> u64 {
        let Some((claim_bytes, _)) = self.holders.by_claim.first() else { return 0 };
        let stuck_bytes = self.balance.of(Purpose::Resident) + self.holders.held_bytes;
        stuck_bytes.saturating_add(*claim_bytes)
    }

    /// The call to refuse, if only waiting calls could free enough for any of them (MEMORY-2).
    pub(crate) fn deadlock_victim(&self, limit: u64) -> Option<HoldId> {
        if self.min_limit_without_deadlock() <= limit {
            return None;
        }
        self.holders.by_age.last().copied()
    }
}
