//! Folds repeated writes into one row.
//!
//! The same rules apply within a page, and when pages are joined.
//!
//! FOLD-1: a folded row has only the steps of one undo, or only successive updates of one key by
//!     one user, or on request only one user's deletions in one folder. So it never hides a
//!     creation, a deletion, or another user's write among other changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::inspect::{Folded, RevisionSummary, RevisionsRequest};

use crate::summary::summarize_counts;

/// Updates or deletions with a longer pause between them are separate events, in milliseconds.
const MAX_PAUSE_MS: u64 = 60_000;
/// A segment of a key with this many digits is taken for an ID.
const ID_DIGITS: usize = 4;

/// A list of rows, the newest first.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    rows: Vec<RevisionSummary>,
    /// The position of each row that an older one can continue.
    open: BTreeMap<Link, usize>,
    folds_deletions: bool,
}

/// What an older row must have to continue a newer one.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Link {
    /// An operation ID implies the user, whom a member may have forgotten for the earlier steps.
    Undo {
        revision: i64,
        to_revision: i64,
        shown_revision: i64,
        operation_id: u32,
        user: String,
    },
    /// The deletion of a whole queue is not folded with those of its single entries.
    Deletion {
        folder: Bytes,
        user: String,
        is_single_key: bool,
    },
    Update {
        revision: i64,
    },
}

impl Rows {
    /// An empty list that folds as a request asks.
    pub(crate) fn of(request: &RevisionsRequest) -> Self {
        Self {
            folds_deletions: request.fold_deletions && request.only_deletions,
            ..Self::default()
        }
    }

    /// Folds a row into the newer one that it continues. Returns false if there is none.
    pub fn fold(&mut self, older: &RevisionSummary) -> bool {
        let Some(link) = self.link(older, older.revision) else { return false };
        let Some(&position) = self.open.get(&link) else { return false };
        let row = &mut self.rows[position];
        let newer = folded(row);
        let is_recent = newer.first_written_at.abs_diff(older.written_at) <= MAX_PAUSE_MS;
        match &link {
            Link::Undo { .. } if older.user.is_empty() || row.user == older.user => {
                row.key.truncate(folder(common_prefix(&row.key, &older.key)).len());
                add_counts(row, older);
            }
            Link::Deletion { folder, .. } if is_recent => {
                row.key.truncate(folder.len());
                add_counts(row, older);
            }
            Link::Update { .. } if is_recent && row.key == older.key && row.user == older.user => {
                row.previous_revision = older.previous_revision;
                self.open.remove(&link);
                self.open.insert(Link::Update { revision: older.previous_revision }, position);
            }
            Link::Undo { .. } | Link::Deletion { .. } | Link::Update { .. } => return false,
        }
        let oldest = folded(older);
        row.folded = Some(Folded { count: newer.count + oldest.count, ..oldest });
        row.has_hidden_keys |= older.has_hidden_keys;
        true
    }

    /// Adds a row that is older than the others.
    pub fn push(&mut self, row: RevisionSummary) {
        if let Some(link) = self.link(&row, row.previous_revision) {
            self.open.insert(link, self.rows.len());
        }
        self.rows.push(row);
    }

    /// The rows so far.
    pub fn as_slice(&self) -> &[RevisionSummary] {
        &self.rows
    }

    /// Returns the rows.
    pub fn into_vec(self) -> Vec<RevisionSummary> {
        self.rows
    }

    /// The rows that a revision up to `next_revision` may continue: first those of undos, then
    /// those that began closest to that revision.
    pub(crate) fn open_rows(&self, next_revision: i64) -> Vec<&RevisionSummary> {
        let open = self.open.iter().filter(|(link, _)| match link {
            Link::Undo { shown_revision, .. } => *shown_revision < next_revision,
            Link::Deletion { .. } => true,
            Link::Update { revision } => (1..=next_revision).contains(revision),
        });
        let mut rows: Vec<_> = open.map(|(_, position)| &self.rows[*position]).collect();
        rows.sort_by_key(|row| (row.undo.is_none(), folded(row).first_revision));
        rows
    }

    /// `None` if the row cannot be folded.
    fn link(&self, row: &RevisionSummary, update_revision: i64) -> Option<Link> {
        if let Some(undo) = row.undo {
            return Some(Link::Undo {
                revision: undo.revision,
                to_revision: undo.to_revision,
                shown_revision: undo.shown_revision,
                operation_id: undo.operation_id,
                user: if undo.operation_id == 0 { row.user.clone() } else { String::new() },
            });
        }
        // Each deleted object has its own way to be recovered.
        if self.folds_deletions && !row.is_object {
            return Some(Link::Deletion {
                folder: row.key.slice_ref(queue_folder(&row.key)),
                user: row.user.clone(),
                is_single_key: row.deleted == folded(row).count,
            });
        }
        (row.previous_revision > 0).then_some(Link::Update { revision: update_revision })
    }
}

/// The revisions of a row, also if it has only one.
pub(crate) fn folded(row: &RevisionSummary) -> Folded {
    let only = Folded { count: 1, first_revision: row.revision, first_written_at: row.written_at };
    row.folded.unwrap_or(only)
}

fn add_counts(row: &mut RevisionSummary, older: &RevisionSummary) {
    row.created += older.created;
    row.updated += older.updated;
    row.deleted += older.deleted;
    row.summary = summarize_counts(row);
}

/// The folder of a key, up to the first segment that looks like an ID: `/jobs/` for `/jobs/17/log`.
fn queue_folder(key: &[u8]) -> &[u8] {
    let mut len = 0;
    for segment in key.split_inclusive(|byte| *byte == b'/') {
        let Some(name) = segment.strip_suffix(b"/") else { break };
        let digits = name.iter().filter(|byte| byte.is_ascii_digit()).count();
        if digits >= ID_DIGITS || (digits > 0 && digits == name.len()) {
            break;
        }
        len += segment.len();
    }
    &key[..len]
}

/// The longest prefix of both keys.
pub(crate) fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()]
}

/// A prefix up to its last slash, or all of it if it has none.
pub(crate) fn folder(prefix: &[u8]) -> &[u8] {
    prefix.iter().rposition(|byte| *byte == b'/').map_or(prefix, |slash| &prefix[..=slash])
}
