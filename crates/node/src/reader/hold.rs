//! A consistent view of a running member's state for a snapshot, while commands continue.

use quorate_etcd_files::{SnapshotHeader, Source};
use quorate_member::StateMachine;
use quorate_store::{Store, ValueError, Values};

use super::access::Reader;
use crate::state::StateReadGuard;
use crate::throttle::RequestThrottle;
use crate::unlocked::Unlocked;

/// The state that a snapshot reads. Nothing is purged until this is dropped, so compacted versions
/// take space until then.
pub struct SnapshotSource<'a> {
    reader: &'a Reader,
    thread: &'a mut Unlocked,
    _guard: StateReadGuard,
    throttle: RequestThrottle,
}

impl Reader {
    /// Holds the current state for a snapshot, which a blocking thread of the runtime writes.
    pub fn hold<'a>(&'a self, thread: &'a mut Unlocked) -> (SnapshotHeader, SnapshotSource<'a>) {
        let (header, _guard) = self.state.begin_walk(thread, SnapshotHeader::of);
        let source = SnapshotSource {
            reader: self,
            thread,
            _guard,
            throttle: RequestThrottle::new(self.process.metrics()),
        };
        (header, source)
    }
}

impl Source for SnapshotSource<'_> {
    fn with_store<R>(&mut self, work: impl FnOnce(&Store) -> R) -> R {
        let result = self.reader.view_with(self.thread, work);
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
