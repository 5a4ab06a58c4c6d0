//! Reads one revision in several steps, between which commands are applied.
//!
//! PINNED-1: all steps see the same keys and versions, or fail with [`Refusal::Compacted`].

use std::future::poll_fn;
use std::sync::Arc;

use quorate_net::backpressure::long_read_turn;
use quorate_net::memory::CallMemory;
use quorate_planted::test_assert;
use quorate_store::{ReadError, Refusal, Revision, Store, Values};

use super::access::Reader;
use super::values::Waits;

/// A revision that stays readable for a while after it is compacted (LONGREADS-1).
pub struct Pinned {
    pub(super) reader: Arc<Reader>,
    revision: Revision,
    /// How often the state was replaced before.
    state_number: u64,
}

impl Reader {
    /// Pins the revision of a request; 0 or less means the latest. Also returns the latest one.
    ///
    /// # Errors
    /// If the revision cannot be read.
    pub async fn pin(self: &Arc<Self>, revision: i64) -> Result<(Pinned, Revision), Refusal> {
        let pin = |store: &Store| {
            let pinned = self.pin_in(store, store.resolve_revision(revision)?);
            Ok((pinned, store.revision()))
        };
        self.view(pin).await
    }

    /// Pins a revision from within a read, which has found it to be readable in the store.
    pub fn pin_in(self: &Arc<Self>, store: &Store, revision: Revision) -> Pinned {
        test_assert!(revision >= store.oldest_unpurged(), "PINNED-1: the revision is purged");
        self.base.state.long_reads.begin(revision);
        Pinned { reader: self.clone(), revision, state_number: self.base.state.state_number() }
    }
}

impl Pinned {
    /// The pinned revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// [`Reader::read`], if the revision is still there.
    ///
    /// # Errors
    /// [`Refusal::Compacted`], and those of `attempt`.
    pub async fn read<T, E: Into<ReadError>>(
        &self,
        memory: &CallMemory<'_>,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, E>,
    ) -> Result<T, ReadError> {
        let read = self.reader.read(memory, |store, values| {
            self.check(store)?;
            attempt(store, values).map_err(Into::into)
        });
        read.await
    }

    /// [`Self::read`], after the other long reads of this thread have had a turn.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_in_turn<T, E: Into<ReadError>>(
        &self,
        memory: &CallMemory<'_>,
        mut attempt: impl FnMut(&Store, &dyn Values) -> Result<T, E>,
    ) -> Result<T, ReadError> {
        let read = self.reader.read_in_turn(memory, |store, values| {
            self.check(store)?;
            attempt(store, values).map_err(Into::into)
        });
        read.await
    }

    /// Calls `step`, which does bounded work, for as long as it returns true. Other requests are
    /// served between two steps.
    ///
    /// # Errors
    /// [`Refusal::Compacted`], and those of `step`.
    pub async fn scan(
        &self,
        memory: &CallMemory<'_>,
        mut step: impl FnMut(&Store) -> Result<bool, Refusal>,
    ) -> Result<(), ReadError> {
        let mut waits = Waits::default();
        let mut step = |store: &Store, _: &dyn Values| {
            self.check(store)?;
            step(store).map_err(ReadError::Refused)
        };
        // Not `Reader::read`, which would add a span for each step to the request's trace.
        while poll_fn(|context| self.reader.poll_read(context, memory, &mut waits, &mut step))
            .await?
        {
            long_read_turn(memory).await;
        }
        Ok(())
    }

    /// Logs why a response that has begun cannot be completed. Its status was sent already, so
    /// proxies and access logs show a success.
    pub fn report_abort(&self, error: &ReadError) {
        if self.reader.base.state.long_reads.should_report_abort() {
            let revision = self.revision.get();
            tracing::warn!(revision, %error, "aborted a long list; its client must retry");
        }
    }

    /// PINNED-1: a state that has replaced this member's may have other keys at the revision.
    pub(super) fn check(&self, store: &Store) -> Result<(), Refusal> {
        if self.state_number != self.reader.base.state.state_number()
            || self.revision < store.oldest_unpurged()
        {
            return Err(store.refuse_compacted(self.revision.to_wire()));
        }
        Ok(())
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        self.reader.base.state.long_reads.end(self.revision);
    }
}
