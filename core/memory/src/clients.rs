//! What each client holds, and which clients to disconnect when memory is short (MEMORY-3).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::account::Purpose;
use crate::hold::Hold;
use crate::steps;

/// Disconnecting a client that holds less would not help, in bytes.
pub(crate) const MIN_REVOKED_BYTES: u64 = 64 << 10;

/// The clients of some holds.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    uses: BTreeMap<u64, ClientUse>,
    /// See [`ClientUse::is_stalled`].
    stalled: BTreeSet<u64>,
    /// The other clients that have enough output to be disconnected, by its size.
    by_output: BTreeSet<(Reverse<u64>, u64)>,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct ClientUse {
    /// What a disconnect is certain to free, and the output among that.
    bytes: u64,
    output_bytes: u64,
    /// What is freed once the other clients that share it have read it, or are disconnected.
    shared_bytes: u64,
    overdue_holds: u64,
}

impl ClientUse {
    fn of(hold: &Hold) -> Self {
        Self {
            bytes: hold.bytes,
            output_bytes: if hold.purpose == Purpose::Output { hold.bytes } else { 0 },
            shared_bytes: hold.shared_bytes(),
            overdue_holds: hold.is_overdue.into(),
        }
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            bytes: operation(self.bytes, other.bytes),
            output_bytes: operation(self.output_bytes, other.output_bytes),
            shared_bytes: operation(self.shared_bytes, other.shared_bytes),
            overdue_holds: operation(self.overdue_holds, other.overdue_holds),
        }
    }

    /// Whether it is overdue, and holds enough to be disconnected for that. Any shared buffer is
    /// enough: each of many clients could keep another short one.
    fn is_stalled(self) -> bool {
        self.overdue_holds > 0 && (self.bytes >= MIN_REVOKED_BYTES || self.shared_bytes > 0)
    }
}

impl Clients {
    pub(crate) fn add(&mut self, hold: &Hold) {
        self.apply(hold, |sum, part| sum + part);
    }

    pub(crate) fn remove(&mut self, hold: &Hold) {
        self.apply(hold, |sum, part| sum - part);
    }

    /// Whether [`Self::choose`] would choose any client.
    pub(crate) fn has_candidates(&self, excess_bytes: u64) -> bool {
        !self.stalled.is_empty() || excess_bytes > 0 && !self.by_output.is_empty()
    }

    /// Adds the clients to disconnect to `chosen`: all stalled ones, and those with the most output
    /// until `excess_bytes` are freed.
    pub(crate) fn choose(&self, mut excess_bytes: u64, chosen: &mut Vec<u64>) {
        for client in &self.stalled {
            steps::count();
            excess_bytes = excess_bytes.saturating_sub(self.uses[client].bytes);
            chosen.push(*client);
        }
        for (_, client) in &self.by_output {
            steps::count();
            if excess_bytes == 0 {
                return;
            }
            excess_bytes = excess_bytes.saturating_sub(self.uses[client].bytes);
            chosen.push(*client);
        }
    }

    fn apply(&mut self, hold: &Hold, operation: fn(u64, u64) -> u64) {
        let part = ClientUse::of(hold);
        if part == ClientUse::default() {
            return;
        }
        let client = hold.client;
        let sum = self.uses.entry(client).or_default();
        let old = *sum;
        let new = old.combine(part, operation);
        *sum = new;
        if new == ClientUse::default() {
            self.uses.remove(&client);
        }
        if old.is_stalled() {
            self.stalled.remove(&client);
        } else if old.output_bytes >= MIN_REVOKED_BYTES {
            self.by_output.remove(&(Reverse(old.output_bytes), client));
        }
        if new.is_stalled() {
            self.stalled.insert(client);
        } else if new.output_bytes >= MIN_REVOKED_BYTES {
            self.by_output.insert((Reverse(new.output_bytes), client));
        }
    }
}
