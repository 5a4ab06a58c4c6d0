//! Checks the order in which a thread takes locks, so that a possible deadlock fails every test that reaches it.
//!
//! LOCKS-1: a thread takes the locks in the order of [`Lock`], and each at most once. This includes read locks: a second one
//!     would wait for a writer that waits for the first.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};

/// The locks that are held while other code runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lock {
    Machine = 1,
    Segments = 2,
    Engine = 4,
}

thread_local! {
    /// The sum of the locks that this thread holds.
    static HELD: Cell<u8> = const { Cell::new(0) };
}

/// The guard of a lock whose order is checked.
#[derive(Debug)]
pub struct Ordered<G> {
    guard: G,
    lock: Lock,
}

impl Lock {
    /// Calls `acquire`, which takes this lock.
    #[track_caller]
    pub(crate) fn take<G>(self, acquire: impl FnOnce() -> G) -> Ordered<G> {
        let held = HELD.get();
        assert!(
            held < self as u8,
            "LOCKS-1: this thread already holds {self:?} or a later lock"
        );
        let guard = acquire();
        HELD.set(held | self as u8);
        Ordered { guard, lock: self }
    }
}

impl<G: Deref> Deref for Ordered<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Ordered<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

impl<G> Drop for Ordered<G> {
    fn drop(&mut self) {
        HELD.set(HELD.get() & !(self.lock as u8));
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::Lock::{self, Engine, Machine, Segments};

    fn is_allowed(locks: &[Lock]) -> bool {
        catch_unwind(|| Vec::from_iter(locks.iter().map(|lock| lock.take(|| ())))).is_ok()
    }

    #[test]
    fn locks_are_taken_once_and_in_order() {
        assert!(!is_allowed(&[Machine, Machine]));
        assert!(!is_allowed(&[Engine, Machine]));
        assert!(is_allowed(&[Machine, Segments, Engine]));
    }
}
