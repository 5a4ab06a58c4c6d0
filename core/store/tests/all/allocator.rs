//! An allocator that counts for each thread, so that tests can measure memory in parallel.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

thread_local! {
    /// Bytes allocated minus bytes freed since the start of a measurement, and their maximum.
    static BYTES: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
    /// Bytes freed since the start of a measurement, in the size classes of mimalloc.
    static FREED_BYTES: Cell<u64> = const { Cell::new(0) };
}

/// Runs `work`, and returns by how many bytes this thread's memory grew at most meanwhile.
pub(crate) fn measure_peak<T>(work: impl FnOnce() -> T) -> (T, usize) {
    BYTES.set((0, 0));
    let result = work();
    (result, BYTES.get().1.cast_unsigned())
}

/// Drops `value`, and returns the memory that only it has held, in bytes.
pub(crate) fn held_bytes<T>(value: T) -> u64 {
    FREED_BYTES.set(0);
    drop(value);
    FREED_BYTES.get()
}

/// The size of mimalloc's blocks for `bytes`: 8, multiples of 16 up to 128, and then four sizes for
/// each power of two.
fn block_bytes(bytes: usize) -> u64 {
    let step = if bytes <= 8 { 8 } else { (bytes.next_power_of_two() / 8).max(16) };
    bytes.next_multiple_of(step) as u64
}

struct Counting;

fn count(allocated: usize, freed: usize) {
    let (bytes, peak) = BYTES.get();
    let bytes = bytes.saturating_add(allocated.cast_signed() - freed.cast_signed());
    BYTES.set((bytes, peak.max(bytes)));
}

#[allow(unsafe_code)]
// SAFETY: Each method passes its arguments on to `System`. Counting does not allocate or panic.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(0, layout.size());
        FREED_BYTES.set(FREED_BYTES.get().saturating_add(block_bytes(layout.size())));
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size, layout.size());
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[test]
fn peak_includes_memory_that_was_freed() {
    let ((), peak_bytes) = measure_peak(|| {
        drop(black_box(vec![0_u8; 600]));
        let mut bytes = black_box(vec![0_u8; 100]);
        bytes.reserve_exact(900);
        black_box(bytes);
    });
    assert_eq!(peak_bytes, 1_000);
}
