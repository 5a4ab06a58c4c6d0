//! The engine behind its lock. What every request needs of it can be read without the lock.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use quorate_member::Engine;

use crate::lock_order::{Lock, Ordered};

pub(crate) struct SharedEngine {
    engine: Mutex<Engine>,
    term: AtomicU64,
    reads_at_once: AtomicBool,
}

impl SharedEngine {
    pub(crate) fn new(engine: Engine) -> Self {
        let this = Self {
            engine: Mutex::new(engine),
            term: AtomicU64::default(),
            reads_at_once: AtomicBool::default(),
        };
        drop(this.lock());
        this
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// See [`quorate_member::Replica::reads_at_once`]. No effect of a change leaves the engine before this shows it.
    pub(crate) fn reads_at_once(&self) -> bool {
        self.reads_at_once.load(Ordering::Acquire)
    }

    pub(crate) fn lock(&self) -> EngineGuard<'_> {
        let lock = || self.engine.lock();
        EngineGuard {
            engine: Lock::Engine.take(|| lock().expect("a panic in the engine ends the member")),
            shared: self,
        }
    }
}

/// Publishes the engine's state before it releases the lock.
pub(crate) struct EngineGuard<'a> {
    engine: Ordered<MutexGuard<'a, Engine>>,
    shared: &'a SharedEngine,
}

impl Deref for EngineGuard<'_> {
    type Target = Engine;

    fn deref(&self) -> &Engine {
        &self.engine
    }
}

impl DerefMut for EngineGuard<'_> {
    fn deref_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }
}

impl Drop for EngineGuard<'_> {
    fn drop(&mut self) {
        let replica = self.engine.replica();
        let (term, reads_at_once) = (replica.status().term, replica.reads_at_once());
        self.shared.term.store(term, Ordering::Release);
        self.shared
            .reads_at_once
            .store(reads_at_once, Ordering::Release);
    }
}
