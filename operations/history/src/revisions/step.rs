//! Copies the next rows of a page out of a store, which is locked meanwhile. Decodes nothing.

use bytes::Bytes;
use quorate_proto::inspect::{
    HiddenWrites, KeyChange, RevisionSummary, RevisionsRequest, UndoOrigin, Version,
};
use quorate_store::auth::Rights;
use quorate_store::command::{UndoMark, UndoTarget};
use quorate_store::{Change, Key, KeyKind, KeyVersion, Position, Revision, ValueError};

use crate::filter::Filter;
use crate::fold::{Rows, common_prefix, folder};
use crate::scan::{MIN_KEY_BYTES, STEP_BYTES};
use crate::source::{Source, version};

/// A page ends once it has this many bytes of keys and values, and so do the keys of a row.
pub(super) const MAX_BYTES: usize = 1 << 20;
/// The number of rows in a step that must be decoded, at most.
const STEP_ROWS: usize = 256;
/// Updates are folded across at most this many hidden writes that changed no value.
const MAX_UNCHANGED: usize = 1_024;

/// Where a search continues.
#[derive(Clone, Debug)]
pub(super) enum Cursor {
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
    pub(super) rows: Vec<Row>,
    /// The writes that were left out after the last row.
    pub(super) hidden: HiddenWrites,
    pub(super) compacted_version: Option<Version>,
    pub(super) cursor: Cursor,
}

/// A revision that is not described yet. It lists no keys if it will be folded.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) summary: RevisionSummary,
    /// The writes that were left out since the previous row.
    pub(super) hidden: HiddenWrites,
    /// The next change to read.
    pub(super) position: Position,
    /// The size of the keys that it lists, with their values.
    bytes: usize,
}

/// One step of a search.
pub(super) struct Step<'a> {
    pub(super) request: &'a RevisionsRequest,
    pub(super) filter: &'a Filter,
    pub(super) source: Source<'a>,
    pub(super) rights: &'a Rights<'a>,
    /// The first revision of the period.
    pub(super) first: Revision,
}

/// What a step has collected so far.
#[derive(Default)]
struct Progress<'a> {
    /// The versions before and after each key that the rows list.
    versions: Vec<(&'a Key, Option<&'a KeyVersion>)>,
    hidden: HiddenWrites,
    /// Counts towards [`STEP_BYTES`]: the examined keys, and the values to copy.
    key_bytes: usize,
    value_bytes: usize,
}

impl RevisionBatch {
    /// A batch without rows.
    pub(super) fn ending_at(cursor: Cursor) -> Self {
        Self { rows: Vec::new(), hidden: HiddenWrites::default(), compacted_version: None, cursor }
    }
}

impl<'a> Step<'a> {
    /// Reads from `cursor` on. Rows that continue one in `page` need no values.
    pub(super) fn read(
        &self,
        mut cursor: Cursor,
        mut page: Rows,
    ) -> Result<RevisionBatch, ValueError> {
        let mut progress = Progress::default();
        let mut rows = Vec::new();
        let mut rows_to_decode = 0;
        while progress.has_room() && rows_to_decode < STEP_ROWS {
            let mut row = match self.enter(cursor) {
                Cursor::Within(row) => row,
                end => {
                    cursor = end;
                    break;
                }
            };
            let version_count = progress.versions.len();
            let value_bytes = progress.value_bytes;
            if !self.read_revision(&mut row, &mut progress) {
                cursor = Cursor::Within(row);
                break;
            }
            cursor = Cursor::At(row.position.revision.previous());
            if key_count(&row.summary) == 0 {
                continue;
            }
            self.finish_row(&mut row.summary);
            if page.fold(&row.summary) {
                row.summary.keys.clear();
                progress.versions.truncate(version_count);
                progress.value_bytes = value_bytes;
            } else {
                rows_to_decode += 1;
            }
            rows.push(Row { hidden: std::mem::take(&mut progress.hidden), ..*row });
        }
        let compacted_version = self.compacted_version(&cursor)?;
        let mut batch = RevisionBatch { rows, hidden: progress.hidden, compacted_version, cursor };
        load(&mut batch, self.source.read_versions(&progress.versions)?);
        Ok(batch)
    }

