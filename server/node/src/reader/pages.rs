//! Reads a long range page by page, while it is sent.
//!
//! A response starts with its length, so the range is read twice: first to measure it, then to
//! encode it. Only the current page is in memory. If the order is not ascending by key, so are the
//! keys of all rows ([`sorted`]).
//!
//! PAGES-1: both passes find the same rows, because they read one revision (PINNED-1).

use std::sync::Arc;

use bytes::BytesMut;
use quorate_net::backpressure::{long_read_turn, response_room, while_room};
use quorate_net::memory::{ALLOWANCE_BYTES, CallMemory, Purpose, Reservation};
use quorate_planted::test_assert;
use quorate_store::command::{Range, SortTarget};
use quorate_store::{Key, KeyRange, ReadError, Revision, Row, Store, ValueError, Values, prefetch};

use super::access::Reader;
use super::encoder::RangeEncoder;
use super::pinned::Pinned;
use super::sorted::{self, STEP_KEYS};

/// Number of keys that are examined for one page.
const PAGE_KEYS: usize = 512;
/// A page has at most this many bytes, unless it has only one row.
pub const PAGE_BYTES: usize = 128 << 10;
/// Room for what follows the last row of a response, in bytes.
const TAIL_BYTES: usize = 32;

/// What is known of a range before its rows are read.
#[derive(Clone, Copy, Default)]
pub struct RangeSummary {
    /// The store's latest revision when the read began.
    pub latest: Revision,
    /// Number of keys in the range.
    pub count: u64,
    /// Total length of the pages, in bytes.
    pub bytes: usize,
    /// Whether the request's limit cut off rows.
    pub more: bool,
}

/// The rows of a range that were not read yet.
pub struct Pages<E> {
    memory: CallMemory<'static>,
    pinned: Arc<Pinned>,
    range: Range,
    encoder: E,
    summary: RangeSummary,
    rest: Rest,
    remaining_rows: u64,
    /// The memory of the keys in `rest`.
    rest_memory: Reservation,
}

/// The result of one step.
struct Page {
    bytes: BytesMut,
    rows: u64,
    /// The last key that was examined.
    last: Key,
}

/// Source of the next rows.
enum Rest {
    InOrder(KeyRange),
    Sorted(std::vec::IntoIter<Key>),
}

impl<E: RangeEncoder> Pages<E> {
    /// Pins the revision, measures the range, and sorts its keys if necessary.
    pub(super) async fn begin(
        reader: &Arc<Reader>,
        memory: &CallMemory<'_>,
        range: &Range,
        encoder: E,
    ) -> Result<Self, ReadError> {
        let (pinned, latest) = reader.pin(range.revision).await?;
        let mut pages = Self {
            memory: memory.share(),
            pinned: Arc::new(pinned),
            range: range.clone(),
            encoder,
            summary: RangeSummary::default(),
            rest: Rest::InOrder(range.range.clone()),
            remaining_rows: 0,
            rest_memory: memory.client().reservation(Purpose::Work),
        };
        pages.summary.latest = latest;
        pages.measure().await?;
        let is_in_order = range.sort.target == SortTarget::Key && !range.sort.descending;
        if !is_in_order && !range.count_only {
            let mut bytes = pages.summary.count * sorted::ROW_BYTES;
            if range.sort.target == SortTarget::Value {
                // The pivot is a copy of a value.
                bytes += reader.base.process.config().max_request_bytes;
            }
            let reserved = memory.reserve_apart(bytes).await;
            pages.rest_memory = reserved.map_err(ValueError::NoMemory)?;
            // The limit now selects other rows, but as many.
            let pinned = pages.pinned.clone();
            let summary = &mut pages.summary;
            let (keys, bytes) = sorted::keys(pinned, range.clone(), encoder, summary.count).await?;
            assert_eq!(keys.len() as u64, pages.remaining_rows, "PAGES-1");
            summary.bytes = bytes;
            pages.rest_memory.shrink(size_of_val(&keys[..]) as u64);
            pages.rest = Rest::Sorted(keys.into_iter());
        }
        Ok(pages)
    }

    /// The totals of all pages.
    pub fn summary(&self) -> RangeSummary {
        self.summary
    }

    /// Whether all rows were read.
    pub fn is_done(&self) -> bool {
        self.remaining_rows == 0
    }

    /// Waits for a turn, and reads the next page. It has at most `max_rows`, and at least one row
    /// unless all were read.
    ///
    /// # Errors
    /// If the revision was purged, or a value cannot be read.
    pub async fn next(&mut self, max_rows: u64) -> Result<BytesMut, ReadError> {
        long_read_turn(&self.memory).await;
        let page = self.read(max_rows).await;
        page.inspect_err(|error| self.pinned.report_abort(error))
    }

    /// Waits for a turn like [`Self::next`], for a caller that sends padding instead of a page.
    pub async fn skip(&mut self) {
        long_read_turn(&self.memory).await;
    }

