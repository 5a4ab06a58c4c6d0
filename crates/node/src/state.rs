//! The state machine behind its lock, with the log that has its values.
//!
//! What every request needs of it can be read without the lock. Taking the lock needs an
//! [`Unlocked`] (LOCKS-1).

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_log::CopiedValue;
use quorate_member::{LiveValue, Quarantine, StateMachine};
use quorate_store::{Role, StoreId};
use tokio::sync::watch::Sender;

use crate::auth::Identities;
use crate::disk::{self, Fetched, LogQueue, Segments};
use crate::error::Unavailable;
use crate::inbox::Inbox;
use crate::mutex::Mutex;
use crate::quarantine::Gate;
use crate::scope::Scopes;
use crate::unlocked::{Unlocked, unlocked};

/// Why the lock of the state machine is never poisoned.
const NEVER_POISONED: &str = "a panic while applying ends the process";

/// The applied state of this member. Only the driver applies commands to it.
pub struct State {
    state_machine: RwLock<StateMachine>,
    /// Held by a writer that waits for `state_machine`, so that new readers wait behind it.
    /// `RwLock` alone lets threads that read without pause keep a writer waiting for hundreds of
    /// milliseconds.
    writer_waits: Mutex<()>,
    /// Held while values are copied within the log, until the state machine refers to the copies.
    /// Locked before the machine, and never by the driver.
    copies: Mutex<()>,
    pub(crate) log: LogQueue,
    pub(crate) segments: Arc<Segments>,
    pub(crate) gate: Gate,
    /// Whether all compacted versions are purged.
    pub(crate) is_purged: Sender<bool>,
    /// How often this member's state was replaced by that of another member.
    pub(crate) installs: AtomicU64,
    /// The number of this member's [`Role`].
    pub(crate) role: AtomicU8,
    pub(crate) scopes: Scopes,
    /// The walks that were dropped, but that `state_machine` still counts: the number of their
    /// state, and their store unless they read all.
    dropped_walks: Mutex<Vec<(u64, Option<StoreId>)>>,
    inbox: Arc<Inbox>,
}

impl State {
    pub(crate) fn new(
        state_machine: StateMachine,
        identities: Identities,
        log: LogQueue,
        segments: Arc<Segments>,
        inbox: Arc<Inbox>,
    ) -> Self {
        Self {
            scopes: Scopes::new(state_machine.store(), identities),
            dropped_walks: Mutex::default(),
            state_machine: RwLock::new(state_machine),
            writer_waits: Mutex::default(),
            copies: Mutex::default(),
            log,
            segments,
            gate: Gate::default(),
            is_purged: Sender::new(false),
            installs: AtomicU64::new(0),
            role: AtomicU8::new(Role::Joining as u8),
            inbox,
        }
    }

    /// Looks at the state machine. This never waits: it is `async` for LOCKS-1.
    pub(crate) async fn view<T>(&self, look: impl FnOnce(&StateMachine) -> T) -> T {
        unlocked(|unlocked| look(&self.read(unlocked))).await
    }

    pub(crate) fn read<'a>(&'a self, _: &'a mut Unlocked) -> RwLockReadGuard<'a, StateMachine> {
        self.lock_shared()
    }

    pub(crate) fn write<'a>(&'a self, _: &'a mut Unlocked) -> RwLockWriteGuard<'a, StateMachine> {
        self.lock_exclusive()
    }

