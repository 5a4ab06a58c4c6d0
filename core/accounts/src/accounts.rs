//! The accounts of all tenants on one member.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use quorate_planted::planted;

use crate::bucket::{Bucket, LOG_BURST_SECONDS};
use crate::time::{FREE_REST, LONG_STEP, Pace, StepKind, ThreadTime};
use crate::usage::{Counts, History, Usage};

/// The approximate memory of an idle connection, in bytes.
pub const CONNECTION_BYTES: u64 = 12 << 10;
/// A tenant rests only if another account has waited for a long step within this time.
const CONTENDED_TIME: Duration = Duration::from_secs(2);
/// A write is refused if it would have to wait longer than this for the log's rate.
const MAX_LOG_DELAY: Duration = Duration::from_secs(1);
/// What a tenant may log while a disk is full: some hundred deletions per second. Checkpoints then
/// free the log before the disk's reserve is used up, which would stop the member.
const RESERVE_BYTES_PER_SECOND: u64 = 64 << 10;
/// The rate of a tenant's logged renewals and logins: 32,768 leases per second, in batches.
const UPKEEP_BYTES_PER_SECOND: u64 = 256 << 10;

/// Identifies an account. It is never used again.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct AccountId(u64);

/// What an account may use. No value is 0, and `u64::MAX` means no limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct AccountLimits {
    /// Open connections.
    pub connections: u64,
    /// Their memory, in bytes. No account gets more than half of the pool.
    pub buffer_bytes: u64,
    /// Bytes of entries in the log.
    pub log_bytes_per_second: u64,
    /// Whether anyone can use the account, without a login. A refusal would then let one client
    /// lock the others out, so the address that holds the most loses a connection instead.
    pub is_anonymous: bool,
}

/// Why an account cannot be charged.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Refusal {
    /// [`AccountLimits::connections`].
    Connections,
    /// [`AccountLimits::buffer_bytes`].
    Buffers,
    /// [`AccountLimits::log_bytes_per_second`].
    LogRate,
    /// Too many writes are waiting.
    Backlog,
}

/// The accounts of one member. Methods ignore accounts and connections that are closed.
#[derive(Debug, Default)]
pub struct Accounts {
    now: Duration,
    last_id: u64,
    accounts: BTreeMap<AccountId, Account>,
    /// The account of each connection.
    owners: BTreeMap<u64, AccountId>,
    pub(crate) pool_bytes: u64,
    used_bytes: u64,
    /// The account of the last long step, and when that ended.
    last_long_step: Option<(AccountId, Duration)>,
    /// The two accounts that last waited for another's long step, and when; the latest first.
    last_waits: [Option<(AccountId, Duration)>; 2],
    /// The accounts that keep taking long steps, and when their rests are over.
    rest_ends: BTreeMap<AccountId, Duration>,
    evicted: Vec<u64>,
}

#[derive(Debug)]
struct Account {
    limits: AccountLimits,
    connections: BTreeMap<u64, Connection>,
    buffer_bytes: u64,
    log: Bucket,
    reserve: Bucket,
    upkeep: Bucket,
    time: ThreadTime,
    history: History,
}

#[derive(Debug)]
struct Connection {
    address: IpAddr,
    /// Without [`CONNECTION_BYTES`].
    bytes: u64,
}

impl Accounts {
    /// `pool_bytes` is the memory for the connections of all tenants.
    pub fn new(pool_bytes: u64) -> Self {
        Self { pool_bytes, ..Self::default() }
    }

    /// Sets the time for the following calls. An earlier time is ignored.
    pub fn advance(&mut self, now: Duration) {
        self.now = self.now.max(now);
    }

    /// Opens an account without limits. [`Self::close`] must follow.
    pub fn open(&mut self) -> AccountId {
        self.last_id += 1;
        let account = Account {
            limits: AccountLimits {
                connections: u64::MAX,
                buffer_bytes: self.pool_bytes / 2,
                log_bytes_per_second: u64::MAX,
                is_anonymous: false,
            },
            connections: BTreeMap::new(),
            buffer_bytes: 0,
            log: Bucket::new(u64::MAX, LOG_BURST_SECONDS),
            reserve: Bucket::new(RESERVE_BYTES_PER_SECOND, 1),
            upkeep: Bucket::new(UPKEEP_BYTES_PER_SECOND, 4),
            time: ThreadTime::default(),
            history: History::default(),
        };
        self.accounts.insert(AccountId(self.last_id), account);
        AccountId(self.last_id)
    }

