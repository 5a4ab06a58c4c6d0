//! The contents of a repository, as far as the names of its objects describe them.

use quorate_planted::planted;
use quorate_store::{Ancestry, Comparison, Epoch};

use crate::object::{FULL, LOG, PARTS, Response, name};
use crate::point::Point;
use crate::target::RecoveryTarget;

/// The state with which an upload of the log ends.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct UploadEnd {
    pub(crate) point: Point,
    /// See [`Ancestry::client_writes`].
    pub(crate) client_writes: u64,
    /// The position of its last command, which shows whose state it is.
    pub(crate) epoch: Epoch,
}

impl UploadEnd {
    /// How the commands up to this upload relate to those of a state.
    pub(crate) fn compare(&self, state: &Ancestry) -> Comparison {
        if planted!(TakesRollbackForGap) {
            return Comparison::Unknown;
        }
        Ancestry::from(self.epoch).compare(state)
    }

    /// Whether a copy of the cluster has written it, or the cluster itself before a rollback. A
    /// leader has all commands that its cluster has uploaded, so a later upload is foreign, too.
    pub(crate) fn is_foreign_to(&self, leader: &Ancestry) -> bool {
        self.compare(leader).is_conflict()
            || self.epoch.last_index > leader.epochs.last().last_index
    }
}

/// A complete and verified copy of a state.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct FullCopy {
    /// The copied state.
    pub point: Point,
    /// Number of objects with its data.
    pub parts: u64,
    /// Their total size.
    pub bytes: u64,
}

/// An object with consecutive log entries. Chunks of different leaders may overlap.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct LogChunk {
    /// Index of the first entry.
    pub first: u64,
    /// The state after the last entry. If the leader had more entries to upload, revision and time
    /// are lower bounds.
    pub end: Point,
    /// A random number of the process that has written it. So a copy of the cluster, which may
    /// upload the same indexes at the same time, replaces no chunk.
    pub(crate) writer: u32,
}

/// The full copies and log chunks of a repository, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The full copies.
    pub copies: Vec<FullCopy>,
    /// The chunks, by their last index.
    pub log: Vec<LogChunk>,
    /// The last upload that the record or an end marker has named before the listing. A restore of
    /// the latest state must reach it (BACKUP-3).
    pub recorded_end: Option<Point>,
    /// According to the record, this state was still the latest at its time.
    pub confirmed: Option<Point>,
    /// Why the record or the last end marker cannot be read. The latest state is then unknown.
    pub record_damage: Option<String>,
    /// The running cluster that reads its own past here. What a copy of it has written counts as
    /// corrupt.
    pub reader: Option<Ancestry>,
}

impl FullCopy {
    /// The copies in a listing of their folder, oldest first.
    pub(crate) fn listed(response: Response) -> Vec<Self> {
        let copy = |[index, revision, time, parts, bytes]: [u64; 5]| Self {
            point: Point::new(index, revision, time),
            parts,
            bytes,
        };
        response.numbers(FULL).into_iter().map(copy).collect()
    }

    /// Whether a sorted listing of parts has all of this copy.
    pub(crate) fn is_complete(&self, parts: &[[u64; 3]]) -> bool {
        let Point { index, time, .. } = self.point;
        (0..self.parts).all(|number| parts.binary_search(&[index, time.0, number]).is_ok())
    }

    pub(crate) fn name(&self) -> String {
        let Self { point, parts, bytes } = *self;
        let numbers = [point.index, point.revision, point.time.0, parts, bytes];
        name(FULL, &numbers)
    }

    pub(crate) fn part_name(&self, number: u64) -> String {
        name(PARTS, &[self.point.index, self.point.time.0, number])
    }

    pub(crate) fn part_names(&self) -> impl Iterator<Item = String> {
        (0..self.parts).map(|number| self.part_name(number))
    }
}

impl LogChunk {
    /// The chunks in a listing of their folder, by their last index.
    pub(crate) fn listed(response: Response) -> Vec<Self> {
        let chunk = |[index, revision, time, first, writer]: [u64; 5]| Self {
            first,
            writer: writer as u32,
            end: Point::new(index, revision, time),
        };
        response.numbers(LOG).into_iter().map(chunk).collect()
    }

