//! A consistent view of a running member's state for a snapshot, while commands continue.

use std::sync::Arc;

use quorate_etcd_files::{SnapshotHeader, Source};
use quorate_member::{Hold, HoldPurpose, StateMachine};
use quorate_store::{Store, StoreId, ValueError, Values};

use super::access::{PURGE_POLL_INTERVAL, Reader};
use crate::throttle::RequestThrottle;
use crate::unlocked::{Unlocked, spawn_blocking};

/// The store that a snapshot reads. It is not purged until this is dropped, so compacted versions
/// take space until then.
pub struct SnapshotSource<'a> {
    reader: &'a Reader,
    thread: &'a mut Unlocked,
    _hold: Hold,
    throttle: RequestThrottle,
}

impl Reader {
    /// Holds the current state for a snapshot, which `write` writes on a blocking thread.
    pub fn hold(
        self: Arc<Self>,
        write: impl FnOnce(SnapshotHeader, SnapshotSource<'_>) + Send + 'static,
    ) {
        spawn_blocking(move |thread| {
            await_store_purge(&self, thread);
            // Under one lock, so that nothing is purged between the header and the hold.
            let mut state_machine = self.base.state.write(thread);
            let hold = state_machine.hold(HoldPurpose::Snapshot(self.scope.store()));
            let header = self.store_in(&state_machine).map(|store| {
                let head = state_machine.state().head_of(store);
                let (index, term) = state_machine.applied();
                // The index of the log would reveal how much other tenants write.
                let index = self.scope.log_index(index, store.revision());
                SnapshotHeader { applied: (index, term), time: state_machine.time(), head }
            });
            drop(state_machine);
            // Dropping `write` fails the request.
            let Some(header) = header else {
                return;
            };
            let source = SnapshotSource {
                reader: &self,
                thread,
                _hold: hold,
                throttle: RequestThrottle::new(self.base.process.metrics()),
            };
            write(header, source);
        });
    }
}

/// With overlapping snapshots, a tenant could otherwise keep its history beyond its limit.
fn await_store_purge(reader: &Reader, thread: &mut Unlocked) {
    let is_purged =
        |state_machine: &StateMachine| reader.store_in(state_machine).is_none_or(Store::is_purged);
    while reader.is_limited() && !is_purged(&reader.base.state.read(thread)) {
        // A stopped member never finishes the purge.
        if reader.base.inbox.lock().closed {
            return;
        }
        std::thread::sleep(PURGE_POLL_INTERVAL);
    }
}

/// The store is missing only if the whole state was replaced, which fails the snapshot in the end.
fn with_walked<R>(state_machine: &StateMachine, id: StoreId, work: impl FnOnce(&Store) -> R) -> R {
    match state_machine.state().get_walked(id) {
        Some(store) => work(store),
        None => work(&Store::default()),
    }
}

impl Source for SnapshotSource<'_> {
    fn with_store<R>(&mut self, work: impl FnOnce(&Store) -> R) -> R {
        let id = self.reader.scope.store();
        let result = with_walked(&self.reader.base.state.read(self.thread), id, work);
        self.throttle.pause();
        result
    }

    fn read<R>(
        &mut self,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<R, ValueError>,
    ) -> Result<R, ValueError> {
        let id = self.reader.scope.store();
        let attempt = |state_machine: &StateMachine, values: &dyn Values| {
            with_walked(state_machine, id, |store| attempt(store, values))
        };
        let result = self.reader.read_blocking(self.thread, attempt);
        self.throttle.pause();
        result
    }
}
