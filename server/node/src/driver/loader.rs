//! Loads the values that a command needs on another thread, while the command is paused (APPLY-4).
//!
//! LOADER-1: after a load, the command reads its values even if they are still not in memory. They
//!     may be unreadable, or too large for the page cache.
//! LOADER-2: the command gets the result of the load, so it never repeats a read that has failed.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};

use quorate_store::command::RequestId;
use quorate_store::{BytesError, ValueAt, Values};

use crate::disk::{Fetched, Reader, Segments, spawn_load};
use crate::inbox::Inbox;
use crate::mutex::Mutex;

/// Maximum size of the result of a load. Further values are only in the page cache.
const MAX_FETCHED_BYTES: usize = 16 << 20;

/// Runs one load at a time.
#[derive(Default)]
pub(super) struct Loader {
    is_running: AtomicBool,
    /// A load has ended, and its command has not continued yet.
    has_loaded: AtomicBool,
    has_progressed: AtomicBool,
    /// The result of the last load. An unreadable value is empty, and fails its checksum.
    fetched: Mutex<Fetched>,
}

/// The values for one slice of commands.
pub(super) struct SliceValues<'a> {
    loader: &'a Loader,
    reader: &'a Reader<'a>,
    inbox: &'a Inbox,
    fetched: MutexGuard<'a, Fetched>,
    /// The spans that the paused command waits for.
    cold: RefCell<BTreeSet<ValueAt>>,
}

impl Loader {
    /// Whether the paused command cannot continue yet.
    pub(super) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Acquire)
    }

    /// Whether a value was read from the disk since the last call.
    pub(super) fn take_progress(&self) -> bool {
        self.has_progressed.swap(false, Ordering::Relaxed)
    }

    pub(super) fn values<'a>(
        &'a self,
        reader: &'a Reader<'a>,
        inbox: &'a Inbox,
    ) -> SliceValues<'a> {
        SliceValues {
            loader: self,
            reader,
            inbox,
            fetched: self.fetched.lock(),
            cold: RefCell::default(),
        }
    }

    /// Loads spans, and then calls `wake`.
    pub(super) fn start(
        self: Arc<Self>,
        segments: Arc<Segments>,
        spans: Vec<ValueAt>,
        wake: impl FnOnce() + Send + 'static,
    ) {
        self.is_running.store(true, Ordering::Release);
        tokio::spawn(async move {
            let count = spans.len();
            let loader = self.clone();
            // After a panic, the command reads the values itself.
            spawn_load("a write", count, move || loader.load(&segments, &spans)).await;
            self.has_loaded.store(true, Ordering::Relaxed);
            // Clear the flag before waking the driver, or its turn would leave the command paused.
            self.is_running.store(false, Ordering::Release);
            wake();
        });
    }

    /// Frees the result of the last load, once its command is complete.
    pub(super) fn clear(&self) {
        self.fetched.lock().clear();
    }

    fn load(&self, segments: &Segments, spans: &[ValueAt]) {
        let mut fetched = Fetched::new();
        let mut free_bytes = MAX_FETCHED_BYTES;
        for (span, bytes) in spans.iter().zip(segments.read_all(spans)) {
            // A slow disk counts as progress, but a failed read does not.
            if bytes.len() == span.len as usize {
                self.has_progressed.store(true, Ordering::Relaxed);
            }
            if bytes.len() <= free_bytes {
                free_bytes -= bytes.len();
                fetched.insert(*span, bytes);
            }
        }
        *self.fetched.lock() = fetched;
    }
}

impl SliceValues<'_> {
    /// The spans to load; none if no command waits.
    pub(super) fn into_cold(self) -> Vec<ValueAt> {
        self.cold.into_inner().into_iter().collect()
    }

    fn is_cold(&self, at: &ValueAt) -> bool {
        matches!(self.reader.bytes(*at), Err(BytesError::NotResident))
    }
}

