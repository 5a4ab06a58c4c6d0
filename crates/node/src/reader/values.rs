//! Reads values from the mapped log without blocking connection tasks on the disk.

use std::borrow::Cow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_member::StateMachine;
use quorate_store::{BytesError, CorruptValue, ValueAt, Values};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::disk::{Fetched, Reader};
use crate::state::State;
use crate::unlocked::Unlocked;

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
    fetched: Fetched,
    /// The spans that `fetching` loads.
    cold: Vec<ValueAt>,
    fetching: Option<JoinHandle<Vec<Vec<u8>>>>,
    /// Fetches a corrupt value from other members.
    pub(super) repairing: Option<JoinHandle<bool>>,
}

/// The result of a read, and the corrupt value that made it fail, if any.
type Done<T, E> = (Result<T, E>, Option<CorruptValue>);

impl Waits {
    pub(super) fn poll<T, E>(
        &mut self,
        context: &mut Context<'_>,
        state: &State,
        mut attempt: impl FnMut(&StateMachine, &dyn Values) -> Result<T, E>,
    ) -> Poll<Done<T, E>> {
        loop {
            if let Some(fetching) = &mut self.fetching {
                // If the thread panicked, use empty values, which fail the checksum.
                let values = ready!(Pin::new(fetching).poll(context)).unwrap_or_default();
                let values = values.into_iter().chain(std::iter::repeat(Vec::new()));
                self.fetched.extend(self.cold.drain(..).zip(values));
                self.fetching = None;
            }
            let (result, cold, corrupt) = {
                let (state_machine, values) =
                    state.read_with_values(Unlocked::of(context), &self.fetched);
                let result = attempt(&state_machine, &values);
                (result, values.take_cold(), values.take_corrupt())
            };
            if result.is_ok() || cold.is_empty() {
                self.fetched.clear();
                return Poll::Ready((result, corrupt));
            }
            let (segments, spans) = (state.segments.clone(), cold.clone());
            self.fetching = Some(spawn_blocking(move || segments.fetch(&spans)));
            self.cold = cold;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::disk::{FsDisk, LogQueue, Segments};

    /// A sparse segment without data: pages that were never read are not in memory.
    fn cold() -> (tempfile::TempDir, State) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(quorate_log::segment_name(1));
        std::fs::File::create(path)
            .unwrap()
            .set_len(1 << 20)
            .unwrap();
        let disk = FsDisk::open(directory.path()).unwrap();
        let segments = Segments::open(&disk).unwrap();
        let state_machine = StateMachine::genesis([]);
        (
            directory,
            State::new(
                state_machine,
                crate::auth::Identities::for_test(),
                LogQueue::new().0,
                segments,
            ),
        )
    }

    fn at(offset: u32, len: u32) -> ValueAt {
        ValueAt {
            segment: 1,
            offset,
            len,
            crc: 0,
        }
    }

    /// Reads these spans. Returns their total length and the number of attempts.
    fn read(state: &State, spans: &[ValueAt]) -> (Result<usize, BytesError>, usize) {
        let mut tries = 0;
        let mut waits = Waits::default();
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let reading = poll_fn(|context| {
            waits.poll(context, state, |_, values| {
                tries += 1;
                let lens = spans
                    .iter()
                    .map(|span| Ok(values.read(span)?.len()))
                    .collect::<Result<Vec<_>, _>>();
                Ok(lens?.into_iter().sum())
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
        assert_eq!((result, tries), (Err(BytesError::Missing), 1));
    }

    #[test]
    fn announced_values_are_loaded_together() {
        let (_directory, state) = cold();
        let spans = Vec::from_iter((0..2_000).map(|number| at(number * 500, 10)));
        let (mut tries, mut waits) = (0, Waits::default());
        let reading = poll_fn(|context| {
            waits.poll(context, &state, |_, values| {
                tries += 1;
                let read = spans.iter().try_for_each(|at| values.read(at).map(drop));
                read.inspect_err(|_| spans.iter().for_each(|at| values.prefetch(at)))
            })
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let (result, _) = runtime.unwrap().block_on(reading);
        assert_eq!((result, tries), (Ok(()), 2));
    }

    #[test]
    fn unreadable_value_is_loaded_as_empty() {
        let (directory, state) = cold();
        std::fs::remove_file(directory.path().join(quorate_log::segment_name(1))).unwrap();
        let (result, tries) = read(&state, &[at(0, 10)]);
        assert_eq!((result, tries), (Ok(0), 2), "a length that no value has");
    }
}
