//! Lists the revisions of a period or of one key, the newest first, each with a summary.
//!
//! A store's history is read backward. A backup can only be replayed forward, so each of its states
//! puts its new revisions in front of the page, and the oldest ones drop out.
//!
//! REVISIONS-1: the pages have each selected revision once and in order, or report it as a gap.
//! REVISIONS-2: a row counts only the keys that the user may read, and only root sees its user.

mod step;

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_backup::{BackupError, FullCopy, UnknownTime};
use quorate_kubernetes::DecodeLimits;
use quorate_log::Disk;
use quorate_proto::inspect::{
    Gap, HiddenWrites, KeyChange, RevisionSummary, RevisionsRequest, RevisionsResponse, Version,
};
use quorate_proto::list::limit;
use quorate_store::auth::Rights;
use quorate_store::{Revision, ValueError};

use crate::archive::{Archive, Damage};
use crate::filter::Filter;
use crate::fold::Rows;
use crate::scan::MIN_KEY_BYTES;
use crate::source::{Bound, Moment, Source};
use crate::summary::{summarize_counts, summarize_write, undo_label};
pub use step::RevisionBatch;
use step::{Cursor, MAX_BYTES, Step, key_count};

/// The default number of revisions in a page.
const LIMIT: usize = 100;
/// A page of a store ends after this many steps, even if it is empty, so that no call takes long.
const MAX_STEPS: usize = 32;

/// Collects one page of revisions.
#[derive(Debug)]
pub struct Revisions {
    request: RevisionsRequest,
    filter: Filter,
    cursor: Cursor,
    rows: Rows,
    hidden: HiddenWrites,
    gaps: Vec<Gap>,
    compacted_version: Option<Version>,
    /// See [`RevisionsResponse::untimed_revision`]. Only a page from a backup sets it.
    untimed: Revision,
    page_bytes: usize,
    steps: usize,
    decode_limits: DecodeLimits,
}

impl Revisions {
    /// Begins the page that a request asks for.
    pub fn new(request: &RevisionsRequest) -> Self {
        let until = request.until.and_then(|until| Revision::from_wire(until.revision));
        let limits = until.into_iter().chain(Revision::from_wire(request.next_revision));
        Self {
            request: request.clone(),
            filter: Filter::new(request.filter.as_ref()),
            cursor: Cursor::At(limits.fold(Revision::MAX_LOADED, Revision::min)),
            rows: Rows::of(request),
            hidden: HiddenWrites::default(),
            gaps: Vec::new(),
            compacted_version: None,
            untimed: Revision::ZERO,
            page_bytes: 0,
            steps: 0,
            decode_limits: DecodeLimits::default(),
        }
    }

