//! The proof that a thread holds none of this member's locks.
//!
//! LOCKS-1: a thread takes the locks of the state, the segments and the `Member` in this order, and
//!     each at most once. This includes read locks: a second one would wait for a writer that waits
//!     for the first.
//!
//! The compiler checks this rule. To lock the state or the segments, a function needs
//! `&mut Unlocked`, which stays borrowed until the lock is released. A thread gets an [`Unlocked`]
//! only where it cannot have one already:
//!
//! - at the start of a thread ([`spawn_blocking`], [`spawn_thread`]);
//! - in an `async fn`, for a synchronous closure, which cannot await another one ([`unlocked`]);
//! - in a `poll` function, in exchange for its `Context` ([`Unlocked::of`]).
//!
//! The `Member`'s lock is the last one, and needs no proof: see `member`.
//!
//! To get around this, code must make up a `Context`, poll a future by hand, or block on it while
//! it holds a lock.

use std::marker::PhantomData;
use std::task::Context;
use std::{io, thread};

use quorate_net::task::{self, BlockingTask};

/// A field of this type keeps a value out of the closures that run under the `Member`'s lock: they
/// must be `RefUnwindSafe`, which a trait object is not.
pub(crate) type TakesLocks = PhantomData<Box<dyn Send + Sync>>;

/// Proof that this thread holds none of the member's locks, as long as it is not borrowed.
pub struct Unlocked(TakesLocks);

impl Unlocked {
    /// The proof for a `poll` function, which cannot use its context meanwhile.
    pub(crate) fn of<'a>(_context: &'a mut Context<'_>) -> &'a mut Self {
        // A box of size zero allocates nothing.
        Box::leak(Box::new(Self(PhantomData)))
    }

    /// The proof for a test, which runs on its own thread.
    #[cfg(test)]
    pub(crate) fn for_test() -> &'static mut Self {
        Box::leak(Box::new(Self(PhantomData)))
    }
}

/// Runs `work` at once. This is `async` only so that it cannot be called under a lock.
pub(crate) async fn unlocked<T>(work: impl FnOnce(&mut Unlocked) -> T) -> T {
    work(&mut Unlocked(PhantomData))
}

/// Runs `work` on a thread of the runtime that may block.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce(&mut Unlocked) -> T + Send + 'static,
) -> BlockingTask<T> {
    task::spawn_blocking(|| work(&mut Unlocked(PhantomData)))
}

/// Runs `work` on a new thread.
pub(crate) fn spawn_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce(&mut Unlocked) -> T + Send + 'static,
) -> io::Result<thread::JoinHandle<T>> {
    let builder = thread::Builder::new().name(name.into());
    builder.spawn(|| work(&mut Unlocked(PhantomData)))
}
