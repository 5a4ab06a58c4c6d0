//! Opens a journal: replays it, repairs its end, and continues there.

use alloc::vec;

use quorate_planted::planted;

use super::{Journal, RaftState};
use crate::batch::{BATCH_HEAD, BatchChecksum};
use crate::checkpoint::CheckpointHead;
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError};
use crate::end_record::EndRecord;
use crate::error::LogError;
use crate::identity_file::read_incarnation;
use crate::position::{EntryAt, Position, ReplayPoint, ReplayPoints, Segments};
use crate::record::HardState;
use crate::replay::{Committed, Recovered, Replayed, Tail, replay};
use crate::reserve::with_reserve;
use crate::salvage::{Salvaged, salvage};
use crate::segment::{Config, check_segment, fill_with_zeros, list_segments, segment_name};

impl<D: Disk> Journal<D> {
    /// Opens the journal of `directory`, replays it from `checkpoint` on, and repairs its end. All
    /// that is returned is durable.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], before anything is changed, if acknowledged data would be lost.
    pub fn open(
        disk: D,
        directory: DirectoryId,
        config: Config,
        checkpoint: Option<&CheckpointHead>,
    ) -> Result<(Self, Recovered), LogError> {
        Self::open_with(disk, directory, config, checkpoint, None)
    }

    /// As [`Self::open`], but passes entries known to be committed to `committed`, if given, during
    /// the replay, so that they need not all be in memory at once. If opening fails, they must be
    /// ignored.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with(
        disk: D,
        directory: DirectoryId,
        config: Config,
        checkpoint: Option<&CheckpointHead>,
        committed: Option<&mut Committed<'_>>,
    ) -> Result<(Self, Recovered), LogError> {
        assert!(config.min_segment_bytes >= 1024, "a segment holds at least a header and a batch");
        // Replay only reads. Nothing on disk changes until the whole journal has been accepted.
        let (from, applied) = start(checkpoint);
        let replayed = replay(&disk, directory, &from, applied, committed)?;
        Self::continue_after(disk, directory, config, replayed)
    }

    /// Opens a journal that is corrupt or cannot be applied, so that it can continue after a state
    /// received from another member. Recovers only the member's term and vote, and its last entry
    /// if that is readable; `None` if term and vote are unknown. [`Self::install`] must be called
    /// before an entry is appended.
    ///
    /// # Errors
    /// As [`Self::open`], except for [`LogError::Corrupt`].
    pub fn open_corrupt(
        disk: D,
        directory: DirectoryId,
        config: Config,
        checkpoint: Option<&CheckpointHead>,
    ) -> Result<Option<(Self, Recovered)>, LogError> {
        let (from, applied) = start(checkpoint);
        match salvage(&disk, directory, &from, applied)? {
            None => Ok(None),
            Some(Salvaged::End(replayed)) => {
                Self::continue_after(disk, directory, config, *replayed).map(Some)
            }
            Some(Salvaged::Gap(point, segments)) => {
                let journal = Self::at(disk, directory, config, point, segments)?;
                Ok(Some((journal, Recovered { hard: point.hard, ..Recovered::default() })))
            }
        }
    }

    /// A journal that continues at `point`, in a segment without room.
    fn at(
        disk: D,
        directory: DirectoryId,
        config: Config,
        point: ReplayPoint,
        segments: Segments,
    ) -> Result<Self, DiskError> {
        let ReplayPoint { link, last_index, hard } = point;
        let state = RaftState { last_index, hard };
        Ok(Self {
            recorded: EndRecord { incarnation: read_incarnation(&disk)?, end: link.at, hard },
            disk,
            directory,
            config,
            segments,
            name: segment_name(link.at.segment),
            segment_bytes: 0,
            checksum: BatchChecksum::new(directory, link.at.segment),
            link,
            durable: state,
            buffered: state,
            commit: hard.commit,
            batch: vec![0; BATCH_HEAD],
            mean_batch: 0,
            next_prepared: false,
            is_low_on_space: false,
            poisoned: false,
            defers_syncs: false,
            points: ReplayPoints::new(point),
            tail: Tail { last_needed: link.at.segment, last_received: 0 },
        })
    }

    /// Repairs the end of the journal that replay found, and continues there.
    fn continue_after(
        disk: D,
        directory: DirectoryId,
        config: Config,
        replayed: Replayed,
    ) -> Result<(Self, Recovered), LogError> {
        assert!(
            replayed.segments.keys().next_back() == Some(&replayed.link.at.segment),
            "the last segment is the one to write to"
        );
        assert!(
            replayed.recovered.hard.commit <= replayed.recovered.last_index,
            "a committed entry is in the log"
        );
        let header = replayed.header;
        let checksum = BatchChecksum::new(directory, header.number);
        with_reserve(&disk, 0, || repair(&disk, &replayed, &checksum))?;
        // A previous run may have prepared the next segment.
        let next = replayed.link.at.segment + 1;
        let next_prepared = adopt_next(&disk, directory, next, config)?;
        let mut recovered = replayed.recovered;
        // The record does not cover the batches after received values, but it has their vote.
        if let Some(record) = replayed.record
            && record.hard.may_follow(recovered.hard)
        {
            recovered.hard = HardState { commit: recovered.hard.commit, ..record.hard };
        }
        let Recovered { last_index, hard, .. } = recovered;
        let end = ReplayPoint { link: replayed.link, last_index, hard };
        let mut journal = Self {
            segment_bytes: header.bytes,
            next_prepared,
            points: replayed.points,
            tail: replayed.tail,
            ..Self::at(disk, directory, config, end, replayed.segments)?
        };
        journal.save_record()?;
        Ok((journal, recovered))
    }
}

