//! Measures what applying entries costs each tenant.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_member::Committed;
use quorate_os::thread_cpu_time;
use quorate_store::{Command, StoreId};

use crate::inbox::Inbox;
use crate::scope::Scopes;

/// Reads the clock only when the store changes, and so never in a cluster without tenants.
#[derive(Default)]
pub(super) struct Stopwatch {
    /// The tenant's store that the thread works for, and its CPU time when it began.
    running: Option<(StoreId, Duration)>,
    /// The time that is not charged yet. The slices of a paused command add up to one step, because
    /// all later writes wait for it.
    times: BTreeMap<StoreId, Duration>,
}

impl Stopwatch {
    #[inline]
    pub(super) fn switch_to(&mut self, store: StoreId) {
        let next = (store != StoreId::DEFAULT).then_some(store);
        if next != self.running.map(|(store, _)| store) {
            // CPU time, so that a tenant is not charged while the thread is descheduled.
            let now = thread_cpu_time();
            if let Some((previous, began)) = self.running {
                *self.times.entry(previous).or_default() += now - began;
            }
            self.running = next.map(|store| (store, now));
        }
    }

    /// As [`Self::switch_to`], but only for a store that has had a command of its own.
    pub(super) fn resume(&mut self, store: StoreId) {
        let has_time = self.times.contains_key(&store);
        self.switch_to(if has_time { store } else { StoreId::DEFAULT });
    }

    pub(super) fn stop(&mut self) {
        self.switch_to(StoreId::DEFAULT);
    }

    /// Charges the time and the bytes of applied entries. Call this before their writes end.
    pub(super) fn charge(&mut self, entries: &[Committed], scopes: &Scopes, inbox: &Inbox) {
        if self.times.is_empty() {
            return;
        }
        let mut logged_bytes = BTreeMap::<_, u64>::new();
        for entry in entries.iter().filter(|entry| !entry.data.is_empty()) {
            *logged_bytes.entry(Command::store_of(&entry.data)).or_default() +=
                entry.data.len() as u64;
        }
        for (store, bytes) in logged_bytes {
            let Some((time, scope)) = self.times.remove(&store).zip(scopes.get(store)) else {
                continue;
            };
            let lanes = &inbox.lock().waiters.lanes;
            scope.meter.account.with(|accounts, id| lanes.applied(accounts, id, bytes, time));
        }
    }
}
