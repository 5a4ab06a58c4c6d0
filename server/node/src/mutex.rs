//! A mutex for data that a panic cannot leave inconsistent.

use std::sync::{MutexGuard, PoisonError};

/// As [`std::sync::Mutex`], but ignores that a thread has panicked while it held the lock.
#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
