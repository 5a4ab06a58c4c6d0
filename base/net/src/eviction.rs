//! Chooses the connections to close when a port is full and another client connects, or when
//! memory runs out.
//!
//! A full port must not make the new client wait: it may be the operator, who comes to remove the
//! cause, and nothing tells them apart before the first request. So open connections are evicted,
//! in this order:
//!
//! 1. connections that have never sent a request, unless they are new and their owner has few;
//! 2. among those, the connections of the [`Owner`] that has the most;
//! 3. among those, the one that has been idle for longest. If all have open requests, the newest:
//!    then the excess clients replace each other, and established watches continue.
//!
//! EVICTION-1: the newest connections are never closed, so each client has time for its requests.
//! EVICTION-2: a connection that was used is closed only after those of each owner that has more,
//!     except for their newest.
//! EVICTION-3: whatever a flood sends, and from whichever addresses, the minimum age of connections
//!     delays a new one by at most [`MAX_BACKLOG_DELAY`]. This needs a TCP port on Linux, which
//!     reports its backlog, with room for twice [`PROTECTED`] connections.
//! EVICTION-4: small connections are closed for memory only if all connections together hold a
//!     significant part of it, and only after the larger ones of their owner.
//! PRESSURE-1: no connection is closed for memory below seven eighths of the limit, nor while the
//!     memory does not grow.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_planted::test_assert;

use crate::open::{BASE_BYTES, OpenConnection};

/// Number of the newest connections that are never closed; at most half of all.
const PROTECTED: usize = 64;
/// At most one in this many connections is closed at once. Choosing them visits all connections, so
/// a large port must not do that for each new one.
const CLOSED_ONE_IN: usize = 64;
/// Time for a new client's handshake and first requests.
const GRACE_PERIOD: Duration = Duration::from_millis(250);
/// How long the grace periods of other clients may keep a connection in the kernel's backlog.
const MAX_BACKLOG_DELAY: Duration = Duration::from_secs(1);
/// A connection is small if it probably holds less memory than this, in bytes.
const LARGE_BYTES: u64 = 8 * BASE_BYTES;

/// The client that a connection is accounted to.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Owner {
    /// A user, or the common name of a certificate.
    Name(Arc<str>),
    /// The address of any other client.
    Network(IpAddr),
}

/// The state of a connection at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    owner: Owner,
    is_unused: bool,
    accepted: Instant,
    /// `None` while it has an open request.
    idle_since: Option<Instant>,
    bytes: u64,
    /// It was closed, but has not freed its memory yet.
    is_closed: bool,
}

impl Candidate {
    pub(crate) fn of(open: &OpenConnection) -> Self {
        let name = open.user().or_else(|| open.common_name.get().cloned());
        Self {
            owner: name.map_or_else(|| Owner::Network(open.network()), Owner::Name),
            is_unused: open.requests() == 0,
            accepted: open.stage.accepted,
            idle_since: open.stage.idle_since(),
            bytes: open.estimated_bytes(),
            is_closed: open.is_aborted(),
        }
    }
}

/// The age before which a client's connection is not closed, while `backlog_len` others wait to be
/// accepted. At least [`PROTECTED`] connections reach that age side by side (EVICTION-3).
pub(crate) fn min_age(backlog_len: u32) -> Duration {
    GRACE_PERIOD.min(MAX_BACKLOG_DELAY * PROTECTED as u32 / backlog_len.max(1))
}

/// Returns the indexes of the connections to close, which are given oldest first. If the first
/// choices are younger than `min_age`, no others are closed in their place.
pub(crate) fn choose(connections: &[Candidate], min_age: Duration, now: Instant) -> Vec<usize> {
    let mut counts: HashMap<_, usize> = HashMap::new();
    for open in connections {
        *counts.entry((open.is_unused, &open.owner)).or_default() += 1;
    }
    let protected = PROTECTED.min(connections.len() / 2);
    let unprotected = connections.len() - protected;
    let ranks = connections[..unprotected].iter().map(|open| {
        let count = counts[&(open.is_unused, &open.owner)];
        let is_starting = count <= protected / 2 && now < open.accepted + GRACE_PERIOD;
        // Tuples compare field by field, and the highest rank is evicted first.
        (open.is_unused && !is_starting, count, open.idle_since.is_some())
    });
    let first_rank = ranks.clone().max();
    let ranked = ranks.enumerate().filter(|(_, rank)| Some(*rank) == first_rank);
    // Newest first. The sort is stable, so connections with open requests keep that order.
    let mut chosen: Vec<usize> = ranked.map(|(index, _)| index).rev().collect();
    chosen.sort_by_key(|index| connections[*index].idle_since);
    chosen.truncate(connections.len().div_ceil(CLOSED_ONE_IN));
    // Filter by age last, so that a flood of new connections cannot push out established ones.
    chosen.retain(|index| now.duration_since(connections[*index].accepted) >= min_age);
    test_assert!(
        chosen.iter().all(|index| *index < unprotected),
        "EVICTION-1: the newest connections stay open"
    );
    chosen
}

