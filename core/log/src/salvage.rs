//! Recovers term, vote and last entry of a member from a journal that is corrupt in the middle.
//!
//! Entries after the corruption cannot be applied. But term, vote and last entry show what the
//! member has acknowledged: it can rejoin the cluster once it has received a state that is at least
//! as new (docs/formats/log.md).
//!
//! SALVAGE-1: term, vote and last entry are used only if they come after the last corrupt part.

use alloc::vec::Vec;

use crate::batch_reader::BatchReader;
use crate::directory_id::DirectoryId;
use crate::disk::Disk;
use crate::error::{Corrupt, LogError};
use crate::position::{BATCH_ALIGN, EntryAt, Link, Position, ReplayPoint, SEGMENT_HEAD};
use crate::record::HardState;
use crate::replay::{Replayed, replay};
use crate::segment::{list_segments, segment_number};

/// Reads the journal from `from` to its end, and skips corrupt parts. Returns only the last entry.
/// `None` if the last entry, the term or the vote is in a corrupt part.
///
/// # Errors
/// Those of the disk; [`LogError::Newer`].
pub(crate) fn salvage<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    mut from: Position,
    applied: u64,
) -> Result<Option<Replayed>, LogError> {
    // Each round replays up to the next corruption, and the following one starts after it.
    loop {
        // The entries cannot be applied, so only the last one is kept in memory.
        let mut last = None;
        let mut committed = |entries: Vec<_>| last = entries.into_iter().last();
        let corrupt = match replay(disk, directory, &from, applied, Some(&mut committed)) {
            Ok(mut replayed) => {
                let found = &mut replayed.recovered;
                found.entries = found.entries.pop().or(last).into_iter().collect();
                // Term 0 means that no hard state follows the corruption: the vote is unknown.
                let is_known = !found.entries.is_empty() && found.hard.term > 0;
                return Ok(is_known.then_some(replayed));
            }
            Err(LogError::Corrupt(corrupt)) => corrupt,
            Err(other) => return Err(other),
        };
        let next = next_good(disk, directory, &corrupt)?;
        // If the next valid batch is where this round began, another round would fail again.
        let Some(link) = next.filter(|link| *link != from.point.link) else {
            return Ok(None);
        };
        // SALVAGE-1: forget what was read so far. The corrupt part may have a newer term or vote.
        from.point = ReplayPoint { link, last_index: 0, hard: HardState::default() };
    }
}

/// Finds the first valid batch after a corruption, in its segment or the next one, and the batch
/// that it follows.
fn next_good<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    corrupt: &Corrupt,
) -> Result<Option<Link>, LogError> {
    let segments = list_segments(disk)?;
    let Some(segment) = segment_number(&corrupt.file) else {
        return Ok(None);
    };
    let offset = u32::try_from(corrupt.offset).unwrap_or_default();
    let offset = offset.next_multiple_of(BATCH_ALIGN as u32);
    for (segment, from) in [(segment, offset.max(SEGMENT_HEAD)), (segment + 1, SEGMENT_HEAD)] {
        if !segments.contains(&segment) {
            continue;
        }
        let reader = |offset| BatchReader::open(disk, directory, Link::first(segment, offset));
        if let Some(offset) = reader(from)?.scan(from)?.batch {
            let at = EntryAt { segment, offset };
            // The previous batch is unreadable, so trust what this batch says about it.
            let follows = reader(offset)?.first_follows()?;
            return Ok(follows.map(|(chain, synced)| Link { at, chain, synced }));
        }
    }
    Ok(None)
}
