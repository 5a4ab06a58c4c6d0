//! Counts what members allocate beyond their reservations, and the CPU time that they use.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicPtr, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_net::Counters;

/// The room before each allocation for the kind of its thread.
const HEADER_BYTES: usize = 16;
/// A thread has its own name after this many allocations.
const UNNAMED_ALLOCATIONS: u8 = 32;

/// The counters of the member whose reservations count.
static NETWORK: AtomicPtr<Counters> = AtomicPtr::new(std::ptr::null_mut());
static CLIENT_THREADS: Tally = Tally::new();
static ALL_THREADS: Tally = Tally::new();
/// The bytes of all allocations of members, including those that were freed.
static TOTAL_BYTES: AtomicI64 = AtomicI64::new(0);

thread_local! {
    static THREAD_KIND: Cell<Option<ThreadKind>> = const { Cell::new(None) };
    static ALLOCATIONS: Cell<u8> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[derive(Clone, Copy, Eq, PartialEq)]
#[repr(u8)]
enum ThreadKind {
    /// The thread of a test, which runs its clients.
    Test,
    /// It serves the connections of clients, or such a thread has started it.
    Client,
    /// It runs Raft, apply, the log or a background job.
    Other,
}

/// What some threads have allocated and not freed.
struct Tally {
    bytes: AtomicI64,
    /// The most that `bytes` has exceeded the reservations.
    peak_bytes: AtomicI64,
}

impl Tally {
    const fn new() -> Self {
        Self { bytes: AtomicI64::new(0), peak_bytes: AtomicI64::new(0) }
    }

    fn add(&self, bytes: i64) {
        let total_bytes = self.bytes.fetch_add(bytes, SeqCst) + bytes;
        if bytes > 0 {
            self.peak_bytes.fetch_max(total_bytes - reserved_bytes(), SeqCst);
        }
    }

    /// Starts a new peak, and returns what is unreserved now.
    fn reset(&self) -> i64 {
        let unreserved_bytes = self.bytes.load(SeqCst) - reserved_bytes();
        self.peak_bytes.store(unreserved_bytes, SeqCst);
        unreserved_bytes
    }
}

/// It never grows a buffer in place, as any allocator may choose not to.
struct CountingAllocator;

// SAFETY: the header's length is a multiple of the alignment, and both methods compute the same
// one.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let kind = thread_kind();
        count(kind, layout.size() as i64);
        let (padded, header_bytes) = with_header(layout);
        unsafe {
            let start = System.alloc(padded);
            if start.is_null() {
                return start;
            }
            start.cast::<ThreadKind>().write(kind);
            start.add(header_bytes)
        }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let (padded, header_bytes) = with_header(layout);
        unsafe {
            let start = pointer.sub(header_bytes);
            count(start.cast::<ThreadKind>().read(), -(layout.size() as i64));
            System.dealloc(start, padded);
        }
    }
}

fn count(kind: ThreadKind, bytes: i64) {
    if kind == ThreadKind::Test {
        return;
    }
    if kind == ThreadKind::Client {
        CLIENT_THREADS.add(bytes);
    }
    ALL_THREADS.add(bytes);
    if bytes > 0 {
        TOTAL_BYTES.fetch_add(bytes, SeqCst);
    }
}

fn with_header(layout: Layout) -> (Layout, usize) {
    let header_bytes = HEADER_BYTES.max(layout.align());
    let padded = Layout::from_size_align(layout.size() + header_bytes, layout.align());
    (padded.expect("no allocation is that large"), header_bytes)
}

/// Goes by the kernel's name of this thread, which the threads that it starts inherit.
fn thread_kind() -> ThreadKind {
    if let Some(kind) = THREAD_KIND.get() {
        return kind;
    }
    let mut name = [0_u8; 16];
    #[allow(unsafe_code)]
    // SAFETY: the buffer has the length that is passed.
    unsafe {
        libc::pthread_getname_np(libc::pthread_self(), name.as_mut_ptr().cast(), name.len());
    }
    let kind = if name.starts_with(b"client") { ThreadKind::Client } else { ThreadKind::Other };
    ALLOCATIONS.set(ALLOCATIONS.get() + 1);
    if kind == ThreadKind::Client || ALLOCATIONS.get() == UNNAMED_ALLOCATIONS {
        THREAD_KIND.set(Some(kind));
    }
    kind
}

fn reserved_bytes() -> i64 {
    #[allow(unsafe_code)]
    // SAFETY: it is null, or `count_reservations` has leaked it.
    let network = unsafe { NETWORK.load(SeqCst).as_ref() };
    network.map_or(0, |network| network.memory.reserved_bytes() as i64)
}

/// From now on, the reservations of the member with these counters cover allocations.
pub(crate) fn count_reservations(network: &Arc<Counters>) {
    // Other threads may read the previous pointer at any time, so none is ever freed.
    NETWORK.store(Arc::into_raw(network.clone()).cast_mut(), SeqCst);
}

/// Waits until no other test runs. From then on, this thread is not counted.
pub(crate) fn begin_test() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    THREAD_KIND.set(Some(ThreadKind::Test));
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What all threads of members have allocated and not freed, in bytes.
pub(crate) fn allocated_bytes() -> i64 {
    ALL_THREADS.bytes.load(SeqCst)
}

/// What members have used for some work.
#[derive(Clone, Copy)]
pub(crate) struct Cost {
    /// The most that the threads of clients had beyond the reservations, in bytes.
    pub(crate) client_peak_bytes: i64,
    /// The same for all threads.
    pub(crate) peak_bytes: i64,
    /// The bytes of all allocations. Unlike the time, this measure of work can be asserted.
    pub(crate) total_bytes: i64,
    pub(crate) cpu_time: Duration,
}

/// Runs `work` on the thread of the test, and returns what members have used meanwhile.
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, Cost) {
    let client_bytes = CLIENT_THREADS.reset();
    let bytes = ALL_THREADS.reset();
    let total_bytes = TOTAL_BYTES.load(SeqCst);
    let cpu_time = cpu_time_of_other_threads();
    let result = work();
    assert!(CLIENT_THREADS.bytes.load(SeqCst) > 0, "no thread of clients is counted");
    let cost = Cost {
        client_peak_bytes: CLIENT_THREADS.peak_bytes.load(SeqCst) - client_bytes,
        peak_bytes: ALL_THREADS.peak_bytes.load(SeqCst) - bytes,
        total_bytes: TOTAL_BYTES.load(SeqCst) - total_bytes,
        cpu_time: cpu_time_of_other_threads().saturating_sub(cpu_time),
    };
    (result, cost)
}

fn cpu_time_of_other_threads() -> Duration {
    let own_time = read_clock(libc::CLOCK_THREAD_CPUTIME_ID);
    read_clock(libc::CLOCK_PROCESS_CPUTIME_ID).saturating_sub(own_time)
}

fn read_clock(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    #[allow(unsafe_code)]
    // SAFETY: the pointer is valid for a write.
    let status = unsafe { libc::clock_gettime(clock, &raw mut time) };
    assert_eq!(status, 0, "the clock exists");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
