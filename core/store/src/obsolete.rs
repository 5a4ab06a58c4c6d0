//! Counts the obsolete versions of a store: tombstones, and versions that a newer one has replaced.
//!
//! A member purges compacted versions some time after the compaction, and not at all while its
//! checkpoint hangs. These counts tell how large its store will be afterwards. They are not part of
//! the replicated state.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::Revision;
use crate::allocation::{queue_bytes, shrink_queue};

/// Obsolete versions are summed up until they have this size in the quota.
const MARK_BYTES: u64 = 4 << 10;
/// The revisions of a loaded history are divided into at most this number of periods.
const LOADED_MARKS: u64 = 2048;

/// Sizes are those of the quota, and are summed up since the store was loaded.
#[derive(Debug, Default)]
pub(crate) struct Obsolete {
    /// The size of all versions that were obsolete at a revision, by revision.
    marks: VecDeque<(Revision, u64)>,
    /// The size at the mark before the last one.
    last_mark_start: u64,
    total_bytes: u64,
    purged_bytes: u64,
    pub(crate) purged_versions: u64,
}

impl Obsolete {
    /// Counts a version that is obsolete from `revision` on. Revisions must not decrease.
    #[inline]
    pub(crate) fn add(&mut self, revision: Revision, bytes: u64) {
        let before = self.total_bytes;
        self.total_bytes += bytes;
        match self.marks.back_mut() {
            Some(last)
                if last.0 == revision || self.total_bytes - self.last_mark_start <= MARK_BYTES =>
            {
                *last = (revision, self.total_bytes);
            }
            Some(_) | None => {
                self.last_mark_start = before;
                self.marks.push_back((revision, self.total_bytes));
            }
        }
    }

    /// Counts an obsolete version that was purged.
    pub(crate) fn remove(&mut self, bytes: u64) {
        self.purged_bytes += bytes;
        self.purged_versions += 1;
        let purged_bytes = self.purged_bytes;
        while self.marks.pop_front_if(|(_, bytes)| *bytes <= purged_bytes).is_some() {
            shrink_queue(&mut self.marks);
        }
    }

    /// Its own memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        queue_bytes(&self.marks)
    }

    /// The approximate size of the stored versions that a compaction at `revision` removes.
    pub(crate) fn bytes_up_to(&self, revision: Revision) -> u64 {
        let count = self.marks.partition_point(|(marked, _)| *marked <= revision);
        let last = count.checked_sub(1).map(|last| self.marks[last].1);
        last.map_or(0, |bytes| bytes - self.purged_bytes)
    }
}

/// Collects the obsolete versions of a state, which arrive in the order of their keys.
#[derive(Debug, Default)]
pub(crate) struct LoadedObsolete(Vec<(Revision, u64)>);

impl LoadedObsolete {
    /// As [`Obsolete::add`], in a store with this oldest and latest revision.
    #[inline]
    pub(crate) fn add(
        &mut self,
        revision: Revision,
        bytes: u64,
        oldest: Revision,
        latest: Revision,
    ) {
        // A power of two, because divisions would take much of the time of a load.
        let period = (1 + (latest.get() - oldest.get()) / LOADED_MARKS).next_power_of_two();
        let number = (revision.get() + (period - 1)) >> period.ilog2();
        let position = number.saturating_sub(oldest.get() >> period.ilog2()) as usize;
        if position >= self.0.len() {
            self.0.resize(position + 1, (Revision::ZERO, 0));
        }
        let (end, sum) = &mut self.0[position];
        *end = Revision::new(number * period).min(latest).max(*end);
        *sum += bytes;
    }

    pub(crate) fn finish(self) -> Obsolete {
        let mut obsolete = Obsolete::default();
        for (revision, bytes) in self.0.into_iter().filter(|(_, bytes)| *bytes > 0) {
            obsolete.add(revision, bytes);
        }
        obsolete
    }
}
