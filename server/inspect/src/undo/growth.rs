//! Predicts what the writes of a plan add to the quota and to the memory.
//!
//! One plan serves requests with and without `keep_newer`, so it has the figures for both.

use std::ops::AddAssign;

use quorate_store::command::Op;
use quorate_store::{MemoryForecast, MemoryGrowth, Store};

/// What some writes add to the state.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Growth {
    pub(super) quota_bytes: u64,
    pub(super) memory: MemoryGrowth,
}

/// The growth from some writes, with and without the keys that were changed again.
#[derive(Clone, Copy, Default)]
pub(super) struct PlannedGrowth {
    all: Growth,
    without_conflicts: Growth,
}

/// Predicts the growth from each write of a plan.
#[derive(Default)]
pub(super) struct Forecast {
    all: MemoryForecast,
    without_conflicts: MemoryForecast,
}

impl Forecast {
    /// The growth from the next write, which is a put or a deletion.
    pub(super) fn add(&mut self, store: &Store, write: &Op, is_conflict: bool) -> PlannedGrowth {
        let quota_bytes = if let Op::Put(put) = write { put.growth_bytes() } else { 0 };
        let all = Growth { quota_bytes, memory: self.all.add(store, write) };
        if is_conflict {
            return PlannedGrowth { all, without_conflicts: Growth::default() };
        }
        let memory = self.without_conflicts.add(store, write);
        PlannedGrowth { all, without_conflicts: Growth { quota_bytes, memory } }
    }
}

impl PlannedGrowth {
    pub(super) fn select(self, keeps_newer: bool) -> Growth {
        if keeps_newer { self.without_conflicts } else { self.all }
    }
}

impl AddAssign for Growth {
    fn add_assign(&mut self, other: Self) {
        self.quota_bytes += other.quota_bytes;
        self.memory += other.memory;
    }
}

impl AddAssign for PlannedGrowth {
    fn add_assign(&mut self, other: Self) {
        self.all += other.all;
        self.without_conflicts += other.without_conflicts;
    }
}

#[cfg(test)]
mod tests {
    use quorate_store::command::{Blob, Put};

    use super::*;

    fn put(key: &'static str) -> Op {
        Op::Put(Put {
            key: key.into(),
            value: Blob::new("value".into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    }

    #[test]
    fn keep_newer_does_not_count_the_writes_that_it_skips() {
        let store = Store::default();
        let mut forecast = Forecast::default();
        let mut growth = forecast.add(&store, &put("a"), false);
        let one_key = growth.select(false);
        assert!(one_key.quota_bytes > 0 && one_key.memory.live_bytes > 0);
        growth += forecast.add(&store, &put("b"), true);
        assert_eq!(growth.select(true), one_key);
        let mut two_keys = one_key;
        two_keys += one_key;
        assert_eq!(growth.select(false), two_keys);
    }
}
