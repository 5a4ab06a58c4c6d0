//! The holds, and the calls that wait for one.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;

use quorate_planted::planted;

use crate::account::{Balance, Owner, Purpose, Refusal};

/// How long a waiting call keeps later ones back, in milliseconds.
pub const TURN_MS: u64 = 250;
/// How long a hold may wait for its client while others lack memory, in milliseconds. It gets one
/// more for each [`STALL_BYTES_PER_MS`] of its size.
pub const STALL_MS: u64 = 5_000;
const STALL_BYTES_PER_MS: u64 = 16 << 10;
/// Memory counts as short for this long after a hold did not fit, in milliseconds.
const SHORTAGE_MS: u64 = 1_000;
/// Disconnecting a client that holds less would not help, in bytes.
const MIN_REVOKED_BYTES: u64 = 64 << 10;

/// Identifies a hold. Later holds have higher ids.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct HoldId(u64);

/// The memory for which a call is willing to wait.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// Its size.
    pub bytes: u64,
    /// What the call keeps in other holds while it waits.
    pub held_bytes: u64,
    /// When the call is refused.
    pub deadline_ms: u64,
}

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
    capacity: u64,
    pool: Balance,
    accounts: BTreeMap<Owner, Account>,
    holds: BTreeMap<HoldId, Hold>,
    last_id: u64,
    waiting_count: usize,
    events: Vec<Event>,
}

