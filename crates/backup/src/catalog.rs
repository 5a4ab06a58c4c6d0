//! The contents of a repository, as far as the names of its objects describe them.

use std::collections::BTreeSet;
use std::fmt;

use quorate_member::Machine;
use quorate_store::{ClusterTime, UnixMs};

use crate::repository::{FULL, LOG, PARTS, name};
use crate::target::rfc3339;
use crate::{BackupError, Repository};

/// A state in the history of a cluster.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Point {
    /// Index of the last applied log entry.
    pub index: u64,
    /// The revision after it.
    pub revision: u64,
    /// When the leader had this state, by its clock.
    pub time: UnixMs,
}

/// A complete and verified copy of a state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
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
    /// The state after the last entry. If the leader had more entries to upload, revision and time are lower bounds.
    pub end: Point,
}

/// The full copies and log chunks of a repository, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The full copies.
    pub copies: Vec<FullCopy>,
    /// The chunks, by their last index.
    pub log: Vec<LogChunk>,
}

impl Point {
    /// The state that a machine has at `time`.
    pub fn of(machine: &Machine, time: UnixMs) -> Self {
        let revision = machine.store().revision().get();
        Self::new(machine.applied().0, revision, time.0)
    }

    fn new(index: u64, revision: u64, time: u64) -> Self {
        Self {
            index,
            revision,
            time: UnixMs(time),
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "revision {} ({})", self.revision, rfc3339(self.time))
    }
}

impl FullCopy {
    pub(crate) fn name(&self) -> String {
        let Self {
            point,
            parts,
            bytes,
        } = *self;
        name(
            FULL,
            &[point.index, point.revision, point.time.0, parts, bytes],
        )
    }

    pub(crate) fn part_name(&self, number: u64) -> String {
        name(PARTS, &[self.point.index, self.point.time.0, number])
    }

    pub(crate) fn part_names(&self) -> impl Iterator<Item = String> {
        (0..self.parts).map(|number| self.part_name(number))
    }
}

impl LogChunk {
    pub(crate) fn name(&self) -> String {
        let Self { first, end } = *self;
        name(LOG, &[end.index, end.revision, end.time.0, first])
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
            if periods
                .last()
                .is_none_or(|(_, end)| end.index < point.index)
            {
                let end = self.log_after(point.index).last().map(|chunk| chunk.end);
                periods.push((*point, end.unwrap_or(*point)));
            }
        }
        periods
    }

    /// The last state that can be restored without the log chunk of this name.
    pub fn before(&self, name: &str) -> Option<Point> {
        let at = self.log.iter().position(|chunk| chunk.name() == name)?;
        let mut earlier = self.clone();
        earlier.log.truncate(at);
        earlier
            .copies
            .retain(|copy| copy.point.index < self.log[at].end.index);
        earlier.periods().pop().map(|(_, end)| end)
    }

    /// Index of the newest entry in any object; 0 if there is none.
    pub fn last_index(&self) -> u64 {
        let copied = self.copies.last().map(|copy| copy.point.index);
        let logged = self.log.last().map(|chunk| chunk.end.index);
        copied.max(logged).unwrap_or(0)
    }
}

impl Repository {
    /// Lists everything.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn catalog(&self) -> Result<Catalog, BackupError> {
        let (copies, log) = (self.copies()?, self.log_from(0)?);
        Ok(Catalog { copies, log })
    }

    /// Lists only the newest full copy, unless it is incomplete or has another key, and the end of
    /// the log, at least from that copy on.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn newest(&self) -> Result<Catalog, BackupError> {
        let copy = self.copies()?.pop();
        let index = copy.map_or(0, |copy| copy.point.index);
        let parts = self.list::<3>(PARTS, index)?;
        let parts = BTreeSet::from_iter(parts.iter().map(|numbers| name(PARTS, numbers)));
        let is_whole = |copy: &FullCopy| copy.part_names().all(|part| parts.contains(&part));
        let mut log = self.log_from(index)?;
        if log.is_empty() {
            // The copy was uploaded before the entries that lead to it.
            log = self.log_from(0)?;
        }
        let mut copies = Vec::from_iter(copy.filter(is_whole));
        if let Some(copy) = copies.first()
            && if_readable(self.digest_of(copy))?.is_none()
        {
            copies.clear();
        }
        Ok(Catalog { copies, log })
    }

    /// Deletes the objects that only moments before `oldest` need (BACKUP-5), and the parts of abandoned copies.
    ///
    /// Ages are measured in cluster time, which never runs faster than real time (BACKUP-6).
    ///
    /// # Errors
    /// [`BackupError::Store`]. The next call deletes the rest.
    pub fn expire(&self, oldest: ClusterTime) -> Result<(), BackupError> {
        let Catalog { copies, log } = self.catalog()?;
        let mut base = 0;
        for (position, copy) in copies.iter().enumerate().skip(1) {
            match if_readable(self.cluster_time_of(copy))? {
                Some(time) if time <= oldest => base = position,
                Some(_) => break,
                None => {}
            }
        }
        let (expired, kept) = copies.split_at(base);
        let (Some(first), Some(last)) = (kept.first(), kept.last()) else {
            return Ok(());
        };
        // First, so that no copy is listed without its parts.
        self.delete(expired.iter().map(FullCopy::name))?;
        let id = |copy: &FullCopy| [copy.point.index, copy.point.time.0];
        let mut parts = self.list(PARTS, 0)?;
        parts.retain(|[of @ .., _]: &[u64; 3]| {
            // A newer copy may be in progress.
            *of < id(last) && kept.iter().all(|copy| id(copy) != *of)
        });
        self.delete(parts.iter().map(|numbers| name(PARTS, numbers)))?;
        // The leader continues after the last chunk, even if a copy is newer.
        let log = log[..log.len().saturating_sub(1)]
            .iter()
            .filter(|chunk| chunk.end.index < first.point.index);
        self.delete(log.map(LogChunk::name))
    }

    pub(crate) fn copies(&self) -> Result<Vec<FullCopy>, BackupError> {
        let copy = |[index, revision, time, parts, bytes]: [u64; 5]| FullCopy {
            point: Point::new(index, revision, time),
            parts,
            bytes,
        };
        Ok(self.list(FULL, 0)?.into_iter().map(copy).collect())
    }

    fn log_from(&self, index: u64) -> Result<Vec<LogChunk>, BackupError> {
        let chunk = |[index, revision, time, first]: [u64; 4]| LogChunk {
            first,
            end: Point::new(index, revision, time),
        };
        Ok(self.list(LOG, index)?.into_iter().map(chunk).collect())
    }
}

/// `None` if the object is corrupt or has another key.
fn if_readable<T>(result: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
    match result {
        Err(BackupError::Corrupt(..) | BackupError::Key(_)) => Ok(None),
        result => result.map(Some),
    }
}