    /// Forgets an account and its connections.
    pub fn close(&mut self, id: AccountId) {
        if let Some(account) = self.accounts.remove(&id) {
            self.used_bytes -= account.buffer_bytes;
            for connection in account.connections.keys() {
                self.owners.remove(connection);
            }
        }
    }

    /// Changes the limits. That closes no connection, and a new rate cancels the log's debt.
    pub fn set_limits(&mut self, id: AccountId, mut limits: AccountLimits) {
        limits.buffer_bytes = limits.buffer_bytes.min(self.pool_bytes / 2);
        if let Some(account) = self.accounts.get_mut(&id) {
            if account.limits.log_bytes_per_second != limits.log_bytes_per_second {
                account.log = Bucket::new(limits.log_bytes_per_second, LOG_BURST_SECONDS);
            }
            account.limits = limits;
        }
    }

    /// The memory that the connections of an account may use, in bytes.
    pub fn max_buffer_bytes(&self, id: AccountId) -> u64 {
        self.accounts.get(&id).map_or(0, |account| account.limits.buffer_bytes)
    }

    /// Adds a connection to an account, or moves it there with its buffers. [`Self::disconnect`]
    /// must follow.
    ///
    /// # Errors
    /// [`Refusal::Connections`], [`Refusal::Buffers`]. The connection then stays where it is.
    pub fn connect(
        &mut self,
        id: AccountId,
        connection: u64,
        address: IpAddr,
    ) -> Result<(), Refusal> {
        let account = self.accounts.get(&id).ok_or(Refusal::Connections)?;
        let is_full = account.connections.len() as u64 >= account.limits.connections;
        if is_full && account.limits.is_anonymous {
            self.evict(id, account.largest_connection());
        } else if is_full {
            return Err(Refusal::Connections);
        } else if !account.has_room(CONNECTION_BYTES + account.limits.buffer_bytes / 4) {
            // The last quarter is for the requests of the connections that are open.
            return Err(Refusal::Buffers);
        }
        let bytes = self.disconnect(connection);
        let account = self.accounts.get_mut(&id).expect("it was found above");
        account.connections.insert(connection, Connection { address, bytes });
        account.buffer_bytes += CONNECTION_BYTES + bytes;
        self.used_bytes += CONNECTION_BYTES + bytes;
        self.owners.insert(connection, id);
        self.make_room(id);
        Ok(())
    }

    /// Removes a connection, and returns the bytes of its buffers (ACCOUNTS-5).
    pub fn disconnect(&mut self, connection: u64) -> u64 {
        let owner = self.owners.remove(&connection);
        let Some(account) = owner.and_then(|id| self.accounts.get_mut(&id)) else {
            return 0;
        };
        let removed = account.connections.remove(&connection);
        let bytes = removed.expect("its owner has it").bytes;
        account.buffer_bytes -= CONNECTION_BYTES + bytes;
        self.used_bytes -= CONNECTION_BYTES + bytes;
        bytes
    }

    /// Whether the account of a connection may have this many more bytes.
    pub fn has_room(&self, connection: u64, bytes: u64) -> bool {
        self.account_of(connection).is_some_and(|account| account.has_room(bytes))
    }

    /// Whether the other connections of the same account use half of its memory. This one should
    /// then build one response at a time.
    pub fn is_tight(&self, connection: u64) -> bool {
        self.account_of(connection).is_some_and(|account| {
            account.buffer_bytes - account.connections[&connection].bytes
                >= account.limits.buffer_bytes / 2
        })
    }

    fn account_of(&self, connection: u64) -> Option<&Account> {
        self.accounts.get(self.owners.get(&connection)?)
    }

