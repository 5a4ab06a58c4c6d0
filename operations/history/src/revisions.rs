//! Lists the revisions of a period, the newest first, each with a summary.
//!
//! A store's history is read backward. A backup can only be replayed forward, so each of its states
//! puts its new revisions in front of the page, and the oldest ones drop out.
//!
//! REVISIONS-1: the pages have each selected revision once and in order, or report it as a gap.
//! REVISIONS-2: a row counts only the keys that the user may read, and only root sees its user.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_backup::{BackupError, FullCopy};
use quorate_log::Disk;
use quorate_proto::inspect::{
    Gap, KeyChange, RevisionSummary, RevisionsRequest, RevisionsResponse,
};
use quorate_proto::list::limit;
use quorate_store::auth::Rights;
use quorate_store::{Change, Key, KeyKind, KeyVersion, Position, Revision, UnixMs, ValueError};

use crate::archive::{Archive, Damage};
use crate::changes::summarize_write;
use crate::filter::Filter;
use crate::scan::{MIN_KEY_BYTES, STEP_BYTES};
use crate::source::{Moment, Source};

/// The default number of revisions in a page.
const LIMIT: usize = 100;
/// A page ends once it has this many bytes of keys and values, and so do the keys of a row.
const MAX_BYTES: usize = 1 << 20;
/// A page of a store ends after this many steps, even if it is empty, so that no call takes long.
const MAX_STEPS: usize = 32;
/// The number of rows in a step, at most.
const STEP_ROWS: usize = 256;

/// Collects one page of revisions.
#[derive(Debug)]
pub struct Revisions {
    request: RevisionsRequest,
    filter: Filter,
    cursor: Cursor,
    page: RevisionsResponse,
    page_bytes: usize,
    steps: usize,
}

/// Where a search continues.
#[derive(Clone, Debug)]
enum Cursor {
    /// With this revision, or the last one before it.
    At(Revision),
    /// Within a revision that needs several steps.
    Within(Box<Row>),
    /// The same as `At`, but the source does not have that revision.
    Missing(Revision),
    /// The whole period was read.
    End,
}

/// What one step has copied out of a store.
#[derive(Debug)]
pub struct RevisionBatch {
    rows: Vec<Row>,
    cursor: Cursor,
}

/// A revision that is not described yet. Its `key` is the longest common prefix.
#[derive(Clone, Debug)]
struct Row {
    summary: RevisionSummary,
    /// The next change to read.
    position: Position,
    /// The size of the keys that it lists, with their values.
    bytes: usize,
}

/// The versions before and after each key that the rows of a step list.
type ListedVersions<'a> = Vec<(&'a Key, Option<&'a KeyVersion>)>;

impl Revisions {
    /// Begins the page that a request asks for.
    pub fn new(request: &RevisionsRequest) -> Self {
        let until = request.until.and_then(|until| Revision::from_wire(until.revision));
        let limits = until.into_iter().chain(Revision::from_wire(request.next_revision));
        Self {
            request: request.clone(),
            filter: Filter::new(request.filter.as_ref()),
            cursor: Cursor::At(limits.fold(Revision::MAX_LOADED, Revision::min)),
            page: RevisionsResponse::default(),
            page_bytes: 0,
            steps: 0,
        }
    }

    /// The newest revision that is still to be read; zero if there is none.
    pub fn next_revision(&self) -> Revision {
        match &self.cursor {
            Cursor::At(revision) | Cursor::Missing(revision) => *revision,
            Cursor::Within(row) => row.position.revision,
            Cursor::End => Revision::ZERO,
        }
    }

    /// Whether the rest of the period is older than the source.
    pub fn needs_older_source(&self) -> bool {
        matches!(self.cursor, Cursor::Missing(_))
    }

    /// Continues at `revision` or before it, in another source.
    pub fn continue_at(&mut self, revision: Revision) {
        self.cursor = Cursor::At(self.next_revision().min(revision));
    }

    /// Returns the page, without a header. If it still needs an older source, the rest of the
    /// period is a gap.
    pub fn finish(mut self) -> RevisionsResponse {
        if let Cursor::Missing(last) = self.cursor {
            self.page.gaps.push(self.gap(Revision::ZERO, last));
            self.cursor = Cursor::End;
        }
        RevisionsResponse { next_revision: self.next_revision().to_wire(), ..self.page }
    }

