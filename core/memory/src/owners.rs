//! The account of each owner, and indexes that find the few accounts that an operation concerns.
//!
//! An account changes only in [`Accounts::update`], which also moves it in the indexes.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::account::Owner;
use crate::hold::{Hold, HoldId};
use crate::queue::Queue;
use crate::size_tree::SizeTree;
use crate::steps;
use crate::totals::Totals;

#[derive(Debug)]
pub(crate) struct Accounts {
    capacity: u64,
    by_owner: BTreeMap<Owner, Box<Account>>,
    indexes: Indexes,
    /// The latest [`Totals::short_until_ms`] that any account has had.
    short_until_ms: u64,
}

/// The holds of one owner. It exists while there is one.
#[derive(Debug, Default)]
pub(crate) struct Account {
    pub(crate) totals: Totals,
    pub(crate) queue: Queue,
    pub(crate) hold_count: usize,
    keys: IndexKeys,
}

/// Each field of [`IndexKeys`] describes one of them.
#[derive(Debug, Default)]
struct Indexes {
    contenders: SizeTree<Rank>,
    by_min_capacity: BTreeSet<(u64, Owner)>,
    deadlock_victims: BTreeSet<HoldId>,
    revocable: BTreeSet<(u64, Owner)>,
}

/// Where an account is in the [`Indexes`]. An account without holds is in none.
#[derive(Clone, Copy, Debug, Default)]
struct IndexKeys {
    /// Set if a claim fits into the share, and so waits only for the pool.
    contender: Option<Contender>,
    /// From this capacity on, the share limits nothing, and so no other key depends on it.
    min_capacity: Option<u64>,
    deadlock_victim: Option<HoldId>,
    /// Set if it has clients to disconnect while its share is short: until when that is.
    revocable_until_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Contender {
    rank: Rank,
    /// With less room in the pool, the account lets the next one pass.
    min_room_bytes: u64,
}

/// The owner that holds least goes first (MEMORY-4), and among equals the one that came first.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Rank {
    held_bytes: u64,
    oldest_waiter: HoldId,
}

impl Accounts {
    pub(crate) fn new(capacity: u64) -> Self {
        Self { capacity, by_owner: BTreeMap::new(), indexes: Indexes::default(), short_until_ms: 0 }
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Visits only the accounts that are limited by their old or their new share.
    pub(crate) fn set_capacity(&mut self, capacity: u64, now_ms: u64) {
        if capacity == self.capacity {
            return;
        }
        let lower_capacity = self.capacity.min(capacity);
        let limited = self.indexes.by_min_capacity.range((lower_capacity + 1, Owner::FIRST)..);
        let owners: Vec<Owner> = limited.map(|(_, owner)| owner.clone()).collect();
        // A larger share may end a shortage, which only the old one shows.
        for owner in &owners {
            self.update(owner, now_ms, |_| {});
        }
        self.capacity = capacity;
        for owner in &owners {
            self.update(owner, now_ms, |_| {});
        }
    }

    /// The account of an owner that has a hold.
    pub(crate) fn get(&self, owner: &Owner) -> &Account {
        steps::count();
        &self.by_owner[owner]
    }

    /// Changes an account, and creates or removes it as needed.
    pub(crate) fn update(&mut self, owner: &Owner, now_ms: u64, change: impl FnOnce(&mut Account)) {
        steps::count();
        let account = match self.by_owner.get_mut(owner) {
            Some(account) => account,
            None => self.by_owner.entry(owner.clone()).or_default(),
        };
        if account.is_starved(owner.share(self.capacity)) {
            account.totals.note_shortage(now_ms);
        }
        change(account);
        let keys = account.index_keys(owner, self.capacity);
        self.indexes.replace(owner, account.keys, keys);
        account.keys = keys;
        self.short_until_ms = self.short_until_ms.max(account.totals.short_until_ms);
        if account.hold_count == 0 {
            self.by_owner.remove(owner);
        }
    }

    /// A waiting hold of the first account that has its turn, or a claim for at most `room_bytes`.
    pub(crate) fn first_contender(&self, room_bytes: u64) -> Option<HoldId> {
        self.indexes.contenders.first_fit(room_bytes).map(|rank| rank.oldest_waiter)
    }

    /// Whether a claim fits into its owner's share, and so waits only for the pool.
    pub(crate) fn has_contenders(&self) -> bool {
        self.indexes.contenders.min_bytes().is_some()
    }

    /// See [`Totals::deadlock_victim`].
    pub(crate) fn deadlock_victim(&self) -> Option<HoldId> {
        self.indexes.deadlock_victims.last().copied()
    }

    /// Whether a share is exceeded, or has lately been too small for a hold.
    pub(crate) fn is_any_short(&self, now_ms: u64) -> bool {
        let largest = self.indexes.by_min_capacity.last();
        now_ms < self.short_until_ms
            || largest.is_some_and(|(min_capacity, _)| *min_capacity > self.capacity)
    }

    /// Adds the clients to disconnect to `chosen`. Only an owner's own clients are in the way of
    /// its share.
    pub(crate) fn choose_clients(&self, now_ms: u64, chosen: &mut Vec<u64>) {
        for (_, owner) in self.indexes.revocable.range((now_ms + 1, Owner::FIRST)..) {
            let totals = &self.get(owner).totals;
            totals.clients.choose(totals.excess_bytes(owner.share(self.capacity)), chosen);
        }
    }
}

impl Account {
    pub(crate) fn add(&mut self, id: HoldId, hold: &Hold) {
        self.totals.add(id, hold);
        if let Some(waiter) = hold.waiter {
            self.queue.add(id, waiter);
        }
    }

