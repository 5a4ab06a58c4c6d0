//! Chooses how a range or a read-only transaction is read, by its size.
//!
//! The size is not known in advance, so a read starts with small limits, and is repeated with
//! larger ones. A range is read:
//!
//! 1. at once, if it is small: most are;
//! 2. at once after the other long reads of the thread, if it is within the [`RangeLimits`];
//! 3. in [`Pages`] of one revision. If the request is for the latest revision, and that is purged
//!    before the first page is ready, this is retried with the new latest one;
//! 4. at once without limits, if compactions have defeated [`PAGING_ATTEMPTS`].

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_net::backpressure::{has_response_room, long_read_turn, response_room, while_room};
use quorate_net::memory::CallMemory;
use quorate_net::turns::thread_turn;
use quorate_store::command::{Range, Txn};
use quorate_store::{
    CostLimits, ReadError, Refusal, Requester, Revision, Row, Store, TxnReply, ValueError, Values,
};

use super::access::Reader;
use super::encoder::RangeEncoder;
use super::pages::Pages;
use crate::error::Unavailable;

/// Number of attempts to begin reading a range in pages.
const PAGING_ATTEMPTS: usize = 4;
/// Limits of a read that does not wait for its turn.
const SMALL_KEYS: usize = 64;
const SMALL_BYTES: usize = 64 << 10;

/// Limits of a range that is read at once. A larger one would block writes, or take memory, for too
/// long.
#[derive(Clone, Copy)]
pub struct RangeLimits {
    /// Keys that are examined, including deleted ones. Most that are only counted are not.
    pub keys: usize,
    /// Length of a response with several rows, in bytes.
    pub bytes: usize,
}

impl Default for RangeLimits {
    fn default() -> Self {
        Self { keys: 4_096, bytes: 1 << 20 }
    }
}

/// The result of [`Reader::range`].
pub enum RangeOutput<E> {
    /// The complete response.
    Buffered(Bytes),
    /// The first page of rows, and the others.
    Paged(BytesMut, Box<Pages<E>>),
}

impl Reader {
    /// Reads a range of any size for a client.
    ///
    /// # Errors
    /// If the client may not read the range, or the revision or a value cannot be read.
    pub async fn range<E: RangeEncoder>(
        self: &Arc<Self>,
        memory: &CallMemory<'_>,
        requester: &Requester,
        range: &Range,
        limits: RangeLimits,
        encoder: E,
    ) -> Result<RangeOutput<E>, ReadError> {
        let read = RangeRead { reader: self, memory, requester, range, encoder };
        let small = RangeLimits { keys: limits.keys.min(SMALL_KEYS), ..limits };
        match read.within(small, SMALL_BYTES).await? {
            Some(response) => Ok(RangeOutput::Buffered(response)),
            // Boxed to keep the future of small ranges small.
            None => Box::pin(read.large(limits)).await,
        }
    }

    /// Begins to read a range in pages, however small it is.
    ///
    /// # Errors
    /// As [`Self::range`].
    pub async fn pages<E: RangeEncoder>(
        self: &Arc<Self>,
        memory: &CallMemory<'_>,
        requester: &Requester,
        range: &Range,
        encoder: E,
    ) -> Result<Pages<E>, ReadError> {
        let permit = |store: &Store| store.permit_read(requester, &range.range);
        self.view(permit).await?;
        long_read_turn(memory).await;
        Pages::begin(self, memory, range, encoder).await
    }

