//! Loads the values that a command needs on another thread, while the command is paused (APPLY-4).
//!
//! LOADER-1: after a load, the command reads its values even if they are still not in memory. They
//!     may be unreadable, or too large for the page cache.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_store::{BytesError, ValueAt, Values};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::disk::{Reader, Segments};

/// A load that takes longer is logged.
const SLOW_LOAD: Duration = Duration::from_secs(1);

/// Runs one load at a time.
#[derive(Default)]
pub(super) struct Loader {
    is_running: AtomicBool,
    /// A load has ended, and its command has not continued yet.
    has_loaded: AtomicBool,
}

/// The values for one slice of commands.
pub(super) struct SliceValues<'a> {
    loader: &'a Loader,
    reader: &'a Reader<'a>,
    /// The spans that the paused command waits for.
    cold: RefCell<Vec<ValueAt>>,
}

impl Loader {
    /// Whether the paused command cannot continue yet.
    pub(super) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Acquire)
    }

    pub(super) fn values<'a>(&'a self, reader: &'a Reader<'a>) -> SliceValues<'a> {
        SliceValues {
            loader: self,
            reader,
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
            let mut load = spawn_blocking(move || segments.load(&spans));
            if timeout(SLOW_LOAD, &mut load).await.is_err() {
                tracing::warn!(
                    values = count,
                    "writes wait for values that are not in memory: reading the disk is slow"
                );
                // After a panic, too, the command reads the values itself.
                let _ = load.await;
            }
            self.has_loaded.store(true, Ordering::Relaxed);
            self.is_running.store(false, Ordering::Release);
            wake();
        });
    }
}

impl SliceValues<'_> {
    /// The spans to load; none if no command waits.
    pub(super) fn into_cold(self) -> Vec<ValueAt> {
        self.cold.into_inner()
    }
}

impl Values for SliceValues<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        self.reader.value(*at)
    }

    fn must_wait(&self, needed: &mut dyn Iterator<Item = ValueAt>) -> bool {
        // LOADER-1. A command that continues first repeats the question at which it has paused.
        if self.loader.has_loaded.swap(false, Ordering::Relaxed) {
            return false;
        }
        let is_cold = |at: &ValueAt| matches!(self.reader.bytes(*at), Err(BytesError::NotResident));
        let mut cold = self.cold.borrow_mut();
        cold.extend(needed.filter(is_cold));
        !cold.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use tokio::sync::oneshot;

    use super::*;
    use crate::disk::FsDisk;
    use crate::unlocked::Unlocked;

    /// LOADER-1
    #[tokio::test]
    async fn a_command_waits_only_once_for_a_value_that_cannot_be_loaded() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::create(directory.path().join(quorate_log::segment_name(1))).unwrap();
        file.set_len(1 << 20).unwrap();
        let segments = Segments::open(&FsDisk::open(directory.path()).unwrap()).unwrap();
        file.set_len(0).unwrap();
        let (loader, at) = (Arc::new(Loader::default()), ValueAt::of(1, 0, b"value"));
        let ask = || {
            let reader = segments.reader(Unlocked::for_test());
            let values = loader.values(&reader);
            let must_wait = values.must_wait(&mut std::iter::once(at));
            let cold = values.into_cold();
            (must_wait, cold)
        };
        assert_eq!(ask(), (true, vec![at]));
        let (sender, woken) = oneshot::channel();
        let wake = move || sender.send(()).unwrap();
        Arc::clone(&loader).start(segments.clone(), vec![at], wake);
        assert!(loader.is_running());
        woken.await.unwrap();
        assert!(!loader.is_running());
        assert_eq!(ask(), (false, Vec::new()));
        assert_eq!(ask(), (true, vec![at]), "the next command waits again");
    }
}
