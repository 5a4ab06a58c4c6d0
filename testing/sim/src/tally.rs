//! Statistics of runs: virtual time, checked operations, and injected faults by kind.

use std::fmt;
use std::ops::AddAssign;

use clap::ValueEnum;

/// A kind of fault that can be injected, or disabled.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub enum Fault {
    /// A process is killed. Its unsynced writes are kept, lost or torn.
    Crash,
    /// The power fails during a disk operation, or the disk returns an error.
    Disk,
    /// A disk completes no operation for a while.
    Stall,
    /// A checkpoint, a value or a log record is corrupted.
    Corruption,
    /// A process is paused for a while.
    Pause,
    /// A wall clock jumps.
    Clock,
    /// The network is partitioned: one member, several, or in one direction only.
    Partition,
    /// A connection breaks and loses messages, or goes silent for good.
    Disconnect,
    /// A member is added, promoted or removed.
    Membership,
    /// The leadership is transferred.
    Transfer,
    /// The object store of a backup is slow, fails, loses a reply or applies a write late.
    ObjectStore,
    /// A member's state is quarantined or replaced, or a mirror needs a second copy.
    StateLoss,
    /// Values leave memory, so that reads must wait for the disk.
    Eviction,
    /// A write is refused because a member's queue is full.
    Overload,
    /// A copy of a cluster runs beside its original.
    Clone,
    /// A member does not apply a write, so its state diverges.
    MissedWrite,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("none is hidden").get_name())
    }
}

/// Statistics of one or more runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Number of runs.
    pub runs: u64,
    /// Virtual time, in milliseconds.
    pub ms: u64,
    /// Commands, linearizable reads and watch events; each was checked.
    pub operations: u64,
    faults: [u64; Fault::MissedWrite as usize + 1],
}

impl Tally {
    /// Number of injected faults by kind.
    pub fn faults(&self) -> impl Iterator<Item = (Fault, u64)> {
        Fault::value_variants().iter().copied().zip(self.faults)
    }

    pub(crate) fn add(&mut self, fault: Fault, times: u64) {
        self.faults[fault as usize] += times;
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.runs += other.runs;
        self.ms += other.ms;
        self.operations += other.operations;
        for (sum, count) in self.faults.iter_mut().zip(other.faults) {
            *sum += count;
        }
    }
}