    /// [`Self::read`], with the values that are in memory or `fetched`.
    pub(crate) fn read_with_values<'a>(
        &'a self,
        unlocked: &'a mut Unlocked,
        fetched: &'a Fetched,
    ) -> (RwLockReadGuard<'a, StateMachine>, disk::Reader<'a>) {
        (
            self.lock_shared(),
            self.segments.nonblocking_reader(unlocked, fetched),
        )
    }

    /// [`Self::write`], with all values. Reading them may block.
    pub(crate) fn write_with_values<'a>(
        &'a self,
        unlocked: &'a mut Unlocked,
    ) -> (RwLockWriteGuard<'a, StateMachine>, disk::Reader<'a>) {
        (self.lock_exclusive(), self.segments.reader(unlocked))
    }

    fn lock_shared(&self) -> RwLockReadGuard<'_, StateMachine> {
        drop(self.writer_waits.lock());
        self.state_machine.read().expect(NEVER_POISONED)
    }

    fn lock_exclusive(&self) -> RwLockWriteGuard<'_, StateMachine> {
        let _waits = self.writer_waits.lock();
        self.state_machine.write().expect(NEVER_POISONED)
    }

    pub(crate) fn copies(&self) -> MutexGuard<'_, ()> {
        self.copies.lock()
    }

    /// Appends copies of values to the log and, once they are durable, updates their places in the
    /// state; `None` if the member stops.
    pub(super) fn relocate(
        &self,
        thread: &mut Unlocked,
        live: Vec<LiveValue>,
        moved: Vec<CopiedValue>,
    ) -> Option<()> {
        let _copies = self.copies();
        let positions = self.log.copy(moved)?;
        self.write(thread).moved(live.into_iter().zip(positions));
        Some(())
    }

    /// Why this member's state is quarantined, if it is.
    pub fn quarantine(&self) -> Option<Quarantine> {
        self.gate.reason()
    }

    /// Refuses new requests that need the state during a quarantine.
    pub fn admit(&self) -> Result<(), Unavailable> {
        match self.gate.is_shut() {
            true => Err(Unavailable::Quarantined),
            false => Ok(()),
        }
    }

    /// How often the state was replaced. Results read from different states must not be combined.
    pub fn state_number(&self) -> u64 {
        self.installs.load(Ordering::Relaxed)
    }

    /// Waits until all compacted versions are purged. Long reads that need them fail.
    pub async fn purged(&self) {
        // The sender lives as long as this handle.
        let _ = self.is_purged.subscribe().wait_for(|purged| *purged).await;
    }

    /// Updates [`Self::purged`].
    pub(crate) fn publish_purge(&self, is_purged: bool) {
        if *self.is_purged.borrow() != is_purged {
            self.is_purged.send_replace(is_purged);
        }
    }

    /// Runs `begin`, which calls [`StateMachine::begin_walk`] once. The walk ends with the guard.
    pub(crate) fn begin_walk<T>(
        self: &Arc<Self>,
        unlocked: &mut Unlocked,
        begin: impl FnOnce(&mut StateMachine) -> T,
    ) -> (T, StateReadGuard) {
        let mut state_machine = self.write(unlocked);
        (begin(&mut state_machine), self.guard(None))
    }

    /// The same for a walk of one store, which `begin` only looks at.
    pub(crate) fn begin_store_walk<T>(
        self: &Arc<Self>,
        unlocked: &mut Unlocked,
        store: StoreId,
        begin: impl FnOnce(&StateMachine) -> T,
    ) -> (T, StateReadGuard) {
        let mut state_machine = self.write(unlocked);
        state_machine.begin_store_walk(store);
        (begin(&state_machine), self.guard(Some(store)))
    }

    fn guard(self: &Arc<Self>, store: Option<StoreId>) -> StateReadGuard {
        let (state, number) = (self.clone(), self.state_number());
        StateReadGuard {
            state,
            number,
            store,
        }
    }

    /// Ends the walks whose guards were dropped. A guard cannot: it may be dropped under the lock.
    pub(crate) fn end_dropped_walks(&self, state_machine: &mut StateMachine) {
        for (number, store) in self.dropped_walks.lock().drain(..) {
            // A state does not know the walks of the one that it has replaced.
            if number == self.state_number() {
                match store {
                    Some(store) => state_machine.end_store_walk(store),
                    None => state_machine.end_walk(),
                }
            }
        }
    }

    /// What the clients of a tenant use on this member; nothing if its store does not exist.
    pub fn load(&self, store: StoreId) -> crate::scope::Load {
        let scope = self.scopes.get(store);
        scope.map(|scope| scope.load()).unwrap_or_default()
    }
}

/// A walk over the state or one store, which is not purged until this is dropped.
pub(crate) struct StateReadGuard {
    state: Arc<State>,
    number: u64,
    store: Option<StoreId>,
}

impl StateReadGuard {
    /// Whether the state was replaced during the walk.
    pub(crate) fn is_over(&self) -> bool {
        self.state.state_number() != self.number
    }
}

impl Drop for StateReadGuard {
    fn drop(&mut self) {
        self.state
            .dropped_walks
            .lock()
            .push((self.number, self.store));
        self.state.inbox.wake();
    }
}