    /// Changes the size of a buffer of a connection, in bytes. If the memory does not suffice,
    /// connections are evicted. So a caller that can refuse its client first asks
    /// [`Self::has_room`].
    pub fn resize(&mut self, connection: u64, before: u64, after: u64) {
        let Some(&id) = self.owners.get(&connection) else {
            return;
        };
        let account = self.accounts.get_mut(&id).expect("it has a connection");
        let entry = account.connections.get_mut(&connection).expect("its owner has it");
        // A connection that was evicted, and has then moved, has lost its earlier bytes.
        let before = before.min(entry.bytes);
        for bytes in [&mut entry.bytes, &mut account.buffer_bytes, &mut self.used_bytes] {
            *bytes = *bytes - before + after;
        }
        if after > before {
            self.make_room(id);
        }
    }

    /// ACCOUNTS-1, ACCOUNTS-2. The account `grown` has just been charged.
    fn make_room(&mut self, grown: AccountId) {
        loop {
            let account = &self.accounts[&grown];
            let is_over_limit = account.buffer_bytes / 2 > account.limits.buffer_bytes;
            let (id, account) = if !is_over_limit && self.used_bytes <= self.pool_bytes {
                return;
            } else if is_over_limit || planted!(EvictsRequester) {
                (&grown, account)
            } else {
                let largest = self.accounts.iter().max_by_key(|(_, account)| {
                    (account.limits.is_anonymous && account.buffer_bytes > 0, account.buffer_bytes)
                });
                largest.expect("there is an account")
            };
            self.evict(*id, account.largest_connection());
        }
    }

    fn evict(&mut self, id: AccountId, connection: u64) {
        self.disconnect(connection);
        self.count(id, |counts| counts.evicted += 1);
        self.evicted.push(connection);
    }

    /// The connections that the caller must close now. They no longer count.
    pub fn take_evicted(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.evicted)
    }

    /// Charges a step that has just ended, and has taken this much CPU time (ACCOUNTS-4). If not
    /// `may_rest`, the account only takes turns.
    pub fn charge_step(
        &mut self,
        id: AccountId,
        step: StepKind,
        duration: Duration,
        may_rest: bool,
    ) {
        let (now, Some(account)) = (self.now, self.accounts.get_mut(&id)) else {
            return;
        };
        account.history.at(now).thread_time_us += duration.as_micros() as u64;
        if step != StepKind::Apply {
            account.time.add_slice(now, duration);
        }
        let other = self.last_waits.into_iter().flatten().find(|(other, _)| *other != id);
        // A step that begins right after a long one has probably waited for it.
        let follows = |(other, end)| other != id && now < end + LONG_STEP + duration;
        if self.last_long_step.is_some_and(follows) {
            self.last_waits = [Some((id, now)), other];
        }
        if duration <= LONG_STEP {
            return;
        }
        self.last_long_step = Some((id, now));
        if may_rest && other.is_some_and(|(_, time)| now < time + CONTENDED_TIME) {
            self.rest_ends.retain(|_, end| *end > now + FREE_REST / 2);
            // An occasional long step costs no more because of what other tenants do.
            let tenants = if self.rest_ends.contains_key(&id) { self.rest_ends.len() } else { 1 };
            let end = account.time.add_rest(now, step, duration, tenants);
            self.rest_ends.insert(id, end);
        }
    }

    /// When a connection of an account may take its next step.
    pub fn pace(&self, id: AccountId, step: StepKind) -> Pace {
        self.accounts.get(&id).map_or(Pace::Free, |account| account.time.pace(self.now, step))
    }

    /// Charges applied entries, whichever member has proposed them (ACCOUNTS-3).
    pub(crate) fn charge_log(&mut self, id: AccountId, bytes: u64) {
        if let Some(account) = self.accounts.get_mut(&id) {
            account.history.at(self.now).logged_bytes += bytes;
            account.log.charge(self.now, bytes);
        }
    }

    /// Admits a write of this length while a disk is full.
    ///
    /// # Errors
    /// [`Refusal::Backlog`].
    pub fn use_reserve(&mut self, id: AccountId, bytes: u64) -> Result<(), Refusal> {
        let reserve = self.accounts.get_mut(&id).map(|account| &mut account.reserve);
        let reserve = reserve.filter(|reserve| reserve.delay(self.now).is_zero());
        reserve.ok_or(Refusal::Backlog)?.charge(self.now, bytes);
        Ok(())
    }

    /// Whether a write may be proposed now, or must wait.
    pub(crate) fn may_write(&self, id: AccountId) -> Result<bool, Refusal> {
        let Some(account) = self.accounts.get(&id) else {
            return Ok(true);
        };
        let delay = account.log.delay(self.now);
        if delay > MAX_LOG_DELAY {
            return Err(Refusal::LogRate);
        }
        Ok(delay.is_zero() && account.time.rest(self.now, StepKind::Apply).is_zero())
    }

    pub(crate) fn may_write_upkeep(&self, id: AccountId) -> bool {
        self.accounts.get(&id).is_none_or(|account| account.upkeep.delay(self.now).is_zero())
    }

    pub(crate) fn charge_upkeep(&mut self, id: AccountId, bytes: u64) {
        if let Some(account) = self.accounts.get_mut(&id) {
            account.upkeep.charge(self.now, bytes);
        }
    }

    /// Adds to the counters of an account, which decide nothing.
    pub fn count(&mut self, id: AccountId, add: impl FnOnce(&mut Counts)) {
        if let Some(account) = self.accounts.get_mut(&id) {
            add(account.history.at(self.now));
        }
    }

    /// The balance of an account.
    pub fn usage(&mut self, id: AccountId) -> Usage {
        self.accounts.get_mut(&id).map_or_else(Usage::default, |account| Usage {
            connections: account.connections.len() as u64,
            buffer_bytes: account.buffer_bytes,
            total: *account.history.at(self.now),
            last_minute: account.history.last_minute(self.now),
        })
    }
}

