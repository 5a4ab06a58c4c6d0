use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A counter or gauge: the number of past events, or of items that exist now.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Adds 1.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `count`, for a counter that no other thread changes. Cheaper than [`Self::add`].
    pub fn add_unshared(&self, count: u64) {
        self.set(self.get().wrapping_add(count));
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Subtracts `count`.
    pub fn take(&self, count: u64) {
        self.0.fetch_sub(count, Relaxed);
    }

    /// Replaces the value.
    pub fn set(&self, count: u64) {
        self.0.store(count, Relaxed);
    }

    /// Adds 1, and subtracts it again when the result is dropped.
    pub fn open(self: &Arc<Self>) -> Open {
        self.increment();
        Open(self.clone())
    }
}

/// An item that is counted in a gauge until this is dropped.
#[derive(Debug)]
pub struct Open(Arc<Counter>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.take(1);
    }
}
