//! Estimates the size and the duration of a restore.

use std::time::Duration;

/// The assumed speed of a restore from an object store, on two cores.
const RESTORE_BYTES_PER_MS: u64 = 200_000;
const ENTRIES_PER_MS: u64 = 250;
const CHUNKS_PER_MS: u64 = 3;

/// What a restore of the latest writes would read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sizes {
    pub(crate) copy_bytes: u64,
    /// The number of objects in the log after that copy.
    pub(crate) chunks: u64,
    /// The entries that this process has uploaded, and their bytes. A listing has no sizes.
    uploaded_entries: u64,
    uploaded_bytes: u64,
}

impl Sizes {
    pub(crate) fn add_chunk(&mut self, entries: u64, bytes: u64) {
        self.chunks += 1;
        self.uploaded_entries += entries;
        self.uploaded_bytes += bytes;
    }

    /// Estimates the bytes and the duration of a restore with this many entries after the copy.
    pub(crate) fn estimate(self, entries: u64) -> (u64, Duration) {
        let bytes_per_entry = self.uploaded_bytes / self.uploaded_entries.max(1);
        // A few entries say nothing about the many that an earlier leader has uploaded.
        let log_bytes = entries.min(self.uploaded_entries) * bytes_per_entry;
        let bytes = self.copy_bytes.saturating_add(log_bytes);
        let ms =
            bytes / RESTORE_BYTES_PER_MS + entries / ENTRIES_PER_MS + self.chunks / CHUNKS_PER_MS;
        (bytes, Duration::from_millis(ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entries_that_this_process_has_uploaded_count_with_their_size() {
        let mut sizes = Sizes { copy_bytes: 1_000, ..Sizes::default() };
        sizes.add_chunk(10, 5_000);
        assert_eq!(
            [4, 10, 1_000_000].map(|entries| sizes.estimate(entries).0),
            [3_000, 6_000, 6_000]
        );
    }
}
