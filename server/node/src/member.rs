//! The `Member` behind its lock. What every request needs of it can be read without the lock.
//!
//! This lock is the last one in the order (LOCKS-1), so any code may take it, but nothing may be
//! locked under it. The compiler checks that with an auto trait: a closure that runs under the lock
//! must be `RefUnwindSafe`. It is not if it captures an `Unlocked`, or anything that refers to the
//! `Member`. Capture the values that it needs instead of `self`.

use std::marker::PhantomData;
use std::panic::RefUnwindSafe;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_member::Member;

use crate::unlocked::TakesLocks;

pub(crate) struct SharedMember {
    member: Mutex<Member>,
    term: AtomicU64,
    reads_at_once: AtomicBool,
    is_stalled: AtomicBool,
    needs_state: AtomicBool,
    has_leader: AtomicBool,
    is_leaderless: AtomicBool,
    _not_in_closures: TakesLocks,
}

impl SharedMember {
    pub(crate) fn new(member: Member) -> Self {
        let this = Self {
            member: Mutex::new(member),
            term: AtomicU64::default(),
            reads_at_once: AtomicBool::default(),
            is_stalled: AtomicBool::default(),
            needs_state: AtomicBool::default(),
            has_leader: AtomicBool::default(),
            is_leaderless: AtomicBool::default(),
            _not_in_closures: PhantomData,
        };
        this.with(|_| ());
        this
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// See [`quorate_member::Consensus::reads_at_once`]. No effect of a change leaves the `Member`
    /// before this shows it.
    pub(crate) fn reads_at_once(&self) -> bool {
        self.reads_at_once.load(Ordering::Acquire)
    }

    /// See [`quorate_member::Status::is_stalled`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// See [`quorate_member::Status::needs_state`].
    pub(crate) fn needs_state(&self) -> bool {
        self.needs_state.load(Ordering::Relaxed)
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.has_leader.load(Ordering::Relaxed)
    }

    /// See [`quorate_member::Status::is_leaderless`].
    pub(crate) fn is_leaderless(&self) -> bool {
        self.is_leaderless.load(Ordering::Relaxed)
    }

    /// Runs `work` under the lock, and publishes the `Member`'s state before it releases the lock.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Member) -> T + RefUnwindSafe) -> T {
        let mut member = self.member.lock().expect("a panic ends the member");
        let result = work(&mut member);
        let consensus = member.consensus();
        let status = consensus.status();
        self.term.store(status.term, Ordering::Release);
        self.is_stalled.store(status.is_stalled, Ordering::Relaxed);
        self.needs_state.store(status.needs_state, Ordering::Relaxed);
        self.has_leader.store(status.leader.is_some(), Ordering::Relaxed);
        self.is_leaderless.store(status.is_leaderless, Ordering::Relaxed);
        self.reads_at_once.store(consensus.reads_at_once(), Ordering::Release);
        result
    }
}