    /// Moves into the next revision that has a change, unless that is before the period.
    fn enter(&self, cursor: Cursor) -> Cursor {
        let position = match &cursor {
            Cursor::At(revision) => self.last_change_up_to(*revision),
            Cursor::Within(row) => row.position,
            Cursor::Missing(_) | Cursor::End => return cursor,
        };
        if position.revision < self.first {
            return Cursor::End;
        }
        // A write at `oldest` has lost the version before it.
        if position.revision <= self.source.oldest {
            return Cursor::Missing(position.revision);
        }
        if matches!(cursor, Cursor::Within(_)) {
            return cursor;
        }
        Cursor::Within(Box::new(Row {
            summary: RevisionSummary::default(),
            hidden: HiddenWrites::default(),
            position,
            bytes: 0,
        }))
    }

    /// The first change that may be selected, in the last revision up to `revision` that has one.
    fn last_change_up_to(&self, revision: Revision) -> Position {
        let Source { store, oldest, .. } = self.source;
        if self.request.is_single_key {
            return match self.version_of_key(revision) {
                Some(version) => Position { revision: version.revision(), sub: version.sub() },
                None => Position::start_of(revision.min(oldest)),
            };
        }
        if revision <= oldest {
            return Position::start_of(revision);
        }
        // Not every revision has a change: a restore skips some.
        Position::start_of(store.last_change_up_to(revision).unwrap_or_default().max(oldest))
    }

    fn version_of_key(&self, revision: Revision) -> Option<&'a KeyVersion> {
        self.source.store.unpurged_versions(&self.request.prefix, revision.next()).next()
    }

    /// The version of a single key at which the source's history ends.
    fn compacted_version(&self, cursor: &Cursor) -> Result<Option<Version>, ValueError> {
        let Source { store, values, .. } = self.source;
        if let Cursor::Missing(revision) = cursor
            && self.request.is_single_key
            && self.rights.may_read_key(&self.request.prefix)
            && let Some(found) = self.version_of_key(*revision)
        {
            return version(store, &Key::from(&self.request.prefix[..]), found, values).map(Some);
        }
        Ok(None)
    }

    /// Adds a revision's changes to its row. Returns false if some must wait for a later step.
    fn read_revision(&self, row: &mut Row, progress: &mut Progress<'a>) -> bool {
        let revision = row.position.revision;
        let changes = self.source.store.changes_from(row.position);
        let count = if self.request.is_single_key { 1 } else { usize::MAX };
        for change in changes.take_while(|change| change.revision == revision).take(count) {
            if !progress.has_room() {
                return false;
            }
            progress.key_bytes += change.key.len().max(MIN_KEY_BYTES);
            row.position.sub = change.sub + 1;
            self.add_change(row, change, progress);
        }
        true
    }

    /// Adds a change to its row if it is selected.
    fn add_change(&self, row: &mut Row, change: Change<'a>, progress: &mut Progress<'a>) {
        let Change { key, revision, .. } = change;
        let store = self.source.store;
        let is_selected = key.starts_with(&self.request.prefix) && self.filter.matches(key);
        if change.kind != KeyKind::Key {
            return;
        }
        // Regardless of the selection, which would otherwise reveal the name (REVISIONS-2).
        if !self.rights.may_read_key(key) {
            row.summary.has_hidden_keys = true;
            return;
        }
        if !is_selected {
            return;
        }
        let after = store.version_at(key, revision);
        if after.is_some() && self.request.only_deletions {
            return;
        }
        let before = store.version_at(key, revision.previous());
        if self.request.without_routine && count_routine(before, after, &mut progress.hidden) {
            return;
        }
        let summary = &mut row.summary;
        match (before, after) {
            (None, None) => return,
            (Some(_), None) => summary.deleted += 1,
            (None, Some(_)) => summary.created += 1,
            (Some(_), Some(_)) => summary.updated += 1,
        }
        if summary.keys.is_empty() {
            summary.revision = revision.to_wire();
            summary.written_at = change.wall.0;
            summary.key = Bytes::copy_from_slice(key);
            if self.request.fold && after.is_some() {
                summary.previous_revision = self.previous_update(key, revision, progress).to_wire();
            }
        }
        summary.key.truncate(common_prefix(&summary.key, key).len());
        // The description needs the first key.
        if summary.keys.len() >= self.request.key_limit.max(1) as usize || row.bytes >= MAX_BYTES {
            return;
        }
        summary.keys.push(KeyChange { key: Bytes::copy_from_slice(key), ..KeyChange::default() });
        progress.versions.extend([(key, before), (key, after)]);
        let value_bytes: usize = before.into_iter().chain(after).map(KeyVersion::value_len).sum();
        row.bytes += key.len().max(MIN_KEY_BYTES) + value_bytes;
        progress.value_bytes += value_bytes;
    }

    /// The revision of the listed write that `revision` has overwritten; zero if there is none.
    fn previous_update(&self, key: &Key, revision: Revision, progress: &mut Progress) -> Revision {
        let versions = self.source.store.unpurged_versions(key, revision);
        let mut versions = versions.take_while(|version| version.count() > 0);
        let Some(mut previous) = versions.next() else { return Revision::ZERO };
        if self.request.without_routine {
            for older in versions.take(MAX_UNCHANGED) {
                if !older.has_same_checksum(previous) {
                    break;
                }
                progress.key_bytes += MIN_KEY_BYTES;
                previous = older;
            }
        }
        previous.revision()
    }

    /// Sets the fields that depend on the whole revision.
    fn finish_row(&self, summary: &mut RevisionSummary) {
        let store = self.source.store;
        let revision = Revision::new(summary.revision.cast_unsigned());
        if self.rights.is_root() {
            summary.user = store.author(revision).unwrap_or_default().to_owned();
        }
        summary.undo = store.undo_mark(revision).map(origin);
        if key_count(summary) > 1 {
            summary.key.truncate(folder(&summary.key).len());
            summary.previous_revision = 0;
        }
    }
}

