//! Remembers corrupt values that no other member could replace, for the member's status.

use std::collections::VecDeque;

use quorate_store::{CorruptValue, Store};

use crate::mutex::Mutex;

/// Older values are forgotten until a read meets them again.
const MAX_VALUES: usize = 10;
/// A key in the status is cut off after this many bytes.
const MAX_KEY_BYTES: usize = 200;

/// The last values whose repair has failed, one for each key.
#[derive(Default)]
pub(crate) struct Unrepaired(Mutex<VecDeque<CorruptValue>>);

impl Unrepaired {
    pub(crate) fn add(&self, corrupt: &CorruptValue) {
        let mut values = self.0.lock();
        if values.iter().any(|known| known.key == corrupt.key && known.revision > corrupt.revision)
        {
            return;
        }
        values.retain(|known| known.key != corrupt.key);
        values.truncate(MAX_VALUES - 1);
        values.push_front(corrupt.clone());
    }

    /// The keys that have not been repaired, written or deleted since.
    pub(crate) fn keys(&self, store: &Store) -> Vec<String> {
        let is_current = |corrupt: &&CorruptValue| {
            let version = store.version_at(&corrupt.key, store.revision());
            version.is_some_and(|version| version.location() == Some(corrupt.at))
        };
        let describe = |CorruptValue { key, .. }: &CorruptValue| {
            key[..key.len().min(MAX_KEY_BYTES)].escape_ascii().to_string()
        };
        self.0.lock().iter().filter(is_current).map(describe).collect()
    }
}
