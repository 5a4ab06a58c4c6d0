//! Reads values from the mapped log without blocking connection tasks on the disk.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quorate_store::{BytesError, CorruptValue, ValueAt, Values};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::disk::{Fetched, Reader, Segments};

impl Values for Reader<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        self.bytes(*at).map(Cow::Borrowed)
    }

    fn corrupt(&self, corrupt: &CorruptValue) {
        self.note(corrupt.clone());
    }
}

/// What a read waits for, kept between polls.
#[derive(Default)]
pub struct Waits {
    fetched: Fetched,
    fetching: Option<(ValueAt, JoinHandle<Vec<u8>>)>,
    /// Fetches a corrupt value from other members.
    pub(crate) repairing: Option<JoinHandle<bool>>,
}

/// The result of a read, and the corrupt value that made it fail, if any.
type Done<T, E> = (Result<T, E>, Option<CorruptValue>);

impl Waits {
    pub(crate) fn poll<G, T, E>(
        &mut self,
        context: &mut Context<'_>,
        segments: &Arc<Segments>,
        hold: impl Fn() -> G,
        mut attempt: impl FnMut(&G, &Reader<'_>) -> Result<T, E>,
    ) -> Poll<Done<T, E>> {
        loop {
            if let Some((span, fetching)) = &mut self.fetching {
                // If the thread panicked, use an empty value, which fails the checksum.
                let bytes = ready!(Pin::new(fetching).poll(context)).unwrap_or_default();
                self.fetched.insert(*span, bytes);
                self.fetching = None;
            }
            let (result, wanted, corrupt) = {
                // Lock the machine first: see `disk::segments`.
                let held = hold();
                let reader = segments.nonblocking_reader(&self.fetched);
                (
                    attempt(&held, &reader),
                    reader.wanted(),
                    reader.take_corrupt(),
                )
            };
            match wanted {
                Some(span) if result.is_err() => {
                    let segments = segments.clone();
                    let fetching = spawn_blocking(move || segments.fetch(span));
                    self.fetching = Some((span, fetching));
                }
                _ => {
                    self.fetched.clear();
                    return Poll::Ready((result, corrupt));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::disk::FsDisk;

    /// A sparse segment without data: pages that were never read are not in memory.
    fn cold() -> (tempfile::TempDir, Arc<Segments>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(quorate_log::segment_name(1));
        std::fs::File::create(path)
            .unwrap()
            .set_len(1 << 20)
            .unwrap();
        let disk = FsDisk::open(directory.path()).unwrap();
        let segments = Segments::open(&disk, 0).unwrap();
        (directory, segments)
    }

    fn at(offset: u32, len: u32) -> ValueAt {
        ValueAt {
            segment: 1,
            offset,
            len,
            crc: 0,
        }
    }

    /// Reads these places. Returns their total length and the number of attempts.
    fn read(segments: &Arc<Segments>, places: &[ValueAt]) -> (Result<usize, BytesError>, usize) {
        let mut tries = 0;
        let lock = std::sync::RwLock::new(());
        let mut waits = Waits::default();
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let reading = poll_fn(|context| {
            // No lock is held while a value is loaded.
            drop(lock.try_write().unwrap());
            let hold = || lock.read().unwrap();
            waits.poll(context, segments, hold, |_, values| {
                tries += 1;
                let lens = places
                    .iter()
                    .map(|place| Ok(values.read(place)?.len()))
                    .collect::<Result<Vec<_>, _>>();
                Ok(lens?.into_iter().sum())
            })
        });
        let (result, _) = runtime.unwrap().block_on(reading);
        (result, tries)
    }

    #[test]
    fn what_is_not_in_memory_is_fetched_and_read_again() {
        let (_directory, segments) = cold();
        let far = 512 << 10;
        // Reading a hole brings it into memory on some file systems only.
        let (result, tries) = read(&segments, &[at(0, 10), at(far, 20), at(far, 20)]);
        assert_eq!((result, tries), (Ok(50), 3));
        let (result, tries) = read(&segments, &[at(1 << 20, 1)]);
        assert_eq!((result, tries), (Err(BytesError::Missing), 1));
    }

    #[test]
    fn what_cannot_be_fetched_does_not_verify() {
        let (directory, segments) = cold();
        std::fs::remove_file(directory.path().join(quorate_log::segment_name(1))).unwrap();
        let (result, tries) = read(&segments, &[at(0, 10)]);
        assert_eq!((result, tries), (Ok(0), 2), "a length that no value has");
    }
}