impl Progress<'_> {
    fn has_room(&self) -> bool {
        self.key_bytes + self.value_bytes < STEP_BYTES
    }
}

/// The number of keys that a row has changed.
pub(super) fn key_count(row: &RevisionSummary) -> i64 {
    row.created + row.updated + row.deleted
}

/// Returns whether a write is routine, and then counts it.
fn count_routine(
    before: Option<&KeyVersion>,
    after: Option<&KeyVersion>,
    hidden: &mut HiddenWrites,
) -> bool {
    if before.into_iter().chain(after).any(|version| version.expiry().ends().is_some()) {
        hidden.leased += 1;
        return true;
    }
    let is_unchanged = before.zip(after).is_some_and(|(old, new)| old.has_same_checksum(new));
    hidden.unchanged += i64::from(is_unchanged);
    is_unchanged
}

fn origin(mark: UndoMark) -> UndoOrigin {
    let origin = UndoOrigin {
        shown_revision: mark.shown.to_wire(),
        operation_id: mark.operation_id,
        ..UndoOrigin::default()
    };
    match mark.target {
        UndoTarget::Before(revision) => UndoOrigin { revision: revision.to_wire(), ..origin },
        UndoTarget::At(revision) => UndoOrigin { to_revision: revision.to_wire(), ..origin },
        UndoTarget::Bulk => origin,
    }
}

/// Gives the keys that a step has listed their versions.
fn load(batch: &mut RevisionBatch, versions: Vec<Option<Version>>) {
    let mut versions = versions.into_iter();
    let unfinished = match &mut batch.cursor {
        Cursor::Within(row) => Some(&mut **row),
        Cursor::At(_) | Cursor::Missing(_) | Cursor::End => None,
    };
    let keys = batch.rows.iter_mut().chain(unfinished).flat_map(|row| &mut row.summary.keys);
    for key in keys.filter(|key| key.before.is_none() && key.after.is_none()) {
        key.before = versions.next().flatten();
        key.after = versions.next().flatten();
    }
}
