//! Joins the pages of a folded list for a client that does not know the rules of folding.
//!
//! A member keeps nothing between calls. It gives the client the rows that a later page may
//! continue, as an opaque *fold state*, and gets them back with the next request.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::inspect::{RevisionSummary, RevisionsRequest, RevisionsResponse};

use crate::fold::{Rows, folded};

/// The size of a fold state, in bytes. A row that does not fit is continued by a new row.
const MAX_STATE_BYTES: usize = 64 << 10;
/// The number of rows in a fold state.
const MAX_STATE_ROWS: usize = 512;
/// No member has counted more, and adding a page to it cannot overflow.
const MAX_COUNT: i64 = 1 << 60;

/// Joins one page to the earlier ones.
#[derive(Debug)]
pub struct PageJoiner {
    /// Empty if the request does not fold.
    earlier: Vec<RevisionSummary>,
    /// `None` if the request does not fold.
    rows: Option<Rows>,
}

/// A request's `fold_state` is not that of a response.
#[derive(Debug)]
pub struct InvalidFoldState;

impl PageJoiner {
    /// Reads the fold state of a request.
    ///
    /// # Errors
    /// [`InvalidFoldState`].
    pub fn new(request: &RevisionsRequest) -> Result<Self, InvalidFoldState> {
        if !request.fold {
            return Ok(Self { earlier: Vec::new(), rows: None });
        }
        let earlier = decode_state(request.fold_state.clone())?;
        let mut rows = Rows::of(request);
        earlier.iter().for_each(|row| rows.push(row.clone()));
        Ok(Self { earlier, rows: Some(rows) })
    }

    /// Folds the rows of a page into the earlier ones that they continue, and sets its fold state.
    pub fn join(self, page: &mut RevisionsResponse) {
        let Some(mut rows) = self.rows else { return };
        // The rows of one page are already folded with each other.
        page.revisions.retain(|row| !rows.fold(row));
        for (row, before) in rows.as_slice().iter().zip(&self.earlier) {
            if row != before {
                page.continued_rows.push(row.clone());
            }
        }
        if page.next_revision == 0 {
            return;
        }
        for row in &page.revisions {
            rows.push(RevisionSummary { keys: Vec::new(), ..row.clone() });
        }
        page.fold_state = encode_state(&rows.open_rows(page.next_revision));
    }
}

fn encode_state(rows: &[&RevisionSummary]) -> Bytes {
    let mut state = Vec::new();
    for row in rows.iter().take(MAX_STATE_ROWS) {
        let encoded = row.encode_length_delimited_to_vec();
        if state.len() + encoded.len() <= MAX_STATE_BYTES {
            state.extend(encoded);
        }
    }
    state.into()
}

fn decode_state(mut state: Bytes) -> Result<Vec<RevisionSummary>, InvalidFoldState> {
    if state.len() > MAX_STATE_BYTES {
        return Err(InvalidFoldState);
    }
    let mut rows = Vec::new();
    while !state.is_empty() {
        let row =
            RevisionSummary::decode_length_delimited(&mut state).map_err(|_| InvalidFoldState)?;
        let counts = [row.created, row.updated, row.deleted, folded(&row).count];
        let is_valid = counts.iter().all(|count| (0..MAX_COUNT).contains(count));
        if !is_valid || !row.keys.is_empty() || rows.len() == MAX_STATE_ROWS {
            return Err(InvalidFoldState);
        }
        rows.push(row);
    }
    Ok(rows)
}
