//! Fair admission of the writes of tenants. No clocks.
//!
//! Commands are applied in the order of the log, so a write waits for all that were proposed before
//! it. Each tenant therefore has a lane with a small window of writes in flight. Its further writes
//! wait in the lane, and are proposed as the earlier ones complete. A write counts with its
//! [`weight`].
//!
//! LANES-1: a lane has writes of at most [`WINDOW`] in flight, or a single one. While the member's
//!     queue is crowded, only lanes without any add one.
//! LANES-2: the writes of a lane are proposed in order, and a lane with waiting writes has one in
//!     flight, or is ready.
//! LANES-3: the waiting writes of one lane, and those of all lanes, are bounded.

use std::collections::{BTreeMap, VecDeque};

use quorate_store::StoreId;

/// Weight of a lane's writes in flight: 128 commands, 512 KiB, or 2,048 deleted keys.
pub(crate) const WINDOW: u64 = 128;
/// Weight of the waiting writes of one lane: 8,192 commands, or 32 MiB. Here, only their length
/// counts, so that a burst of locks waits, and is not refused.
const MAX_LANE_WEIGHT: u64 = 64 * WINDOW;
/// Weight of the waiting writes of all lanes. Beyond it, each lane has room for one more window.
const MAX_WEIGHT: u64 = 8 * MAX_LANE_WEIGHT;

/// What a write counts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Weight {
    in_flight: u64,
    waiting: u64,
}

/// The weight of a command of this length, which deletes or examines this many keys.
pub(crate) fn weight(bytes: usize, keys: u64) -> Weight {
    let waiting = 1 + bytes as u64 / 4_096;
    let in_flight = waiting + (keys / 16).min(WINDOW);
    Weight { in_flight, waiting }
}

/// Identifies a lane.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct LaneId {
    pub(crate) store: StoreId,
    /// Renewals of leases and automatic commands do not wait behind the writes of clients.
    pub(crate) is_upkeep: bool,
}

/// What to do with a new write.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Decision {
    /// Propose it, and call [`Lanes::begin`].
    Propose,
    /// Call [`Lanes::push`].
    Wait,
    Refuse,
}

/// The lanes that have writes. `T` is a waiting write.
pub(crate) struct Lanes<T> {
    lanes: BTreeMap<LaneId, Lane<T>>,
    /// Lanes whose next write may fit now.
    ready: VecDeque<LaneId>,
    waiting_weight: u64,
}

struct Lane<T> {
    in_flight: u64,
    waiting: VecDeque<(Weight, T)>,
    waiting_weight: u64,
    is_ready: bool,
}

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Self {
            lanes: BTreeMap::new(),
            ready: VecDeque::new(),
            waiting_weight: 0,
        }
    }
}

impl<T> Lane<T> {
    /// LANES-1
    fn fits(&self, weight: Weight, is_crowded: bool) -> bool {
        self.in_flight == 0 || !is_crowded && self.in_flight + weight.in_flight <= WINDOW
    }
}

impl<T> Lanes<T> {
    /// `is_crowded`: half of the member's queue is used.
    pub(crate) fn decide(&self, id: LaneId, weight: Weight, is_crowded: bool) -> Decision {
        let Some(lane) = self.lanes.get(&id) else {
            return Decision::Propose;
        };
        let max_weight = match self.waiting_weight < MAX_WEIGHT {
            true => MAX_LANE_WEIGHT,
            false => WINDOW,
        };
        if lane.waiting.is_empty() && lane.fits(weight, is_crowded) {
            Decision::Propose
        } else if lane.waiting_weight + weight.waiting <= max_weight {
            Decision::Wait
        } else {
            Decision::Refuse
        }
    }

    /// Counts a write as in flight. [`Self::end`] must follow.
    pub(crate) fn begin(&mut self, id: LaneId, weight: Weight) {
        let lane = self.lanes.entry(id).or_insert(Lane {
            in_flight: 0,
            waiting: VecDeque::new(),
            waiting_weight: 0,
            is_ready: false,
        });
        lane.in_flight += weight.in_flight;
    }

    pub(crate) fn push(&mut self, id: LaneId, weight: Weight, write: T) {
        let lane = self.lanes.get_mut(&id).expect("`decide` has found it");
        lane.waiting.push_back((weight, write));
        lane.waiting_weight += weight.waiting;
        self.waiting_weight += weight.waiting;
    }

