//! Charges memory and CPU time to the tenant whose connection this task serves.

use std::sync::Arc;

use quorate_accounts::Refusal;
use quorate_os::thread_cpu_time;

use crate::connection::{CONNECTION, current_account};
use crate::ledger::Account;

/// Memory that counts for a connection of a tenant until this is dropped. For any other
/// connection, it does nothing.
#[derive(Debug, Default)]
pub struct MemoryCharge {
    connection: Option<(Arc<Account>, u64)>,
    bytes: u64,
}

impl MemoryCharge {
    /// An empty charge for the connection that this task serves.
    #[inline]
    pub fn current() -> Self {
        let connection = CONNECTION.try_with(|connection| Some((connection.get()?, connection.id)));
        Self { connection: connection.ok().flatten(), bytes: 0 }
    }

    /// For a buffer that is older than its connection's account: finds that account once it
    /// exists. Returns [`Self::has_account`].
    #[inline]
    pub fn attach(&mut self) -> bool {
        if !self.has_account() {
            *self = Self::current();
        }
        self.has_account()
    }

    /// Whether it counts for an account.
    #[inline]
    pub fn has_account(&self) -> bool {
        self.connection.is_some()
    }

    /// Its size; 0 without an account.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The limit of its account, in bytes.
    pub fn max_bytes(&self) -> u64 {
        self.connection.as_ref().map_or(u64::MAX, |(account, _)| {
            account.with(|accounts, id| accounts.max_buffer_bytes(id))
        })
    }

    /// Sets its size, for memory that cannot be refused. If there is too little, the largest
    /// connections are closed.
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        if let Some((account, connection)) = &self.connection
            && bytes != self.bytes
        {
            account.with(|accounts, _| accounts.resize(*connection, self.bytes, bytes));
            self.bytes = bytes;
        }
    }

    /// Sets its size within the limit of its account.
    ///
    /// # Errors
    /// [`Refusal::Buffers`], only if it grows. It is then unchanged.
    pub fn try_set(&mut self, bytes: u64) -> Result<(), Refusal> {
        let Some((account, connection)) = &self.connection else {
            return Ok(());
        };
        // Check and resize under one lock, so that two threads cannot claim the same room.
        account.with(|accounts, _| {
            if bytes > self.bytes && !accounts.has_room(*connection, bytes - self.bytes) {
                return Err(Refusal::Buffers);
            }
            accounts.resize(*connection, self.bytes, bytes);
            self.bytes = bytes;
            Ok(())
        })
    }

    /// See [`quorate_accounts::Accounts::is_tight`]; `None` without an account.
    #[inline]
    pub fn is_tight(&self) -> Option<bool> {
        let (account, connection) = self.connection.as_ref()?;
        Some(account.with(|accounts, _| accounts.is_tight(*connection)))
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
