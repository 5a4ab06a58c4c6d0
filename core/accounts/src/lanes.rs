//! Fair admission of the writes of tenants.
//!
//! Commands are applied in the order of the log, so a write waits for all that were proposed before
//! it. Each tenant therefore has a lane with a small window of writes in flight. Its further writes
//! wait in the lane, and are proposed as the earlier ones complete, and as its account allows.
//!
//! LANES-1: a lane has writes of at most [`WINDOW`] in flight, or a single one. While the member's
//!     queue is crowded, only lanes without any add one, and only a short one. So the rest of the
//!     queue is left to small writers and to the operator.
//! LANES-2: the writes of a lane are proposed in order, and a lane with waiting writes has one in
//!     flight, or is ready.
//! LANES-3: the waiting writes of one lane, and those of all lanes, are bounded.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_planted::planted;

use crate::accounts::{AccountId, Accounts, Refusal};
use crate::time::StepKind;

/// The bytes that count as much as one command.
const UNIT_BYTES: u64 = 4_096;
/// The longest write that enters a crowded queue, in bytes.
const SHORT_BYTES: u64 = 16 << 10;
/// Weight of a lane's writes in flight: 128 commands, 512 KiB, or 2,048 deleted keys.
const WINDOW: u64 = 128;
/// Weight of the waiting writes of one lane: 8,192 commands, or 32 MiB. Here, only their memory
/// counts, so that a burst of locks waits, and is not refused.
const MAX_LANE_WEIGHT: u64 = 64 * WINDOW;

/// What a write counts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Weight {
    in_flight: u64,
    waiting: u64,
    bytes: u64,
    growth_bytes: u64,
}

impl Weight {
    /// For a command that takes `bytes` of memory, has a response of `response_bytes`, deletes or
    /// examines `keys`, and adds `growth_bytes` to the memory of the state.
    pub fn new(bytes: u64, response_bytes: u64, keys: u64, growth_bytes: u64) -> Self {
        let waiting = 1 + bytes / UNIT_BYTES;
        let work = keys / 16 + (response_bytes + growth_bytes) / UNIT_BYTES;
        Self { in_flight: waiting + work.min(WINDOW), waiting, bytes, growth_bytes }
    }
}

/// Identifies a lane.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct LaneId {
    /// The account of its tenant.
    pub account: AccountId,
    /// Renewals of leases, logins and automatic commands wait neither for the tenant's other writes
    /// nor for their debts. They have a rate of their own.
    pub is_upkeep: bool,
}

/// What to do with a new write.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Decision {
    /// Propose it. [`Lanes::end`] must follow.
    Propose,
    /// Call [`Lanes::push`].
    Wait,
}

/// The lanes that have writes. `T` is a waiting write.
pub struct Lanes<T> {
    lanes: BTreeMap<LaneId, Lane<T>>,
    /// Lanes whose next write may fit now.
    ready: VecDeque<LaneId>,
    waiting_weight: u64,
}

struct Lane<T> {
    in_flight: u64,
    waiting: VecDeque<(Weight, T)>,
    waiting_weight: u64,
    growth_bytes: u64,
    is_ready: bool,
}

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Self { lanes: BTreeMap::new(), ready: VecDeque::new(), waiting_weight: 0 }
    }
}

impl<T> Lane<T> {
    const EMPTY: Self = Self {
        in_flight: 0,
        waiting: VecDeque::new(),
        waiting_weight: 0,
        growth_bytes: 0,
        is_ready: false,
    };

    /// LANES-1
    fn fits(&self, weight: Weight, is_crowded: bool) -> bool {
        if is_crowded {
            return self.in_flight == 0 && weight.bytes <= SHORT_BYTES;
        }
        self.in_flight == 0 || self.in_flight + weight.in_flight <= WINDOW
    }
}

impl LaneId {
    fn may_write(self, accounts: &Accounts) -> Result<bool, Refusal> {
        if self.is_upkeep {
            return Ok(accounts.may_write_upkeep(self.account));
        }
        accounts.may_write(self.account)
    }

    fn begin(self, accounts: &mut Accounts, weight: Weight) {
        if self.is_upkeep {
            accounts.charge_upkeep(self.account, weight.bytes);
        }
    }
}

