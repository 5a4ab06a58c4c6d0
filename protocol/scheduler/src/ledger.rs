//! Runs the [`Accounts`] of a member with a clock, and closes the connections that they evict.
//!
//! The requests of a cluster without tenants never take its lock. No other lock is taken while it
//! is held.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_accounts::{AccountId, Accounts, Refusal, StepKind};
use tokio::task::AbortHandle;

/// The accounts of a member.
#[derive(Debug)]
pub struct Ledger {
    started: Instant,
    /// For the time of all connections without a tenant. They take turns, but never rest.
    pub(crate) operator: AccountId,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    accounts: Accounts,
    /// The task of each connection that has an account.
    tasks: BTreeMap<u64, AbortHandle>,
}

/// An account, which is open until this is dropped.
#[derive(Debug)]
pub struct Account {
    /// Its id in [`Accounts`].
    pub id: AccountId,
    pub(crate) ledger: Arc<Ledger>,
    /// Keeps the connections that rest in order, so that each one gets a step. Those with long
    /// steps wait in both queues, so a keep-alive waits for only one of them.
    pub(crate) resting: [Arc<tokio::sync::Mutex<()>>; 2],
}

impl Ledger {
    /// `pool_bytes` is the memory for the connections of all tenants.
    pub fn new(pool_bytes: u64) -> Arc<Self> {
        let (mut accounts, tasks) = (Accounts::new(pool_bytes), BTreeMap::new());
        Arc::new(Self {
            started: Instant::now(),
            operator: accounts.open(),
            state: Mutex::new(State { accounts, tasks }),
        })
    }

    /// Opens an account without limits.
    pub fn open(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account {
            id: self.with(Accounts::open),
            ledger: self.clone(),
            resting: Default::default(),
        })
    }

    /// Runs a decision at the current time. It must not drop an [`Account`] or a buffer.
    pub fn with<T>(&self, decide: impl FnOnce(&mut Accounts) -> T) -> T {
        self.with_state(|state| decide(&mut state.accounts))
    }

    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn with_state<T>(&self, decide: impl FnOnce(&mut State) -> T) -> T {
        let now = self.now();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.accounts.advance(now);
        let result = decide(&mut state);
        let evicted = state.accounts.take_evicted().into_iter();
        let tasks: Vec<_> = evicted.filter_map(|id| state.tasks.remove(&id)).collect();
        // Unlock first: dropping a connection releases its charges, which takes this lock.
        drop(state);
        tasks.iter().for_each(AbortHandle::abort);
        result
    }

    pub(crate) fn charge_slice(&self, id: AccountId, step: StepKind, duration: Duration) {
        self.with(|accounts| accounts.charge_step(id, step, duration, id != self.operator));
    }

    pub(crate) fn disconnect(&self, connection: u64) {
        self.with_state(|state| {
            state.accounts.disconnect(connection);
            state.tasks.remove(&connection)
        });
    }
}

impl Account {
    /// [`Ledger::with`], with the id of this account.
    pub fn with<T>(&self, decide: impl FnOnce(&mut Accounts, AccountId) -> T) -> T {
        self.ledger.with(|accounts| decide(accounts, self.id))
    }

    pub(crate) fn connect(
        &self,
        connection: u64,
        address: IpAddr,
        task: AbortHandle,
    ) -> Result<(), Refusal> {
        self.ledger.with_state(|state| {
            state.accounts.connect(self.id, connection, address)?;
            state.tasks.insert(connection, task);
            Ok(())
        })
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.with(Accounts::close);
    }
}
