//! The state machine behind its lock, with the log that has its values.
//!
//! What every request needs of it can be read without the lock. Taking the lock needs an
//! [`Unlocked`] (LOCKS-1).

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use quorate_driver::Relocation;
use quorate_member::{LiveValue, Quarantine, StateMachine};
use quorate_store::Role;
use tokio::sync::Semaphore;
use tokio::sync::watch::Sender;

use crate::disk::{self, Fetched, LogQueue, Segments};
use crate::error::Unavailable;
use crate::long_reads::LongReads;
use crate::mutex::Mutex;
use crate::quarantine::Gate;
use crate::unlocked::{Unlocked, unlocked};

/// Reads of clients that wait for the disk at the same time, each on a thread of its own.
const MAX_LOADS: usize = 64;
/// Why the lock of the state machine is never poisoned.
const NEVER_POISONED: &str = "a panic while applying ends the process";

/// The applied state of this member. Only the driver applies commands to it.
pub struct State {
    state_machine: RwLock<StateMachine>,
    /// Held by a writer that waits for `state_machine`, so that new readers wait behind it.
    /// `RwLock` alone lets threads that read without pause keep a writer waiting for hundreds of
    /// milliseconds.
    writer_waits: Mutex<()>,
    /// See [`Self::take_blocked_reader`].
    has_blocked_reader: AtomicBool,
    pub(crate) log: LogQueue,
    pub(crate) segments: Arc<Segments>,
    /// See [`MAX_LOADS`].
    pub(crate) load_permits: Arc<Semaphore>,
    pub(crate) gate: Gate,
    /// Whether all compacted versions are purged.
    pub(crate) is_purged: Sender<bool>,
    /// How often this member's state was replaced by that of another member.
    pub(crate) installs: AtomicU64,
    /// The number of this member's [`Role`].
    pub(crate) role: AtomicU8,
    pub(crate) long_reads: LongReads,
}

impl State {
    pub(crate) fn new(state_machine: StateMachine, log: LogQueue, segments: Arc<Segments>) -> Self {
        Self {
            state_machine: RwLock::new(state_machine),
            writer_waits: Mutex::default(),
            has_blocked_reader: AtomicBool::new(false),
            log,
            segments,
            load_permits: Arc::new(Semaphore::new(MAX_LOADS)),
            gate: Gate::default(),
            is_purged: Sender::new(false),
            installs: AtomicU64::new(0),
            role: AtomicU8::new(Role::Joining as u8),
            long_reads: LongReads::default(),
        }
    }

    /// Looks at the state machine. This never waits: it is `async` for LOCKS-1.
    pub(crate) async fn view<T>(&self, look: impl FnOnce(&StateMachine) -> T) -> T {
        unlocked(|unlocked| look(&self.read(unlocked))).await
    }

    /// [`Self::view`] after a read index. A quarantine may have begun since, and an older state may
    /// have replaced this member's (P2). So the gate is checked under the lock.
    pub(crate) async fn view_unless_quarantined<T>(
        &self,
        look: impl FnOnce(&StateMachine) -> T,
    ) -> Result<T, Unavailable> {
        self.view(|state_machine| self.admit().map(|()| look(state_machine))).await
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
        (self.lock_shared(), self.segments.nonblocking_reader(unlocked, fetched))
    }

    /// [`Self::write`], with all values. Reading them may block.
    pub(crate) fn write_with_values<'a>(
        &'a self,
        unlocked: &'a mut Unlocked,
    ) -> (RwLockWriteGuard<'a, StateMachine>, disk::Reader<'a>) {
        (self.lock_exclusive(), self.segments.reader(unlocked))
    }

    fn lock_shared(&self) -> RwLockReadGuard<'_, StateMachine> {
        // Pass through the turnstile: this blocks only while a writer is waiting.
        drop(self.writer_waits.lock());
        if let Ok(state_machine) = self.state_machine.try_read() {
            return state_machine;
        }
        self.has_blocked_reader.store(true, Ordering::Relaxed);
        self.state_machine.read().expect(NEVER_POISONED)
    }

    /// Whether a reader has had to wait for a writer since the last call.
    pub(crate) fn take_blocked_reader(&self) -> bool {
        self.has_blocked_reader.swap(false, Ordering::Relaxed)
    }

    fn lock_exclusive(&self) -> RwLockWriteGuard<'_, StateMachine> {
        let _waits = self.writer_waits.lock();
        self.state_machine.write().expect(NEVER_POISONED)
    }

    /// Appends a copy of a value to the log and, once that is durable, updates its location in the
    /// state; `None` if the member stops.
    pub(super) fn relocate(
        &self,
        thread: &mut Unlocked,
        value: LiveValue,
        data: Bytes,
    ) -> Option<()> {
        let copy = value.with(data);
        let (relocation, request) = Relocation::begin(&mut self.write(thread), vec![(value, copy)]);
        self.log.request(request);
        // The state is unlocked during the sync, so commands continue to be applied.
        let locations = relocation.locations.recv().ok()?;
        relocation.finish(&mut self.write(thread), locations);
        Some(())
    }

    /// Whether this member is a replica. Its watches end when it has lost the leader.
    pub fn is_replica(&self) -> bool {
        self.role.load(Ordering::Relaxed) == Role::Replica as u8
    }

    /// Why this member's state is quarantined, if it is.
    pub fn quarantine(&self) -> Option<Quarantine> {
        self.gate.reason()
    }

    /// Refuses new requests that need the state during a quarantine.
    pub fn admit(&self) -> Result<(), Unavailable> {
        if self.gate.is_shut() { Err(Unavailable::Quarantined) } else { Ok(()) }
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

    /// Whether all compacted versions are purged.
    pub fn is_purged(&self) -> bool {
        *self.is_purged.borrow()
    }

    /// The number of open holds and pins, which may delay the purge.
    pub async fn hold_count(&self) -> usize {
        let pins = self.long_reads.count();
        pins + self.view(|state_machine| state_machine.holds().count()).await
    }

    /// Updates [`Self::purged`].
    pub(crate) fn publish_purge(&self, is_purged: bool) {
        if *self.is_purged.borrow() != is_purged {
            self.is_purged.send_replace(is_purged);
        }
    }
}