impl<T> Lanes<T> {
    /// Decides about a new write. `is_crowded`: half of the member's queue is used.
    ///
    /// # Errors
    /// [`Refusal::LogRate`], [`Refusal::Backlog`].
    pub fn submit(
        &mut self,
        accounts: &mut Accounts,
        id: LaneId,
        weight: Weight,
        is_crowded: bool,
    ) -> Result<Decision, Refusal> {
        let may_write = id.may_write(accounts)?;
        let lane = self.lanes.entry(id).or_insert(Lane::EMPTY);
        // LANES-3. Once the lanes have their part of the pool, only the short ones grow.
        let is_pool_full = self.waiting_weight * UNIT_BYTES >= accounts.pool_bytes / 4;
        let max_weight = if is_pool_full { WINDOW } else { MAX_LANE_WEIGHT };
        if may_write && lane.waiting.is_empty() && lane.fits(weight, is_crowded) {
            id.begin(accounts, weight);
            lane.in_flight += weight.in_flight;
            lane.growth_bytes += weight.growth_bytes;
            Ok(Decision::Propose)
        } else if lane.waiting.is_empty() || lane.waiting_weight + weight.waiting <= max_weight {
            Ok(Decision::Wait)
        } else {
            Err(Refusal::Backlog)
        }
    }

    /// Adds a write after [`Decision::Wait`].
    ///
    /// # Panics
    /// Without that decision.
    pub fn push(&mut self, id: LaneId, weight: Weight, write: T) {
        let lane = self.lanes.get_mut(&id).expect("`submit` has added it");
        lane.waiting.push_back((weight, write));
        lane.waiting_weight += weight.waiting;
        lane.growth_bytes += weight.growth_bytes;
        self.waiting_weight += weight.waiting;
        if !std::mem::replace(&mut lane.is_ready, true) {
            self.ready.push_back(id);
        }
    }

    /// Removes a write that was in flight.
    ///
    /// # Panics
    /// If the lane has none.
    pub fn end(&mut self, id: LaneId, weight: Weight) {
        let lane = self.lanes.get_mut(&id).expect("it has a write in flight");
        lane.in_flight -= weight.in_flight;
        lane.growth_bytes -= weight.growth_bytes;
        if lane.waiting.is_empty() && lane.in_flight == 0 {
            self.lanes.remove(&id);
        } else if !lane.waiting.is_empty() && !std::mem::replace(&mut lane.is_ready, true) {
            self.ready.push_back(id);
        }
    }

    /// Charges a tenant's entries of one batch, which have `bytes` and took this much CPU `time`.
    /// Call this on every member, before [`Self::end`].
    pub fn applied(&self, accounts: &mut Accounts, account: AccountId, bytes: u64, time: Duration) {
        // A member that catches up has long steps without any fault of the tenant.
        let has_clients = self.lanes.contains_key(&LaneId { account, is_upkeep: false });
        accounts.charge_log(account, bytes);
        accounts.charge_step(account, StepKind::Apply, time, has_clients);
    }

    /// What the writes of a lane will add to the memory of the state, in bytes.
    pub fn growth_bytes(&self, id: LaneId) -> u64 {
        self.lanes.get(&id).map_or(0, |lane| lane.growth_bytes)
    }

    /// Whether [`Self::next`] may return a write, now or after some time.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes a write that must be proposed or refused now. The lanes take turns. [`Self::end`] must
    /// follow in both cases.
    pub fn next(
        &mut self,
        accounts: &mut Accounts,
        is_crowded: bool,
    ) -> Option<(LaneId, Weight, T, Result<(), Refusal>)> {
        for _ in 0..self.ready.len() {
            let id = self.ready.pop_front()?;
            let may_write =
                if planted!(ReleasesLaneInDebt) { Ok(true) } else { id.may_write(accounts) };
            if may_write == Ok(false) {
                self.ready.push_back(id);
                continue;
            }
            let lane = self.lanes.get_mut(&id)?;
            let weight = lane.waiting.front()?.0;
            lane.is_ready = false;
            if !lane.fits(weight, is_crowded) {
                // LANES-2: no write of its own will end, and make it ready again.
                lane.is_ready = lane.in_flight == 0;
                self.ready.extend(lane.is_ready.then_some(id));
                continue;
            }
            let (_, write) = lane.waiting.pop_front()?;
            id.begin(accounts, weight);
            lane.in_flight += weight.in_flight;
            lane.waiting_weight -= weight.waiting;
            self.waiting_weight -= weight.waiting;
            if !lane.waiting.is_empty() {
                lane.is_ready = true;
                self.ready.push_back(id);
            }
            return Some((id, weight, write, may_write.map(drop)));
        }
        None
    }