    pub(crate) fn end(&mut self, id: LaneId, weight: Weight) {
        let lane = self.lanes.get_mut(&id).expect("it has a write in flight");
        lane.in_flight -= weight.in_flight;
        if lane.waiting.is_empty() && lane.in_flight == 0 {
            self.lanes.remove(&id);
        } else if !lane.waiting.is_empty() && !std::mem::replace(&mut lane.is_ready, true) {
            self.ready.push_back(id);
        }
    }

    /// Whether [`Self::next`] may return a write.
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes a write that fits now, and calls [`Self::begin`] for it. The lanes take turns.
    pub(crate) fn next(&mut self, is_crowded: bool) -> Option<(LaneId, Weight, T)> {
        loop {
            let id = self.ready.pop_front()?;
            let lane = self.lanes.get_mut(&id).expect("it has waiting writes");
            let weight = lane.waiting.front().expect("it has waiting writes").0;
            lane.is_ready = false;
            if !lane.fits(weight, is_crowded) {
                continue;
            }
            let (_, write) = lane.waiting.pop_front()?;
            lane.in_flight += weight.in_flight;
            lane.waiting_weight -= weight.waiting;
            self.waiting_weight -= weight.waiting;
            if !lane.waiting.is_empty() {
                lane.is_ready = true;
                self.ready.push_back(id);
            }
            return Some((id, weight, write));
        }
    }

    /// Removes all lanes, and returns their waiting writes. None may be in flight.
    pub(crate) fn clear(&mut self) -> impl Iterator<Item = T> {
        let lanes = std::mem::take(self).lanes.into_values();
        lanes.flat_map(|lane| lane.waiting).map(|(_, write)| write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(store: u64) -> LaneId {
        LaneId {
            store: StoreId(store),
            is_upkeep: false,
        }
    }

    /// Offers `count` writes, and returns how many are proposed and how many wait.
    fn flood(lanes: &mut Lanes<u64>, id: LaneId, weight: Weight, count: u64) -> (u64, u64) {
        let (mut proposed, mut waiting) = (0, 0);
        for number in 0..count {
            match lanes.decide(id, weight, false) {
                Decision::Propose => {
                    lanes.begin(id, weight);
                    proposed += 1;
                }
                Decision::Wait => {
                    lanes.push(id, weight, number);
                    waiting += 1;
                }
                Decision::Refuse => {}
            }
        }
        (proposed, waiting)
    }

    #[test]
    fn lanes_1_a_flood_puts_one_window_ahead_of_another_tenant() {
        for (bytes, keys, expected) in [
            (100, 0, (128, 8_192)),
            (60 << 10, 0, (8, 512)),
            (1 << 20, 0, (1, 31)),
            (100, 10_000, (1, 8_192)),
        ] {
            let (mut lanes, weight) = (Lanes::default(), weight(bytes, keys));
            assert_eq!(flood(&mut lanes, id(1), weight, 100_000), expected);
            assert_eq!(lanes.decide(id(2), weight, true), Decision::Propose);
            let upkeep = LaneId {
                is_upkeep: true,
                ..id(1)
            };
            assert_eq!(lanes.decide(upkeep, weight, true), Decision::Propose);
            assert_eq!(lanes.next(false), None);
        }
    }

    #[test]
    fn lanes_2_waiting_writes_follow_in_order_and_leave_no_lane() {
        for is_crowded in [false, true] {
            let mut lanes = Lanes::default();
            let mut in_flight = VecDeque::new();
            for store in [1, 2] {
                assert_eq!(
                    flood(&mut lanes, id(store), weight(4_096, 0), 1_000),
                    (64, 936)
                );
                in_flight.extend([id(store); 64]);
            }
            let mut next_numbers = [0, 64, 64];
            while let Some(ended) = in_flight.pop_front() {
                lanes.end(ended, weight(4_096, 0));
                while let Some((lane, _, number)) = lanes.next(is_crowded) {
                    assert_eq!(number, next_numbers[lane.store.0 as usize]);
                    next_numbers[lane.store.0 as usize] += 1;
                    let others = in_flight.iter().filter(|other| **other == lane).count();
                    assert!(others < if is_crowded { 1 } else { 64 });
                    in_flight.push_back(lane);
                }
            }
            assert_eq!(next_numbers, [0, 1_000, 1_000]);
            assert!(lanes.lanes.is_empty() && lanes.waiting_weight == 0);
        }
    }

    #[test]
    fn lanes_3_many_floods_leave_each_lane_two_windows() {
        let mut lanes = Lanes::default();
        for store in 0..100 {
            let waiting = if store < 8 { MAX_LANE_WEIGHT } else { WINDOW };
            let admitted = flood(&mut lanes, id(store), weight(0, 0), 10_000);
            assert_eq!(admitted, (WINDOW, waiting));
        }
    }
}
