//! Deletes a range of keys, some at a time.

use alloc::vec::Vec;

use super::reply_size::ReplySize;
use super::wait::must_wait_for;
use crate::command::DeleteRange;
use crate::store::WriteBatch;
use crate::{KeyRange, KeyValue, Reply, Row, Store, V2Event, ValueError, Values};

/// Reading this many bytes of a previous value takes about as long as deleting a key.
const BYTES_PER_KEY: usize = 2_048;
/// A deletion that waits for a value announces those of this many keys, counted as in a slice.
const PREFETCH_KEYS: usize = 1_024;

/// The deletion of a range.
#[derive(Debug)]
pub(crate) struct Deletion {
    /// Its range begins at the next key.
    rest: DeleteRange,
    v2_event: V2Event,
    count: u64,
    prev: Vec<KeyValue>,
}

impl Deletion {
    pub(crate) fn new(rest: DeleteRange, v2_event: V2Event) -> Self {
        Self { rest, v2_event, count: 0, prev: Vec::new() }
    }
}

impl Store {
    /// Returns `None` if the budget is used up, or it must wait for a value. The next call
    /// continues.
    pub(super) fn delete_range(
        &mut self,
        deletion: &mut Deletion,
        batch: &mut WriteBatch,
        size: &mut ReplySize,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Option<Reply>, ValueError> {
        // Collect first: the map cannot change while it is scanned.
        let mut keys = Vec::new();
        let mut rest = None;
        let chains = deletion.rest.range.bounds().map(|bounds| self.keys.range(bounds));
        for (key, chain) in chains.into_iter().flatten() {
            let keeps_previous = deletion.rest.prev_kv && !size.is_refused();
            if *budget == 0 || (keeps_previous && must_wait_for(chain.live(), values)) {
                let range = rest.insert(deletion.rest.range.starting_at(key));
                if *budget > 0 {
                    self.prefetch_deleted(range, values);
                }
                break;
            }
            // Keys that were deleted earlier count, too: visiting them takes time.
            *budget -= 1;
            let Some(version) = chain.live() else {
                continue;
            };
            keys.push(key.clone());
            if keeps_previous && size.admits_rows(&[Row { key, version }], false, values) {
                deletion.prev.push(Self::key_value(key, version, values)?);
                *budget = budget.saturating_sub(version.value_len() / BYTES_PER_KEY);
            }
        }
        deletion.count += keys.len() as u64;
        for key in &keys {
            // All tombstones get the batch's revision. If the range is empty, no revision is used
            // (STORE-2).
            self.delete_key(batch, key, deletion.v2_event);
        }
        if let Some(rest) = rest {
            deletion.rest.range = rest;
            return Ok(None);
        }
        let count = deletion.count;
        let prev = core::mem::take(&mut deletion.prev);
        Ok(Some(Reply::Deleted { count, prev }))
    }

    /// Announces the values at the start of a range, so that one pause loads them all.
    fn prefetch_deleted(&self, range: &KeyRange, values: &dyn Values) {
        let mut key_count = 0;
        let chains = range.bounds().map(|bounds| self.keys.range(bounds));
        for (_, chain) in chains.into_iter().flatten() {
            if let Some(version) = chain.live() {
                version.prefetch(values);
                key_count += version.value_len() / BYTES_PER_KEY;
            }
            key_count += 1;
            if key_count >= PREFETCH_KEYS {
                break;
            }
        }
    }
}
