//! The holds, and the decisions about them.
//!
//! A hold changes only in [`Ledger::update`], which takes it out of all sums and indexes before,
//! and puts it back afterwards. Decisions read those, and never walk the holds (MEMORY-5).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_planted::planted;

use crate::account::{Owner, Purpose, Refusal};
use crate::hold::{Claim, Hold, HoldId, PendingClaim, SharedBuffer};
use crate::owners::Accounts;
use crate::steps;
use crate::timers::Timers;
use crate::totals::Totals;

/// How long a waiting call keeps later ones back, in milliseconds.
pub const TURN_MS: u64 = 250;

/// What the owner of a [`Ledger`] must do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Event {
    /// Continue the call: its hold has the size of its claim.
    Granted(HoldId),
    /// Fail the call, and close its hold.
    Refused(HoldId, Refusal),
    /// Disconnect this client, which closes its holds. It may be named again until then.
    Revoked(u64),
}

/// All holds of a member. See the [crate].
#[derive(Debug)]
pub struct Ledger {
    holds: BTreeMap<HoldId, Hold>,
    pool: Totals,
    accounts: Accounts,
    timers: Timers,
    /// Whether a call has its turn but exceeds the pool, so that no later work may pass it.
    is_blocked: bool,
    last_id: u64,
    /// The time of the last operation that has one.
    now_ms: u64,
    events: Vec<Event>,
}

impl Ledger {
    /// An account of `capacity` bytes without holds.
    pub fn new(capacity: u64) -> Self {
        Self {
            holds: BTreeMap::new(),
            pool: Totals::default(),
            accounts: Accounts::new(capacity),
            timers: Timers::default(),
            is_blocked: false,
            last_id: 0,
            now_ms: 0,
            events: Vec::new(),
        }
    }

    /// The limit on all holds, in bytes.
    pub fn capacity(&self) -> u64 {
        self.accounts.capacity()
    }

    /// Follows a change of the state's size or of the memory limit. Existing holds stay.
    pub fn set_capacity(&mut self, capacity: u64, now_ms: u64) {
        self.now_ms = now_ms;
        self.accounts.set_capacity(capacity, now_ms);
        self.schedule();
    }

    /// The size of all holds for a purpose, in bytes.
    pub fn bytes_for(&self, purpose: Purpose) -> u64 {
        self.pool.balance.of(purpose)
    }

    /// The size of all holds, in bytes.
    pub fn total_bytes(&self) -> u64 {
        self.pool.balance.total()
    }

    /// The number of calls that wait.
    pub fn waiting_count(&self) -> usize {
        self.timers.deadlines.len()
    }

    /// Returns the events since the last call, in order.
    pub fn take_events(&mut self) -> Vec<Event> {
        core::mem::take(&mut self.events)
    }

    /// Opens an empty hold. `client` identifies the connection whose end would close it.
    pub fn open(&mut self, owner: Owner, client: u64, purpose: Purpose) -> HoldId {
        self.last_id += 1;
        let id = HoldId(self.last_id);
        self.accounts.update(&owner, self.now_ms, |account| account.hold_count += 1);
        self.holds.insert(id, Hold::new(owner, client, purpose));
        id
    }

    /// Frees a hold, and withdraws its claim if that waits.
    pub fn close(&mut self, id: HoldId, now_ms: u64) {
        self.now_ms = now_ms;
        let hold = self.holds.remove(&id).expect("the hold is open");
        self.pool.remove(id, &hold);
        self.timers.remove(id, &hold);
        self.accounts.update(&hold.owner, now_ms, |account| {
            account.remove(id, &hold);
            account.hold_count -= 1;
        });
        self.schedule();
    }

    /// Asks for the memory of an empty hold for [`Purpose::Work`]. An [`Event`] answers, at once or
    /// later.
    pub fn claim(&mut self, id: HoldId, claim: Claim, now_ms: u64) {
        self.now_ms = now_ms;
        let hold = self.hold(id);
        assert!(hold.purpose == Purpose::Work && hold.bytes == 0, "only new work waits");
        if let Err(refusal) = self.check_size(hold, claim.bytes.saturating_add(claim.held_bytes)) {
            return self.events.push(Event::Refused(id, refusal));
        }
        let waiter = PendingClaim { claim, turn_end_ms: Some(now_ms + TURN_MS) };
        self.update(id, |hold| hold.waiter = Some(waiter));
        self.schedule();
    }

