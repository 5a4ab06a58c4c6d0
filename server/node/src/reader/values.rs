//! Reads values from the mapped log without blocking connection tasks on the disk.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quorate_member::StateMachine;
use quorate_net::memory::CallMemory;
use quorate_store::{BytesError, CorruptValue, Key, Revision, ValueAt, ValueError, Values};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::disk::{Fetched, Reader, Segments, spawn_load};
use crate::state::State;
use crate::unlocked::Unlocked;

/// Pause before a read asks for a permit again.
const PERMIT_RETRY: Duration = Duration::from_millis(20);

/// The memory of a loaded value beside its bytes.
const SPAN_BYTES: u64 = 128;

type Load = Pin<Box<dyn Future<Output = Vec<Vec<u8>>> + Send + Sync>>;

impl Values for Reader<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        self.value(*at)
    }

    fn prefetch(&self, at: &ValueAt) {
        // It notes the span if that is not in memory.
        let _ = self.bytes(*at);
    }

    fn corrupt(&self, corrupt: &CorruptValue) {
        self.note(corrupt.clone());
    }
}

/// What a read waits for, kept between polls.
#[derive(Default)]
pub struct Waits {
    /// The caller has a thread of its own, which may wait for the disk.
    may_block: bool,
    fetched: Fetched,
    /// The spans that `fetching` loads.
    cold: Vec<ValueAt>,
    fetching: Option<Load>,
    /// Fetches a corrupt value from other members.
    pub(super) repairing: Option<JoinHandle<bool>>,
    /// The key and revision of each value whose repair this read has started (VALUE-2).
    pub(super) repairs: BTreeSet<(Key, Revision)>,
}

/// The result of a read, and the corrupt value that made it fail, if any.
type Done<T, E> = (Result<T, E>, Option<CorruptValue>);

impl Waits {
    /// For a thread that may block. Its reads need no permit, and no runtime that still runs.
    pub(super) fn blocking() -> Self {
        Self { may_block: true, ..Self::default() }
    }

    pub(super) fn poll<T, E: From<ValueError>>(
        &mut self,
        context: &mut Context<'_>,
        memory: &CallMemory<'_>,
        state: &State,
        mut attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, E>,
    ) -> Poll<Done<T, E>> {
        loop {
            if let Some(fetching) = &mut self.fetching {
                let values = ready!(fetching.as_mut().poll(context));
                // If the thread panicked, use empty values, which fail the checksum.
                let values = values.into_iter().chain(std::iter::repeat(Vec::new()));
                self.fetched.extend(self.cold.drain(..).zip(values));
                self.fetching = None;
            }
            // The block releases the locks before any disk access.
            let (result, cold, corrupt) = {
                let (state_machine, values) =
                    state.read_with_values(Unlocked::of(context), &self.fetched);
                let result = attempt(&state_machine, &values);
                (result, values.take_cold(), values.take_corrupt())
            };
            // A failure with nothing to load is a real error, and retrying would not help.
            if result.is_ok() || cold.is_empty() {
                self.fetched.clear();
                return Poll::Ready((result, corrupt));
            }
            if let Err(refusal) = memory.cover_loaded(self.bytes_with(&cold)) {
                self.fetched.clear();
                return Poll::Ready((Err(ValueError::NoMemory(refusal).into()), corrupt));
            }
            if self.may_block {
                let values = state.segments.fetch(&cold);
                self.fetched.extend(cold.into_iter().zip(values));
                continue;
            }
            let segments = state.segments.clone();
            let permits = state.load_permits.clone();
            self.fetching = Some(Box::pin(load(segments, permits, cold.clone())));
            self.cold = cold;
        }
    }

    /// The memory of the loaded values, once these spans are loaded, too.
    fn bytes_with(&self, cold: &[ValueAt]) -> u64 {
        let spans = self.fetched.keys().chain(cold);
        spans.map(|span| SPAN_BYTES + u64::from(span.len)).sum()
    }
}

