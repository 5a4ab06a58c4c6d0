//! Finds the first log entry after a wall-clock time, and downloads as few chunks as possible.
//!
//! The names of chunks only suggest where to look. [`crate::clocks`] decides.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_store::{ClusterTime, Command, UnixMs};

use crate::clocks::{self, Reading, TOLERANCE_MS};
use crate::log::LogEntries;
use crate::{BackupError, Catalog, LogChunk, Repository};

/// Number of chunks that are read on each side of a candidate.
pub(crate) const SEARCH_CHUNKS: usize = 16;

/// Where a time is in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundary {
    /// The log shows that all entries up to this index are not after the time; 0 if it shows none.
    pub(crate) reached: u64,
    /// Index of the first known entry after the time; `u64::MAX` if there is none.
    pub(crate) next: u64,
    /// The size of a clock jump that makes the result doubtful.
    pub(crate) jump: Option<Duration>,
}

struct Search<'a> {
    repository: &'a Repository,
    log: &'a [LogChunk],
    /// The readings of the downloaded chunks, by position in `log`. `None`: it is corrupt.
    chunks: BTreeMap<usize, Option<Vec<Reading>>>,
}

/// Locates `time`. A corrupt chunk counts as a gap.
pub(crate) fn locate(
    repository: &Repository,
    catalog: &Catalog,
    time: UnixMs,
) -> Result<Boundary, BackupError> {
    let log = &catalog.log[..];
    let chunks = BTreeMap::new();
    let mut search = Search { repository, log, chunks };
    let end_time = |position: &usize| log[*position].end.time;
    let (earlier, later): (Vec<_>, Vec<_>) = (0..log.len()).partition(|at| end_time(at) <= time);
    let first_later = later.first().copied();
    let last_earlier = earlier.last().copied();
    // If a clock was set back, the closest times are elsewhere.
    let closest_earlier = earlier.into_iter().max_by_key(end_time);
    let closest_later = later.into_iter().min_by_key(end_time);
    let candidates = [first_later, last_earlier, closest_earlier, closest_later];
    for candidate in candidates.into_iter().flatten() {
        search.read_around(candidate)?;
    }
    // The ends of the log may show that a clock has returned from its jump.
    search.read_around(0)?;
    search.read_around(log.len())?;
    // If it was set back, it may have shown the time again, anywhere later in the log.
    let first = first_later.unwrap_or(log.len());
    let distances = std::iter::successors(Some(2 * SEARCH_CHUNKS), |last| last.checked_mul(2));
    let samples = distances.map(|distance| first.saturating_add(distance));
    search.read(samples.take_while(|position| *position < log.len()))?;
    let is_set_back =
        |at: &usize| end_time(at).0 < end_time(&(at - 1)).0.saturating_sub(TOLERANCE_MS);
    let steps_back = (first + 1..log.len()).filter(is_set_back);
    search.read(steps_back.take(SEARCH_CHUNKS))?;
    search.bisect(time)
}

impl Search<'_> {
    /// Reads chunks until none is left between the readings before and after the time.
    fn bisect(&mut self, time: UnixMs) -> Result<Boundary, BackupError> {
        loop {
            let readings = self.readings();
            let cut = clocks::cut(&readings, time);
            let (before, after) = readings.split_at(cut.position);
            let last = before.last().map_or(0, |reading| reading.index);
            let next = after.first().map_or(u64::MAX, |reading| reading.index);
            let unread: Vec<_> = (0..self.log.len())
                .filter(|position| {
                    let chunk = &self.log[*position];
                    last < chunk.end.index
                        && chunk.first < next
                        && !self.chunks.contains_key(position)
                })
                .collect();
            match unread.get(unread.len() / 2) {
                Some(middle) => self.read_around(*middle)?,
                None => {
                    let reached = self.end_of_log_from(last).min(next - 1);
                    let jump = cut.jump;
                    return Ok(Boundary { reached, next, jump });
                }
            }
        }
    }

    /// The readings of the downloaded chunks, in the order of the log.
    fn readings(&self) -> Vec<Reading> {
        let mut readings: Vec<_> = self.chunks.values().flatten().flatten().copied().collect();
        readings.sort_by_key(|reading| Reverse(reading.index));
        // Cluster time never decreases, so these are from a clone that was refused later.
        let mut next = ClusterTime(u64::MAX);
        readings.retain(|reading| {
            next = next.min(reading.time);
            reading.time == next
        });
        // Chunks of different leaders may overlap.
        readings.dedup_by_key(|reading| reading.index);
        readings.reverse();
        readings
    }

    /// The last index that intact chunks reach from `index` without a gap.
    fn end_of_log_from(&self, mut index: u64) -> u64 {
        for (position, _) in self.chunks.iter().filter(|(_, intact)| intact.is_some()) {
            let chunk = &self.log[*position];
            if chunk.first <= index + 1 {
                index = index.max(chunk.end.index);
            }
        }
        index
    }

    fn read_around(&mut self, center: usize) -> Result<(), BackupError> {
        let end = self.log.len().min(center + SEARCH_CHUNKS + 1);
        self.read(center.saturating_sub(SEARCH_CHUNKS)..end)
    }

    fn read(&mut self, positions: impl Iterator<Item = usize>) -> Result<(), BackupError> {
        let mut positions: Vec<_> = positions.into_iter().collect();
        positions.retain(|position| !self.chunks.contains_key(position));
        let names = positions.iter().map(|position| self.log[*position].name());
        for (position, content) in positions.iter().zip(self.repository.get_all(names)) {
            let chunk = &self.log[*position];
            let readings = match content.and_then(|content| LogEntries::decode(chunk, content)) {
                Err(BackupError::Corrupt(..)) => None,
                entries => Some(readings(chunk, entries?)),
            };
            self.chunks.insert(*position, readings);
        }
        Ok(())
    }
}

fn readings(chunk: &LogChunk, entries: LogEntries) -> Vec<Reading> {
    let entries = (chunk.first.max(1)..).zip(entries.entries);
    entries
        .filter_map(|(index, (_, data))| {
            // The first entry of a leader is empty.
            let Command { wall, time, .. } = Command::decode(&data).ok()?;
            Some(Reading { index, wall, time })
        })
        .collect()
}
