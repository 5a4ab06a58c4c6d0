//! Recovers what a member has promised from a journal that is corrupt.
//!
//! Entries after the corruption cannot be applied. But term, vote and last entry show what the
//! member has acknowledged: it can rejoin the cluster once it has received a state that is at least
//! as new (docs/formats/log.md). If the journal's end is lost, the end record still has term and
//! vote. The journal then continues after a gap in the segments' numbers, and the old files stay as
//! they are.
//!
//! SALVAGE-1: term, vote and last entry are used only if they come after the last corrupt part.
//! SALVAGE-2: the end record is not used if it may be from the same earlier moment as a stale
//!     segment, because the member may have voted since.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::batch_reader::BatchReader;
use crate::directory_id::DirectoryId;
use crate::disk::Disk;
use crate::end_record::EndRecord;
use crate::error::{Corrupt, LogError};
use crate::position::{BATCH_ALIGN, EntryAt, Link, Position, ReplayPoint, SEGMENT_HEAD, Segments};
use crate::record::HardState;
use crate::replay::{Replayed, replay};
use crate::segment::{list_segments, segment_number};

/// How a corrupt journal can continue.
pub(crate) enum Salvaged {
    /// After its last batch. Its entries are only the last one, or none if that is unknown.
    End(Box<Replayed>),
    /// At this point before a gap, after these segments.
    Gap(ReplayPoint, Segments),
}

/// Returns `None` if the term or the vote is unknown.
///
/// # Errors
/// Those of the disk; [`LogError::Newer`].
pub(crate) fn salvage<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    from: &Position,
    applied: u64,
) -> Result<Option<Salvaged>, LogError> {
    if let Some(replayed) = skip_corruption(disk, directory, from.point, applied)? {
        return Ok(Some(Salvaged::End(Box::new(replayed))));
    }
    let Some(record) = EndRecord::load(disk, directory)? else {
        return Ok(None);
    };
    match replay(disk, directory, from, applied, Some(&mut drop)) {
        Err(LogError::Corrupt(corrupt)) if is_as_old(&record, &corrupt) => return Ok(None),
        Ok(_) | Err(LogError::Corrupt(_)) => {}
        Err(other) => return Err(other),
    }
    let hard = HardState { commit: 0, ..record.hard };
    let segments = list_segments(disk)?;
    if let Some(replayed) = after_gap(disk, directory, &segments, from, hard)? {
        return Ok(Some(Salvaged::End(Box::new(replayed))));
    }
    // The gap keeps any later replay from taking the new segment for the continuation of the old.
    let last = segments.last().copied().unwrap_or(0).max(record.end.segment).max(from.segment());
    let point = ReplayPoint { link: Link::before_gap_to(last + 2), last_index: 0, hard };
    Ok(Some(Salvaged::Gap(point, segments.into_iter().map(|segment| (segment, None)).collect())))
}

/// Whether the record covers no more than a stale segment has (SALVAGE-2).
fn is_as_old(record: &EndRecord, corrupt: &Corrupt) -> bool {
    let stale_end = segment_number(&corrupt.file).map(|segment| (segment, corrupt.offset));
    corrupt.is_stale && stale_end >= Some((record.end.segment, record.end.offset.into()))
}

/// Reads the segments after the last gap, if an earlier start has begun to receive a state there.
/// Another gap would leave their space unused.
fn after_gap<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    segments: &[u32],
    from: &Position,
    hard: HardState,
) -> Result<Option<Replayed>, LogError> {
    let mut firsts = segments.iter().filter(|segment| !segments.contains(&(**segment - 1)));
    let Some(&first) = firsts.next_back().filter(|first| **first > from.segment()) else {
        return Ok(None);
    };
    let mut link = Link::before_gap_to(first);
    link.next_segment();
    let position = Position::at(ReplayPoint { link, last_index: 0, hard });
    match replay(disk, directory, &position, 0, None) {
        Ok(mut replayed) if replayed.last.is_some() => {
            replayed.recovered.entries.clear();
            Ok(Some(replayed))
        }
        Ok(_) | Err(LogError::Corrupt(_)) => Ok(None),
        Err(other) => Err(other),
    }
}

/// Reads the journal from `from` to its end, and skips corrupt parts. Returns only the last entry.
/// `None` if the last entry, the term or the vote is in a corrupt part.
fn skip_corruption<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    from: ReplayPoint,
    applied: u64,
) -> Result<Option<Replayed>, LogError> {
    // The state is about to be replaced, so the segments with its values do not matter.
    let mut from = Position::at(from);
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
