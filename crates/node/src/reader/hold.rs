//! A consistent view of a running member's state for a snapshot, while commands continue.

use std::sync::Arc;

use quorate_etcd_files::{SnapshotHeader, Source};
use quorate_member::StateMachine;
use quorate_store::{Store, ValueError, Values};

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
            let (header, _guard) = self.state.begin_walk(thread, SnapshotHeader::of);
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

impl Source for SnapshotSource<'_> {
    fn with_store<R>(&mut self, work: impl FnOnce(&Store) -> R) -> R {
        let result = work(self.reader.state.read(self.thread).store());
        self.throttle.pause();
        result
    }

    fn read<R>(
        &mut self,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<R, ValueError>,
    ) -> Result<R, ValueError> {
        let attempt = |state_machine: &StateMachine, values: &dyn Values| {
            attempt(state_machine.store(), values)
        };
        let result = self.reader.read_blocking(self.thread, attempt);
        self.throttle.pause();
        result
    }
}