/// The holds of one owner. It exists while there is one.
#[derive(Debug, Default)]
struct Account {
    balance: Balance,
    hold_count: usize,
    /// In the order of their arrival.
    waiters: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Hold {
    owner: Owner,
    client: u64,
    purpose: Purpose,
    bytes: u64,
    /// Since when only its client can end it, by sending or by reading.
    awaits_client_since_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Waiter {
    id: HoldId,
    claim: Claim,
    since_ms: u64,
}

/// What one client holds.
#[derive(Default)]
struct ClientUse {
    bytes: u64,
    output_bytes: u64,
    is_overdue: bool,
}

impl Ledger {
    /// An account of `capacity` bytes without holds.
    pub fn new(capacity: u64) -> Self {
        Self {
            capacity,
            pool: Balance::default(),
            accounts: BTreeMap::new(),
            holds: BTreeMap::new(),
            last_id: 0,
            waiting_count: 0,
            events: Vec::new(),
        }
    }

    /// The limit on all holds, in bytes.
    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Follows a change of the state's size or of the memory limit. Existing holds stay.
    pub fn set_capacity(&mut self, capacity: u64, now_ms: u64) {
        self.capacity = capacity;
        self.schedule(now_ms);
    }

    /// The size of all holds for a purpose, in bytes.
    pub fn bytes_for(&self, purpose: Purpose) -> u64 {
        self.pool.of(purpose)
    }

    /// The size of all holds, in bytes.
    pub fn total_bytes(&self) -> u64 {
        self.pool.total()
    }

    /// The number of calls that wait.
    pub fn waiting_count(&self) -> usize {
        self.waiting_count
    }

    /// Returns the events since the last call, in order.
    pub fn take_events(&mut self) -> Vec<Event> {
        core::mem::take(&mut self.events)
    }

    /// Opens an empty hold. `client` identifies the connection whose end would close it.
    pub fn open(&mut self, owner: Owner, client: u64, purpose: Purpose) -> HoldId {
        self.last_id += 1;
        let id = HoldId(self.last_id);
        self.accounts.entry(owner.clone()).or_default().hold_count += 1;
        let hold = Hold { owner, client, purpose, bytes: 0, awaits_client_since_ms: None };
        self.holds.insert(id, hold);
        id
    }

    /// Frees a hold, and withdraws its claim if that waits.
    pub fn close(&mut self, id: HoldId, now_ms: u64) {
        let may_wait = self.holds[&id].bytes == 0;
        self.set_bytes(id, 0);
        let owner = self.holds.remove(&id).expect("it was found above").owner;
        let account = self.accounts.get_mut(&owner).expect("each hold has an account");
        if may_wait && let Some(position) = account.waiters.iter().position(|one| one.id == id) {
            account.waiters.remove(position);
            self.waiting_count -= 1;
        }
        account.hold_count -= 1;
        if account.hold_count == 0 {
            self.accounts.remove(&owner);
        }
        self.schedule(now_ms);
    }

    /// Asks for the memory of an empty hold for [`Purpose::Work`]. An [`Event`] answers, at once or
    /// later.
    pub fn claim(&mut self, id: HoldId, claim: Claim, now_ms: u64) {
        let hold = &self.holds[&id];
        assert!(hold.purpose == Purpose::Work && hold.bytes == 0, "only new work waits");
        if let Err(refusal) = self.check_size(hold, claim.bytes.saturating_add(claim.held_bytes)) {
            return self.events.push(Event::Refused(id, refusal));
        }
        let account = self.accounts.get_mut(&hold.owner).expect("each hold has an account");
        account.waiters.push_back(Waiter { id, claim, since_ms: now_ms });
        self.waiting_count += 1;
        self.schedule(now_ms);
    }

    /// Changes the size of a hold without waiting. Shrinking always succeeds.
    ///
    /// # Errors
    /// If it does not fit now, or if it is work and a waiting call has its turn. The hold then
    /// keeps its size.
    pub fn try_resize(&mut self, id: HoldId, bytes: u64, now_ms: u64) -> Result<(), Refusal> {
        let hold = &self.holds[&id];
        if bytes > hold.bytes {
            self.check_size(hold, bytes)?;
            let growth = bytes - hold.bytes;
            let account = self.accounts.get_mut(&hold.owner).expect("each hold has an account");
            let share = hold.owner.share(self.capacity);
            for (balance, limit) in [(&mut account.balance, share), (&mut self.pool, self.capacity)]
            {
                let must_queue = hold.purpose == Purpose::Work && balance.is_blocked;
                if must_queue || !balance.has_room(hold.purpose, growth, limit) {
                    balance.short_at_ms = Some(now_ms);
                    return Err(Refusal::Busy);
                }
            }
        }
        self.charge(id, bytes, now_ms);
        Ok(())
    }

    /// Sets the size of a hold whose memory cannot be refused any more.
    pub fn charge(&mut self, id: HoldId, bytes: u64, now_ms: u64) {
        if self.set_bytes(id, bytes) > bytes {
            self.schedule(now_ms);
        }
    }

    /// Notes since when a hold has waited for its client, or that it no longer does.
    pub fn await_client(&mut self, id: HoldId, since_ms: Option<u64>) {
        self.holds.get_mut(&id).expect("the hold is open").awaits_client_since_ms = since_ms;
    }

    /// Whether [`Self::tick`] may have something to do. Its owner then calls it every 100 ms or
    /// more often.
    pub fn needs_ticks(&self, now_ms: u64) -> bool {
        let is_owner_short = |(owner, account): (&Owner, &Account)| {
            is_short(&account.balance, owner.share(self.capacity), now_ms)
        };
        self.waiting_count > 0
            || is_short(&self.pool, self.capacity, now_ms)
            || self.accounts.iter().any(is_owner_short)
    }

    /// Ends turns and waits whose time is over, and disconnects clients (MEMORY-3).
    pub fn tick(&mut self, now_ms: u64) {
        self.schedule(now_ms);
        self.refuse_late(now_ms);
        // Only an owner's own clients are in the way of its share.
        let short_owners = self.accounts.iter().filter(|(owner, account)| {
            is_short(&account.balance, owner.share(self.capacity), now_ms)
        });
        let mut revoked = Vec::new();
        for (owner, account) in short_owners {
            let holds = self.holds.values().filter(|hold| hold.owner == *owner);
            revoked.extend(choose(holds, &account.balance, owner.share(self.capacity), now_ms));
        }
        let mut is_pool_short = is_short(&self.pool, self.capacity, now_ms);
        if planted!(RevokesWithoutShortage) {
            is_pool_short = true;
        }
        if is_pool_short {
            revoked.extend(choose(self.holds.values(), &self.pool, self.capacity, now_ms));
        }
        revoked.sort_unstable();
        revoked.dedup();
        self.events.extend(revoked.into_iter().map(Event::Revoked));
    }

    fn check_size(&self, hold: &Hold, bytes: u64) -> Result<(), Refusal> {
        let limit_bytes = hold.purpose.limit(hold.owner.share(self.capacity));
        if bytes > limit_bytes { Err(Refusal::TooLarge { bytes, limit_bytes }) } else { Ok(()) }
    }

    /// Returns the previous size.
    fn set_bytes(&mut self, id: HoldId, bytes: u64) -> u64 {
        let hold = self.holds.get_mut(&id).expect("the hold is open");
        let old_bytes = core::mem::replace(&mut hold.bytes, bytes);
        let account = self.accounts.get_mut(&hold.owner).expect("each hold has an account");
        account.balance.replace(hold.purpose, old_bytes, bytes);
        self.pool.replace(hold.purpose, old_bytes, bytes);
        old_bytes
    }

    /// Grants the claims whose turn it is.
    fn schedule(&mut self, now_ms: u64) {
        self.pool.is_blocked = false;
        let mut queues = Vec::new();
        for (owner, account) in &mut self.accounts {
            account.balance.is_blocked = false;
            if !account.waiters.is_empty() {
                queues.push((account.balance.total(), owner.clone()));
            }
        }
        // The owner that holds least goes first (MEMORY-4).
        queues.sort_unstable();
        for (_, owner) in queues {
            self.schedule_owner(&owner, now_ms);
            if self.pool.is_blocked {
                break;
            }
        }
        if planted!(HoldersWaitForEachOther) {
            return;
        }
        if self.waiting_count > 0 {
            self.break_deadlock();
        }
    }

    fn schedule_owner(&mut self, owner: &Owner, now_ms: u64) {
        let share = owner.share(self.capacity);
        let account = self.accounts.get_mut(owner).expect("it has waiters");
        let mut position = 0;
        while let Some(&Waiter { id, claim, since_ms }) = account.waiters.get(position) {
            let fits_share = account.balance.has_room(Purpose::Work, claim.bytes, share);
            let mut fits =
                fits_share && self.pool.has_room(Purpose::Work, claim.bytes, self.capacity);
            if planted!(GrantsBeyondCapacity) {
                fits = true;
            }
            if fits {
                account.waiters.remove(position);
                self.waiting_count -= 1;
                self.holds.get_mut(&id).expect("a waiter's hold is open").bytes = claim.bytes;
                account.balance.replace(Purpose::Work, 0, claim.bytes);
                self.pool.replace(Purpose::Work, 0, claim.bytes);
                self.events.push(Event::Granted(id));
                continue;
            }
            // A call that exceeds its owner's share keeps no other owner back.
            let obstacle = if fits_share { &mut self.pool } else { &mut account.balance };
            obstacle.short_at_ms = Some(now_ms);
            if now_ms < since_ms + TURN_MS {
                obstacle.is_blocked = true;
                return;
            }
            position += 1;
        }
    }

    /// Refuses one call, if only waiting calls could free enough memory for any of them (MEMORY-2).
    /// That call then closes its holds, which leads here again.
    fn break_deadlock(&mut self) {
        let mut all = Standstill::new(&self.pool, self.capacity);
        for (owner, account) in &self.accounts {
            let mut owners = Standstill::new(&account.balance, owner.share(self.capacity));
            for waiter in &account.waiters {
                owners.add(waiter);
                all.add(waiter);
            }
            if let Some(id) = owners.victim() {
                return self.refuse(id);
            }
        }
        if let Some(id) = all.victim() {
            self.refuse(id);
        }
    }

    fn refuse_late(&mut self, now_ms: u64) {
        for account in self.accounts.values_mut() {
            account.waiters.retain(|waiter| {
                let is_late = now_ms >= waiter.claim.deadline_ms;
                if is_late {
                    self.waiting_count -= 1;
                    self.events.push(Event::Refused(waiter.id, Refusal::Busy));
                }
                !is_late
            });
        }
    }

    fn refuse(&mut self, id: HoldId) {
        let account = self.accounts.get_mut(&self.holds[&id].owner).expect("it has an account");
        account.waiters.retain(|waiter| waiter.id != id);
        self.waiting_count -= 1;
        self.events.push(Event::Refused(id, Refusal::Busy));
    }
}

/// What would be left of a limit once all calls that do not wait have ended.
struct Standstill {
    free_bytes: u64,
    smallest_claim: u64,
    /// The newest waiting call that holds memory.
    newest_holder: Option<HoldId>,
}

impl Standstill {
    fn new(balance: &Balance, limit: u64) -> Self {
        let free_bytes = limit.saturating_sub(balance.of(Purpose::Resident));
        Self { free_bytes, smallest_claim: u64::MAX, newest_holder: None }
    }

    fn add(&mut self, waiter: &Waiter) {
        self.free_bytes = self.free_bytes.saturating_sub(waiter.claim.held_bytes);
        // A call that holds nothing frees nothing by running.
        if waiter.claim.held_bytes > 0 {
            self.smallest_claim = self.smallest_claim.min(waiter.claim.bytes);
            self.newest_holder = self.newest_holder.max(Some(waiter.id));
        }
    }

    fn victim(&self) -> Option<HoldId> {
        if self.smallest_claim > self.free_bytes { self.newest_holder } else { None }
    }
}

fn is_short(balance: &Balance, limit: u64, now_ms: u64) -> bool {
    balance.total() > limit || balance.short_at_ms.is_some_and(|at_ms| now_ms < at_ms + SHORTAGE_MS)
}

/// The clients to disconnect among those of `holds`, whose `balance` is short of `limit`.
fn choose<'a>(
    holds: impl Iterator<Item = &'a Hold>,
    balance: &Balance,
    limit: u64,
    now_ms: u64,
) -> Vec<u64> {
    let mut clients = BTreeMap::<u64, ClientUse>::new();
    for hold in holds {
        let client = clients.entry(hold.client).or_default();
        client.bytes += hold.bytes;
        if hold.purpose == Purpose::Output {
            client.output_bytes += hold.bytes;
        }
        let allowed_ms = STALL_MS + hold.bytes / STALL_BYTES_PER_MS;
        let since_ms = hold.awaits_client_since_ms;
        client.is_overdue |= since_ms.is_some_and(|since_ms| now_ms >= since_ms + allowed_ms);
        if planted!(ToleratesStalledClients) {
            client.is_overdue = false;
        }
    }
    let mut clients: Vec<_> = clients.into_iter().collect();
    clients.sort_by_key(|(_, client)| (!client.is_overdue, Reverse(client.output_bytes)));
    // Output cannot be refused, so only a disconnect limits it. The margin is for a state that has
    // grown since the holds were granted.
    let mut excess_bytes = balance.total().saturating_sub(limit.saturating_add(limit / 4));
    let mut chosen = Vec::new();
    for (id, client) in clients {
        let is_stalled = client.is_overdue && client.bytes >= MIN_REVOKED_BYTES;
        if is_stalled || excess_bytes > 0 && client.output_bytes >= MIN_REVOKED_BYTES {
            excess_bytes = excess_bytes.saturating_sub(client.bytes);
            chosen.push(id);
        }
    }
    chosen
}
