//! Chooses segments with few live values, and finds these values, so that they can be copied and
//! the segments freed.
//!
//! If a segment is only kept for its values, and less than half of it is live, these values are
//! copied to the end of the log. Two checkpoints later the segment is freed. Each member does this
//! by itself: the replicated state does not include the locations of values.
//!
//! RECLAIM-1: The state refers to the copy of a value only once the copy is durable. The original
//!     is kept until two more checkpoints have been taken.
//! RECLAIM-2: A live value counts with the size of its copy, which includes its key. So a segment
//!     of copies is not sparse, and an idle member stops reclaiming.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_log::{CopiedValue, Disk};
use quorate_planted::test_assert;
use quorate_store::{Key, ReplicatedState, Revision, Value, ValueAt, Values};

use crate::values::DiskValues;

/// One run of reclaiming: its segments and its progress.
#[derive(Debug)]
pub struct Reclaim {
    segments: BTreeSet<u32>,
    /// The last version that was seen.
    after: Option<(Key, Revision)>,
    /// Bytes of live values that were not found yet; an upper limit, because some may have been
    /// compacted.
    left: u64,
}

/// A live value that is to be copied.
#[derive(Clone, Debug)]
pub struct LiveValue {
    /// The key.
    pub key: Key,
    /// The revision that wrote the version.
    pub revision: Revision,
    /// Current location of the value.
    pub at: ValueAt,
}

impl LiveValue {
    /// Reads the value; `None` if it cannot be read or is corrupt. A segment is not freed while a
    /// value in it is live, so no lock is needed.
    pub fn read<D: Disk>(&self, disk: &D) -> Option<CopiedValue> {
        let data = DiskValues(disk.clone()).read(&self.at).ok()?.into_owned();
        // A copy gets a new checksum when it is replayed, so corruption must be detected before.
        Value::verifies(&self.at, &data).then(|| self.with(data.into()))
    }

    /// The copy, as it is written to the log.
    pub fn with(&self, data: Bytes) -> CopiedValue {
        CopiedValue { key: Bytes::copy_from_slice(&self.key), revision: self.revision.get(), data }
    }
}

impl Reclaim {
    /// Chooses the segments with the fewest live bytes, until `min_bytes` bytes are to be copied.
    /// `value_segments` are those that are kept only for their values, each with its length in
    /// bytes. `None` if that frees less than `min_bytes` bytes.
    pub fn choose(
        state: &ReplicatedState,
        value_segments: &[(u32, u64)],
        min_bytes: u64,
    ) -> Option<Self> {
        let bytes = state.bytes_by_segment();
        let live = value_segments
            .iter()
            .map(|(segment, size)| (bytes.get(segment).copied().unwrap_or(0), *segment, *size));
        // Copying half a segment or more would free less than it writes.
        let mut sparse: Vec<_> = live.filter(|(live, _, size)| *live < size / 2).collect();
        // The emptiest segments free the most space per copied byte.
        sparse.sort_unstable();
        let mut left = 0;
        let mut freed = 0;
        let mut segments = BTreeSet::new();
        for (live, segment, size) in sparse {
            if left + live > min_bytes && !segments.is_empty() {
                break;
            }
            left += live;
            freed += size - live;
            segments.insert(segment);
        }
        assert!(left <= min_bytes || segments.len() == 1, "the copies must fit into the reserve");
        test_assert!(
            segments.is_empty() || freed > left,
            "RECLAIM-2: copying frees more than it writes"
        );
        // Segments are freed only after two more checkpoints, which a small gain does not justify.
        (freed >= min_bytes).then_some(Self { segments, after: None, left })
    }

    /// Chooses the first of `candidates`, however much of them is live, while at most `max_bytes`
    /// bytes are to be copied. The very first one is always chosen.
    pub fn of(state: &ReplicatedState, candidates: &[u32], max_bytes: u64) -> Self {
        let mut left = 0;
        let mut segments = BTreeSet::new();
        for segment in candidates {
            let live = state.bytes_by_segment().get(segment).copied().unwrap_or(0);
            if left + live > max_bytes && !segments.is_empty() {
                break;
            }
            left += live;
            segments.insert(*segment);
        }
        Self { segments, after: None, left }
    }

    /// The segments to be emptied.
    pub fn segments(&self) -> impl Iterator<Item = u32> {
        self.segments.iter().copied()
    }

    /// Finds the next live values. Looks at up to `max_versions` versions, and stops when the
    /// values have `max_bytes` bytes or more. Returns whether more may be left.
    pub fn gather(
        &mut self,
        state: &ReplicatedState,
        max_versions: usize,
        max_bytes: u64,
        live_values: &mut Vec<LiveValue>,
    ) -> bool {
        let mut bytes = 0;
        if self.left == 0 {
            return false;
        }
        let store = state.store();
        // There is no index from segments to keys, so all versions are scanned.
        let more =
            store.logged_versions(&mut self.after, max_versions, &mut |key, revision, at| {
                if self.segments.contains(&at.segment) {
                    bytes += at.copy_bytes(key);
                    live_values.push(LiveValue { key: key.clone(), revision, at });
                }
                bytes < max_bytes
            });
        self.left = self.left.saturating_sub(bytes);
        // Stop early once all live bytes of the segments were found.
        self.left > 0 && more
    }
}
