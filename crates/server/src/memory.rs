//! Keeps the memory of the process small: no huge pages while it needs little, and unused memory is returned.

use std::time::Duration;

use mimalloc as _;
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// How often unused memory is returned to the system.
const COLLECT_INTERVAL: Duration = Duration::from_secs(2);
/// Anonymous memory from which on huge pages are used, in KiB.
const LARGE_KIB: u64 = 48 << 10;

#[allow(unsafe_code)]
unsafe extern "C" {
    /// A function of mimalloc: frees the unused memory of this thread, and returns that of all threads to the system.
    safe fn mi_collect(force: bool);
}

/// Returns the memory of large responses to the system, which the allocator itself does only when it allocates. Takes
/// about 20 µs for each 100 MB in use.
pub async fn return_unused() {
    loop {
        tokio::time::sleep(COLLECT_INTERVAL).await;
        mi_collect(false);
    }
}

/// Disables transparent huge pages until the process is large. They make a search in many keys faster, but a small member
/// would need three times the memory.
pub fn delay_huge_pages() {
    if transparent_huge_pages_are_disabled() != Ok(false) {
        return;
    }
    let _ = disable_transparent_huge_pages(true);
    std::thread::spawn(|| {
        // Short at first, because a start may load millions of keys.
        let mut pause = Duration::from_millis(5);
        while anonymous_kib().is_some_and(|kib| kib < LARGE_KIB) {
            std::thread::sleep(pause);
            pause = COLLECT_INTERVAL.min(pause * 9 / 8);
        }
        let _ = disable_transparent_huge_pages(false);
    });
}

fn anonymous_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    rest.split_whitespace().next()?.parse().ok()
}
