//! What a snapshot is made from.

use quorate_store::{ClusterTime, Head, Store, ValueError, Values};

/// A state that stays readable while commands are applied. Nothing may be purged from it.
pub trait Source {
    /// Looks at the store. A running member cannot apply commands meanwhile, so `work` must be
    /// short.
    fn with_store<R>(&mut self, work: impl FnOnce(&Store) -> R) -> R;

    /// Looks at the store and reads values. `attempt` is repeated if a value has to be fetched from
    /// disk first.
    ///
    /// # Errors
    /// Those of `attempt`.
    fn read<R>(
        &mut self,
        attempt: impl FnMut(&Store, &dyn Values) -> Result<R, ValueError>,
    ) -> Result<R, ValueError>;
}

/// The state of a member that is not running.
impl<V: Values> Source for (&Store, &V) {
    fn with_store<R>(&mut self, work: impl FnOnce(&Store) -> R) -> R {
        work(self.0)
    }

    fn read<R>(
        &mut self,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<R, ValueError>,
    ) -> Result<R, ValueError> {
        attempt(self.0, self.1)
    }
}

/// The part of a state that is copied when a snapshot begins.
#[derive(Clone, Debug)]
pub struct SnapshotHeader {
    /// Index and term of the last entry applied.
    pub applied: (u64, u64),
    /// The cluster's data format.
    pub format: u8,
    /// The highest cluster time applied.
    pub time: ClusterTime,
    /// Leases, members, alarms, users, the revision and the compaction.
    pub head: Head,
}