/// Decides when connections are closed for memory.
///
/// The allocator keeps much of what a closed connection frees, and uses it again. So the guard does
/// not wait for the memory to shrink: it closes further connections only if the memory still grows.
#[derive(Debug)]
pub(crate) struct Guard {
    pub(crate) limit_bytes: u64,
    /// The lowest use since connections were last closed.
    pub(crate) floor_bytes: u64,
    /// Whether the last use was above the threshold.
    pub(crate) was_full: bool,
}

impl Guard {
    pub(crate) fn threshold_bytes(&self) -> u64 {
        self.limit_bytes - self.limit_bytes / 8
    }

    /// How many bytes closed connections should free, if the process uses `used_bytes`.
    pub(crate) fn excess(&mut self, used_bytes: u64) -> Option<u64> {
        self.floor_bytes = self.floor_bytes.min(used_bytes);
        let excess_bytes = used_bytes.checked_sub(self.threshold_bytes())?;
        let growth_bytes = used_bytes - self.floor_bytes;
        // Closing more connections helps only while the memory grows (PRESSURE-1).
        if growth_bytes <= self.limit_bytes / 256 {
            return None;
        }
        self.floor_bytes = used_bytes;
        Some(excess_bytes + self.limit_bytes / 64)
    }
}

/// Returns the indexes of the connections to close so that about `bytes` become free, in a process
/// that may use `limit_bytes`. They are given oldest first.
///
/// While clients without a login or a certificate hold a 64th of the limit, only their connections
/// are closed, unless the memory is about to run out. The owner with the most memory loses its
/// largest connections, and among similar ones the newest.
pub(crate) fn choose_for_memory(
    connections: &[Candidate],
    bytes: u64,
    limit_bytes: u64,
) -> Vec<usize> {
    let mut owner_bytes = HashMap::<_, u64>::new();
    connections.iter().for_each(|open| *owner_bytes.entry(&open.owner).or_default() += open.bytes);
    // Otherwise the store has taken the memory, and closing quiet clients would not help.
    let is_significant = owner_bytes.values().sum::<u64>() >= limit_bytes / 16;
    let is_eligible = |index: &usize| {
        let is_new = index + PROTECTED >= connections.len();
        connections[*index].bytes >= LARGE_BYTES || is_significant && !is_new
    };
    let eligible: Vec<usize> = (0..connections.len()).filter(is_eligible).collect();
    let is_anonymous = |index: &usize| matches!(connections[*index].owner, Owner::Network(_));
    let anonymous = eligible.iter().filter(|index| is_anonymous(index));
    let anonymous_first =
        anonymous.map(|index| connections[*index].bytes).sum::<u64>() >= limit_bytes / 64;
    let spares_users = anonymous_first && bytes < limit_bytes / 10;
    let may_close =
        |index: &usize| !connections[*index].is_closed && (is_anonymous(index) || !spares_users);
    let mut chosen: Vec<usize> = eligible.into_iter().filter(may_close).collect();
    chosen.sort_by_cached_key(|index| {
        let open = &connections[*index];
        Reverse((
            anonymous_first && is_anonymous(index),
            owner_bytes[&open.owner],
            open.bytes.ilog2(),
            *index,
        ))
    });
    let mut freed_bytes = 0;
    chosen.retain(|&index| {
        let is_needed = freed_bytes < bytes;
        freed_bytes += connections[index].bytes;
        is_needed
    });
    test_assert!(
        is_significant || chosen.iter().all(|index| connections[*index].bytes >= LARGE_BYTES),
        "EVICTION-4: small connections stay open while connections hold little memory"
    );
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Chooses among groups of connections: their number, owner and state. One connection was
    /// accepted each second, and the last one just now.
    fn chosen(groups: &[(usize, &str, &str)], min_age: Duration) -> Vec<usize> {
        let mut connections = Vec::new();
        let mut now = Instant::now();
        for &(count, owner, state) in groups {
            for _ in 0..count {
                now += SECOND;
                connections.push(Candidate {
                    owner: Owner::Name(owner.into()),
                    is_unused: state == "unused",
                    accepted: now,
                    idle_since: match state {
                        "busy" => None,
                        "active" => Some(now + 1_000 * SECOND),
                        _ => Some(now),
                    },
                    bytes: BASE_BYTES,
                    is_closed: false,
                });
            }
        }
        choose(&connections, min_age, now)
    }

    #[test]
    fn eviction_2_unused_connections_pay_first_and_then_the_largest_owner() {
        let first = |groups| chosen(groups, Duration::ZERO);
        let unused = [(2, "a", "idle"), (1, "b", "unused"), (9, "a", "busy")];
        assert_eq!(first(&unused), [2]);
        let flood = [(1, "a", "unused"), (2, "b", "unused"), (9, "a", "busy")];
        assert_eq!(first(&flood), [1]);
        let idle = [(1, "a", "idle"), (1, "b", "active"), (1, "b", "idle"), (9, "b", "busy")];
        assert_eq!(first(&idle), [2]);
        let busy = [(2, "a", "idle"), (10, "b", "busy")];
        assert_eq!(first(&busy), [5]);
    }

    #[test]
    fn eviction_2_a_flood_from_one_address_pays_before_idle_clients_of_another() {
        let now = Instant::now();
        let candidate = |address: u8| Candidate {
            owner: Owner::Network([10, 0, 0, address].into()),
            is_unused: false,
            accepted: now,
            idle_since: (address == 0).then_some(now),
            bytes: BASE_BYTES,
            is_closed: false,
        };
        let all: Vec<_> = [0; 20].into_iter().chain([1; 200]).map(candidate).collect();
        let chosen = choose(&all, Duration::ZERO, now);
        assert!(chosen.iter().min() >= Some(&20), "{chosen:?}");
    }

    #[test]
    fn eviction_1_the_newest_connections_are_kept() {
        let groups = [(100, "a", "busy"), (PROTECTED, "b", "unused")];
        assert_eq!(chosen(&groups, Duration::ZERO), [99, 98, 97]);
        assert_eq!(chosen(&groups, 66 * SECOND), [97]);
        assert_eq!(chosen(&groups, 67 * SECOND), []);
    }

    #[test]
    fn eviction_3_a_full_backlog_passes_quickly_and_spares_a_client_in_its_handshake() {
        for (addresses, is_unused) in [(1, true), (1, false), (10_000, true), (10, false)] {
            let candidate = |address: u32, is_unused, accepted| Candidate {
                owner: Owner::Network(address.to_be_bytes().into()),
                is_unused,
                accepted,
                idle_since: is_unused.then_some(accepted),
                bytes: BASE_BYTES,
                is_closed: false,
            };
            let established = candidate(1, false, Instant::now());
            let start = established.accepted + SECOND;
            let backlog_len = 1_024;
            let mut open = vec![established; 128];
            let client = candidate(0, true, start);
            open.push(client.clone());
            let mut now = start;
            let mut accepted = 0;
            while accepted < backlog_len {
                let Some(&index) = choose(&open, min_age(backlog_len), now).first() else {
                    now += Duration::from_millis(1);
                    continue;
                };
                let is_client = open.remove(index).owner == client.owner;
                // Nothing tells it apart from a flood that has an address for each connection.
                assert!(!is_client || now >= start + GRACE_PERIOD || addresses > backlog_len);
                open.push(candidate(1 + accepted % addresses, is_unused, now));
                accepted += 1;
            }
            assert!(now <= start + MAX_BACKLOG_DELAY, "{addresses} addresses");
        }
    }

    #[test]
    fn pressure_1_connections_are_closed_only_while_the_memory_grows_near_its_limit() {
        let mut guard = Guard { limit_bytes: 256 << 20, floor_bytes: 0, was_full: false };
        let used_mib = [100, 223, 226, 226, 227, 230, 225, 228, 100, 224];
        let freed_mib = used_mib.map(|mib| guard.excess(mib << 20).unwrap_or(0) >> 20);
        assert_eq!(freed_mib, [0, 0, 6, 0, 0, 10, 0, 8, 0, 4]);
    }

    #[test]
    fn eviction_4_anonymous_and_large_connections_pay_first_for_memory() {
        let user = &Owner::Name("a".into());
        let anonymous = &Owner::Network([10, 0, 0, 1].into());
        const CLOSED_KIB: u64 = 20_000;
        // Groups of connections: their number, owner and KiB. 48 KiB of 256 MiB are to be freed.
        let chosen = |groups: &[(usize, &Owner, u64)]| {
            let group = |&(count, owner, kib): &(usize, &Owner, u64)| {
                let owner = owner.clone();
                let accepted = Instant::now();
                let bytes = kib << 10;
                let is_closed = kib == CLOSED_KIB;
                vec![
                    Candidate {
                        owner,
                        is_unused: false,
                        accepted,
                        idle_since: None,
                        bytes,
                        is_closed
                    };
                    count
                ]
            };
            let all: Vec<_> = groups.iter().flat_map(group).collect();
            choose_for_memory(&all, 48 << 10, 256 << 20)
        };
        assert_eq!(chosen(&[(300, anonymous, 16), (100, user, 1_000)]), [299, 298, 297]);
        assert_eq!(chosen(&[(1, anonymous, CLOSED_KIB), (100, user, 1_000)]), []);
        assert_eq!(chosen(&[(1, anonymous, 16), (100, user, 1_000)]), [100]);
        assert_eq!(chosen(&[(1, user, 200), (1_000, user, 16)]), [0]);
        assert_eq!(chosen(&[(1_000 + PROTECTED, user, 16)]), [999, 998, 997]);
        assert_eq!(chosen(&[(400, anonymous, 16), (1, user, 200)]), [400]);
        assert_eq!(chosen(&[(400, anonymous, 16)]), []);
    }

    #[test]
    fn a_large_port_closes_a_batch_that_has_only_connections_of_one_rank() {
        let idle = (6_400 - 3, "a", "idle");
        let batch = chosen(&[(3, "b", "idle"), idle], Duration::ZERO);
        assert_eq!(batch, (3..103).collect::<Vec<_>>());
        let batch = chosen(&[(3, "b", "unused"), idle], Duration::ZERO);
        assert_eq!(batch, [0, 1, 2]);
    }
}
