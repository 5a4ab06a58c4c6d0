//! `std` and `tokio` as the product's code sees them here: loom schedules their threads, locks and
//! atomics.
//!
//! Everything else is the real library. Loom cannot see into `Arc` or Tokio's channels and locks,
//! so it runs each call of them as one step.

mod runtime;

use ::std::cell::Cell;
use ::std::sync::OnceLock;
use ::std::time::Duration;

pub(crate) use self::runtime::block_on;

/// The name of the race that this process runs with.
pub(crate) static PLANTED: OnceLock<String> = OnceLock::new();

/// Loom's default is too small for the store in a debug build.
const STACK_SIZE: usize = 1 << 16;

// All of loom's threads run on one real thread, so they share these.
::std::thread_local! {
    static CLOCK: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static REFUSES_THREADS: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn is_planted(race: &str) -> bool {
    PLANTED.get().is_some_and(|planted| planted == race)
}

/// Restores the state in which each schedule begins.
pub(crate) fn reset() {
    CLOCK.set(Duration::ZERO);
    REFUSES_THREADS.set(false);
}

/// Makes the product's attempts to start a thread fail.
pub(crate) fn refuse_threads() {
    REFUSES_THREADS.set(true);
}

/// Starts a thread. A panic on it ends the process, so a check need not join it.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> loom::thread::JoinHandle<T> {
    let builder = loom::thread::Builder::new().stack_size(STACK_SIZE);
    builder.spawn(work).expect("loom starts every thread")
}

/// A point at which loom may switch threads, for an object that it cannot see into.
#[derive(Debug, Default)]
pub(crate) struct SwitchPoint(loom::sync::atomic::AtomicUsize);

impl SwitchPoint {
    /// Call this before each operation on the object. It also orders memory like a lock.
    pub(crate) fn pass(&self) {
        self.0.fetch_add(1, ::std::sync::atomic::Ordering::AcqRel);
    }
}

/// Gives each of loom's threads its own value.
macro_rules! thread_local {
    ($visibility:vis static $name:ident: $type:ty = const $value:block;) => {
        $visibility static $name: crate::model::LocalKey<$type> = {
            loom::thread_local!(static KEY: $type = $value);
            crate::model::LocalKey(&KEY)
        };
    };
}

/// Adds the methods that loom's type lacks.
pub(crate) struct LocalKey<T: 'static>(pub(crate) &'static loom::thread::LocalKey<T>);

impl<T: Copy> LocalKey<Cell<T>> {
    pub(crate) fn get(&self) -> T {
        self.0.with(Cell::get)
    }

    pub(crate) fn set(&self, value: T) {
        self.0.with(|cell| cell.set(value));
    }
}

impl<T> LocalKey<::std::cell::RefCell<T>> {
    pub(crate) fn with_borrow_mut<R>(&self, work: impl FnOnce(&mut T) -> R) -> R {
        self.0.with(|cell| work(&mut cell.borrow_mut()))
    }
}

pub(crate) mod std {
    pub(crate) use ::std::*;

    pub(crate) mod sync {
        pub(crate) use ::std::sync::{Arc, LockResult, Once, OnceLock, PoisonError, Weak};
        pub(crate) use loom::sync::{
            Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, atomic,
        };

        /// Adds the methods that loom's type lacks.
        #[derive(Default)]
        pub(crate) struct Condvar(loom::sync::Condvar);

        impl Condvar {
            pub(crate) fn notify_one(&self) {
                self.0.notify_one();
            }

            pub(crate) fn wait<'a, T>(
                &self,
                guard: MutexGuard<'a, T>,
            ) -> LockResult<MutexGuard<'a, T>> {
                self.0.wait(guard)
            }

            pub(crate) fn wait_while<'a, T>(
                &self,
                mut guard: MutexGuard<'a, T>,
                mut condition: impl FnMut(&mut T) -> bool,
            ) -> LockResult<MutexGuard<'a, T>> {
                while condition(&mut guard) {
                    guard = self.wait(guard)?;
                }
                Ok(guard)
            }

            /// Times out at once.
            pub(crate) fn wait_timeout_while<'a, T>(
                &self,
                guard: MutexGuard<'a, T>,
                _timeout: ::std::time::Duration,
                _condition: impl FnMut(&mut T) -> bool,
            ) -> LockResult<(MutexGuard<'a, T>, ())> {
                Ok((guard, ()))
            }
        }
    }

    pub(crate) mod thread {
        use ::std::io;
        use ::std::time::Duration;

        pub(crate) use loom::thread::{JoinHandle, ThreadId, current};

        use crate::model::{CLOCK, REFUSES_THREADS};

        pub(crate) struct Builder;

        impl Builder {
            pub(crate) fn new() -> Self {
                Self
            }

            pub(crate) fn name(self, _name: String) -> Self {
                self
            }

            pub(crate) fn spawn(
                self,
                work: impl FnOnce() + Send + 'static,
            ) -> io::Result<JoinHandle<()>> {
                if REFUSES_THREADS.get() {
                    return Err(io::ErrorKind::WouldBlock.into());
                }
                Ok(crate::model::spawn(work))
            }
        }

        /// Oversleeps by an hour, so that a loop reaches any deadline in one iteration.
        pub(crate) fn sleep(duration: Duration) {
            CLOCK.set(CLOCK.get() + duration + Duration::from_hours(1));
        }
    }

    pub(crate) mod time {
        pub(crate) use ::std::time::Duration;

        use crate::model::CLOCK;

        /// Only `sleep` advances the time: loom must be able to repeat a schedule.
        #[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
        pub(crate) struct Instant(Duration);

        impl Instant {
            pub(crate) fn now() -> Self {
                Self(CLOCK.get())
            }

            pub(crate) fn elapsed(self) -> Duration {
                CLOCK.get() - self.0
            }
        }
    }
}

pub(crate) mod tokio {
    pub(crate) use ::tokio::{net, runtime, select, time};

    pub(crate) use super::runtime::spawn;

    pub(crate) mod sync {
        pub(crate) use ::tokio::sync::{Mutex, MutexGuard, Semaphore, oneshot, watch};

        pub(crate) use crate::model::runtime::Notify;
    }

    pub(crate) mod task {
        pub(crate) use ::tokio::task::{AbortHandle, JoinSet, yield_now};

        pub(crate) use crate::model::runtime::JoinHandle;
    }
}
