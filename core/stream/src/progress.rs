//! How far a watcher has read, shared between the hub that notifies it and the task that serves it.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_store::Revision;

/// The positions of a watcher of either API in history.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The first revision with a change since [`Self::take_first_change`]; 0 for none.
    first_change: AtomicU64,
    /// The next revision to read while it is behind, otherwise 0.
    reads_from: AtomicU64,
}

impl Progress {
    /// Notes a change at `revision`. Returns whether the watcher must be woken for it.
    pub(crate) fn note_change(&self, revision: Revision) -> bool {
        // Only the first change is kept: the watcher finds later ones by reading on.
        let first = &self.first_change;
        let revision = revision.get();
        let noted = first.compare_exchange(0, revision, Ordering::AcqRel, Ordering::Acquire);
        noted.is_ok()
    }

    /// Whether there is a change to take.
    pub(crate) fn has_change(&self) -> bool {
        self.first_change.load(Ordering::Acquire) > 0
    }

    /// The first revision with a change since the last call.
    pub(crate) fn take_first_change(&self) -> Option<Revision> {
        let first = self.first_change.swap(0, Ordering::AcqRel);
        (first > 0).then(|| Revision::new(first))
    }

    /// Notes the next revision that the watcher will read, for operators. `None`: it has caught up.
    pub(crate) fn set_next(&self, next: Option<Revision>) {
        let next = next.map_or(0, Revision::get);
        self.reads_from.store(next, Ordering::Relaxed);
    }

    /// The first revision that it has not read; `None` if there are no events for it to read.
    pub(crate) fn next(&self) -> Option<Revision> {
        // A watcher that is behind reads on from its position, whatever has changed since.
        let positions = [&self.reads_from, &self.first_change].map(|at| at.load(Ordering::Relaxed));
        positions.into_iter().find(|at| *at > 0).map(Revision::new)
    }
}
