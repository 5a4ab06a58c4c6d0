//! Counts the writes of each client, in total and in the last minute.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_net::CONNECTION;
use quorate_store::Requester;

use super::origin::Origin;
use crate::mutex::Mutex;

const MAX_WRITERS: usize = 1_024;
/// A full table keeps this many clients, so that not every new client costs a sort.
const KEPT_WRITERS: usize = MAX_WRITERS / 2;
/// The number of sample intervals in a minute.
const INTERVALS: usize = 12;

/// The writes of the clients that have recently written most.
#[derive(Debug, Default)]
pub struct Writers(Mutex<BTreeMap<Origin, WriteCounts>>);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteCounts {
    pub(super) total: u64,
    /// The current interval comes first.
    by_interval: [u64; INTERVALS],
}

impl WriteCounts {
    pub(super) fn recent(&self) -> u64 {
        self.by_interval.iter().sum()
    }
}

impl Writers {
    /// Counts a write of the client that this task serves, if there is one.
    pub fn count(&self, requester: &Requester) {
        let _ = CONNECTION.try_with(|connection| self.add(Origin::of(connection, requester)));
    }

    /// Begins the next interval. Called whenever the member takes a sample of its load.
    pub(crate) fn begin_interval(&self) {
        for counts in self.0.lock().values_mut() {
            counts.by_interval.rotate_right(1);
            counts.by_interval[0] = 0;
        }
    }

    pub(super) fn by_client(&self) -> BTreeMap<Origin, WriteCounts> {
        self.0.lock().clone()
    }

    fn add(&self, origin: Origin) {
        let mut writers = self.0.lock();
        if writers.len() == MAX_WRITERS && !writers.contains_key(&origin) {
            let mut ranking: Vec<_> = std::mem::take(&mut *writers).into_iter().collect();
            ranking.sort_by_cached_key(|(_, counts)| Reverse((counts.recent(), counts.total)));
            writers.extend(ranking.into_iter().take(KEPT_WRITERS));
        }
        let counts = writers.entry(origin).or_default();
        counts.total += 1;
        counts.by_interval[0] += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u32) -> Origin {
        Origin { host: Some(number.to_be_bytes().into()), user: None }
    }

    #[test]
    fn a_write_is_recent_for_one_minute() {
        let writers = Writers::default();
        writers.add(host(1));
        for _ in 0..INTERVALS {
            assert_eq!(writers.by_client()[&host(1)].recent(), 1);
            writers.begin_interval();
        }
        let counts = writers.by_client()[&host(1)];
        assert_eq!((counts.total, counts.recent()), (1, 0));
    }

    #[test]
    fn many_other_clients_do_not_evict_the_busiest_writer() {
        let writers = Writers::default();
        let busiest = host(u32::MAX);
        writers.add(busiest.clone());
        writers.add(busiest.clone());
        for number in 0..5_000 {
            writers.add(host(number));
        }
        let counts = writers.by_client();
        assert!(counts.len() <= MAX_WRITERS);
        assert_eq!(counts[&busiest].total, 2);
    }
}