    /// Reads the next page in the turn that the caller has.
    pub(super) async fn read(&mut self, max_rows: u64) -> Result<BytesMut, ReadError> {
        let max_rows = max_rows.min(self.remaining_rows);
        while !self.is_done() {
            let fill = |store: &Store, values: &dyn Values| self.fill(max_rows, store, values);
            let read = self.pinned.read(&self.memory, fill);
            let Some(filled) = while_room(&self.memory, read).await else {
                response_room(&self.memory).await;
                continue;
            };
            let Page { bytes, rows, last } = filled?;
            self.remaining_rows -= rows;
            match &mut self.rest {
                Rest::InOrder(range) => {
                    if last.len() as u64 > ALLOWANCE_BYTES {
                        self.rest_memory.charge(last.len() as u64);
                    }
                    *range = range.after(&last);
                }
                Rest::Sorted(keys) => keys.by_ref().take(rows as usize).for_each(drop),
            }
            if rows > 0 {
                return Ok(bytes);
            }
            // All keys of this step were deleted or filtered out.
            long_read_turn(&self.memory).await;
        }
        Ok(BytesMut::new())
    }

    /// Reserves and allocates a page whose first row has `row_bytes`.
    fn new_page(&self, row_bytes: usize) -> Result<BytesMut, ValueError> {
        let capacity = self.summary.bytes.min(PAGE_BYTES).max(row_bytes) + TAIL_BYTES;
        let bytes = capacity as u64;
        // The caller may copy the page once, to put a head before it.
        let covered = self.memory.cover(2 * bytes + self.memory.conversion_bytes(bytes));
        covered.map_err(ValueError::NoMemory)?;
        Ok(BytesMut::with_capacity(capacity))
    }

    /// Encodes the next rows.
    fn fill(&self, max_rows: u64, store: &Store, values: &dyn Values) -> Result<Page, ValueError> {
        let mut page = BytesMut::new();
        let revision = self.pinned.revision();
        let candidates: &mut dyn Iterator<Item = _> = match &self.rest {
            Rest::InOrder(range) => &mut store.visit(range, revision),
            Rest::Sorted(keys) => &mut keys.as_slice().iter().map(|key| {
                let version = store.version_at(key, revision);
                (key, Some(version.expect("PAGES-1")))
            }),
        };
        let mut rows = 0;
        let mut last = None;
        let mut candidates = candidates.take(PAGE_KEYS);
        while let Some((key, version)) = candidates.next() {
            if let Some(version) = version.filter(|version| self.range.admits(version)) {
                let start = page.len();
                let row = Row { key, version };
                let row_bytes = self.encoder.row_len(&row);
                if rows == 0 {
                    page = self.new_page(row_bytes)?;
                } else if rows == max_rows || start + row_bytes > PAGE_BYTES {
                    break;
                }
                match self.encoder.put_row(&mut page, &row, values) {
                    // A failed attempt is repeated, so end this page. The next loads the value.
                    Err(ValueError::NotResident(_)) if rows > 0 => {
                        page.truncate(start);
                        break;
                    }
                    Err(error) => {
                        // Request the rest of the page too, so that one load fetches all of its
                        // values.
                        let versions = candidates.filter_map(|(_, version)| version);
                        let versions = versions.filter(|version| self.range.admits(version));
                        prefetch(versions.take(max_rows as usize - 1), values);
                        return Err(error);
                    }
                    Ok(()) => {}
                }
                rows += 1;
            }
            last = Some(key);
        }
        Ok(Page { bytes: page, rows, last: last.expect("PAGES-1").clone() })
    }

    /// Counts the keys, and the rows and their bytes in the order of the keys.
    async fn measure(&mut self) -> Result<(), ReadError> {
        let range = &self.range;
        let summary = &mut self.summary;
        let limit = u64::try_from(range.limit).ok().filter(|limit| *limit > 0);
        let mut rest = range.range.clone();
        let revision = self.pinned.revision();
        let measured = self.pinned.scan(&self.memory, |store| {
            // `count` covers the whole range, so keep counting after the limit is reached.
            if range.count_only || summary.more {
                let (count, uncounted) = store.count_keys(&rest, revision, STEP_KEYS);
                summary.count += count;
                let Some(uncounted) = uncounted else { return Ok(false) };
                rest = uncounted;
                return Ok(true);
            }
            let mut last = None;
            for (key, version) in store.visit(&rest, revision).take(STEP_KEYS) {
                last = Some(key);
                let Some(version) = version else { continue };
                // As in etcd, the count ignores the revision filters.
                summary.count += 1;
                if !range.admits(version) {
                    continue;
                }
                summary.more = limit == Some(self.remaining_rows);
                if summary.more {
                    break;
                }
                self.remaining_rows += 1;
                summary.bytes += self.encoder.row_len(&Row { key, version });
            }
            let Some(last) = last else { return Ok(false) };
            self.memory.charge(2 * last.len() as u64);
            rest = rest.after(last);
            Ok(true)
        });
        measured.await?;
        test_assert!(self.remaining_rows <= self.summary.count, "each row is a counted key");
        test_assert!(
            !self.summary.more || limit == Some(self.remaining_rows),
            "only the limit cuts off rows"
        );
        Ok(())
    }
}
