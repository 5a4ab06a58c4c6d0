//! Keeps the memory of the process small: no huge pages while it needs little, and unused memory is
//! returned.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_long;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mimalloc::MiMalloc;
use mimalloc::sys::{mi_option_allow_thp, mi_option_purge_delay};
use quorate_net::Counters;
use quorate_node::MemoryBudget;
use quorate_os::{anonymous_bytes, set_huge_pages};

/// How often unused memory is returned to the system.
const COLLECT_INTERVAL: Duration = Duration::from_secs(2);
/// Huge pages are used once the process has this much anonymous memory.
const LARGE_BYTES: u64 = 48 << 20;
/// Below this memory limit, huge pages are never used: partly used ones would take much of it.
const MIN_LIMIT_BYTES: u64 = 1 << 30;
/// Below this memory limit, freed pages are returned to the system at once. The pool grants their
/// memory again immediately, and another thread would take new pages for it.
const PURGE_LIMIT_BYTES: u64 = 1 << 30;
/// Otherwise, freed pages are kept for this long, and whole ranges of them for four times as long.
const PURGE_DELAY_MS: c_long = 25;
/// Allows transparent huge pages, and also splitting them. By default, mimalloc returns only free
/// ranges of 2 MiB, so a fragmented heap would stay resident even after a forced collection.
const SPLITTABLE_HUGE_PAGES: c_long = 1;
/// Smaller allocations share their pages, so few of those accumulate.
const BUFFER_BYTES: usize = 8 << 10;
/// The uncollected buffers of one thread may take this fraction of the memory limit.
const UNCOLLECTED_DIVISOR: u64 = 128;

/// A thread collects its freed buffers after it has allocated this many bytes in new ones.
static MAX_UNCOLLECTED_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);
/// The limit of the process. A member inside another program, such as a test, has none.
static BUDGET: OnceLock<MemoryBudget> = OnceLock::new();

thread_local! {
    /// The bytes of the buffers that this thread has allocated since it last collected.
    static ALLOCATED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// mimalloc, with a bound on the buffers that are free, but cannot be used again yet.
///
/// If another thread frees a buffer in a page that is still in use, mimalloc leaves it to the
/// thread that has allocated it, which collects only now and then.
pub struct Allocator;

// SAFETY: each call is passed to mimalloc unchanged. `note_allocation` neither allocates nor
// unwinds.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note_allocation(layout.size());
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note_allocation(layout.size());
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        note_allocation(new_size);
        unsafe { MiMalloc.realloc(pointer, layout, new_size) }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }
}

#[inline]
fn note_allocation(bytes: usize) {
    if bytes >= BUFFER_BYTES {
        let total = ALLOCATED_BYTES.get().saturating_add(bytes);
        let is_due = total > MAX_UNCOLLECTED_BYTES.load(Relaxed);
        ALLOCATED_BYTES.set(if is_due { 0 } else { total });
        if is_due {
            mimalloc::collect(false);
        }
    }
}

/// Adapts the allocators to the member's memory limit.
pub fn configure(budget: MemoryBudget) {
    let limit_bytes = budget.bytes;
    let max_bytes = usize::try_from(limit_bytes / UNCOLLECTED_DIVISOR).unwrap_or(usize::MAX);
    MAX_UNCOLLECTED_BYTES.store(max_bytes.max(1 << 20), Relaxed);
    BUDGET.get_or_init(|| budget);
    let delay_ms = if limit_bytes < PURGE_LIMIT_BYTES { 0 } else { PURGE_DELAY_MS };
    mimalloc::option_set(mi_option_purge_delay, delay_ms);
    mimalloc::option_set(mi_option_allow_thp, SPLITTABLE_HUGE_PAGES);
    lower_mmap_threshold();
    delay_huge_pages(limit_bytes);
}

/// Closes connections of `counters` whenever the process nears the limit of [`configure`].
pub(crate) fn guard(counters: &Arc<Counters>) {
    if let Some(budget) = BUDGET.get() {
        quorate_net::guard_memory(counters, || budget.current().bytes, || mimalloc::collect(true));
    }
}

/// Makes the C library return large buffers to the system when they are freed.
///
/// Libraries in C do not use our allocator, and zstd needs megabytes for each call. By default,
/// glibc keeps such a buffer in the arena of each thread that has compressed a backup.
fn lower_mmap_threshold() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        use std::ffi::c_int;

        /// The size from which an allocation gets a mapping of its own. Once it is set, glibc no
        /// longer raises it.
        const M_MMAP_THRESHOLD: c_int = -3;
        #[allow(unsafe_code)]
        unsafe extern "C" {
            safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        mallopt(M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// Returns the memory of large responses to the system, which the allocator itself does only when
/// it allocates. Takes about 20 µs for each 100 MB in use.
pub async fn return_unused() {
    loop {
        tokio::time::sleep(COLLECT_INTERVAL).await;
        mimalloc::collect(false);
    }
}

/// Disables transparent huge pages until the process is large. They make a search in many keys
/// faster, but a small member would need three times the memory.
fn delay_huge_pages(limit_bytes: u64) {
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
