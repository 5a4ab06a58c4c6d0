//! Limits the space that the refused requests of clients without a login take (AUDITLOG-7).
//!
//! A rate limit would only delay the rotation. So their lines have a budget in bytes, which only
//! the lines of other requests refill.

/// The full budget is this fraction of a file.
const FILE_DIVISOR: u64 = 16;
/// Another line refills the budget by this fraction of its length.
const REFILL_DIVISOR: u64 = 4;
/// Replaces the size of a file that another program rotates.
const ASSUMED_FILE_BYTES: u64 = 100 << 20;

/// What to log for a refusal.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct Decision {
    /// The number of omitted refusals to report first; 0 for no such line.
    pub(super) omitted: u64,
    pub(super) is_logged: bool,
}

pub(super) struct RefusalBudget {
    max_bytes: u64,
    bytes: u64,
    /// Omitted refusals since the start.
    omitted: u64,
    /// Those that no line reports yet.
    unreported: u64,
}

impl RefusalBudget {
    pub(super) fn new(file_bytes: Option<u64>) -> Self {
        let max_bytes = file_bytes.unwrap_or(ASSUMED_FILE_BYTES) / FILE_DIVISOR;
        Self { max_bytes, bytes: max_bytes, omitted: 0, unreported: 0 }
    }

    /// Accounts for the line of another request.
    pub(super) fn refill(&mut self, line_bytes: usize) {
        self.bytes = self.max_bytes.min(self.bytes + line_bytes as u64 / REFILL_DIVISOR);
    }

    /// Accounts for the line of a refusal.
    pub(super) fn spend(&mut self, line_bytes: usize) -> Decision {
        if let Some(rest) = self.bytes.checked_sub(line_bytes as u64) {
            self.bytes = rest;
            return Decision { omitted: self.take_unreported(), is_logged: true };
        }
        self.omitted += 1;
        self.unreported += 1;
        // The counts show a flood while it lasts, in at most 64 lines.
        let omitted = if self.omitted.is_power_of_two() { self.take_unreported() } else { 0 };
        Decision { omitted, is_logged: false }
    }

    pub(super) fn take_unreported(&mut self) -> u64 {
        std::mem::take(&mut self.unreported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auditlog_7_refusals_fill_no_file_and_all_are_counted() {
        let mut budget = RefusalBudget::new(Some(16_000));
        let decisions: Vec<_> = (0..100_000).map(|_| budget.spend(100)).collect();
        assert_eq!(decisions.iter().filter(|decision| decision.is_logged).count(), 10);
        assert_eq!(decisions.iter().filter(|decision| decision.omitted > 0).count(), 17);
        let reported: u64 = decisions.iter().map(|decision| decision.omitted).sum();

        budget.refill(400);
        assert_eq!(budget.spend(100), Decision { omitted: 99_990 - reported, is_logged: true });
        assert!(!budget.spend(100).is_logged);
        budget.refill(1 << 30);
        assert!(!budget.spend(1_001).is_logged);
    }
}