    /// Changes the size of a hold without waiting. Shrinking always succeeds.
    ///
    /// # Errors
    /// If it does not fit now, or if it is work and a waiting call has its turn. The hold then
    /// keeps its size.
    pub fn try_resize(&mut self, id: HoldId, bytes: u64, now_ms: u64) -> Result<(), Refusal> {
        self.now_ms = now_ms;
        let hold = self.hold(id);
        if bytes > hold.bytes {
            self.check_size(hold, bytes)?;
            let growth_bytes = bytes - hold.bytes;
            let purpose = hold.purpose;
            self.check_share(id, purpose, growth_bytes)?;
            self.check_pool(purpose, growth_bytes)?;
        }
        self.charge(id, bytes, now_ms);
        Ok(())
    }

    /// Sets the size of a hold whose memory cannot be refused any more.
    pub fn charge(&mut self, id: HoldId, bytes: u64, now_ms: u64) {
        self.now_ms = now_ms;
        let shrinks = bytes < self.hold(id).bytes;
        self.update(id, |hold| {
            hold.bytes = bytes;
            hold.is_overdue = false;
        });
        if shrinks {
            self.schedule();
        }
    }

    /// Lets a hold for [`Purpose::Output`] keep a buffer alive that others may keep, too.
    ///
    /// # Errors
    /// If the buffer is new to the hold's owner or to the pool, and does not fit there.
    pub fn try_share(
        &mut self,
        id: HoldId,
        buffer: SharedBuffer,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        self.now_ms = now_ms;
        let hold = self.hold(id);
        if !self.accounts.get(&hold.owner).totals.has_buffer(buffer) {
            self.check_size(hold, buffer.bytes)?;
            self.check_share(id, Purpose::Output, buffer.bytes)?;
        }
        if !self.pool.has_buffer(buffer) {
            self.check_pool(Purpose::Output, buffer.bytes)?;
        }
        self.share(id, buffer);
        Ok(())
    }

    /// Like [`Self::try_share`], for a buffer that another hold of its client covers so far.
    pub fn share(&mut self, id: HoldId, buffer: SharedBuffer) {
        let hold = self.hold(id);
        assert!(hold.purpose == Purpose::Output, "only output is shared");
        assert!(hold.shared.is_none(), "a hold shares one buffer");
        self.update(id, |hold| {
            hold.shared = Some(buffer);
            hold.is_overdue = false;
        });
    }

    /// Notes since when a hold has waited for its client, or that it no longer does.
    pub fn await_client(&mut self, id: HoldId, since_ms: Option<u64>) {
        self.update(id, |hold| {
            hold.awaits_client_since_ms = since_ms;
            hold.is_overdue = false;
        });
    }

    /// Whether [`Self::tick`] may have something to do. Its owner then calls it every 100 ms or
    /// more often.
    pub fn needs_ticks(&self, now_ms: u64) -> bool {
        self.waiting_count() > 0 || self.is_pool_short(now_ms) || self.accounts.is_any_short(now_ms)
    }

