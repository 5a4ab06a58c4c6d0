//! Connects the requests of a tenant to its accounts, and turns their refusals into errors.
//!
//! METER-1: anyone can connect to the host name of a tenant that has users. So its connections
//!     without a login, including those of v2 guests, have a second account with the same limits.
//!     They cannot use up the account of the tenant's users.

use std::sync::Arc;
use std::time::Instant;

use quorate_accounts::{Accounts, LaneId, Refusal, Usage};
use quorate_net::CONNECTION;
use quorate_proto::inspect::LimitRefusals;
use quorate_scheduler::{Account, Ledger, MemoryCharge};
use quorate_store::tenant::{Limit, Tenant, TenantLimits};

use super::refusals::{Cause, Refusals};
use crate::error::Unavailable;
use crate::mutex::Mutex;

/// The approximate memory of an open request without its head and body, in bytes.
const REQUEST_BYTES: u64 = 4 << 10;
/// A tenant with little data still needs this many bytes for its connections.
const MIN_BUFFER_BYTES: u64 = 64 << 20;

/// The accounts of one store on this member.
pub struct Meter {
    pub(crate) account: Arc<Account>,
    /// METER-1
    anonymous: Arc<Account>,
    limits: Mutex<TenantLimits>,
    refusals: Refusals,
}

impl Meter {
    pub(super) fn new(ledger: &Arc<Ledger>) -> Self {
        Self {
            account: ledger.open(),
            anonymous: ledger.open(),
            limits: Mutex::new(TenantLimits::NONE),
            refusals: Refusals::default(),
        }
    }

    pub(super) fn set_limits(&self, limits: TenantLimits) {
        *self.limits.lock() = limits;
        for (account, is_anonymous) in [(&self.account, false), (&self.anonymous, true)] {
            let limits = quorate_accounts::AccountLimits {
                connections: limits.max(Limit::Connections),
                buffer_bytes: limits.max(Limit::MemoryBytes).max(MIN_BUFFER_BYTES),
                log_bytes_per_second: limits.max(Limit::LogBytesPerSecond),
                is_anonymous,
            };
            account.with(|accounts, id| accounts.set_limits(id, limits));
        }
    }

    pub(super) fn max(&self, limit: Limit) -> u64 {
        self.limits.lock().max(limit)
    }

    /// Charges this task's connection to the tenant. `needs_login`: it has no rights yet.
    ///
    /// # Errors
    /// [`Unavailable::Exceeded`], [`Unavailable::BuffersFull`].
    pub fn connect(&self, needs_login: bool) -> Result<(), Unavailable> {
        let account = if needs_login { &self.anonymous } else { &self.account };
        // Requests within this process have no connection.
        let joined = CONNECTION.try_with(|open| open.join(account));
        joined.unwrap_or(Ok(())).map_err(|refusal| self.refuse(self.error(refusal)))
    }

    /// Moves this task's connection out of the anonymous account: it may never send another request
    /// than this stream. If the tenant has no room for it, its next request fails.
    pub(crate) fn logged_in(&self) {
        let _ = CONNECTION.try_with(|open| {
            let account = open.account().filter(|account| account.id == self.anonymous.id);
            account.map(|_| open.join(&self.account))
        });
    }

    /// Admits a request of this task's connection, of which `bytes` have arrived. It counts until
    /// the result is dropped.
    ///
    /// # Errors
    /// As [`Self::connect`]. A keep-alive is never refused for memory.
    pub fn begin_request(
        &self,
        is_keep_alive: bool,
        bytes: usize,
    ) -> Result<MemoryCharge, Unavailable> {
        self.account.with(|accounts, id| accounts.count(id, |counts| counts.requests += 1));
        // Retry the move out of the anonymous account, in case `logged_in` found no room.
        if CONNECTION.try_with(|open| open.user().is_some()) == Ok(true) {
            self.connect(false)?;
        }
        let (mut charge, bytes) = (MemoryCharge::current(), REQUEST_BYTES + bytes as u64);
        // Rejecting a keep-alive would let the lease expire, and delete its keys.
        if is_keep_alive {
            let _ = CONNECTION.try_with(|open| open.account.note_keep_alive());
            charge.set(bytes);
        } else {
            self.grow(&mut charge, bytes)?;
        }
        Ok(charge)
    }

    /// Adds `bytes` to a charge.
    ///
    /// # Errors
    /// [`Unavailable::BuffersFull`].
    pub fn grow(&self, charge: &mut MemoryCharge, bytes: u64) -> Result<(), Unavailable> {
        charge.try_set(charge.bytes() + bytes).map_err(|refusal| self.refuse(self.error(refusal)))
    }

    /// Remembers an error for the operator, if a limit has caused it, and returns it.
    pub fn refuse(&self, error: Unavailable) -> Unavailable {
        self.count(Cause::of_error(error));
        error
    }

    /// The same for a refusal by the store.
    pub(crate) fn count_refusal(&self, refusal: &quorate_store::tenant::Refusal) {
        self.count(Cause::of_refusal(refusal));
    }

    fn count(&self, cause: Option<Cause>) {
        if let Some(cause) = cause {
            self.refusals.add(cause, Instant::now());
            self.account.with(|accounts, id| accounts.count(id, |counts| counts.refused += 1));
        }
    }

    pub(crate) fn error(&self, refusal: Refusal) -> Unavailable {
        match refusal {
            Refusal::Connections => self.exceeded(Limit::Connections),
            Refusal::LogRate => self.exceeded(Limit::LogBytesPerSecond),
            Refusal::Buffers => Unavailable::BuffersFull,
            Refusal::Backlog => Unavailable::TooManyRequests,
        }
    }

    pub(crate) fn exceeded(&self, limit: Limit) -> Unavailable {
        Unavailable::Exceeded(limit, self.max(limit))
    }

    pub(crate) fn lane(&self, is_upkeep: bool) -> LaneId {
        LaneId { account: self.account.id, is_upkeep }
    }

    pub(super) fn usage(&self) -> Usage {
        self.account.with(Accounts::usage) + self.anonymous.with(Accounts::usage)
    }

    /// The recent refusals, and the connections that were closed in the last minute.
    pub(crate) fn report(&self, tenant: &Tenant, now: Instant) -> Vec<LimitRefusals> {
        let (mut report, count) =
            (self.refusals.report(tenant, now), self.usage().last_minute.evicted);
        report.extend((count > 0).then(|| LimitRefusals {
            tenant: tenant.name.clone(),
            limit: "unread responses and unauthenticated connections, so some were closed".into(),
            count,
            ..LimitRefusals::default()
        }));
        report
    }
}
