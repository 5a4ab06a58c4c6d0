//! The state machine behind its lock, with the log that has its values.
//!
//! What every request needs of it can be read without the lock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::task::Context;

use quorate_log::CopiedValue;
use quorate_member::{Engine, Machine, Quarantine, Wanted};
use tokio::sync::watch::Sender;

use crate::disk::{LogQueue, Segments};
use crate::error::Unavailable;
use crate::inbox::Inbox;
use crate::lock_order::{Lock, Ordered};
use crate::quarantine::Gate;

/// Why the lock of the state machine is never poisoned.
const MACHINE_WHOLE: &str = "a panic while applying ends the process";

/// The applied state of this member. Only the driver applies commands to it.
pub(crate) struct State {
    machine: RwLock<Machine>,
    /// Held by a writer that waits for `machine`, so that new readers wait behind it. `RwLock` alone lets threads that read
    /// without pause keep a writer waiting for hundreds of milliseconds.
    writer_waits: Mutex<()>,
    /// Held while values are copied within the log, until the state machine refers to the copies. Locked before the
    /// machine, and never by the driver.
    copies: Mutex<()>,
    pub(crate) log: LogQueue,
    pub(crate) segments: Arc<Segments>,
    pub(crate) gate: Gate,
    /// Whether all compacted versions are purged.
    pub(crate) is_purged: Sender<bool>,
    /// How often this member's state was replaced by that of another member.
    pub(crate) installs: AtomicU64,
    /// Whether this member is a learner; false while it joins as a voter.
    pub(crate) is_learner: AtomicBool,
    /// See [`quorate_store::Store::is_incomplete`].
    pub(crate) is_incomplete: AtomicBool,
    inbox: Arc<Inbox>,
}

impl State {
    pub(crate) fn new(
        machine: Machine,
        log: LogQueue,
        segments: Arc<Segments>,
        inbox: Arc<Inbox>,
    ) -> Self {
        Self {
            is_incomplete: AtomicBool::new(machine.store().is_incomplete()),
            machine: RwLock::new(machine),
            writer_waits: Mutex::default(),
            copies: Mutex::default(),
            log,
            segments,
            gate: Gate::default(),
            is_purged: Sender::new(false),
            installs: AtomicU64::new(0),
            is_learner: AtomicBool::new(false),
            inbox,
        }
    }

    #[track_caller]
    pub(crate) fn machine(&self) -> Ordered<RwLockReadGuard<'_, Machine>> {
        Lock::Machine.take(|| {
            drop(self.writer_waits.lock());
            self.machine.read().expect(MACHINE_WHOLE)
        })
    }

    pub(crate) fn machine_mut(&self) -> Ordered<RwLockWriteGuard<'_, Machine>> {
        Lock::Machine.take(|| {
            let _waits = self.writer_waits.lock();
            self.machine.write().expect(MACHINE_WHOLE)
        })
    }

    pub(crate) fn copies(&self) -> MutexGuard<'_, ()> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends copies of values to the log and, once they are durable, updates their places in the state; `None` if the
    /// member stops.
    pub(super) fn relocate(&self, wanted: Vec<Wanted>, moved: Vec<CopiedValue>) -> Option<()> {
        let _copies = self.copies();
        let places = self.log.copy(moved)?;
        self.machine_mut().moved(wanted.into_iter().zip(places));
        Some(())
    }

    /// Why this member's state is quarantined, if it is.
    pub(crate) fn quarantine(&self) -> Option<Quarantine> {
        self.gate.reason()
    }

    /// Refuses new requests that need the state during a quarantine.
    pub(crate) fn admit(&self) -> Result<(), Unavailable> {
        match self.gate.is_shut() {
            true => Err(Unavailable::Quarantined),
            false => Ok(()),
        }
    }

    /// Refuses new requests that read keys while some are missing, because another cluster is still being copied.
    ///
    /// # Errors
    /// [`Unavailable::Incomplete`], and those of [`Self::admit`].
    pub(crate) fn admit_reader(&self) -> Result<(), Unavailable> {
        self.admit()?;
        match self.is_incomplete.load(Ordering::Relaxed) {
            true => Err(Unavailable::Incomplete),
            false => Ok(()),
        }
    }

    /// How often the state was replaced. Results read from different states must not be combined.
    pub(crate) fn state_number(&self) -> u64 {
        self.installs.load(Ordering::Relaxed)
    }

    /// Whether a task in progress must wait for the state; it is woken afterwards.
    pub(crate) fn must_wait(&self, context: &Context<'_>) -> bool {
        self.gate.keeps(context)
    }

    /// Waits until all compacted versions are purged. Long reads that need them fail.
    pub(crate) async fn purged(&self) {
        // The sender lives as long as this handle.
        let _ = self.is_purged.subscribe().wait_for(|purged| *purged).await;
    }

    /// Updates [`Self::purged`].
    pub(crate) fn publish_purge(&self, engine: &Engine) {
        if *self.is_purged.borrow() != engine.is_purged() {
            self.is_purged.send_replace(engine.is_purged());
        }
    }

    /// Call this under the lock of the state machine under which the walk starts.
    pub(crate) fn guard_state(self: &Arc<Self>) -> StateReadGuard {
        StateReadGuard {
            state: self.clone(),
            number: self.state_number(),
        }
    }
}

/// A walk over the state: nothing is purged until it is dropped.
pub(crate) struct StateReadGuard {
    state: Arc<State>,
    number: u64,
}

impl StateReadGuard {
    /// Whether the state was replaced during the walk.
    pub(crate) fn is_over(&self) -> bool {
        self.state.state_number() != self.number
    }
}

impl Drop for StateReadGuard {
    fn drop(&mut self) {
        let mut machine = self.state.machine_mut();
        // The new state does not know of this walk.
        if !self.is_over() {
            machine.end_walk();
        }
        drop(machine);
        self.state.inbox.wake();
    }
}
