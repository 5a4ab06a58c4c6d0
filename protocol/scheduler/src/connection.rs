//! Links a connection, and the tasks that serve it, to the account of its tenant.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_accounts::Refusal;
use tokio::task::AbortHandle;

use crate::ledger::Account;

tokio::task_local! {
    /// The connection that this task serves.
    pub(crate) static CONNECTION: Arc<ConnectionAccount>;
}

/// The account that a connection is charged to. It has none until it selects a tenant.
#[derive(Debug)]
pub struct ConnectionAccount {
    /// The id of the connection.
    pub(crate) id: u64,
    account: Mutex<Option<Arc<Account>>>,
    /// Saves the lock for connections without a tenant.
    has_account: AtomicBool,
    /// Tasks that the connection has spawned may outlive it.
    is_closed: AtomicBool,
    /// The sum of its [`crate::MemoryCharge`]s, also without a tenant.
    pub(crate) charged_bytes: AtomicU64,
    /// Whether it has opened a keep-alive stream in a tenant.
    pub(crate) has_keep_alives: AtomicBool,
}

impl ConnectionAccount {
    /// For the connection with this id.
    pub fn new(id: u64) -> Arc<Self> {
        Arc::new(Self {
            id,
            account: Mutex::default(),
            has_account: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            charged_bytes: AtomicU64::new(0),
            has_keep_alives: AtomicBool::new(false),
        })
    }

    /// Runs `task` for this connection: its reads, buffers and work count for the account.
    pub fn scope<F: Future>(self: Arc<Self>, task: F) -> impl Future<Output = F::Output> {
        CONNECTION.scope(self, task)
    }

    /// Charges the connection to `account` from now on, unless it is closed. The ledger aborts
    /// `task` to evict it.
    ///
    /// # Errors
    /// If that account has no room for it.
    pub fn join(
        &self,
        account: &Arc<Account>,
        network: IpAddr,
        task: &AbortHandle,
    ) -> Result<(), Refusal> {
        let mut current = self.lock();
        let has_joined = current.as_ref().is_some_and(|current| current.id == account.id);
        // ACCOUNTS-5: `close` sets the flag before it takes this lock.
        if !has_joined && !self.is_closed.load(Relaxed) {
            account.connect(self.id, network, task.clone())?;
            *current = Some(account.clone());
            self.has_account.store(true, Relaxed);
        }
        Ok(())
    }

    /// The account of its tenant.
    #[inline]
    pub fn get(&self) -> Option<Arc<Account>> {
        if !self.has_account.load(Relaxed) {
            return None;
        }
        self.lock().clone()
    }

    /// Notes a keep-alive stream, for which the connection may skip the rests of its tenant.
    pub fn note_keep_alive(&self) {
        self.has_keep_alives.store(true, Relaxed);
    }

    /// The memory that was charged to the connection, in bytes.
    pub fn charged_bytes(&self) -> u64 {
        self.charged_bytes.load(Relaxed)
    }

    /// Whether [`Self::close`] was called.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Removes the connection from its account for good.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        if let Some(account) = &*self.lock() {
            account.ledger.disconnect(self.id);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<Account>>> {
        self.account.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The account of the connection that this task serves.
#[inline]
pub(crate) fn current_account() -> Option<Arc<Account>> {
    CONNECTION.try_with(|connection| connection.get()).ok().flatten()
}

/// A new connection of `account`, whose task never ends by itself.
#[cfg(test)]
pub(crate) fn connect_to(account: &Arc<Account>) -> Arc<ConnectionAccount> {
    static LAST_ID: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let connection = ConnectionAccount::new(LAST_ID.fetch_add(1, Relaxed));
    let task = tokio::spawn(std::future::pending::<()>());
    connection.join(account, [127, 0, 0, 1].into(), &task.abort_handle()).unwrap();
    connection
}
