//! A consistent view of a running member's state for a snapshot, while commands continue.

use std::sync::Arc;

use quorate_etcd_files::{SnapshotHeader, Source};
use quorate_member::{Hold, HoldPurpose};
use quorate_store::{Store, ValueError, Values};

use super::access::Reader;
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
            // Under one lock, so that nothing is purged between the header and the hold.
            let mut state_machine = self.base.state.write(thread);
            let hold = state_machine.hold(HoldPurpose::Snapshot);
            let header = SnapshotHeader {
                applied: state_machine.applied(),
                format: state_machine.format(),
                time: state_machine.time(),
                head: state_machine.state().head(),
            };
            drop(state_machine);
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

impl Source for SnapshotSource<'_> {
    fn with_store<R>(&mut self, work: impl FnOnce(&Store) -> R) -> R {
        let result = work(self.reader.base.state.read(self.thread).store());
        self.throttle.pause();
        result
    }

    fn read<R>(
        &mut self,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<R, ValueError>,
    ) -> Result<R, ValueError> {
        let result = self.reader.read_blocking(self.thread, |state_machine, values| {
            attempt(state_machine.store(), values)
        });
        self.throttle.pause();
        result
    }
}
