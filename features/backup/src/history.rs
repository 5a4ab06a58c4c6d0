//! Streams the writes of the default store out of a backup, in bounded memory, for a member.
//!
//! The log has commands, not results: whether a txn has deleted a key depends on the revision that
//! the key had. So the reader passes over the full copy before the period, notes the revisions and
//! the lease of each live key (`index`), and follows the log from there (`period`). It builds no
//! store: it keeps no history and no values, and writes no file. A value is a position in an object
//! of the backup, which is downloaded again if the caller needs it (`objects`).
//!
//! LOOKBACK-1: each write of the period is reported once and in order, or is part of a
//!     reported gap. A command that has failed is no write.
//! LOOKBACK-2: writes are reported only after the reader has arrived at the revision that the
//!     cluster recorded for their upload.
//!
//! Source: docs/decisions/019-flight-recorder.md.

mod error;
mod index;
mod objects;
mod period;

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_store::{Key, KeyVersion, Position, Revision, UnixMs};

pub use error::HistoryError;
use index::IndexedWrite;
use period::Period;

use crate::{BackupError, FullCopy, RecoveryTarget, Repository};

/// A page ends once its keys and values have this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// Reads the history in one generation of a backup. Its methods block.
pub struct HistoryReader<'a> {
    /// The generation.
    pub repository: &'a Repository,
    /// The memory that it may use.
    pub max_bytes: usize,
    /// Called for each object. Returns whether the result is still needed.
    pub on_progress: &'a dyn Fn() -> bool,
}

/// Selects writes.
pub struct WriteQuery<'a> {
    /// The first write is at or after both of these.
    pub since: (Position, UnixMs),
    /// The period ends before the first write that is after one of these.
    pub until: (Revision, UnixMs),
    /// Selects a write by its key, and by whether it is a deletion.
    pub wants: &'a dyn Fn(&[u8], bool) -> bool,
    /// Likewise, whether its previous value is needed. Otherwise that is reported as empty.
    pub needs_previous: &'a dyn Fn(&[u8], bool) -> bool,
}

/// One write of one key.
#[derive(Debug, Eq, PartialEq)]
pub struct LoggedWrite {
    /// The key.
    pub key: Key,
    /// Its place in the history.
    pub position: Position,
    /// 0 for a version from a full copy.
    pub time: UnixMs,
    /// `None` if the key did not exist.
    pub before: Option<Bytes>,
    /// `None` for a deletion.
    pub after: Option<Bytes>,
}

/// The output of a [`HistoryReader`].
#[derive(Debug)]
pub enum HistoryEvent {
    /// The next writes, and the position before which all writes have now been reported.
    Writes(Vec<LoggedWrite>, Position),
    /// The first and last revision of unknown writes. The first is 0 if it is unknown, too.
    Gap(Revision, Revision),
    /// The rest of a full copy's log cannot be read.
    Problem(HistoryError),
}

/// A page of the versions of a key.
#[derive(Debug, Default)]
pub struct LoggedVersions {
    /// The newest first, each with its time (0: unknown) and value.
    pub versions: Vec<(KeyVersion, UnixMs, Bytes)>,
    /// Where the next page begins, which repeats the last version of this one.
    pub next_before: Option<Revision>,
    /// Why newer versions may be missing.
    pub problem: Option<HistoryError>,
}

