//! Closes connections when the memory of the process nears its limit.
//!
//! The guard measures the memory, so it also notices what nobody has charged. Estimates only decide
//! which connections are closed ([`eviction::choose_for_memory`]).
//!
//! The allocator keeps much of what a closed connection frees, and uses it again. So the guard does
//! not wait for the memory to shrink: it closes further connections only if the memory still grows.
//!
//! PRESSURE-1: no connection is closed for memory below seven eighths of the limit, nor while the
//!     memory does not grow.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::eviction::{self, Candidate};
use crate::{Counters, RecentErrors};

/// The kernel's memory for an idle socket, which a control group counts, too.
const SOCKET_BYTES: u64 = 4 << 10;
/// The guard measures often enough for memory that grows at this rate.
const GROWTH_BYTES_PER_MS: u64 = 1 << 20;
const MIN_PAUSE: Duration = Duration::from_millis(5);
/// The longest pause, and the half-life of a connection's recent input.
const MAX_PAUSE: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

struct Guard {
    limit_bytes: u64,
    /// The lowest use since connections were last closed.
    floor_bytes: u64,
}

impl Guard {
    fn threshold_bytes(&self) -> u64 {
        self.limit_bytes - self.limit_bytes / 8
    }

    /// How many bytes closed connections should free, if the process uses `used_bytes`.
    fn excess(&mut self, used_bytes: u64) -> Option<u64> {
        self.floor_bytes = self.floor_bytes.min(used_bytes);
        let excess_bytes = used_bytes.checked_sub(self.threshold_bytes())?;
        (used_bytes - self.floor_bytes > self.limit_bytes / 256).then(|| {
            self.floor_bytes = used_bytes;
            excess_bytes + self.limit_bytes / 64
        })
    }

    fn run(mut self, counters: &Weak<Counters>) {
        let (mut aged, mut warnings) = (Instant::now(), RecentErrors::new());
        while let Some((counters, anonymous_bytes)) =
            counters.upgrade().zip(quorate_os::anonymous_bytes())
        {
            let used_bytes = anonymous_bytes + SOCKET_BYTES * counters.connections.count() as u64;
            if let Some(bytes) = self.excess(used_bytes) {
                let all = counters.all_connections();
                let candidates: Vec<_> = all.iter().map(|open| Candidate::of(open)).collect();
                for index in eviction::choose_for_memory(&candidates, bytes, self.limit_bytes) {
                    counters.evict(&all[index]);
                    if warnings.is_new((), WARNING_INTERVAL, Instant::now()) {
                        tracing::warn!(
                            used_bytes,
                            limit_bytes = self.limit_bytes,
                            remote_addr = all[index].address_text(),
                            "memory is almost full; closing the connections that hold the most. \
                             Find the source with `quoratectl clients`, or raise the memory limit"
                        );
                    }
                }
            }
            if aged.elapsed() >= MAX_PAUSE {
                aged = Instant::now();
                counters.all_connections().iter().for_each(|open| open.age_input());
            }
            let free_bytes = self.threshold_bytes().saturating_sub(used_bytes);
            counters.spare_bytes.set(free_bytes / 4);
            drop(counters);
            let pause = Duration::from_millis(free_bytes / GROWTH_BYTES_PER_MS);
            std::thread::sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE));
        }
    }
}

/// Keeps the connections of `counters` from taking the anonymous memory of this process beyond
/// `limit_bytes`, until `counters` is dropped. Only Linux reports that memory.
pub fn guard_memory(counters: &Arc<Counters>, limit_bytes: u64) {
    let counters = Arc::downgrade(counters);
    // Not a task: the connections that fill the memory also keep their threads busy.
    std::thread::spawn(move || Guard { limit_bytes, floor_bytes: 0 }.run(&counters));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_1_connections_are_closed_only_while_the_memory_grows_near_its_limit() {
        let mut guard = Guard { limit_bytes: 256 << 20, floor_bytes: 0 };
        let used_mib = [100, 223, 226, 226, 227, 230, 225, 228, 100, 224];
        let freed_mib = used_mib.map(|mib| guard.excess(mib << 20).unwrap_or(0) >> 20);
        assert_eq!(freed_mib, [0, 0, 6, 0, 0, 10, 0, 8, 0, 4]);
    }
}
