//! Knows which pages of a mapping are in memory.
//!
//! Asking the system (`mincore`) costs more than reading a short value. So one call covers 64
//! pages, and those that were in memory are trusted to stay there for [`TRUST_MS`]. The system
//! evicts the pages first that nobody has used for a long time, and these are never trusted.
//!
//! RESIDENCY-1: a page counts as resident only if the system has said so within [`TRUST_MS`].

use std::io;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use memmap2::MmapRaw;
use rustix::param::page_size;

/// How long a page is expected to stay in memory after a check, in milliseconds. If it does not,
/// readers block for about this long, which is less than the default election timeout.
const TRUST_MS: u64 = 500;
const GROUP_PAGES: usize = u64::BITS as usize;

/// The results of the last checks of one mapping.
#[derive(Debug)]
pub(super) struct Residency {
    /// The binary logarithm of the page size.
    page_shift: u32,
    groups: Vec<Group>,
}

/// Consecutive pages that are checked together.
#[derive(Debug, Default)]
struct Group {
    /// One bit for each page that was in memory.
    pages: AtomicU64,
    expires_ms: AtomicU64,
}

impl Residency {
    /// For a mapping of `len` bytes.
    pub(super) fn new(len: usize) -> Self {
        let groups = len.div_ceil(GROUP_PAGES * page_size());
        Self {
            page_shift: page_size().trailing_zeros(),
            groups: (0..groups).map(|_| Group::default()).collect(),
        }
    }

    /// Whether `len` bytes at `offset`, which lie within the mapping, are in memory.
    #[inline]
    pub(super) fn contains(&self, map: &MmapRaw, offset: usize, len: usize, now_ms: u64) -> bool {
        if len == 0 {
            return true;
        }
        let mut page = offset >> self.page_shift;
        let last = (offset + len - 1) >> self.page_shift;
        while page <= last {
            let index = page / GROUP_PAGES;
            let first = page % GROUP_PAGES;
            let count = (last + 1 - page).min(GROUP_PAGES - first);
            // A mask of `count` bits, starting at bit `first`.
            let needed = (u64::MAX >> (GROUP_PAGES - count)) << first;
            let group = &self.groups[index];
            let is_trusted = now_ms < group.expires_ms.load(Ordering::Acquire)
                && (group.pages.load(Ordering::Relaxed) & needed) == needed;
            // Only hits are trusted. A page that was missing may have been loaded since, so ask
            // again.
            if !is_trusted && (group.check(map, index, now_ms) & needed) != needed {
                return false;
            }
            page += count;
        }
        true
    }
}

impl Group {
    /// Asks the system about the group at `index`, and returns its pages that are in memory. If the
    /// system does not answer, none counts as resident (RESIDENCY-1).
    fn check(&self, map: &MmapRaw, index: usize, now_ms: u64) -> u64 {
        let group_bytes = GROUP_PAGES * page_size();
        let start = index * group_bytes;
        let len = (map.len() - start).min(group_bytes);
        let mut flags = [0_u8; GROUP_PAGES];
        #[allow(unsafe_code)]
        // SAFETY: The range lies within the mapping and begins on a page; `flags` has a byte for
        // each page of it. Only `flags` is written.
        let status = unsafe {
            let address = map.as_mut_ptr().add(start);
            libc::mincore(address.cast(), len, flags.as_mut_ptr().cast())
        };
        if status != 0 {
            log_failure(&io::Error::last_os_error());
            flags.fill(0);
        }
        // Only the lowest bit of each byte reports residency.
        let add_page = |pages: u64, flag: &u8| (pages << 1) | u64::from(flag & 1);
        let pages = flags.iter().rfold(0, add_page);
        self.pages.store(pages, Ordering::Relaxed);
        // Stored last, so that a reader that sees the new expiry also sees the new pages.
        self.expires_ms.store(now_ms + TRUST_MS, Ordering::Release);
        pages
    }
}

#[cold]
fn log_failure(error: &io::Error) {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| {
        tracing::warn!(
            %error,
            "cannot tell which values are in memory, so reads will be slower; allow the system \
             call mincore"
        );
    });
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use memmap2::MmapOptions;

    use super::*;

    /// RESIDENCY-1
    #[test]
    fn a_page_is_checked_again_once_its_trust_has_expired() {
        let file = tempfile::tempfile().unwrap();
        let page = page_size();
        let len = 4 * GROUP_PAGES * page;
        // The pages of a hole are not in memory until they are read.
        file.set_len(len as u64).unwrap();
        let map = MmapOptions::new().map_raw_read_only(&file).unwrap();
        let residency = Residency::new(len);
        // It begins in the first group, and ends in the third.
        let offset = 60 * page + 1;
        let count = 70 * page;
        let is_resident = |now_ms| residency.contains(&map, offset, count, now_ms);
        assert!(!is_resident(0));
        file.write_all_at(&vec![1; count], offset as u64).unwrap();
        assert!(is_resident(0), "a missing page is checked each time");
        assert!(!residency.contains(&map, offset, len - offset, 0));

        // This evicts all pages.
        file.set_len(0).unwrap();
        file.set_len(len as u64).unwrap();
        assert!(is_resident(TRUST_MS - 1));
        assert!(!is_resident(TRUST_MS));
    }
}