impl Values for SliceValues<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        match self.fetched.get(at) {
            Some(bytes) => Ok(Cow::Borrowed(bytes)),
            None => self.reader.value(*at),
        }
    }

    fn prefetch(&self, at: &ValueAt) {
        if self.is_cold(at) {
            self.cold.borrow_mut().insert(*at);
        }
    }

    fn reserve_reply(&self, id: &RequestId, bytes: u64) -> bool {
        self.inbox.lock().waiters.reserve_reply(id.counter, bytes)
    }

    fn must_wait(&self, needed: &mut dyn Iterator<Item = ValueAt>) -> bool {
        // A resumed command first repeats the call that paused it. It must proceed now (LOADER-1).
        if self.loader.has_loaded.swap(false, Ordering::Relaxed) {
            return false;
        }
        let cold: Vec<ValueAt> = needed.filter(|at| self.is_cold(at)).collect();
        let must_wait = cold.iter().any(|at| !self.fetched.contains_key(at));
        if must_wait {
            // Also the fetched ones, because the next load replaces them.
            self.cold.borrow_mut().extend(cold);
        }
        must_wait
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use tokio::sync::oneshot;

    use super::*;
    use crate::disk::FsDisk;
    use crate::unlocked::Unlocked;

    /// A sparse segment without data: pages that were never read are not in memory.
    fn cold_segment() -> (tempfile::TempDir, File, Arc<Segments>) {
        let directory = tempfile::tempdir().unwrap();
        let file = File::create(directory.path().join(quorate_log::segment_name(1))).unwrap();
        file.set_len(2 << 20).unwrap();
        let segments = Segments::open(&FsDisk::open(directory.path()).unwrap()).unwrap();
        (directory, file, segments)
    }

    /// LOADER-1, LOADER-2
    #[tokio::test]
    async fn a_command_waits_only_once_for_a_value_that_cannot_be_loaded() {
        let (_directory, file, segments) = cold_segment();
        file.set_len(0).unwrap();
        let loader = Arc::new(Loader::default());
        let at = ValueAt::of(1, 0, b"value");
        let inbox = Inbox::new(usize::MAX);
        let ask = || {
            let reader = segments.reader(Unlocked::for_test());
            let values = loader.values(&reader, &inbox);
            let must_wait = values.must_wait(&mut std::iter::once(at));
            let cold = values.into_cold();
            (must_wait, cold)
        };
        let read_len = || {
            let reader = segments.reader(Unlocked::for_test());
            loader.values(&reader, &inbox).read(&at).map(|bytes| bytes.len())
        };
        assert_eq!(ask(), (true, vec![at]));
        let (sender, woken) = oneshot::channel();
        let wake = move || sender.send(()).unwrap();
        Arc::clone(&loader).start(segments.clone(), vec![at], wake);
        assert!(loader.is_running());
        woken.await.unwrap();
        assert!(!loader.is_running());
        file.set_len(2 << 20).unwrap();
        for _ in 0..2 {
            assert_eq!(ask(), (false, Vec::new()));
            assert_eq!(read_len(), Ok(0), "the disk is not read again");
        }
        loader.clear();
        assert_eq!(ask(), (true, vec![at]), "the next command waits again");
        assert_eq!(read_len(), Ok(5));
    }

    #[test]
    fn only_a_successful_read_counts_as_progress() {
        let (_directory, _file, segments) = cold_segment();
        let loader = Loader::default();
        let mut spans = vec![ValueAt::of(2, 0, b"value"); 128];
        loader.load(&segments, &spans);
        assert!(!loader.take_progress());
        spans.push(ValueAt::of(1, 0, b"value"));
        loader.load(&segments, &spans);
        assert!(loader.take_progress());
        assert!(!loader.take_progress());
    }

    #[test]
    fn the_result_of_a_load_is_bounded_but_has_every_failure() {
        let (_directory, _file, segments) = cold_segment();
        let large = ValueAt::of(1, 0, &vec![0; 1 << 20]);
        let mut spans: Vec<_> = (0..32).map(|offset| ValueAt { offset, ..large }).collect();
        let missing = ValueAt::of(2, 0, b"value");
        spans.push(missing);
        let loader = Loader::default();
        loader.load(&segments, &spans);
        let fetched = loader.fetched.lock();
        assert_eq!(fetched.values().map(Vec::len).sum::<usize>(), MAX_FETCHED_BYTES);
        assert!(fetched[&missing].is_empty());
    }
}
