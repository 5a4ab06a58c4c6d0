//! Notices between two ticks that the state has grown, because fast writes could fill a small
//! memory within one.

/// The limits are checked after the log or the state has grown by this part of the state's memory.
const CHECK_DIVISOR: u64 = 8;
/// The state is measured after the log has grown by this part. A v2 write that creates all its
/// parent directories takes up to a hundred times its size.
const MEASURE_DIVISOR: u64 = 1_024;

/// What was applied since the last check of the limits.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    /// The memory of the state at that check, in bytes.
    checked_bytes: u64,
    /// The size of the entries since then, and what that was at the last measurement.
    entry_bytes: u64,
    measured_entry_bytes: u64,
}

impl Growth {
    /// Begins after a check that has found a state of `checked_bytes`.
    pub(crate) fn since(checked_bytes: u64) -> Self {
        Self { checked_bytes, ..Self::default() }
    }

    pub(crate) fn add_entries(&mut self, bytes: u64) {
        self.entry_bytes += bytes;
    }

    /// Whether a member with `state_bytes` of memory for its state must check its limits now.
    /// `measure` returns the memory of the state.
    #[inline]
    pub(crate) fn is_check_due(&mut self, state_bytes: u64, measure: impl FnOnce() -> u64) -> bool {
        if self.entry_bytes - self.measured_entry_bytes <= state_bytes / MEASURE_DIVISOR {
            return false;
        }
        self.measured_entry_bytes = self.entry_bytes;
        let growth_bytes = measure().saturating_sub(self.checked_bytes);
        growth_bytes.max(self.entry_bytes) > state_bytes / CHECK_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_are_checked_before_small_entries_have_added_a_quarter_of_the_memory() {
        const STATE_BYTES: u64 = 40 << 20;
        for factor in [0, 1, 10, 100] {
            let mut growth = Growth::since(1_000);
            let mut entry_bytes = 0;
            while !growth.is_check_due(STATE_BYTES, || 1_000 + factor * entry_bytes) {
                growth.add_entries(100);
                entry_bytes += 100;
            }
            let bytes = factor.max(1) * entry_bytes;
            assert!((STATE_BYTES / 8..STATE_BYTES / 4).contains(&bytes), "{factor}: {bytes}");
        }
    }
}