    /// Removes all lanes, and returns their waiting writes. None may be in flight.
    pub fn clear(&mut self) -> impl Iterator<Item = T> {
        let lanes = std::mem::take(self).lanes.into_values();
        lanes.flat_map(|lane| lane.waiting).map(|(_, write)| write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start() -> (Accounts, Lanes<u64>) {
        (Accounts::new(1 << 30), Lanes::default())
    }

    fn open(accounts: &mut Accounts) -> LaneId {
        LaneId { account: accounts.open(), is_upkeep: false }
    }

    /// Offers `count` writes, and returns how many are proposed and how many wait.
    fn flood(
        accounts: &mut Accounts,
        lanes: &mut Lanes<u64>,
        id: LaneId,
        weight: Weight,
        count: u64,
    ) -> (u64, u64) {
        let (mut proposed, mut waiting) = (0, 0);
        for number in 0..count {
            match lanes.submit(accounts, id, weight, false) {
                Ok(Decision::Propose) => proposed += 1,
                Ok(Decision::Wait) => {
                    lanes.push(id, weight, number);
                    waiting += 1;
                }
                Err(_) => {}
            }
        }
        (proposed, waiting)
    }

    #[test]
    fn lanes_1_a_flood_puts_one_window_ahead_of_another_tenant() {
        for (weight, expected) in [
            (Weight::new(100, 0, 0, 0), (128, 8_192)),
            (Weight::new(60 << 10, 0, 0, 0), (8, 512)),
            (Weight::new(1 << 20, 0, 0, 0), (1, 31)),
            (Weight::new(100, 1 << 20, 0, 0), (1, 8_192)),
            (Weight::new(100, 0, 10_000, 0), (1, 8_192)),
        ] {
            let (mut accounts, mut lanes) = start();
            let (id, other) = (open(&mut accounts), open(&mut accounts));
            assert_eq!(flood(&mut accounts, &mut lanes, id, weight, 100_000), expected);
            for id in [other, LaneId { is_upkeep: true, ..id }] {
                assert_eq!(lanes.submit(&mut accounts, id, weight, false), Ok(Decision::Propose));
            }
            assert_eq!(lanes.next(&mut accounts, false), None);
        }
    }

    #[test]
    fn lanes_2_waiting_writes_follow_in_order_and_leave_no_lane() {
        for is_crowded in [false, true] {
            let ((mut accounts, mut lanes), weight) = (start(), Weight::new(4_096, 0, 0, 1));
            let (mut in_flight, mut next_numbers) = (VecDeque::new(), BTreeMap::new());
            for id in [open(&mut accounts), open(&mut accounts)] {
                assert_eq!(flood(&mut accounts, &mut lanes, id, weight, 1_000), (64, 936));
                assert_eq!(lanes.growth_bytes(id), 1_000);
                in_flight.extend([id; 64]);
                next_numbers.insert(id, 64);
            }
            while let Some(ended) = in_flight.pop_front() {
                lanes.end(ended, weight);
                while let Some((lane, _, number, _)) = lanes.next(&mut accounts, is_crowded) {
                    assert_eq!(next_numbers.insert(lane, number + 1), Some(number));
                    let others = in_flight.iter().filter(|other| **other == lane).count();
                    assert!(others < if is_crowded { 1 } else { 64 });
                    in_flight.push_back(lane);
                }
            }
            assert!(next_numbers.into_values().eq([1_000, 1_000]));
            assert!(lanes.lanes.is_empty() && lanes.waiting_weight == 0);
        }
    }

    #[test]
    fn a_flood_of_renewals_waits_for_its_own_rate() {
        let ((mut accounts, mut lanes), weight) = (start(), Weight::new(8 << 10, 0, 1_024, 0));
        let id = LaneId { is_upkeep: true, ..open(&mut accounts) };
        assert_eq!(flood(&mut accounts, &mut lanes, id, weight, 2_000), (1, 1_999));
        lanes.end(id, weight);
        for (seconds, expected) in [(0, 128), (1, 32), (2, 32)] {
            accounts.advance(Duration::from_secs(seconds));
            let write = || lanes.next(&mut accounts, false).map(|_| lanes.end(id, weight));
            assert_eq!(std::iter::from_fn(write).count(), expected);
        }
    }

    #[test]
    fn lanes_1_long_writes_wait_until_the_queue_is_no_longer_crowded() {
        let (mut accounts, mut lanes) = start();
        let [short, long] = [100, 1 << 20].map(|bytes| Weight::new(bytes, 0, 0, 0));
        for number in 0..100 {
            let id = open(&mut accounts);
            assert_eq!(lanes.submit(&mut accounts, id, long, true), Ok(Decision::Wait));
            lanes.push(id, long, number);
        }
        let id = open(&mut accounts);
        assert_eq!(lanes.submit(&mut accounts, id, short, true), Ok(Decision::Propose));
        for number in 0..100 {
            assert_eq!(lanes.next(&mut accounts, true), None);
            assert_eq!(lanes.next(&mut accounts, false).unwrap().2, number);
        }
    }

    #[test]
    fn lanes_3_many_floods_leave_each_lane_two_windows() {
        let (mut accounts, mut lanes) = start();
        for number in 0..100 {
            let id = open(&mut accounts);
            let waiting = if number < 8 { MAX_LANE_WEIGHT } else { WINDOW };
            let admitted = flood(&mut accounts, &mut lanes, id, Weight::new(0, 0, 0, 0), 10_000);
            assert_eq!(admitted, (WINDOW, waiting));
        }
    }
}
