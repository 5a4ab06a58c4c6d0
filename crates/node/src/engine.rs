//! The engine behind its lock. What every request needs of it can be read without the lock.
//!
//! This lock is the last one in the order (LOCKS-1), so any code may take it, but nothing may be
//! locked under it. The compiler checks that with an auto trait: a closure that runs under the lock
//! must be `RefUnwindSafe`. It is not if it captures an `Unlocked`, or anything that refers to the
//! engine. Capture the values that it needs instead of `self`.

use std::marker::PhantomData;
use std::panic::RefUnwindSafe;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_member::Engine;

use crate::unlocked::TakesLocks;

pub(crate) struct SharedEngine {
    engine: Mutex<Engine>,
    term: AtomicU64,
    reads_at_once: AtomicBool,
    _not_in_closures: TakesLocks,
}

impl SharedEngine {
    pub(crate) fn new(engine: Engine) -> Self {
        let this = Self {
            engine: Mutex::new(engine),
            term: AtomicU64::default(),
            reads_at_once: AtomicBool::default(),
            _not_in_closures: PhantomData,
        };
        this.with(|_| ());
        this
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// See [`quorate_member::Replica::reads_at_once`]. No effect of a change leaves the engine
    /// before this shows it.
    pub(crate) fn reads_at_once(&self) -> bool {
        self.reads_at_once.load(Ordering::Acquire)
    }

    /// Runs `work` under the lock, and publishes the engine's state before it releases the lock.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Engine) -> T + RefUnwindSafe) -> T {
        let mut engine = self
            .engine
            .lock()
            .expect("a panic in the engine ends the member");
        let result = work(&mut engine);
        let replica = engine.replica();
        self.term.store(replica.status().term, Ordering::Release);
        self.reads_at_once
            .store(replica.reads_at_once(), Ordering::Release);
        result
    }
}
