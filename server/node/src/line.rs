//! The writes that wait for room among those in flight (ADMISSION-7).
//!
//! Only the first in line is woken, and it keeps its turn until it is admitted or gives up.

use quorate_metrics::Counter;
use tokio::sync::{Mutex, MutexGuard, Notify};

#[derive(Default)]
pub(crate) struct Line {
    pub(crate) writes: Counter,
    /// Their memory, in bytes.
    pub(crate) bytes: Counter,
    /// Tokio grants it in the order of the requests.
    turn: Mutex<()>,
    room: Notify,
}

/// A write in line. It leaves when this is dropped.
pub(crate) struct Ticket<'a> {
    line: &'a Line,
    bytes: u64,
    turn: Option<MutexGuard<'a, ()>>,
}

impl Line {
    pub(crate) fn enter(&self, bytes: u64) -> Ticket<'_> {
        self.writes.increment();
        self.bytes.add(bytes);
        Ticket { line: self, bytes, turn: None }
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
            None => self.turn = Some(self.line.turn.lock().await),
            Some(_) => self.line.room.notified().await,
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.line.writes.take(1);
        self.line.bytes.take(self.bytes);
    }
}