    /// Undoes [`Self::add`] of a hold that has not changed since.
    pub(crate) fn remove(&mut self, id: HoldId, hold: &Hold) {
        self.totals.remove(id, hold);
        if hold.waiter.is_some() {
            self.queue.remove(id);
        }
    }

    /// Whether a call has its turn but exceeds the share, so that no later work may pass it.
    pub(crate) fn is_blocked(&self, share: u64) -> bool {
        self.queue.turn_bytes().is_some_and(|bytes| bytes > self.totals.balance.room(share))
    }

    /// Whether a call waits because it exceeds the share.
    fn is_starved(&self, share: u64) -> bool {
        self.queue.max_bytes().is_some_and(|bytes| bytes > self.totals.balance.room(share))
    }

    fn index_keys(&self, owner: &Owner, capacity: u64) -> IndexKeys {
        let share = owner.share(capacity);
        let held_bytes = self.totals.balance.total();
        let demand_bytes = held_bytes.saturating_add(self.queue.max_bytes().unwrap_or(0));
        let min_share = demand_bytes.max(self.totals.min_limit_without_deadlock());
        let is_short = held_bytes > share || self.is_starved(share);
        let short_until_ms = if is_short { u64::MAX } else { self.totals.short_until_ms };
        let is_revocable = self.totals.clients.has_candidates(self.totals.excess_bytes(share));
        IndexKeys {
            contender: self.contender(share),
            min_capacity: (min_share > 0).then(|| owner.min_capacity(min_share)),
            deadlock_victim: self.totals.deadlock_victim(share),
            revocable_until_ms: is_revocable.then_some(short_until_ms),
        }
    }

    /// A call that exceeds its owner's share keeps no other owner back.
    fn contender(&self, share: u64) -> Option<Contender> {
        let oldest_waiter = self.queue.oldest()?;
        let rank = Rank { held_bytes: self.totals.balance.total(), oldest_waiter };
        let room_bytes = self.totals.balance.room(share);
        if self.queue.turn_bytes().is_some_and(|bytes| bytes <= room_bytes) {
            return Some(Contender { rank, min_room_bytes: 0 });
        }
        let min_room_bytes = self.queue.min_passable_bytes()?;
        (min_room_bytes <= room_bytes).then_some(Contender { rank, min_room_bytes })
    }
}

impl Indexes {
    fn replace(&mut self, owner: &Owner, old: IndexKeys, new: IndexKeys) {
        if old.contender != new.contender {
            if let Some(contender) = old.contender {
                self.contenders.remove(contender.rank);
            }
            if let Some(contender) = new.contender {
                self.contenders.insert(contender.rank, contender.min_room_bytes);
            }
        }
        if let Some(id) = old.deadlock_victim {
            self.deadlock_victims.remove(&id);
        }
        self.deadlock_victims.extend(new.deadlock_victim);
        replace_key(&mut self.by_min_capacity, owner, old.min_capacity, new.min_capacity);
        replace_key(&mut self.revocable, owner, old.revocable_until_ms, new.revocable_until_ms);
    }
}

fn replace_key(
    index: &mut BTreeSet<(u64, Owner)>,
    owner: &Owner,
    old: Option<u64>,
    new: Option<u64>,
) {
    if old == new {
        return;
    }
    if let Some(key) = old {
        index.remove(&(key, owner.clone()));
    }
    if let Some(key) = new {
        index.insert((key, owner.clone()));
    }
}
