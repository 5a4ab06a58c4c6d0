//! Random operations, on the ledger and on its plain counterpart.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::plain::PlainLedger;
use crate::hold::Hold;
use crate::size_tree::SizeTree;
use crate::{Claim, Event, HoldId, Ledger, Owner, Purpose, SharedBuffer};

const CAPACITY: u64 = 4 << 20;
const MAX_HOLDS: usize = 24;
const SEEDS: u64 = 16;

/// The SplitMix64 generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    /// Sizes are coarse, so that holds often fit exactly, and owners often hold the same.
    fn bytes(&mut self) -> u64 {
        (1 + self.below(3)) << (15 + self.below(6))
    }
}

struct Run {
    ledger: Ledger,
    plain: PlainLedger,
    rng: Rng,
}

impl Run {
    fn step(&mut self) {
        let ids: Vec<HoldId> = self.plain.holds.keys().copied().collect();
        let pause_ms = [0, 0, 10, 50, 400][self.rng.below(5) as usize];
        match self.rng.below(16) {
            0 => {
                let capacity = CAPACITY / 8 * (4 + self.rng.below(8));
                self.ledger.set_capacity(capacity, self.plain.now_ms);
                self.plain.set_capacity(capacity);
            }
            1..=4 => {
                self.plain.now_ms += pause_ms;
                self.ledger.tick(self.plain.now_ms);
                self.plain.tick();
            }
            5..=10 if ids.len() < MAX_HOLDS => self.open(),
            _ if ids.is_empty() => {}
            _ => {
                let id = ids[self.rng.below(ids.len() as u64) as usize];
                self.change(id);
            }
        }
    }

    fn open(&mut self) {
        let owner = match self.rng.below(8) {
            0 => Owner::Anyone,
            1 => Owner::Unauthenticated,
            number => Owner::User(format!("user{}", number % 4).into()),
        };
        let client = self.rng.below(8);
        let purpose = match self.rng.below(12) {
            index @ 0..5 => Purpose::ALL[index as usize],
            5..8 => Purpose::Output,
            _ => Purpose::Work,
        };
        let id = self.ledger.open(owner.clone(), client, purpose);
        self.plain.holds.insert(id, Hold::new(owner, client, purpose));
        let now_ms = self.plain.now_ms;
        if purpose == Purpose::Work {
            let claim = Claim {
                bytes: self.rng.bytes(),
                held_bytes: self.rng.bytes() * (self.rng.below(3) / 2),
                deadline_ms: now_ms + self.rng.below(7_000),
            };
            self.ledger.claim(id, claim, now_ms);
            self.plain.claim(id, claim);
        } else if purpose == Purpose::Output && self.rng.below(2) == 0 {
            let address = self.rng.below(3);
            let buffer = SharedBuffer { address, bytes: 40_000 << (2 * address) };
            assert_eq!(self.ledger.try_share(id, buffer, now_ms), self.plain.try_share(id, buffer));
        }
    }

    fn change(&mut self, id: HoldId) {
        let now_ms = self.plain.now_ms;
        let bytes = self.rng.bytes();
        let is_waiting = self.plain.holds[&id].waiter.is_some();
        match self.rng.below(8) {
            0..=2 => {
                self.ledger.close(id, now_ms);
                self.plain.close(id);
            }
            _ if is_waiting => {}
            3 => {
                self.ledger.charge(id, bytes, now_ms);
                self.plain.charge(id, bytes);
            }
            4 | 5 => {
                let resized = self.ledger.try_resize(id, bytes, now_ms);
                assert_eq!(resized, self.plain.try_resize(id, bytes));
            }
            _ => {
                let since_ms = now_ms.checked_sub(self.rng.below(6_000));
                self.ledger.await_client(id, since_ms);
                self.plain.change(id).awaits_client_since_ms = since_ms;
            }
        }
    }
}

#[test]
fn the_indexes_decide_as_a_walk_over_all_holds_does() {
    let mut counts = BTreeMap::<&str, usize>::new();
    for seed in 0..SEEDS {
        let mut run =
            Run { ledger: Ledger::new(0), plain: PlainLedger::default(), rng: Rng(seed << 32) };
        for step in 0..600 {
            run.step();
            let Run { ledger, plain, .. } = &mut run;
            let events = ledger.take_events();
            assert_eq!(events, core::mem::take(&mut plain.events), "seed {seed}, step {step}");
            let balance = plain.balance(&None);
            for purpose in Purpose::ALL {
                assert_eq!(ledger.bytes_for(purpose), balance.of(purpose), "seed {seed}");
            }
            assert_eq!(ledger.waiting_count(), plain.waiters(&None).len(), "seed {seed}");
            assert!(ledger.needs_ticks(plain.now_ms) || plain.short_groups().is_empty());
            for event in events {
                let kind = match event {
                    Event::Granted(_) => "granted",
                    Event::Refused(..) => "refused",
                    Event::Revoked(_) => "revoked",
                };
                *counts.entry(kind).or_default() += 1;
            }
        }
        for id in run.plain.holds.keys() {
            run.ledger.close(*id, run.plain.now_ms);
        }
        assert_eq!(run.ledger.total_bytes(), 0);
        assert!(!run.ledger.needs_ticks(run.plain.now_ms + 1_000), "seed {seed}");
    }
    assert!(counts.len() == 3 && counts.values().all(|count| *count > 100), "{counts:?}");
}

#[test]
fn the_tree_finds_the_first_key_that_fits() {
    let mut rng = Rng(1);
    let mut tree = SizeTree::default();
    let mut sizes = BTreeMap::new();
    for _ in 0..3_000 {
        let key = rng.below(200);
        if sizes.remove(&key).is_some() {
            tree.remove(key);
        } else {
            let bytes = rng.below(1_000);
            sizes.insert(key, bytes);
            tree.insert(key, bytes);
        }
        let room_bytes = rng.below(100);
        let first = sizes.iter().find(|(_, bytes)| **bytes <= room_bytes);
        assert_eq!(tree.first_fit(room_bytes), first.map(|(key, _)| *key));
        assert_eq!(tree.min_bytes(), sizes.values().min().copied());
        assert_eq!(tree.max_bytes(), sizes.values().max().copied());
    }
}