/// Where replay starts, and the index of the last entry in the state.
pub(crate) fn start(checkpoint: Option<&CheckpointHead>) -> (Position, u64) {
    let resume = checkpoint.map(|head| (head.position.clone(), head.index));
    resume.unwrap_or((Position::beginning(), 0))
}

/// Makes the result of replay durable: writes the last batch again, and a clean end after it.
/// Replay may have read that batch from the page cache only: after a failed sync, the kernel may
/// treat unwritten pages as written.
fn repair<D: Disk>(
    disk: &D,
    replayed: &Replayed,
    checksum: &BatchChecksum,
) -> Result<(), DiskError> {
    let EntryAt { segment, offset } = replayed.link.at;
    let name = segment_name(segment);
    if let Some((at, bytes)) = &replayed.last {
        let last_name = segment_name(at.segment);
        disk.write_at(&last_name, u64::from(at.offset), bytes)?;
        if at.segment != segment {
            disk.sync(&last_name)?;
        }
    }
    // A disk replaces a bad block when all of it is written. Appending to a part of it would fail.
    // If this erases the header of the next segment, that is prepared again. This comes before the
    // end marks are erased, which show that these blocks hide no batch.
    for (segment, block) in &replayed.bad_blocks {
        fill_with_zeros(disk, &segment_name(*segment), block.clone(), u32::MAX)?;
    }
    let mut torn_end = replayed.torn_end;
    if planted!(KeepsTornEndMark) {
        torn_end = None;
    }
    if let Some(end) = torn_end {
        // Otherwise the next start would find the same traces, and report another torn batch.
        fill_with_zeros(disk, &name, offset..end, u32::MAX)?;
    }
    disk.write_at(&name, u64::from(offset), &checksum.end_mark(offset))?;
    disk.sync(&name)
}

/// Whether segment `next` is ready for use; makes it durable if so.
fn adopt_next<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    next: u32,
    config: Config,
) -> Result<bool, LogError> {
    if !list_segments(disk)?.contains(&next) {
        return Ok(false);
    }
    // Replay found no batch in it. An unfinished segment is created again.
    let lengths = config.min_segment_bytes..=config.segment_bytes;
    match check_segment(disk, directory, next) {
        Ok(header) if lengths.contains(&header.bytes) => {
            // The previous run may have stopped before the file and its name were durable (LOG-4).
            disk.sync(&segment_name(next))?;
            disk.sync_dir()?;
            Ok(true)
        }
        Ok(_) | Err(LogError::Corrupt(_)) => Ok(false),
        Err(other) => Err(other),
    }
}
