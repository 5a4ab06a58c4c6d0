//! Long ranges, written in pieces while they are sent: [`Rows`] for Range and RangeStream, [`Listing`] for the single
//! message of Range.
//!
//! The message starts with its length, so the range is read twice: first to measure it, then to write it. Both passes
//! read the same revision, and hold the state machine's lock for one bounded chunk at a time. Only the current piece is
//! kept in memory. If the order is not ascending by key, so are the keys of all rows ([`sorted`]). The next piece is
//! written when HTTP/2's flow control permits.
//!
//! LISTING-1: both passes find the same rows: a revision does not change while it can be read.
//! LISTING-2: a call that succeeds has all rows. If the revision is purged meanwhile, or a value
//!     fails verification, the call ends with that error's status.

use std::convert::Infallible;
use std::sync::Arc;

use axum_core::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_store::command::{Range, SortTarget};
use quorate_store::{Key, KeyRange, ReadError, Refusal, Revision, Row, Store, ValueError, Values};
use tonic::{Code, Status};

use super::{rows, sorted, status, unary};
use quorate_net::long_read_turn;
use quorate_node::metrics::{Call, Metrics};
use quorate_node::{LongRead, Node};

/// Number of keys measured each time the state machine is locked.
pub(super) const MEASURE_KEYS: usize = 2_048;
/// Number of keys written each time the state machine is locked.
const PIECE_KEYS: usize = 512;
/// A piece ends when it has this many bytes.
const PIECE_BYTES: usize = 128 << 10;
/// Maximum length of a gRPC message in etcd, in bytes.
const MAX_BYTES: usize = i32::MAX as usize;

/// A range at a revision that was readable when this was created.
pub(crate) struct Pinned {
    pub(crate) node: Node,
    pub(super) asked: Range,
    pub(crate) revision: Revision,
    read: LongRead,
}

impl Pinned {
    /// Fixes the revision that a request asks for. Also returns the latest one.
    pub(crate) fn new(node: &Node, asked: Range) -> Result<(Self, Revision), Refusal> {
        let machine = node.machine();
        let revision = machine.store().revision_asked(asked.revision)?;
        let latest = machine.store().revision();
        let pinned = Self {
            read: LongRead::begin(node, revision),
            node: node.clone(),
            asked,
            revision,
        };
        Ok((pinned, latest))
    }

    /// Checks that the revision can still be read. A replaced state may have other rows there (LISTING-1).
    pub(crate) fn check(&self, store: &Store) -> Result<(), ReadError> {
        if !self.read.can_continue(store) {
            let (asked, oldest) = (self.revision.to_wire(), store.oldest());
            return Err(Refusal::Compacted { asked, oldest }.into());
        }
        Ok(())
    }
}

/// Result of measuring a range.
#[derive(Default)]
pub(super) struct RangeSize {
    /// Number of keys in the range.
    pub(super) count: u64,
    /// Number of rows in the response.
    pub(super) rows: u64,
    /// Length of the rows in the message.
    pub(super) bytes: usize,
    /// Whether the limit cut off rows.
    pub(super) more: bool,
}

impl RangeSize {
    /// Everything in the response except its rows.
    pub(super) fn frame(&self, header: ResponseHeader) -> rows::Frame {
        rows::Frame {
            header,
            more: self.more,
            count: self.count,
        }
    }
}

/// The rows of a response that were not written yet.
pub(super) struct Rows {
    pinned: Pinned,
    rest: Rest,
    pub(super) left: u64,
}

/// Source of the next rows.
enum Rest {
    InOrder(KeyRange),
    Sorted(std::vec::IntoIter<Key>),
}

/// A response that was measured and partly written.
pub(super) struct Listing {
    frame: rows::Frame,
    /// The message's length in bytes.
    len: usize,
    /// Number of its bytes that were not written yet.
    unwritten: usize,
    rows: Rows,
    /// The next piece, if it was written already.
    ready: Option<Bytes>,
    /// Why the remaining rows cannot be read.
    error: Option<ReadError>,
}

/// The rows written while the state machine was locked once.
struct Written<'a> {
    rows: u64,
    /// The last key examined.
    last: Option<&'a Key>,
}

