//! What the reader needs to know of an API's wire format to read a range.

use bytes::{Bytes, BytesMut};
use quorate_net::memory::CallMemory;
use quorate_store::{RangeRows, Revision, Row, ValueError, Values};

/// Writes rows directly from the store to the bytes that are sent.
pub trait RangeEncoder: Copy + Send + Sync + 'static {
    /// Encodes a complete response of a store whose latest revision is `latest`. Returns `None` if
    /// it would be longer than `max_bytes`.
    ///
    /// # Errors
    /// If a value cannot be read, or `memory` cannot cover the response.
    fn response(
        self,
        memory: &CallMemory<'_>,
        latest: Revision,
        rows: &RangeRows<'_>,
        max_bytes: usize,
        values: &dyn Values,
    ) -> Result<Option<Bytes>, ValueError>;

    /// The number of bytes that [`Self::put_row`] writes.
    fn row_len(self, row: &Row<'_>) -> usize;

    /// Appends a row to a page.
    ///
    /// # Errors
    /// If the value cannot be read. Part of the row may have been written.
    fn put_row(
        self,
        page: &mut BytesMut,
        row: &Row<'_>,
        values: &dyn Values,
    ) -> Result<(), ValueError>;
}
