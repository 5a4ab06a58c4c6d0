//! Keeps the memory of the process small: no huge pages while it needs little, and unused memory is
//! returned.

use std::time::Duration;

use mimalloc as _;
use quorate_os::{anonymous_bytes, set_huge_pages};

/// How often unused memory is returned to the system.
const COLLECT_INTERVAL: Duration = Duration::from_secs(2);
/// Anonymous memory from which on huge pages are used.
const LARGE_BYTES: u64 = 48 << 20;
/// Below this memory limit, huge pages are never used: partly used ones would take much of it.
const MIN_LIMIT_BYTES: u64 = 1 << 30;

#[allow(unsafe_code)]
unsafe extern "C" {
    /// A function of mimalloc: frees the unused memory of this thread, and returns that of all
    /// threads to the system.
    safe fn mi_collect(force: bool);
}

/// Returns the memory of large responses to the system, which the allocator itself does only when
/// it allocates. Takes about 20 µs for each 100 MB in use.
pub async fn return_unused() {
    loop {
        tokio::time::sleep(COLLECT_INTERVAL).await;
        mi_collect(false);
    }
}

/// Disables transparent huge pages until the process is large. They make a search in many keys
/// faster, but a small member would need three times the memory.
pub fn delay_huge_pages(limit_bytes: u64) {
    if !set_huge_pages(false) || limit_bytes < MIN_LIMIT_BYTES {
        return;
    }
    std::thread::spawn(|| {
        // Short at first, because a start may load millions of keys.
        let mut pause = Duration::from_millis(5);
        while anonymous_bytes().is_some_and(|bytes| bytes < LARGE_BYTES) {
            std::thread::sleep(pause);
            pause = COLLECT_INTERVAL.min(pause * 9 / 8);
        }
        set_huge_pages(true);
    });
}
