//! The last resort: closes connections when the memory of the process nears its limit.
//!
//! The guard measures the memory, so it also notices what nobody has reserved. Estimates only
//! decide which connections are closed ([`eviction::choose_for_memory`]).

use std::cell::Cell;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::Counters;
use crate::eviction::{self, Candidate, Guard};
use crate::open::SOCKET_BYTES;

/// The guard measures often enough for memory that grows at this rate.
const GROWTH_BYTES_PER_MS: u64 = 1 << 20;
const MIN_PAUSE: Duration = Duration::from_millis(5);
/// The longest pause, and the half-life of a connection's recent input.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The memory that a new connection may take with its first input, in bytes.
const FIRST_INPUT_BYTES: u64 = 128 << 10;
/// The time in which closed connections free their memory, and how often a new one waits for that.
const CLOSING_TIME: Duration = Duration::from_millis(20);
const MAX_WAITS: usize = 100;

thread_local!(static UNMEASURED_BYTES: Cell<u64> = const { Cell::new(0) });

/// Measures the memory, and closes connections if necessary. Returns the free memory in bytes, or
/// `None` without a guard.
fn check(counters: &Counters) -> Option<u64> {
    let (guard, release) = counters.guard.get()?;
    let mut guard = guard.lock().unwrap_or_else(PoisonError::into_inner);
    // Otherwise the allocator may keep what closed connections have freed, and take new pages.
    if guard.was_full {
        release();
    }
    let sockets_bytes = SOCKET_BYTES * counters.connections.count() as u64;
    let used_bytes = quorate_os::anonymous_bytes()? + sockets_bytes;
    if let Some(bytes) = guard.excess(used_bytes) {
        let all = counters.all_connections();
        let candidates: Vec<_> = all.iter().map(|open| Candidate::of(open)).collect();
        for index in eviction::choose_for_memory(&candidates, bytes, guard.limit_bytes) {
            counters.evict(&all[index], "memory");
            *counters.guard_closed_at.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(Instant::now());
        }
    }
    let free_bytes = guard.threshold_bytes().saturating_sub(used_bytes);
    guard.was_full = free_bytes == 0;
    Some(free_bytes)
}

/// For input that takes more memory than its length. That can outrun the guard's thread, so the
/// calling thread measures, too.
pub(crate) fn note_growth(counters: &Counters, bytes: u64) {
    let total_bytes = UNMEASURED_BYTES.get() + bytes;
    UNMEASURED_BYTES.set(total_bytes % GROWTH_BYTES_PER_MS);
    if total_bytes >= GROWTH_BYTES_PER_MS {
        check(counters);
    }
}

/// Call this before the first read of a connection. A closed connection frees its memory only when
/// its task runs, and in a burst, thousands of new ones would run first.
pub(crate) async fn wait_for_closing(counters: &Counters) {
    note_growth(counters, FIRST_INPUT_BYTES);
    for _ in 0..MAX_WAITS {
        let closed_at = *counters.guard_closed_at.lock().unwrap_or_else(PoisonError::into_inner);
        if closed_at.is_none_or(|closed_at| closed_at.elapsed() >= CLOSING_TIME) {
            return;
        }
        tokio::time::sleep(CLOSING_TIME).await;
        note_growth(counters, FIRST_INPUT_BYTES);
    }
}

/// Keeps the connections of `counters` from taking the anonymous memory of this process beyond
/// `limit_bytes()`, until `counters` is dropped. Only Linux reports that memory. `release` returns
/// the allocator's unused memory to the system.
pub fn guard_memory(
    counters: &Arc<Counters>,
    limit_bytes: impl Fn() -> u64 + Send + 'static,
    release: fn(),
) {
    let guard = Guard { limit_bytes: limit_bytes(), floor_bytes: 0, was_full: false };
    counters.guard.get_or_init(|| (Mutex::new(guard), release));
    let counters = Arc::downgrade(counters);
    let mut aged = Instant::now();
    // Not a task: the connections that fill the memory also keep their threads busy.
    std::thread::spawn(move || {
        while let Some(counters) = counters.upgrade()
            && let Some(free_bytes) = check(&counters)
        {
            if aged.elapsed() >= MAX_PAUSE {
                aged = Instant::now();
                let limit_bytes = limit_bytes();
                let (guard, _) = counters.guard.get().expect("it was set above");
                guard.lock().unwrap_or_else(PoisonError::into_inner).limit_bytes = limit_bytes;
                counters.all_connections().iter().for_each(|open| open.age_input());
            }
            let pause = Duration::from_millis(free_bytes / GROWTH_BYTES_PER_MS);
            std::thread::sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE));
        }
    });
}