impl Account {
    fn has_room(&self, bytes: u64) -> bool {
        self.limits.is_anonymous || self.buffer_bytes + bytes <= self.limits.buffer_bytes
    }

    /// The largest connection of the address that holds the most; the oldest among equal ones.
    fn largest_connection(&self) -> u64 {
        let mut addresses = BTreeMap::new();
        for (id, connection) in &self.connections {
            let (bytes, largest) = addresses.entry(connection.address).or_insert((0, None));
            *bytes += CONNECTION_BYTES + connection.bytes;
            *largest = Some((connection.bytes, Reverse(*id))).max(*largest);
        }
        let largest = addresses.into_values().max().and_then(|(_, largest)| largest);
        let (_, Reverse(id)) = largest.expect("only connections fill an account");
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_connections_displace_only_those_of_their_own_address() {
        let mut accounts = Accounts::new(1 << 30);
        let id = accounts.open();
        let limits =
            AccountLimits { connections: 10, is_anonymous: true, ..accounts.accounts[&id].limits };
        accounts.set_limits(id, limits);
        for connection in 0..1_000 {
            let address = [10, 0, 0, u8::from(connection > 0)].into();
            accounts.connect(id, connection, address).unwrap();
        }
        assert!(accounts.take_evicted().into_iter().eq(1..991));
    }

    #[test]
    fn a_flood_of_deletions_logs_little_on_a_full_disk() {
        for bytes in [100, 1 << 20] {
            let (mut accounts, mut logged_bytes) = (Accounts::new(0), 0);
            let id = accounts.open();
            for number in 0..1_000_000 {
                accounts.advance(Duration::from_millis(number / 10));
                logged_bytes += accounts.use_reserve(id, bytes).map_or(0, |()| bytes);
            }
            let expected = 100 * RESERVE_BYTES_PER_SECOND;
            assert!((expected..expected + (2 << 20)).contains(&logged_bytes));
        }
    }

    #[test]
    fn a_tenant_rests_only_after_another_one_has_waited_for_it() {
        let mut accounts = Accounts::new(0);
        let [id, other] = [accounts.open(), accounts.open()];
        // The other tenant takes a step this long after each round.
        for (round, pause_ms, may_write) in [(1, 10, true), (2, 0, true), (3, 10, false)] {
            accounts.advance(Duration::from_secs(round));
            (0..100).for_each(|_| accounts.charge_step(id, StepKind::Apply, 100 * LONG_STEP, true));
            assert_eq!(accounts.may_write(id), Ok(may_write));
            accounts.advance(Duration::from_millis(1_000 * round + pause_ms));
            accounts.charge_step(other, StepKind::Connection, LONG_STEP, true);
        }
        assert_eq!(accounts.may_write(other), Ok(true));
    }
}