    /// Executes a transaction that only reads. Also returns the revision that it has read.
    ///
    /// # Errors
    /// As [`Self::range`]. The inner error refuses a transaction that is too large.
    pub async fn txn(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
        txn: &Txn,
    ) -> Result<Result<(Revision, TxnReply), Unavailable>, ReadError> {
        let within = |limits: CostLimits| {
            move |store: &Store, values: &dyn Values| {
                store.permit_read_txn(requester, txn)?;
                let cost = store.txn_cost(txn, limits);
                if cost.is_too_much_work {
                    return Ok(Err(Unavailable::TooMuchWork));
                }
                if cost.response_bytes > limits.response_bytes {
                    return Ok(Err(Unavailable::ResponseTooLong(limits.response_bytes)));
                }
                let bytes = cost.memory_bytes() + memory.conversion_bytes(cost.response_bytes);
                memory.cover(bytes).map_err(ValueError::NoMemory)?;
                Ok(Ok((store.revision(), store.read_txn(txn, values)?)))
            }
        };
        // Most transactions are small, and should not queue behind long reads.
        let limits = self.cost_limits();
        let small = CostLimits { response_bytes: SMALL_BYTES as u64, ..limits };
        let result = self.read(memory, within(small)).await?;
        if !matches!(result, Err(Unavailable::ResponseTooLong(_))) {
            return Ok(result);
        }
        self.read_in_turn(memory, within(limits)).await
    }
}

struct RangeRead<'a, E> {
    reader: &'a Arc<Reader>,
    memory: &'a CallMemory<'a>,
    requester: &'a Requester,
    range: &'a Range,
    encoder: E,
}

impl<E: RangeEncoder> RangeRead<'_, E> {
    /// Reads the range at once. Returns `None` if it exceeds the `limits`, or if its response is
    /// longer than `max_bytes`. Only `max_bytes` limits the length of a single row, because pages
    /// would not make it shorter.
    async fn within(
        &self,
        limits: RangeLimits,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, ReadError> {
        let keys = limits.keys;
        let bytes = limits.bytes.min(max_bytes);
        let read = self.reader.read(self.memory, |store, values| {
            store.permit_read(self.requester, &self.range.range)?;
            let Some(rows) = store.range_within(self.range, values, keys, bytes)? else {
                return Ok(None);
            };
            let max = if rows.rows.len() > 1 { bytes } else { max_bytes };
            let response = self.encoder.response(self.memory, store.revision(), &rows, max, values);
            // After a miss, request all values together instead of one per retry.
            let prefetch = |row: &Row<'_>| row.version.prefetch(values);
            Ok(response.inspect_err(|_| rows.rows.iter().for_each(prefetch))?)
        });
        read.await
    }

    /// [`Self::within`] for a response of any length, once the connection has room for it.
    async fn with_room(&self, limits: RangeLimits) -> Result<Option<Bytes>, ReadError> {
        loop {
            // A small response needs no room, even if the range has many keys (CALLS-2).
            if !has_response_room(self.memory)
                && let Some(response) = self.within(limits, SMALL_BYTES).await?
            {
                return Ok(Some(response));
            }
            response_room(self.memory).await;
            if let Some(result) = while_room(self.memory, self.within(limits, usize::MAX)).await {
                return result;
            }
        }
    }

    /// Steps 2 to 4 of the module's list.
    async fn large(&self, limits: RangeLimits) -> Result<RangeOutput<E>, ReadError> {
        thread_turn().await;
        if let Some(response) = self.with_room(limits).await? {
            return Ok(RangeOutput::Buffered(response));
        }
        for _ in 0..PAGING_ATTEMPTS {
            match self.first_page().await {
                // The client asked for the latest revision, so a newer one is just as good.
                Err(ReadError::Refused(Refusal::Compacted { .. })) if self.range.revision <= 0 => {}
                result => return result,
            }
        }
        // Last resort: a read under a single lock cannot be interrupted by a compaction.
        let unlimited = RangeLimits { keys: usize::MAX, bytes: usize::MAX };
        let response = self.with_room(unlimited).await?;
        Ok(RangeOutput::Buffered(response.expect("it has no limits")))
    }

    /// Reads the first page before the response begins, while an error can still be retried.
    async fn first_page(&self) -> Result<RangeOutput<E>, ReadError> {
        let mut pages = Pages::begin(self.reader, self.memory, self.range, self.encoder).await?;
        let first = pages.read(u64::MAX).await?;
        Ok(RangeOutput::Paged(first, Box::new(pages)))
    }
}