/// Reads spans on another thread. That thread keeps its permit even if the client gives up, so
/// retries against a hung disk cannot take all threads of the pool.
async fn load(
    segments: Arc<Segments>,
    permits: Arc<Semaphore>,
    spans: Vec<ValueAt>,
) -> Vec<Vec<u8>> {
    // Not in the semaphore's queue: that would give permits to watches whose clients do not read.
    let permit = loop {
        match permits.clone().try_acquire_owned() {
            Ok(permit) => break permit,
            Err(_) => sleep(PERMIT_RETRY).await,
        }
    };
    let load = spawn_load("a read", spans.len(), move || {
        let _permit = permit;
        segments.fetch(&spans)
    });
    load.await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::disk::{FsDisk, LogQueue};

    #[derive(Debug, PartialEq)]
    enum Failure {
        Bytes(BytesError),
        Value(ValueError),
    }

    impl From<ValueError> for Failure {
        fn from(error: ValueError) -> Self {
            Self::Value(error)
        }
    }

    fn read_len(values: &dyn Values, span: &ValueAt) -> Result<usize, Failure> {
        values.read(span).map(|bytes| bytes.len()).map_err(Failure::Bytes)
    }

    /// A sparse segment without data: pages that were never read are not in memory.
    fn cold() -> (tempfile::TempDir, State) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(quorate_log::segment_name(1));
        std::fs::File::create(path).unwrap().set_len(1 << 20).unwrap();
        let disk = FsDisk::open(directory.path()).unwrap();
        let segments = Segments::open(&disk).unwrap();
        let state_machine = StateMachine::genesis([]);
        (directory, State::new(state_machine, LogQueue::new().0, segments))
    }

    fn at(offset: u32, len: u32) -> ValueAt {
        ValueAt { segment: 1, offset, len, crc: 0 }
    }

    /// Reads these spans. Returns their total length and the number of attempts.
    fn read(state: &State, spans: &[ValueAt]) -> (Result<usize, Failure>, usize) {
        let mut tries = 0;
        let mut waits = Waits::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let reading = poll_fn(|context| {
            waits.poll(context, &CallMemory::for_member(), state, |_, values| {
                tries += 1;
                spans.iter().map(|span| read_len(values, span)).sum()
            })
        });
        let (result, _) = runtime.unwrap().block_on(reading);
        (result, tries)
    }

    #[test]
    fn read_is_repeated_after_a_cold_value_is_loaded() {
        let (_directory, state) = cold();
        let far = 512 << 10;
        // Reading a hole brings it into memory on some file systems only.
        let (result, tries) = read(&state, &[at(0, 10), at(far, 20), at(far, 20)]);
        assert_eq!((result, tries), (Ok(50), 3));
        let (result, tries) = read(&state, &[at(1 << 20, 1)]);
        assert_eq!((result, tries), (Err(Failure::Bytes(BytesError::Missing)), 1));
    }

    #[test]
    fn announced_values_are_loaded_together() {
        let (_directory, state) = cold();
        let spans: Vec<_> = (0..2_000).map(|number| at(number * 500, 10)).collect();
        let mut tries = 0;
        let mut waits = Waits::default();
        let reading = poll_fn(|context| {
            waits.poll(context, &CallMemory::for_member(), &state, |_, values| {
                tries += 1;
                let read = spans.iter().try_for_each(|at| read_len(values, at).map(drop));
                read.inspect_err(|_| spans.iter().for_each(|at| values.prefetch(at)))
            })
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let (result, _) = runtime.unwrap().block_on(reading);
        assert_eq!((result, tries), (Ok(()), 2));
    }

    #[tokio::test]
    async fn reads_take_no_more_threads_while_all_loads_hang() {
        let (_directory, state) = cold();
        let permits = &state.load_permits;
        let hung = permits.acquire_many(permits.available_permits() as u32).await;
        let mut reads: Vec<_> = (0..1_000).map(|_| Waits::default()).collect();
        let poll = |waits: &mut Waits, context: &mut Context<'_>| {
            waits.poll(context, &CallMemory::for_member(), &state, |_, values| {
                read_len(values, &at(0, 10)).map(drop)
            })
        };
        // A read that had got a thread would bring the page into memory for the later ones.
        for waits in &mut reads {
            let is_pending = poll_fn(|context| Poll::Ready(poll(waits, context).is_pending()));
            assert!(is_pending.await);
        }
        let mut job = Waits::blocking();
        let done = poll_fn(|context| Poll::Ready(poll(&mut job, context))).await;
        assert!(matches!(done, Poll::Ready((Ok(()), None))), "a job needs no permit");
        drop(hung);
        for mut waits in reads {
            assert_eq!(poll_fn(|context| poll(&mut waits, context)).await.0, Ok(()));
        }
    }

    #[test]
    fn unreadable_value_is_loaded_as_empty() {
        let (directory, state) = cold();
        std::fs::remove_file(directory.path().join(quorate_log::segment_name(1))).unwrap();
        let (result, tries) = read(&state, &[at(0, 10)]);
        assert_eq!((result, tries), (Ok(0), 2), "a length that no value has");
    }
}