impl HistoryReader<'_> {
    /// Reports the writes of a period, up to the end of the backup. Returns whether the period has
    /// ended before that.
    ///
    /// # Errors
    /// If the object store fails, or there is no full copy.
    pub fn writes(
        &self,
        query: &WriteQuery<'_>,
        emit: &mut dyn FnMut(HistoryEvent),
    ) -> Result<bool, HistoryError> {
        let (copies, (start, time)) = (self.copies()?, query.since);
        let is_earlier =
            |copy: &FullCopy| copy.point.revision < start.revision.get() || copy.point.time < time;
        let first = copies.iter().rposition(is_earlier);
        let mut output = Output::new(emit);
        // For a time, the position stays unknown until the first write after it.
        output.next = (time.0 == 0).then_some(start);
        let mut reached = first.map_or(Revision::FIRST, |first| revision_of(&copies[first]));
        for position in first.unwrap_or(0)..copies.len() {
            let copied = revision_of(&copies[position]);
            if reached < copied {
                output.skip_to(copied.min(query.until.0));
            }
            reached = reached.max(copied);
            if reached >= query.until.0 {
                return Ok(true);
            }
            let result = self.follow(&copies[position..], query, &mut reached, &mut output);
            output.flush();
            match result {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) => (output.emit)(HistoryEvent::Problem(error)),
            }
        }
        Ok(false)
    }

    /// Reports the writes between the first two copies. Returns whether the query has ended.
    fn follow(
        &self,
        copies: &[FullCopy],
        query: &WriteQuery<'_>,
        reached: &mut Revision,
        output: &mut Output<'_>,
    ) -> Result<bool, HistoryError> {
        let mut period = self.open(copies)?;
        while let Some(writes) = period.next_upload(query.until)? {
            for write in writes {
                let position = write.position();
                let has_begun = write.time >= query.since.1;
                // The last upload of a period may reach into the next one.
                if !output.next.map_or(has_begun, |next| next <= position) {
                    continue;
                }
                let (key, is_deletion) = (&write.key, write.after.count == 0);
                if (query.wants)(key, is_deletion) {
                    let with_previous = (query.needs_previous)(key, is_deletion);
                    output.push(load(&mut period, write, with_previous)?);
                }
                let sub = position.sub + 1;
                output.advance(Position { sub, ..position });
            }
            *reached = period.revision().max(*reached);
            if output.next.is_some() {
                output.advance(Position::start_of(reached.next()));
            }
            if !output.writes.is_empty() {
                output.flush();
            }
        }
        Ok(period.has_ended())
    }

    /// Reports the selected keys as they were at a moment, in order, each as its last write.
    ///
    /// # Errors
    /// If the backup does not have that moment, or cannot be read up to it.
    pub fn keys_at(
        &self,
        until: (Revision, UnixMs),
        wants: &dyn Fn(&[u8]) -> bool,
        emit: &mut dyn FnMut(HistoryEvent),
    ) -> Result<(), HistoryError> {
        let target = match until.1 {
            UnixMs(u64::MAX) => RecoveryTarget::Revision(until.0.get()),
            time => RecoveryTarget::Time(time),
        };
        let copies = self.copies()?;
        let is_earlier =
            |copy: &FullCopy| revision_of(copy) <= until.0 && copy.point.time <= until.1;
        let position = copies.iter().rposition(is_earlier);
        let copies = &copies[position.ok_or(BackupError::NotCovered(target))?..];
        let mut period = self.open(copies)?;
        while period.next_upload(until)?.is_some() {}
        if !period.has_ended() && copies.get(1).map(revision_of) != Some(period.revision()) {
            return Err(BackupError::NotCovered(target).into());
        }
        let (mut output, next) = (Output::new(emit), period.revision().next());
        for write in period.take_keys().filter(|write| wants(&write.key)) {
            output.push(load(&mut period, write, false)?);
            output.advance(Position::start_of(next));
        }
        output.flush();
        Ok(())
    }

    /// Returns up to `limit` versions of a key before a revision, but at least two if there are.
    /// Reads only one full copy and its log, so a page that is not the last may be empty.
    ///
    /// # Errors
    /// If the object store fails, or there is no full copy.
    pub fn versions(
        &self,
        key: &[u8],
        before: Revision,
        limit: usize,
    ) -> Result<LoggedVersions, HistoryError> {
        let (copies, last) = (self.copies()?, before.previous());
        let position = copies.iter().rposition(|copy| revision_of(copy) < last);
        let has_older = position.is_some_and(|position| position > 0);
        let copies = &copies[position.unwrap_or(0)..];
        let mut page = LoggedVersions {
            next_before: has_older.then(|| revision_of(&copies[0]).next()),
            ..LoggedVersions::default()
        };
        match self.collect_versions(copies, key, (last, limit.max(2)), &mut page) {
            Err(error) if error.is_fatal() => return Err(error),
            result => page.problem = result.err(),
        }
        Ok(page)
    }

    fn collect_versions(
        &self,
        copies: &[FullCopy],
        key: &[u8],
        (last, limit): (Revision, usize),
        page: &mut LoggedVersions,
    ) -> Result<(), HistoryError> {
        let (mut period, mut versions) = (self.open(copies)?, VecDeque::new());
        if let Some(copied) = period.version(key).filter(|found| found.revision <= last) {
            // The key was not written between that version and this copy.
            page.next_before = page.next_before.map(|_| copied.revision.next());
            versions.push_front((copied.clone(), UnixMs(0)));
        }
        let result = loop {
            let writes = match period.next_upload((last, UnixMs(u64::MAX))) {
                Ok(Some(writes)) => writes,
                end => break end.map(drop),
            };
            for write in writes.into_iter().filter(|write| write.key[..] == *key) {
                versions.push_front((write.after, write.time));
                versions.truncate(limit + 1);
            }
        };
        let mut bytes = 0;
        for (version, time) in versions {
            if page.versions.len() == limit || (bytes >= PAGE_BYTES && page.versions.len() >= 2) {
                page.next_before = (page.versions.last()).map(|(last, ..)| last.revision.next());
                break;
            }
            let value = period.read(&version)?;
            bytes += value.len();
            page.versions.push((version, time, value));
        }
        result
    }

    fn copies(&self) -> Result<Vec<FullCopy>, BackupError> {
        let copies = Some(self.repository.copies()?).filter(|copies| !copies.is_empty());
        copies.ok_or(BackupError::NoCopy)
    }

    fn open(&self, copies: &[FullCopy]) -> Result<Period<'_>, HistoryError> {
        Period::open(self.repository, copies, self.max_bytes, self.on_progress)
    }
}

