//! Says what a restore can reach: the periods of the log, and the history in full copies.

use std::ops::RangeInclusive;

use quorate_store::Revision;

use crate::catalog::Catalog;
use crate::error::BackupError;
use crate::point::Point;
use crate::repository::Repository;

/// A part of a backup that begins with a full copy, and has no gap in its log.
#[derive(Debug)]
pub struct Period {
    /// The state of that copy.
    pub first: Point,
    /// The last state.
    pub last: Point,
    /// The earlier revisions that only the history in that copy has. It has their keys, but not
    /// their users and leases. The range may be empty.
    pub history: Result<RangeInclusive<u64>, BackupError>,
}

/// These methods are for the folder of one timeline. They read the start of one copy per period.
impl Repository {
    /// The periods of this catalog, oldest first.
    pub fn periods(&self, catalog: &Catalog) -> Vec<Period> {
        let mut periods: Vec<Period> = Vec::new();
        for (first, last) in catalog.periods() {
            let copy = catalog.copies.iter().find(|copy| copy.point == first);
            let oldest = self.oldest_revision(copy.expect("a period begins with a copy"));
            let previous_end = periods.last().map(|previous| previous.last.revision);
            let gap_start = previous_end.map_or(Revision::FIRST.get(), |revision| revision + 1);
            let gap_end = first.revision.saturating_sub(1);
            let history = oldest.map(|oldest| oldest.get().max(gap_start)..=gap_end);
            periods.push(Period { first, last, history });
        }
        periods
    }

    /// One line for each range of revisions that can be restored, oldest first.
    pub fn describe_periods(&self, catalog: &Catalog) -> Vec<String> {
        let mut lines = Vec::new();
        for Period { first, last, history } in self.periods(catalog) {
            match history {
                Ok(history) if history.is_empty() => {}
                Ok(history) => lines.push(describe_history(&history)),
                Err(error) => lines.push(format!(
                    "warning: cannot read the full copy of revision {}: {error}",
                    first.revision
                )),
            }
            lines.push(format!("restorable: {first} to {last}"));
        }
        lines
    }
}

/// The line that precedes a period with this [`Period::history`].
pub fn describe_history(history: &RangeInclusive<u64>) -> String {
    format!(
        "keys only, from the history in the next full copy: revision {} to revision {}",
        history.start(),
        history.end()
    )
}