    /// Copies the next revisions, as a user with these rights may see them.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn read(&self, source: Source<'_>, rights: &Rights) -> Result<RevisionBatch, ValueError> {
        let mut rows = Vec::new();
        let mut versions = Vec::new();
        let mut bytes = 0;
        let first = self.first_revision(source);
        let mut cursor = self.cursor.clone();
        if let Cursor::At(revision) = &mut cursor
            && let Some(until) = Moment::from_wire(self.request.until)
        {
            *revision = source.revision_at(until).unwrap_or(source.oldest).min(*revision);
        }
        while bytes < STEP_BYTES && rows.len() < STEP_ROWS {
            cursor = cursor.enter(source, first);
            let Cursor::Within(row) = &mut cursor else { break };
            let revision = row.position.revision;
            let changes = source.store.changes_from(row.position);
            let mut changes = changes.take_while(|change| change.revision == revision);
            while bytes < STEP_BYTES
                && let Some(change) = changes.next()
            {
                bytes += change.key.len().max(MIN_KEY_BYTES);
                bytes += self.add_change(row, change, source, rights, &mut versions);
            }
            if changes.next().is_none() {
                rows.extend((row.count() > 0).then(|| Row::clone(row)));
                cursor = Cursor::At(revision.previous());
            }
        }
        let mut batch = RevisionBatch { rows, cursor };
        batch.load(source, &versions)?;
        Ok(batch)
    }

    /// Adds the batch from [`Self::read`]. Returns whether the page needs another step.
    pub fn add(&mut self, batch: RevisionBatch) -> bool {
        self.steps += 1;
        self.cursor = batch.cursor;
        for row in batch.rows {
            if let Some(summary) = self.describe(row)
                && !self.push(summary)
            {
                return false;
            }
        }
        match self.cursor {
            Cursor::At(_) => self.steps < MAX_STEPS,
            // A page cannot begin within a revision.
            Cursor::Within(_) => true,
            Cursor::Missing(_) | Cursor::End => false,
        }
    }

    /// The position of the full copy from which [`Self::read_archive`] replays.
    pub fn copy_before(&self, copies: &[FullCopy]) -> usize {
        let position = Moment::Revision(self.next_revision()).copy_before(copies);
        let until = Moment::from_wire(self.request.until);
        until.map_or(position, |until| until.copy_before(copies).min(position))
    }

    /// Fills an empty page from the period of one full copy, as root may see it.
    ///
    /// # Errors
    /// As [`Archive::replay`].
    pub fn read_archive<D: Disk>(
        &mut self,
        archive: &Archive<D>,
        damage: &mut Vec<Damage>,
    ) -> Result<(), BackupError> {
        assert!(self.page.revisions.is_empty(), "REVISIONS-1: a replay adds newer revisions");
        let copies = &archive.catalog.copies;
        let position = self.copy_before(copies);
        let last = self.next_revision();
        let until = Moment::from_wire(self.request.until);
        let has_older = position > 0 || archive.has_older_copies;
        let copied = Revision::new(copies[position].point.revision).min(Revision::MAX_LOADED);
        let rest = if has_older { Cursor::At } else { Cursor::Missing };
        self.cursor = rest(copied.min(last));
        let mut covered = copied;
        let mut is_first = true;
        let is_complete = archive.replay(position..copies.len(), damage, &mut |source| {
            let revision = source.store.revision();
            // The history within any other copy is left to the log before it, which has the users.
            if std::mem::take(&mut is_first) && !has_older && revision == copied {
                covered = source.oldest;
                self.cursor = rest(covered.min(last));
            }
            if revision >= covered {
                self.prepend(source, covered, last).map_err(BackupError::member)?;
                covered = revision;
            }
            let is_after = |until| source.revision_at(until) < Some(revision);
            let has_all = revision >= last || until.is_some_and(is_after);
            Ok(if has_all { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if !is_complete && covered < last && last < Revision::MAX_LOADED {
            self.page.gaps.insert(0, self.gap(covered.next(), last));
        } else if let Some(gap) = damage.last().and_then(|damage| damage.final_gap) {
            self.page.gaps.insert(0, self.gap(covered.next(), revision_of(gap.last_revision)));
        }
        Ok(())
    }

    /// Puts the revisions after `covered` and up to `last` in front of the page.
    fn prepend(
        &mut self,
        source: Source<'_>,
        covered: Revision,
        last: Revision,
    ) -> Result<(), ValueError> {
        let older = std::mem::replace(self, Self::new(&self.request));
        self.continue_at(last);
        let source = Source { oldest: source.oldest.max(covered), ..source };
        while matches!(self.cursor, Cursor::At(_) | Cursor::Within(_)) && !self.is_full() {
            self.add(self.read(source, Rights::ALL)?);
        }
        let Cursor::Missing(missing) = self.cursor else {
            return Ok(());
        };
        if missing > covered {
            self.page.gaps.push(self.gap(covered.next(), missing));
        }
        self.cursor = older.cursor;
        self.page.renewals += older.page.renewals;
        for summary in older.page.revisions {
            if !self.push(summary) {
                break;
            }
        }
        // The next page reports the others.
        let next = self.next_revision().to_wire();
        self.page.gaps.extend(older.page.gaps.iter().filter(|gap| gap.last_revision > next));
        Ok(())
    }

    fn gap(&self, first: Revision, last: Revision) -> Gap {
        let since = self.request.since.map_or(0, |since| since.revision);
        let first_revision = first.to_wire().max(since);
        Gap { first_revision, last_revision: last.to_wire().max(first_revision) }
    }

    /// The first revision of the period, or an earlier one if the source does not have that.
    fn first_revision(&self, source: Source<'_>) -> Revision {
        let before = match Moment::from_wire(self.request.since) {
            None => None,
            Some(Moment::Revision(since)) => Some(since.previous()),
            Some(Moment::Time(since)) => source.revision_at(Moment::Time(UnixMs(since.0 - 1))),
        };
        // Nothing was written before revision 2.
        before.unwrap_or_default().max(Revision::FIRST).next()
    }

    /// Adds a change to its row if it is selected. Returns the bytes that this will copy.
    fn add_change<'a>(
        &self,
        row: &mut Row,
        change: Change<'a>,
        Source { store, .. }: Source<'a>,
        rights: &Rights,
        versions: &mut ListedVersions<'a>,
    ) -> usize {
        let Change { key, revision, .. } = change;
        row.position.sub = change.sub + 1;
        let is_selected = key.starts_with(&self.request.prefix) && self.filter.matches(key);
        if change.kind != KeyKind::Key || !is_selected || !rights.may_read_key(key) {
            return 0;
        }
        let before = store.version_at(key, revision.previous());
        let after = store.version_at(key, revision);
        let summary = &mut row.summary;
        match (before, after) {
            (None, None) => return 0,
            (Some(_), None) => summary.deleted += 1,
            (_, Some(_)) if self.request.only_deletions => return 0,
            (None, Some(_)) => summary.created += 1,
            (Some(_), Some(_)) => summary.updated += 1,
        }
        if summary.keys.is_empty() {
            summary.revision = revision.to_wire();
            summary.written_at = change.wall.0;
            summary.key = Bytes::copy_from_slice(key);
            if rights.is_root() {
                summary.user = store.author(revision).unwrap_or_default().to_owned();
            }
        }
        summary.key.truncate(common_prefix(&summary.key, key).len());
        // The description needs the first key.
        if summary.keys.len() >= self.request.key_limit.max(1) as usize || row.bytes >= MAX_BYTES {
            return 0;
        }
        summary.keys.push(KeyChange { key: Bytes::copy_from_slice(key), ..KeyChange::default() });
        versions.extend([(key, before), (key, after)]);
        let value_bytes: usize = before.into_iter().chain(after).map(KeyVersion::value_len).sum();
        row.bytes += key.len().max(MIN_KEY_BYTES) + value_bytes;
        value_bytes
    }

    /// Decodes the first key of a row. Returns `None` if the request leaves the row out.
    fn describe(&mut self, row: Row) -> Option<RevisionSummary> {
        let count = row.count();
        let mut summary = row.summary;
        let KeyChange { before, after, .. } = &summary.keys[0];
        let before = before.as_ref().map(|version| &version.value[..]);
        let after = after.as_ref().map(|version| &version.value[..]);
        let (write, is_object) = summarize_write(before, after);
        let is_in_root = summary.key.starts_with(self.filter.root.as_bytes());
        if is_object && is_in_root && self.request.without_objects {
            return None;
        }
        summary.is_object = is_object;
        summary.keys.truncate(self.request.key_limit as usize);
        if count > 1 {
            summary.key.truncate(folder(&summary.key).len());
            summary.summary = describe_counts(&summary);
            return Some(summary);
        }
        if write.is_renewal && !self.request.with_renewals {
            self.page.renewals += 1;
            return None;
        }
        Some(RevisionSummary { summary: write.text, manager: write.manager, ..summary })
    }

    /// Adds a row. Returns whether the page has room for more, or else ends it there.
    fn push(&mut self, mut summary: RevisionSummary) -> bool {
        let revision = revision_of(summary.revision);
        // A short prefix must not keep a long key in memory.
        summary.key = Bytes::copy_from_slice(&summary.key);
        self.page_bytes += summary.key.len() + summary.summary.len();
        for KeyChange { key, before, after } in &summary.keys {
            let values = before.iter().chain(after).map(|version| version.value.len());
            self.page_bytes += key.len().max(MIN_KEY_BYTES) + values.sum::<usize>();
        }
        self.page.revisions.push(summary);
        if self.is_full() {
            self.cursor = Cursor::At(revision.previous());
        }
        !self.is_full()
    }

    fn is_full(&self) -> bool {
        self.page.revisions.len() >= limit(self.request.limit, LIMIT)
            || self.page_bytes >= MAX_BYTES
    }
}

impl Cursor {
    /// Moves into the next revision that has a change, unless that is before `first`.
    fn enter(self, source: Source<'_>, first: Revision) -> Self {
        let revision = match &self {
            // Not every revision has a change: a restore skips some.
            Self::At(revision) if *revision > source.oldest => {
                source.store.last_change_up_to(*revision).unwrap_or_default().max(source.oldest)
            }
            Self::At(revision) => *revision,
            Self::Within(row) => row.position.revision,
            Self::Missing(_) | Self::End => return self,
        };
        if revision < first {
            return Self::End;
        }
        // A write at `oldest` has lost the version before it.
        if revision <= source.oldest {
            return Self::Missing(revision);
        }
        if matches!(self, Self::Within(_)) {
            return self;
        }
        let position = Position::start_of(revision);
        Self::Within(Box::new(Row { summary: RevisionSummary::default(), position, bytes: 0 }))
    }
}

impl RevisionBatch {
    /// Gives the keys that this step has listed their values.
    fn load(
        &mut self,
        source: Source<'_>,
        versions: &ListedVersions<'_>,
    ) -> Result<(), ValueError> {
        let mut versions = source.read_versions(versions)?.into_iter();
        let unfinished = match &mut self.cursor {
            Cursor::Within(row) => Some(&mut **row),
            Cursor::At(_) | Cursor::Missing(_) | Cursor::End => None,
        };
        let keys = self.rows.iter_mut().chain(unfinished).flat_map(|row| &mut row.summary.keys);
        for key in keys.filter(|key| key.before.is_none() && key.after.is_none()) {
            key.before = versions.next().flatten();
            key.after = versions.next().flatten();
        }
        Ok(())
    }
}

impl Row {
    fn count(&self) -> i64 {
        self.summary.created + self.summary.updated + self.summary.deleted
    }
}

fn revision_of(number: i64) -> Revision {
    Revision::new(number.cast_unsigned())
}

/// The longest prefix of both keys.
pub(crate) fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()]
}

/// A prefix up to its last slash, or all of it if it has none.
fn folder(prefix: &[u8]) -> &[u8] {
    prefix.iter().rposition(|byte| *byte == b'/').map_or(prefix, |slash| &prefix[..=slash])
}

/// Such as "deleted 2 keys, created 1 key under /app/".
fn describe_counts(summary: &RevisionSummary) -> String {
    let counts =
        [("deleted", summary.deleted), ("updated", summary.updated), ("created", summary.created)];
    let parts = counts
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .map(|(verb, count)| format!("{verb} {count} {}", if count == 1 { "key" } else { "keys" }));
    let text = parts.collect::<Vec<_>>().join(", ");
    match str::from_utf8(&summary.key) {
        Ok("") => text,
        Ok(prefix) => format!("{text} under {}", prefix.escape_debug()),
        Err(_) => format!("{text} under {}", summary.key.escape_ascii()),
    }
}
