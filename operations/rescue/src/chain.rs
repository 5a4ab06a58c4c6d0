//! Joins the entries of several sources of one timeline into one log.
//!
//! The log ends with the entry that has the highest term and index: its leader had all entries
//! that were committed before. From there, the chain goes back run by run. An entry precedes the
//! first one of a run only if that is certain (RESCUE-2):
//!
//! - Some run has both.
//! - Or both have the same term, so one leader has written them.
//! - Or it is committed, so it precedes every later entry that may have been acknowledged.
//!
//! Otherwise the log has a hole there, and only a checkpoint leads past it.

use quorate_log::{FoundEntry, Run};
use quorate_planted::planted;

use crate::source::{Mark, Source};

/// The log of a timeline, oldest first.
pub(crate) struct Chain<'a>(Vec<Piece<'a>>);

/// Consecutive entries from one source; at least one.
struct Piece<'a> {
    source: usize,
    entries: &'a [FoundEntry],
    /// There is no hole before it.
    is_linked: bool,
}

impl<'a> Chain<'a> {
    /// Uses the sources at the positions in `group`.
    pub(crate) fn of(sources: &'a [Source], group: &[usize]) -> Self {
        let directories = group.iter().filter(|position| sources[**position].backup.is_none());
        let runs = directories.flat_map(|at| sources[*at].runs.iter().map(|run| (*at, run)));
        let runs: Vec<_> = runs.collect();
        // Of two equal ones, the earlier source wins: it may be this server.
        let newest_before = |(term, index): Mark| {
            let is_before = |entry: &FoundEntry| entry.index < index && entry.term <= term;
            let pieces = runs.iter().rev().map(|(source, run)| {
                (*source, &run.entries[..run.entries.partition_point(is_before)])
            });
            let pieces = pieces.filter(|(_, entries)| !entries.is_empty());
            pieces.max_by_key(|(_, entries)| entries.last().map(rank))
        };
        let mut pieces = Vec::new();
        let mut next = newest_before((u64::MAX, u64::MAX));
        while let Some((source, entries)) = next {
            let first = &entries[0];
            let linked = runs.iter().find_map(|(at, run)| Some((*at, entries_before(run, first)?)));
            pieces.push(Piece { source, entries, is_linked: linked.is_some() });
            next = linked.or_else(|| newest_before((first.term, first.index)));
        }
        pieces.reverse();
        Self(pieces)
    }

    /// All entries with their sources, also those after holes.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (usize, &'a FoundEntry)> {
        self.0.iter().flat_map(|piece| piece.entries.iter().map(|entry| (piece.source, entry)))
    }

    /// The entries that follow a committed state, up to the first hole.
    pub(crate) fn after(&self, base: Mark) -> impl Iterator<Item = (usize, &'a FoundEntry)> {
        let later = self.0.iter().flat_map(move |piece| {
            let first = piece.entries.partition_point(|entry| entry.index <= base.1);
            let entries = piece.entries[first..].iter().enumerate();
            entries.map(move |(count, entry)| (piece, count, entry))
        });
        let expected = later.zip(base.1 + 1..).take_while(move |((piece, count, entry), index)| {
            let is_linked = *count > 0 || piece.is_linked || *index == base.1 + 1;
            entry.index == *index && entry.term >= base.0 && is_linked
        });
        expected.map(|((piece, _, entry), _)| (piece.source, entry))
    }

    /// The last entry that a replay from this state reaches.
    pub(crate) fn reach(&self, base: Mark) -> Mark {
        self.after(base).last().map_or(base, |(_, entry)| (entry.term, entry.index))
    }
}

fn rank(entry: &FoundEntry) -> Mark {
    if planted!(ComparesOnlyIndexes) {
        return (0, entry.index);
    }
    (entry.term, entry.index)
}

/// The entries of `run` before `next`, if they certainly precede it.
fn entries_before<'a>(run: &'a Run, next: &FoundEntry) -> Option<&'a [FoundEntry]> {
    let previous = run.get(next.index - 1)?;
    let has_both = run.get(next.index).is_some_and(|other| other.term == next.term);
    let is_committed = previous.index <= run.commit && previous.term < next.term;
    let count = run.entries.partition_point(|entry| entry.index < next.index);
    (has_both || previous.term == next.term || is_committed).then(|| &run.entries[..count])
}