impl Listing {
    /// Measures the response and writes its first piece, so that errors up to here are returned as
    /// a status.
    ///
    /// # Errors
    /// [`ReadError`], also if the revision is compacted meanwhile.
    pub(super) async fn begin(pinned: Pinned, header: ResponseHeader) -> Result<Self, ReadError> {
        let (rows, size) = Rows::find(pinned).await?;
        let frame = size.frame(header);
        let len = frame.message_len(size.bytes);
        let mut listing = Self {
            len,
            unwritten: unary::PREFIX_BYTES + len,
            frame,
            rows,
            ready: None,
            error: None,
        };
        let mut head = BytesMut::with_capacity(PIECE_BYTES);
        // `check_len` refuses longer messages.
        unary::put_prefix(&mut head, listing.len.min(MAX_BYTES));
        listing.frame.put_head(&mut head);
        listing.ready = Some(listing.write(head).await?);
        Ok(listing)
    }

    /// Refuses a message that exceeds gRPC's maximum length.
    pub(super) fn check_len(&self) -> Result<(), Status> {
        if self.len <= MAX_BYTES {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "grpc: trying to send message larger than max ({} vs. {MAX_BYTES})",
            self.len
        )))
    }

    /// Returns the response's body. `call` ends when the body does.
    pub(super) fn into_body(self, call: Call<Arc<Metrics>>) -> Body {
        let frames = stream::unfold(Some((self, call)), |state| async {
            let (mut listing, call) = state?;
            Some(match listing.piece().await {
                Ok(Some(piece)) => (
                    Ok::<_, Infallible>(Frame::data(piece)),
                    Some((listing, call)),
                ),
                Ok(None) => {
                    call.metrics.sent_bytes.add(listing.len as u64);
                    call.end(Code::Ok);
                    (Ok(Frame::trailers(unary::success())), None)
                }
                // LISTING-2.
                Err(error) => {
                    let status = status::read(error);
                    call.end(status.code());
                    (Ok(Frame::trailers(unary::trailers(&status))), None)
                }
            })
        });
        Body::new(StreamBody::new(frames))
    }

    /// Returns the next piece of the message, or `None` after the last one.
    async fn piece(&mut self) -> Result<Option<Bytes>, ReadError> {
        if let Some(ready) = self.ready.take() {
            return Ok(Some(ready));
        }
        if self.unwritten == 0 {
            return self.error.take().map_or(Ok(None), Err);
        }
        long_read_turn().await;
        if self.error.is_none() {
            match self.write(BytesMut::with_capacity(PIECE_BYTES)).await {
                Ok(piece) => return Ok(Some(piece)),
                Err(error) => self.error = Some(error),
            }
        }
        // gRPC libraries report an incomplete or malformed message instead of the call's status.
        // So the message gets its announced length, and the status then makes them discard it.
        let padding = rows::padding(self.unwritten, PIECE_BYTES);
        self.unwritten -= padding.len();
        Ok(Some(padding))
    }

    /// Writes the next rows, and the message's tail after the last one.
    async fn write(&mut self, mut piece: BytesMut) -> Result<Bytes, ReadError> {
        self.rows.write(&mut piece, u64::MAX).await?;
        if self.rows.left == 0 {
            self.frame.put_tail(&mut piece);
        }
        self.unwritten -= piece.len();
        Ok(piece.freeze())
    }
}

impl Rows {
    /// Measures the response, and sorts its keys if necessary.
    ///
    /// # Errors
    /// [`ReadError`], also if the revision is compacted meanwhile.
    pub(super) async fn find(pinned: Pinned) -> Result<(Self, RangeSize), ReadError> {
        let sort = pinned.asked.sort;
        let in_order = sort.target == SortTarget::Key && !sort.descending;
        let (pinned, size, rest) = if in_order || pinned.asked.count_only {
            let size = measure(&pinned).await?;
            let range = pinned.asked.range.clone();
            (pinned, size, Rest::InOrder(range))
        } else {
            let (pinned, size, keys) = sorted::read(pinned).await?;
            (pinned, size, Rest::Sorted(keys.into_iter()))
        };
        let left = size.rows;
        Ok((Self { pinned, rest, left }, size))
    }

