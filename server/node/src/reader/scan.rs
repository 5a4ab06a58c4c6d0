//! Runs long computations on blocking threads, for as long as their callers wait.

use std::sync::{Arc, Weak};

use quorate_store::{
    KeyVersion, ReadError, Refusal, Revision, Store, ValueError, Values, prefetch,
};

use super::access::Reader;
use super::pinned::Pinned;
use crate::unlocked::{Unlocked, spawn_blocking};

/// Approximate number of value bytes that one step reads.
const STEP_BYTES: usize = 256 << 10;

/// A read in several steps, on a thread that may block.
pub struct Scan<'a> {
    reader: &'a Reader,
    thread: &'a mut Unlocked,
    caller: &'a Caller,
    /// Fails once the state no longer has what the earlier steps have read.
    check: &'a dyn Fn(&Store) -> Result<(), Refusal>,
}

impl Scan<'_> {
    /// Runs `attempt`, which does bounded work, as [`Reader::read`] does.
    ///
    /// # Errors
    /// Those of `attempt`; [`Refusal::Compacted`] if the scan must end.
    pub fn step<T>(
        &mut self,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        self.reader.read_blocking(self.thread, |state_machine, values| {
            let store = state_machine.store();
            // Nobody receives this error.
            if self.caller.has_left() {
                return Err(store.refuse_compacted(0).into());
            }
            (self.check)(store)?;
            attempt(store, values)
        })
    }

    /// Calls `read` for each item and its version, in as many steps as needed, each with at most
    /// `max_items`. `find` returns the version, whose value `read` reads.
    ///
    /// # Errors
    /// As [`Self::step`].
    pub fn for_each<T>(
        &mut self,
        mut items: &mut [T],
        max_items: usize,
        find: impl for<'s> Fn(&T, &'s Store) -> Result<&'s KeyVersion, Refusal>,
        mut read: impl FnMut(&mut T, &KeyVersion, &dyn Values) -> Result<(), ValueError>,
    ) -> Result<(), ReadError> {
        while !items.is_empty() {
            let count = self.step(|store, values| {
                let mut count = 0;
                let mut bytes = 0;
                while count < items.len().min(max_items) && bytes < STEP_BYTES {
                    let version = find(&items[count], store)?;
                    match read(&mut items[count], version, values) {
                        Ok(()) => bytes += version.value_len(),
                        // A failed step is repeated, so end this one. The next loads the value.
                        Err(_) if count > 0 => break,
                        Err(error) => {
                            let versions = items.iter().map_while(|item| find(item, store).ok());
                            prefetch(versions, values);
                            return Err(error.into());
                        }
                    }
                    count += 1;
                }
                Ok(count)
            })?;
            assert!(count > 0, "a step that reads no item would repeat for ever");
            items = &mut items[count..];
        }
        Ok(())
    }
}

impl Reader {
    /// Runs `work`, which reads the history up to a revision; 0 or less means the latest. It gets
    /// that revision and the compacted one. A compaction or a replaced state restarts it.
    ///
    /// # Errors
    /// If the revision or a value cannot be read.
    pub async fn scan_history<T: Send + 'static>(
        self: &Arc<Self>,
        revision: i64,
        work: impl Fn(&mut Scan<'_>, Revision, i64) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let reader = self.clone();
        let scanned = on_thread(move |thread, caller| {
            let state = &reader.base.state;
            loop {
                // Under one lock, so that all three describe the same state.
                let state_machine = state.read(thread);
                let last = state_machine.store().resolve_revision(revision)?;
                let compacted = state_machine.store().compacted();
                let state_number = state.state_number();
                drop(state_machine);
                let check = |store: &Store| {
                    if store.compacted() != compacted || state.state_number() != state_number {
                        return Err(store.refuse_compacted(last.to_wire()));
                    }
                    Ok(())
                };
                let mut scan = Scan { reader: &reader, thread, caller, check: &check };
                match work(&mut scan, last, compacted) {
                    Err(ReadError::Refused(Refusal::Compacted { .. })) if !caller.has_left() => {}
                    result => return result,
                }
            }
        });
        scanned.await
    }
}

impl Pinned {
    /// Runs `work`, which reads the pinned revision.
    pub(super) async fn scan_on_thread<T: Send + 'static>(
        self: Arc<Self>,
        work: impl FnOnce(&mut Scan<'_>) -> T + Send + 'static,
    ) -> T {
        let scanned = on_thread(move |thread, caller| {
            work(&mut Scan {
                reader: &self.reader,
                thread,
                caller,
                check: &|store| self.check(store),
            })
        });
        scanned.await
    }
}

/// The task that a thread reads for.
struct Caller(Weak<()>);

impl Caller {
    /// Whether the task was dropped, usually because its client has disconnected.
    fn has_left(&self) -> bool {
        self.0.strong_count() == 0
    }
}

async fn on_thread<T: Send + 'static>(
    work: impl FnOnce(&mut Unlocked, &Caller) -> T + Send + 'static,
) -> T {
    // A blocking task cannot be aborted. It notices through this `Arc` that the future was dropped.
    let waiting = Arc::new(());
    let caller = Caller(Arc::downgrade(&waiting));
    let result = spawn_blocking(move |thread| work(thread, &caller)).await;
    drop(waiting);
    // It is cancelled only when the runtime shuts down, which also cancels this task.
    result.expect("reading does not panic")
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn thread_learns_that_its_caller_was_dropped() {
        let (ended, is_ended) = std::sync::mpsc::channel();
        let mut reading = Box::pin(on_thread(move |_, caller| {
            while !caller.has_left() {
                std::thread::yield_now();
            }
            ended.send(()).expect("the test waits");
        }));
        assert!(reading.as_mut().now_or_never().is_none());
        drop(reading);
        is_ended.recv().expect("it ends");
        assert!(!on_thread(|_, caller| caller.has_left()).await);
    }
}
