//! Folds repeated writes into one row.
//!
//! The same rules apply within a page, and in a client that joins pages.
//!
//! FOLD-1: a folded row has only the steps of one undo, or only successive updates of one key by
//!     one user. So it never hides a creation, a deletion, or another user's write.

use std::collections::BTreeMap;

use quorate_proto::inspect::{Folded, RevisionSummary};

use crate::summary::summarize_counts;

/// Updates with a longer pause between them are separate events, in milliseconds.
const MAX_PAUSE_MS: u64 = 60_000;

/// A list of rows, the newest first.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    rows: Vec<RevisionSummary>,
    /// The position of each row that an older one can continue.
    open: BTreeMap<Link, usize>,
}

/// What an older row must have to continue a newer one.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Link {
    Update { revision: i64 },
    Undo { revision: i64, to_revision: i64, shown_revision: i64, user: String },
}

impl Rows {
    /// Folds a row into the newer one that it continues. Returns false if there is none.
    pub fn fold(&mut self, older: &RevisionSummary) -> bool {
        let Some(link) = Link::of(older, older.revision) else { return false };
        let Some(&position) = self.open.get(&link) else { return false };
        let row = &mut self.rows[position];
        let newer = folded(row);
        if older.undo.is_some() {
            add_step(row, older);
        } else if row.key == older.key
            && row.user == older.user
            && newer.first_written_at.abs_diff(older.written_at) <= MAX_PAUSE_MS
        {
            row.previous_revision = older.previous_revision;
            self.open.remove(&link);
            self.open.insert(Link::Update { revision: older.previous_revision }, position);
        } else {
            return false;
        }
        let oldest = folded(older);
        row.folded = Some(Folded { count: newer.count + oldest.count, ..oldest });
        true
    }

    /// Adds a row that is older than the others.
    pub fn push(&mut self, row: RevisionSummary) {
        if let Some(link) = Link::of(&row, row.previous_revision) {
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
}

impl Link {
    /// `None` if the row cannot be folded.
    fn of(row: &RevisionSummary, update_revision: i64) -> Option<Self> {
        let Some(undo) = row.undo else {
            return (row.previous_revision > 0)
                .then_some(Self::Update { revision: update_revision });
        };
        Some(Self::Undo {
            revision: undo.revision,
            to_revision: undo.to_revision,
            shown_revision: undo.shown_revision,
            user: row.user.clone(),
        })
    }
}

/// The revisions of a row, also if it has only one.
fn folded(row: &RevisionSummary) -> Folded {
    let only = Folded { count: 1, first_revision: row.revision, first_written_at: row.written_at };
    row.folded.unwrap_or(only)
}

fn add_step(row: &mut RevisionSummary, step: &RevisionSummary) {
    row.created += step.created;
    row.updated += step.updated;
    row.deleted += step.deleted;
    row.key.truncate(folder(common_prefix(&row.key, &step.key)).len());
    row.summary = summarize_counts(row);
}

/// The longest prefix of both keys.
pub(crate) fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()]
}

/// A prefix up to its last slash, or all of it if it has none.
pub(crate) fn folder(prefix: &[u8]) -> &[u8] {
    prefix.iter().rposition(|byte| *byte == b'/').map_or(prefix, |slash| &prefix[..=slash])
}
