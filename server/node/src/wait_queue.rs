//! The writes that wait for room among those in flight (ADMISSION-7).
//!
//! Only the first write is woken, and it keeps its turn until it is admitted or gives up.

use quorate_metrics::Counter;
use tokio::sync::{Mutex, MutexGuard, Notify};

#[derive(Default)]
pub(crate) struct WaitQueue {
    pub(crate) writes: Counter,
    /// Their memory, in bytes.
    pub(crate) bytes: Counter,
    /// Tokio grants it in the order of the requests.
    turn: Mutex<()>,
    room: Notify,
}

/// A waiting write. It leaves the queue when this is dropped.
pub(crate) struct Ticket<'a> {
    queue: &'a WaitQueue,
    bytes: u64,
    turn: Option<MutexGuard<'a, ()>>,
}

impl WaitQueue {
    pub(crate) fn enter(&self, bytes: u64) -> Ticket<'_> {
        self.writes.increment();
        self.bytes.add(bytes);
        Ticket { queue: self, bytes, turn: None }
    }

    /// Lets the first write try again.
    pub(crate) fn note_room(&self) {
        if self.bytes.get() > 0 {
            self.room.notify_one();
        }
    }
}

impl Ticket<'_> {
    pub(crate) fn is_first(&self) -> bool {
        self.turn.is_some()
    }

    /// Waits until the write is first, or, if it is, until there may be room.
    pub(crate) async fn wait(&mut self) {
        match self.turn {
            None => self.turn = Some(self.queue.turn.lock().await),
            Some(_) => self.queue.room.notified().await,
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.queue.writes.take(1);
        self.queue.bytes.take(self.bytes);
    }
}
