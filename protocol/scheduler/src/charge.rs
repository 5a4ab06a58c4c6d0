//! Charges memory and CPU time to the connection that this task serves, and to its tenant.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_accounts::{Accounts, Refusal};
use quorate_os::thread_cpu_time;

use crate::connection::{CONNECTION, ConnectionAccount, current_account};
use crate::ledger::Account;

/// Memory that counts for a connection until this is dropped, and for its tenant if it has one.
#[derive(Debug, Default)]
pub struct MemoryCharge {
    connection: Option<Arc<ConnectionAccount>>,
    account: Option<Arc<Account>>,
    bytes: u64,
}

impl MemoryCharge {
    /// An empty charge for the connection that this task serves.
    #[inline]
    pub fn current() -> Self {
        let connection = CONNECTION.try_with(Arc::clone).ok();
        let account = connection.as_ref().and_then(|connection| connection.get());
        Self { connection, account, bytes: 0 }
    }

    /// For a buffer that is older than its connection's account: finds that account once it
    /// exists. Returns [`Self::has_account`].
    #[inline]
    pub fn attach(&mut self) -> bool {
        if !self.has_account() && current_account().is_some() {
            *self = Self::current();
        }
        self.has_account()
    }

    /// Whether it counts for an account.
    #[inline]
    pub fn has_account(&self) -> bool {
        self.account.is_some()
    }

    /// Its size, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The limit of its account, in bytes.
    pub fn max_bytes(&self) -> u64 {
        self.account
            .as_ref()
            .map_or(u64::MAX, |account| account.with(|accounts, id| accounts.max_buffer_bytes(id)))
    }

    /// Sets its size, for memory that cannot be refused. If there is too little, the largest
    /// connections are closed.
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        if bytes != self.bytes {
            self.resize(bytes, true);
        }
    }

    /// Sets its size within the limit of its account.
    ///
    /// # Errors
    /// [`Refusal::Buffers`], only if it grows. It is then unchanged.
    pub fn try_set(&mut self, bytes: u64) -> Result<(), Refusal> {
        self.resize(bytes, bytes <= self.bytes).then_some(()).ok_or(Refusal::Buffers)
    }

    /// Returns `false` if there is no room, unless `is_forced`.
    fn resize(&mut self, bytes: u64, is_forced: bool) -> bool {
        let Some(connection) = &self.connection else {
            return true;
        };
        // Check and resize under one lock, so that two threads cannot claim the same room.
        let resize = |accounts: &mut Accounts, _| {
            let fits = is_forced || accounts.has_room(connection.id, bytes - self.bytes);
            fits.then(|| accounts.resize(connection.id, self.bytes, bytes)).is_some()
        };
        let fits = self.account.as_ref().is_none_or(|account| account.with(resize));
        if fits {
            connection.charged_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
        fits
    }

    /// See [`Accounts::is_tight`]; `None` without an account.
    #[inline]
    pub fn is_tight(&self) -> Option<bool> {
        let (account, connection) = self.account.as_ref().zip(self.connection.as_ref())?;
        Some(account.with(|accounts, _| accounts.is_tight(connection.id)))
    }
}

impl Drop for MemoryCharge {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Wraps work for another thread, so that its CPU time counts for this task's tenant.
pub fn charged<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    // Look up the account now: the other thread has no task-local connection.
    let account = current_account();
    move || {
        let Some(account) = account else {
            return work();
        };
        let (before, result) = (thread_cpu_time(), work());
        let time_us = (thread_cpu_time() - before).as_micros() as u64;
        account.with(|accounts, id| accounts.count(id, |counts| counts.thread_time_us += time_us));
        result
    }
}