    /// Ends turns and waits whose time is over, and disconnects clients (MEMORY-3).
    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.schedule();
        while let Some(id) = self.timers.deadlines.expired(now_ms) {
            self.refuse(id);
        }
        self.mark_overdue_holds();
        let mut revoked = Vec::new();
        self.accounts.choose_clients(now_ms, &mut revoked);
        let mut is_pool_short = self.is_pool_short(now_ms);
        if planted!(RevokesWithoutShortage) {
            is_pool_short = true;
        }
        if is_pool_short {
            self.pool.clients.choose(self.pool.excess_bytes(self.capacity()), &mut revoked);
        }
        revoked.sort_unstable();
        revoked.dedup();
        self.events.extend(revoked.into_iter().map(Event::Revoked));
    }

    fn hold(&self, id: HoldId) -> &Hold {
        steps::count();
        &self.holds[&id]
    }

    fn update(&mut self, id: HoldId, change: impl FnOnce(&mut Hold)) {
        steps::count();
        let hold = self.holds.get_mut(&id).expect("the hold is open");
        self.pool.remove(id, hold);
        self.timers.remove(id, hold);
        self.accounts.update(&hold.owner.clone(), self.now_ms, |account| {
            account.remove(id, hold);
            change(hold);
            account.add(id, hold);
        });
        self.pool.add(id, hold);
        self.timers.add(id, hold);
    }

    fn is_pool_short(&self, now_ms: u64) -> bool {
        self.total_bytes() > self.capacity() || now_ms < self.pool.short_until_ms
    }

    fn check_size(&self, hold: &Hold, bytes: u64) -> Result<(), Refusal> {
        let limit_bytes = hold.purpose.limit(hold.owner.share(self.capacity()));
        if bytes > limit_bytes { Err(Refusal::TooLarge { bytes, limit_bytes }) } else { Ok(()) }
    }

    /// Whether the owner of a hold may take `bytes` more without waiting.
    fn check_share(&mut self, id: HoldId, purpose: Purpose, bytes: u64) -> Result<(), Refusal> {
        let owner = &self.holds[&id].owner;
        let share = owner.share(self.capacity());
        let account = self.accounts.get(owner);
        let must_queue = purpose == Purpose::Work && account.is_blocked(share);
        if must_queue || !account.totals.balance.has_room(purpose, bytes, share) {
            let now_ms = self.now_ms;
            self.accounts.update(owner, now_ms, |account| account.totals.note_shortage(now_ms));
            return Err(Refusal::Busy);
        }
        Ok(())
    }

    /// Whether the pool can give `bytes` more without a wait.
    fn check_pool(&mut self, purpose: Purpose, bytes: u64) -> Result<(), Refusal> {
        let must_queue = purpose == Purpose::Work && self.is_blocked;
        if must_queue || !self.pool.balance.has_room(purpose, bytes, self.capacity()) {
            self.pool.note_shortage(self.now_ms);
            return Err(Refusal::Busy);
        }
        Ok(())
    }

    /// Grants the claims whose turn it is.
    fn schedule(&mut self) {
        self.is_blocked = false;
        if self.waiting_count() == 0 {
            return;
        }
        while let Some(id) = self.timers.turns.expired(self.now_ms) {
            self.update(id, |hold| hold.waiter.as_mut().expect("it waits").turn_end_ms = None);
        }
        while let Some(id) = self.next_grant() {
            self.update(id, |hold| hold.bytes = hold.waiter.take().expect("it waits").claim.bytes);
            self.events.push(Event::Granted(id));
        }
        if self.accounts.has_contenders() {
            self.pool.note_shortage(self.now_ms);
        }
        if planted!(HoldersWaitForEachOther) {
            return;
        }
        // The refused call closes its holds, which leads here again (MEMORY-2).
        let victim = self.accounts.deadlock_victim();
        if let Some(id) = victim.or_else(|| self.pool.deadlock_victim(self.capacity())) {
            self.refuse(id);
        }
    }

    /// Also notes whether a call that has its turn blocks the pool.
    fn next_grant(&mut self) -> Option<HoldId> {
        let pool_room_bytes = self.pool.balance.room(self.capacity());
        let owner = &self.hold(self.accounts.first_contender(pool_room_bytes)?).owner;
        let account = self.accounts.get(owner);
        let share_room_bytes = account.totals.balance.room(owner.share(self.capacity()));
        let next = account.queue.next(pool_room_bytes.min(share_room_bytes));
        self.is_blocked = next.is_none();
        next
    }

    fn refuse(&mut self, id: HoldId) {
        self.update(id, |hold| hold.waiter = None);
        self.events.push(Event::Refused(id, Refusal::Busy));
    }

    fn mark_overdue_holds(&mut self) {
        if planted!(ToleratesStalledClients) {
            return;
        }
        while let Some(id) = self.timers.stalls.expired(self.now_ms) {
            self.update(id, |hold| hold.is_overdue = true);
        }
    }
}
