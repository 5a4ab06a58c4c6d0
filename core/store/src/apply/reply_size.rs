//! Limits a reply while it is built. Earlier commands may have made it far longer than it was when
//! its command was proposed, and only one member has a client for it.
//!
//! REPLY-1: a long reply grows only with the consent of [`Values::reserve_reply`]. Without that, it
//!     lacks keys and values. The command's effect is the same.

use crate::command::RequestId;
use crate::cost::row_bytes;
use crate::{Cost, Row, Values, tree};

/// The size of the reply to a command that is being applied.
#[derive(Debug)]
pub(crate) struct ReplySize {
    id: RequestId,
    cost: Cost,
    is_refused: bool,
}

impl ReplySize {
    pub(super) fn new(id: RequestId) -> Self {
        Self { id, cost: Cost::default(), is_refused: false }
    }

    /// Whether the reply gets no further keys.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Returns whether the reply may have these rows, too.
    pub(super) fn admits_rows(
        &mut self,
        rows: &[Row<'_>],
        keys_only: bool,
        values: &dyn Values,
    ) -> bool {
        self.cost.rows += rows.len() as u64;
        self.admits(rows.iter().map(|row| row_bytes(row, keys_only)).sum(), values)
    }

    /// Removes the stored value from the result of a v2 request, unless it may keep that.
    pub(super) fn limit_tree(
        &mut self,
        result: &mut Result<tree::Event, tree::Refusal>,
        values: &dyn Values,
    ) {
        match result {
            Ok(tree::Event { node, previous: Some(previous), .. }) => {
                let bytes = previous.value.as_ref().map_or(0, |value| value.len());
                if !self.admits(bytes as u64, values) {
                    previous.value = None;
                    // After a refresh, this is the stored value, too.
                    node.value = None;
                }
            }
            Err(tree::Refusal::CompareFailed { value, .. }) => {
                value.take_if(|(_, stored)| !self.admits(stored.len() as u64, values));
            }
            Ok(_) | Err(_) => {}
        }
    }

    /// Returns whether the reply may have this many further bytes.
    fn admits(&mut self, bytes: u64, values: &dyn Values) -> bool {
        self.cost.response_bytes += bytes;
        if !self.is_refused && self.cost.response_bytes > Cost::SHORT_BYTES {
            self.is_refused = !values.reserve_reply(&self.id, self.cost.memory_bytes());
        }
        !self.is_refused
    }
}
