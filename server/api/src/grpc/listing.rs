//! The single message of a long Range, written in pieces while it is sent.
//!
//! The next piece is written when HTTP/2's flow control permits.
//!
//! LISTING-2: a call that succeeds has all rows. If the revision is purged meanwhile, or a value
//!     fails verification, the call ends with that error's status.

use std::sync::Arc;

use axum_core::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use quorate_planted::test_assert;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_store::ReadError;
use tonic::{Code, Status};

use super::limits::{MAX_SENT_BYTES, too_long};
use super::{rows, status, unary};
use quorate_node::metrics::{Call, Metrics};
use quorate_node::{PAGE_BYTES, Pages};

/// A response that was measured and partly written.
pub(super) struct Listing {
    frame: rows::Frame,
    /// The message's length in bytes.
    len: usize,
    /// Number of its bytes that were not written yet.
    unwritten: usize,
    pages: Pages<rows::Encoder>,
    /// The next piece, if it was written already.
    ready: Option<Bytes>,
    /// Why the remaining rows cannot be read.
    error: Option<ReadError>,
}

impl Listing {
    /// Begins a response with its `first` page.
    ///
    /// # Errors
    /// If the message exceeds gRPC's maximum length.
    pub(super) fn new(
        header: ResponseHeader,
        first: &[u8],
        pages: Pages<rows::Encoder>,
    ) -> Result<Self, Status> {
        let frame = rows::Frame::of(header, pages.summary());
        // gRPC sends a message's length first, which is why the rows were measured in advance.
        let len = frame.message_len(pages.summary().bytes);
        if len > MAX_SENT_BYTES {
            return Err(too_long(len));
        }
        let mut piece =
            BytesMut::with_capacity(unary::PREFIX_BYTES + frame.message_len(first.len()));
        unary::put_prefix(&mut piece, len);
        frame.put_head(&mut piece);
        piece.extend_from_slice(first);
        let mut listing = Self {
            frame,
            len,
            unwritten: unary::PREFIX_BYTES + len,
            pages,
            ready: None,
            error: None,
        };
        listing.ready = Some(listing.finish_piece(piece));
        Ok(listing)
    }

    /// Returns the response's body. `call` ends when the body does.
    pub(super) fn into_body(self, call: Call<Arc<Metrics>>) -> Body {
        let frames = stream::unfold(Some((self, call)), |state| async {
            let (mut listing, call) = state?;
            Some(match listing.piece().await {
                Ok(Some(piece)) => (Ok::<_, !>(Frame::data(piece)), Some((listing, call))),
                Ok(None) => {
                    call.metrics.sent_bytes.add(listing.len as u64);
                    call.end(Code::Ok);
                    (Ok(Frame::trailers(unary::success())), None)
                }
                // The status makes the client discard the padded message (LISTING-2).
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
        // An error is held back until the padding has filled the message.
        if self.unwritten == 0 {
            return self.error.take().map_or(Ok(None), Err);
        }
        if self.error.is_some() {
            // Padding must also wait until the client reads (CALLS-2).
            self.pages.skip().await;
        } else {
            match self.pages.next(u64::MAX).await {
                Ok(page) => return Ok(Some(self.finish_piece(page))),
                Err(error) => self.error = Some(error),
            }
        }
        // gRPC libraries report an incomplete or malformed message instead of the call's status.
        // So the message gets its announced length, and the status then makes them discard it.
        let padding = rows::padding(self.unwritten, PAGE_BYTES);
        self.unwritten -= padding.len();
        Ok(Some(padding))
    }

    /// Adds the message's tail to the last piece.
    fn finish_piece(&mut self, mut piece: BytesMut) -> Bytes {
        if self.pages.is_done() {
            self.frame.put_tail(&mut piece);
        }
        self.unwritten -= piece.len();
        test_assert!(
            !self.pages.is_done() || self.unwritten == 0,
            "LISTING-2: the message is shorter than its announced length"
        );
        piece.freeze()
    }
}