    pub(crate) fn name(&self) -> String {
        let Self { first, end, writer } = *self;
        name(LOG, &[end.index, end.revision, end.time.0, first, writer.into()])
    }
}

impl Catalog {
    /// The chunks that follow the entry at `index`, up to the first gap.
    pub fn log_after(&self, mut index: u64) -> Vec<LogChunk> {
        let mut chunks = Vec::new();
        for chunk in &self.log {
            if (chunk.first..=chunk.end.index).contains(&(index + 1)) {
                index = chunk.end.index;
                chunks.push(*chunk);
            }
        }
        chunks
    }

    /// The first and last state of each period without a gap in the log, oldest first.
    pub fn periods(&self) -> Vec<(Point, Point)> {
        let mut periods: Vec<(Point, Point)> = Vec::new();
        for FullCopy { point, .. } in &self.copies {
            let previous = periods.last();
            if previous.is_none_or(|(_, end)| end.index < point.index) {
                let end = self.log_after(point.index).last().map(|chunk| chunk.end);
                periods.push((*point, end.unwrap_or(*point)));
            }
        }
        periods
    }

    /// Whether one of its periods has this point.
    pub fn covers(&self, target: RecoveryTarget) -> bool {
        self.periods().iter().any(|(first, last)| match target {
            RecoveryTarget::Latest => true,
            RecoveryTarget::Revision(revision) => {
                (first.revision..=last.revision).contains(&revision)
            }
            RecoveryTarget::Time(time) => (first.time..=self.last_seen(*last).time).contains(&time),
        })
    }

    /// The chunks that have an index in common with another one. Different leaders have written
    /// them, or a cluster and its copy.
    pub(crate) fn overlapping_chunks(&self) -> Vec<LogChunk> {
        let mut chunks = Vec::new();
        // The lowest index in any later chunk.
        let mut later_first = u64::MAX;
        for (position, chunk) in self.log.iter().enumerate().rev() {
            let previous = self.log[..position].last();
            if later_first <= chunk.end.index
                || previous.is_some_and(|previous| chunk.first <= previous.end.index)
            {
                chunks.push(*chunk);
            }
            later_first = later_first.min(chunk.first);
        }
        chunks.reverse();
        chunks
    }

    /// Replaces the log by at most two chunks that have the same end, and the same period after the
    /// newest copy. Only the last one is sure to name an object.
    pub(crate) fn summarize(&mut self) {
        let period = self.copies.last().and_then(|copy| {
            let end = self.log_after(copy.point.index).last()?.end;
            Some(LogChunk { first: copy.point.index, end, writer: 0 })
        });
        let last = self.log.last().copied();
        self.log = [period, last].into_iter().flatten().collect();
        self.log.sort_by_key(|chunk| chunk.end.index);
    }

    /// The last state that can be restored without the log chunk of this name.
    pub fn before(&self, name: &str) -> Option<Point> {
        let at = self.log.iter().position(|chunk| chunk.name() == name)?;
        let mut copies = self.copies.clone();
        let log = self.log[..at].to_vec();
        copies.retain(|copy| copy.point.index < self.log[at].end.index);
        Self { copies, log, ..Self::default() }.periods().pop().map(|(_, end)| end)
    }

    /// Index of the newest entry in any object; 0 if there is none.
    pub fn last_index(&self) -> u64 {
        self.end().index
    }

    /// As [`Self::end`], with the last time at which that state is known to have been current.
    pub fn proven_end(&self) -> Point {
        self.last_seen(self.end())
    }

    /// The same state, with the last time that any object shows for it.
    pub(crate) fn last_seen(&self, state: Point) -> Point {
        let copies = self.copies.iter().map(|copy| copy.point);
        let points = copies.chain(self.log.iter().map(|chunk| chunk.end)).chain(self.confirmed);
        let times = points.filter(|point| point.index == state.index).map(|point| point.time);
        Point { time: times.fold(state.time, Ord::max), ..state }
    }

    /// The newest state in any object; zeros if there is none.
    pub fn end(&self) -> Point {
        let copied = self.copies.last().map(|copy| copy.point);
        copied.max(self.log.last().map(|chunk| chunk.end)).unwrap_or_default()
    }
}
