//! A consistent view of a running member's state for a snapshot, while commands continue.

use std::sync::Arc;

use quorate_etcd_files::{SnapshotHeader, Source};
use quorate_member::StateMachine;
use quorate_store::{Store, StoreId, ValueError, Values};

use super::access::Reader;
use crate::state::StateReadGuard;
use crate::throttle::RequestThrottle;
use crate::unlocked::{Unlocked, spawn_blocking};

/// The state that a snapshot reads. Nothing is purged until this is dropped, so compacted versions
/// take space until then.
pub struct SnapshotSource<'a> {
    reader: &'a Reader,
    thread: &'a mut Unlocked,
    _guard: StateReadGuard,
    throttle: RequestThrottle,
}

impl Reader {
    /// Holds the current state for a snapshot, which `write` writes on a blocking thread.
    pub fn hold(
        self: Arc<Self>,
        write: impl FnOnce(SnapshotHeader, SnapshotSource<'_>) + Send + 'static,
    ) {
        spawn_blocking(move |thread| {
            let (header, _guard) = self.state.begin_walk(thread, |state_machine| {
                let header = SnapshotHeader::of(state_machine);
                let store = self.store_in(state_machine)?;
                let (head, (index, term)) = (store.head(), header.applied);
                // The index of the log would reveal how much other tenants write.
                let index = store.tenant().map_or(index, |_| store.revision().get());
                Some(SnapshotHeader {
                    applied: (index, term),
                    time: header.time,
                    head,
                })
            });
            // Dropping `write` fails the request.
            let Some(header) = header else {
                return;
            };
            let source = SnapshotSource {
                reader: &self,
                thread,
                _guard,
                throttle: RequestThrottle::new(self.process.metrics()),
            };
            write(header, source);
        });
    }
}

/// The store is missing only if the whole state was replaced, which fails the snapshot in the end.
fn with_walked<R>(state_machine: &StateMachine, id: StoreId, work: impl FnOnce(&Store) -> R) -> R {
    match state_machine.store().get_walked(id) {
        Some(store) => work(store),
        None => work(&Store::default()),
    }
}

impl Source for SnapshotSource<'_> {
    fn with_store<R>(&mut self, work: impl FnOnce(&Store) -> R) -> R {
        let id = self.reader.scope.store();
        let result = with_walked(&self.reader.state.read(self.thread), id, work);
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
