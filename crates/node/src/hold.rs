//! A consistent view of a running member's state for a snapshot, while commands continue.

use std::sync::Arc;

use quorate_etcd_files::{SnapshotHeader, Source};
use quorate_store::{Store, ValueError, Values};
use tokio::runtime::Handle;

use super::reader::Reader;
use super::state::StateReadGuard;
use super::throttle::RequestThrottle;

/// The state that a snapshot reads. Nothing is purged until this is dropped, so compacted versions take space until
/// then.
///
/// Used by a blocking thread of the member's runtime.
pub struct HeldState {
    reader: Arc<Reader>,
    _guard: StateReadGuard,
    throttle: RequestThrottle,
}

impl Reader {
    /// Holds the current state for a snapshot.
    pub fn hold(self: &Arc<Self>) -> (SnapshotHeader, HeldState) {
        let mut machine = self.state.machine_mut();
        let guard = self.state.guard_state();
        let header = SnapshotHeader::of(&mut machine);
        drop(machine);
        let held = HeldState {
            throttle: RequestThrottle::new(self.process.metrics()),
            reader: self.clone(),
            _guard: guard,
        };
        (header, held)
    }
}

impl Source for HeldState {
    fn with_store<R>(&self, work: impl FnOnce(&Store) -> R) -> R {
        let done = work(self.reader.state.machine().store());
        self.throttle.pause();
        done
    }

    fn read<R>(
        &self,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<R, ValueError>,
    ) -> Result<R, ValueError> {
        let read = self
            .reader
            .read(|machine, values| attempt(machine.store(), values));
        let read = Handle::current().block_on(read);
        self.throttle.pause();
        read
    }
}