    /// Sets the limits for the objects that it decodes from now on.
    pub fn limit_decoding(&mut self, limits: DecodeLimits) {
        self.decode_limits = limits;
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
            self.gaps.push(self.gap(Revision::ZERO, last));
            self.cursor = Cursor::End;
        }
        RevisionsResponse {
            next_revision: self.next_revision().to_wire(),
            revisions: self.rows.into_vec(),
            hidden: (self.hidden != HiddenWrites::default()).then_some(self.hidden),
            gaps: self.gaps,
            compacted_version: self.compacted_version,
            untimed_revision: self.untimed.to_wire(),
            ..RevisionsResponse::default()
        }
    }

    /// Copies the next revisions, as a user with these rights may see them.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn read(&self, source: Source<'_>, rights: &Rights) -> Result<RevisionBatch, ValueError> {
        let first = self.first_revision(source);
        let mut cursor = self.cursor.clone();
        if let Cursor::At(revision) = &mut cursor
            && let Some(until) = Moment::from_wire(self.request.until)
        {
            let Bound::After(last) = source.end_of(until) else {
                let oldest = source.oldest.min(*revision);
                let end = if oldest < first { Cursor::End } else { Cursor::Missing(oldest) };
                return Ok(RevisionBatch::ending_at(end));
            };
            *revision = last.min(*revision);
        }
        let page = if self.request.fold { self.rows.clone() } else { Rows::default() };
        let step = Step { request: &self.request, filter: &self.filter, source, rights, first };
        step.read(cursor, page)
    }

    /// Adds the batch from [`Self::read`]. Returns whether the page needs another step.
    pub fn add(&mut self, batch: RevisionBatch) -> bool {
        self.steps += 1;
        self.cursor = batch.cursor;
        for row in batch.rows {
            add_hidden(&mut self.hidden, row.hidden);
            if !self.fold(&row.summary)
                && let Some(summary) = self.describe(row.summary)
                && !self.push(summary)
            {
                return false;
            }
        }
        add_hidden(&mut self.hidden, batch.hidden);
        self.compacted_version = batch.compacted_version;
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
        assert!(self.rows.as_slice().is_empty(), "REVISIONS-1: a replay adds newer revisions");
        let copies = &archive.catalog.copies;
        let position = self.copy_before(copies);
        let last = self.next_revision();
        let until = Moment::from_wire(self.request.until);
        let since = Moment::from_wire(self.request.since);
        let has_older = position > 0 || archive.has_older_copies;
        let copied = Revision::new(copies[position].point.revision).min(Revision::MAX_LOADED);
        let rest = if has_older { Cursor::At } else { Cursor::Missing };
        self.cursor = rest(copied.min(last));
        let mut covered = copied;
        let mut is_first = true;
        let mut unknown_time = None;
        let mut untimed = Revision::ZERO;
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
            // A later state may have purged the beginning of the period.
            if let Some(since) = since
                && matches!(source.start_of(since), Bound::After(_))
            {
                untimed = source.untimed_since(since);
            }
            unknown_time = until.and_then(|until| source.locate(until).err());
            let has_all = revision >= last || until.is_some_and(|until| source.has_passed(until));
            Ok(if has_all { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        self.untimed = untimed;
        // An earlier timeline may have a time before this history. Otherwise, it is a gap.
        if let Some(error) = unknown_time
            && error != UnknownTime::BeforeHistory
        {
            return Err(error.into());
        }
        if !is_complete && covered < last && last < Revision::MAX_LOADED {
            self.gaps.insert(0, self.gap(covered.next(), last));
        } else if let Some(gap) = damage.last().and_then(|damage| damage.final_gap) {
            self.gaps.insert(0, self.gap(covered.next(), revision_of(gap.last_revision)));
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
            self.gaps.push(self.gap(covered.next(), missing));
        }
        // A single key may have had its last write long before.
        self.cursor = match older.cursor {
            Cursor::At(revision) => Cursor::At(revision.min(missing)),
            Cursor::Missing(revision) => Cursor::Missing(revision.min(missing)),
            cursor @ (Cursor::Within(_) | Cursor::End) => cursor,
        };
        add_hidden(&mut self.hidden, older.hidden);
        for summary in older.rows.into_vec() {
            if !self.fold(&summary) && !self.push(summary) {
                break;
            }
        }
        // The next page reports the others.
        let next = self.next_revision().to_wire();
        self.gaps.extend(older.gaps.iter().filter(|gap| gap.last_revision > next));
        Ok(())
    }

    fn gap(&self, first: Revision, last: Revision) -> Gap {
        let since = self.request.since.map_or(0, |since| since.revision);
        let first_revision = first.to_wire().max(since);
        Gap { first_revision, last_revision: last.to_wire().max(first_revision) }
    }

    /// The first revision of the period, or an earlier one if the source does not have that.
    fn first_revision(&self, source: Source<'_>) -> Revision {
        let before = match Moment::from_wire(self.request.since).map(|since| source.start_of(since))
        {
            Some(Bound::After(revision)) => revision,
            Some(Bound::Unknown) | None => Revision::FIRST,
        };
        // Nothing was written before revision 2.
        before.max(Revision::FIRST).next()
    }

    /// Returns whether a row was folded into a newer one.
    fn fold(&mut self, row: &RevisionSummary) -> bool {
        self.request.fold && self.rows.fold(row)
    }

    /// Decodes the first key of a row. Returns `None` if the request leaves the row out.
    fn describe(&mut self, mut row: RevisionSummary) -> Option<RevisionSummary> {
        let KeyChange { key, before, after } = &row.keys[0];
        let before = before.as_ref().map(|version| &version.value[..]);
        let after = after.as_ref().map(|version| &version.value[..]);
        let (write, is_object) = summarize_write(key, before, after, self.decode_limits);
        let is_in_root = row.key.starts_with(self.filter.root.as_bytes());
        if is_object && is_in_root && self.request.without_objects {
            self.hidden.objects += key_count(&row);
            return None;
        }
        row.is_object = is_object;
        // Each update of an object changes other fields, which its row names.
        if is_object {
            row.previous_revision = 0;
        }
        row.keys.truncate(self.request.key_limit as usize);
        if key_count(&row) > 1 {
            row.summary = summarize_counts(&row);
            return Some(row);
        }
        if write.is_renewal && !self.request.with_renewals {
            self.hidden.renewals += 1;
            return None;
        }
        let summary = undo_label(row.undo) + &write.text;
        Some(RevisionSummary { summary, manager: write.manager, ..row })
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
        self.rows.push(summary);
        if self.is_full() {
            self.cursor = Cursor::At(revision.previous());
        }
        !self.is_full()
    }

    fn is_full(&self) -> bool {
        self.rows.as_slice().len() >= limit(self.request.limit, LIMIT)
            || self.page_bytes >= MAX_BYTES
    }
}

/// Adds the numbers of a step or a page to `total`.
pub fn add_hidden(total: &mut HiddenWrites, more: HiddenWrites) {
    let HiddenWrites { renewals, objects, unchanged, leased } = more;
    total.renewals += renewals;
    total.objects += objects;
    total.unchanged += unchanged;
    total.leased += leased;
}

fn revision_of(number: i64) -> Revision {
    Revision::new(number.cast_unsigned())
}