    /// Writes the next rows: at least one if there are any, and at most `max`.
    ///
    /// # Errors
    /// [`ReadError`], also if the revision is compacted meanwhile.
    pub(super) async fn write(&mut self, piece: &mut BytesMut, max: u64) -> Result<(), ReadError> {
        let start = piece.len();
        while self.left > 0 && piece.len() == start {
            let written = self.pinned.node.read(|machine, values| {
                piece.truncate(start);
                let store = machine.store();
                self.pinned.check(store)?;
                let written = self.write_on(piece, max, store, values)?;
                Ok::<_, ReadError>((written.rows, written.last.cloned()))
            });
            let (rows, last) = written.await?;
            self.advance(rows, last);
            if piece.len() == start {
                long_read_turn().await;
            }
        }
        Ok(())
    }

    fn write_on<'a>(
        &self,
        to: &mut BytesMut,
        max: u64,
        store: &'a Store,
        values: &dyn Values,
    ) -> Result<Written<'a>, ValueError> {
        let (asked, revision) = (&self.pinned.asked, self.pinned.revision);
        let max = max.min(self.left);
        let mut written = Written {
            rows: 0,
            last: None,
        };
        match &self.rest {
            Rest::InOrder(range) => {
                for (key, version) in store.visit(range, revision).take(PIECE_KEYS) {
                    if let Some(version) = version.filter(|version| asked.admits(version))
                        && !self.put(to, &mut written, max, Row { key, version }, values)?
                    {
                        break;
                    }
                    written.last = Some(key);
                }
            }
            Rest::Sorted(keys) => {
                for key in keys.as_slice().iter().take(PIECE_KEYS) {
                    let version = store.file_at(key, revision);
                    let version = version.expect("it stood there when it was measured (LISTING-1)");
                    if !self.put(to, &mut written, max, Row { key, version }, values)? {
                        break;
                    }
                }
            }
        }
        Ok(written)
    }

    /// Writes a row. Returns false if the row belongs to the next piece, or to none.
    fn put(
        &self,
        to: &mut BytesMut,
        written: &mut Written<'_>,
        max: u64,
        row: Row<'_>,
        values: &dyn Values,
    ) -> Result<bool, ValueError> {
        let start = to.len();
        if written.rows == max || start >= PIECE_BYTES {
            return Ok(false);
        }
        match rows::put_entry(to, &row, self.pinned.asked.keys_only, values) {
            Ok(()) => {
                written.rows += 1;
                Ok(true)
            }
            // Keep what was read so far.
            Err(ValueError::NotResident(_)) if written.rows > 0 => {
                to.truncate(start);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    fn advance(&mut self, rows: u64, last: Option<Key>) {
        self.left -= rows;
        match &mut self.rest {
            Rest::InOrder(range) => {
                let last = last.expect("what was measured is in the range (LISTING-1)");
                *range = range.after(&last);
            }
            Rest::Sorted(keys) => keys.by_ref().take(rows as usize).for_each(drop),
        }
    }
}

/// Measures rows in the order of their keys.
pub(super) async fn measure(pinned: &Pinned) -> Result<RangeSize, ReadError> {
    let mut size = RangeSize::default();
    let mut range = pinned.asked.range.clone();
    loop {
        let last = measure_on(pinned, &range, &mut size)?;
        let Some(last) = last else {
            return Ok(size);
        };
        range = range.after(&last);
        long_read_turn().await;
    }
}

/// Measures a chunk. Returns the last key examined.
fn measure_on(
    pinned: &Pinned,
    range: &KeyRange,
    size: &mut RangeSize,
) -> Result<Option<Key>, ReadError> {
    let asked = &pinned.asked;
    let limit = u64::try_from(asked.limit).ok().filter(|limit| *limit > 0);
    let machine = pinned.node.machine();
    let store = machine.store();
    pinned.check(store)?;
    let mut last = None;
    for (key, version) in store.visit(range, pinned.revision).take(MEASURE_KEYS) {
        last = Some(key);
        let Some(version) = version else { continue };
        size.count += 1;
        if asked.count_only || size.more || !asked.admits(version) {
            continue;
        }
        if limit == Some(size.rows) {
            size.more = true;
            continue;
        }
        size.rows += 1;
        size.bytes += rows::entry_len(&Row { key, version }, asked.keys_only);
    }
    Ok(last.cloned())
}