/// Collects writes into pages.
struct Output<'a> {
    emit: &'a mut dyn FnMut(HistoryEvent),
    writes: Vec<LoggedWrite>,
    bytes: usize,
    /// The first write that was not examined yet; `None` before the period.
    next: Option<Position>,
}

impl<'a> Output<'a> {
    fn new(emit: &'a mut dyn FnMut(HistoryEvent)) -> Self {
        Self { emit, writes: Vec::new(), bytes: 0, next: None }
    }

    fn push(&mut self, write: LoggedWrite) {
        let values = write.before.iter().chain(&write.after).map(Bytes::len);
        self.bytes += size_of::<LoggedWrite>() + write.key.len() + values.sum::<usize>();
        self.writes.push(write);
    }

    fn advance(&mut self, next: Position) {
        self.next = self.next.max(Some(next));
        if self.bytes >= PAGE_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if let Some(next) = self.next {
            self.bytes = 0;
            (self.emit)(HistoryEvent::Writes(std::mem::take(&mut self.writes), next));
        }
    }

    /// Reports a gap that ends with `last`.
    fn skip_to(&mut self, last: Revision) {
        let first = self.next.map_or(Revision::ZERO, |next| next.revision);
        if first <= last {
            (self.emit)(HistoryEvent::Gap(first, last));
            self.next = Some(Position::start_of(last.next()));
        }
    }
}

fn revision_of(copy: &FullCopy) -> Revision {
    Revision::new(copy.point.revision).min(Revision::MAX_LOADED)
}

fn load(
    period: &mut Period<'_>,
    write: IndexedWrite,
    with_previous: bool,
) -> Result<LoggedWrite, BackupError> {
    let before = match &write.before {
        Some(before) if with_previous => Some(period.read(before)?),
        before => before.as_ref().map(|_| Bytes::new()),
    };
    let after = (write.after.count > 0).then(|| period.read(&write.after));
    Ok(LoggedWrite {
        position: write.position(),
        key: write.key,
        time: write.time,
        before,
        after: after.transpose()?,
    })
}
