//! A position in a backup.

use std::fmt;

use quorate_member::StateMachine;
use quorate_store::UnixMs;
use quorate_store::codec::{DecodeError, Read, Wire, Write as _};

use crate::target::rfc3339;

/// A state in the timeline of a cluster.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Point {
    /// Index of the last applied log entry.
    pub index: u64,
    /// The revision after it.
    pub revision: u64,
    /// When the leader had this state, by its clock.
    pub time: UnixMs,
}

impl Point {
    /// The state that a state machine has at `time`.
    pub fn of(state_machine: &StateMachine, time: UnixMs) -> Self {
        let revision = state_machine.store().revision().get();
        Self::new(state_machine.applied().0, revision, time.0)
    }

    pub(crate) fn new(index: u64, revision: u64, time: u64) -> Self {
        Self { index, revision, time: UnixMs(time) }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "revision {} ({})", self.revision, rfc3339(self.time))
    }
}

impl Wire for Point {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.index);
        out.u64(self.revision);
        out.u64(self.time.0);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self::new(read.u64()?, read.u64()?, read.u64()?))
    }
}
