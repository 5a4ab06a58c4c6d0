//! RangeStream: sends a range in several messages, so that neither side buffers a long response.
//!
//! Each message is a page of one revision. If that is purged, the stream ends with an error.
//!
//! Source: docs/spec/v3-api.md §2.2.

use bytes::Bytes;
use futures_util::stream;
use quorate_net::memory::CallMemory;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{RangeRequest, range_request::SortOrder};
use quorate_store::Revision;
use quorate_store::command::{Range, SortTarget};
use tonic::Status;

use super::messages::Responses;
use super::rows::{Encoder, Frame, nested_len, put_len};
use super::{Api, status, unary};
use quorate_auth::Caller;

/// Number of keys in the first message. Each further one may have twice as many as the one before.
const FIRST_KEYS: u64 = 10;
/// `RangeStreamResponse.range_response`.
const RANGE_RESPONSE: u32 = 1;

impl Api {
    /// Starts a RangeStream call.
    ///
    /// # Errors
    /// Errors found before the first message.
    pub(super) async fn range_stream(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<Responses, Status> {
        let requester = self.requester(caller).await?;
        let serializable = request.serializable;
        // Read this before the conversion, which does not keep whether an order was specified.
        let is_unordered = request.sort_order == SortOrder::None as i32;
        let range = convert::range(request).map_err(status::refused)?;
        check(&range, is_unordered)?;
        if !serializable {
            self.linearize().await?;
        }
        let header = self.header(Revision::ZERO);
        let encoder = Encoder::new(header, &range);
        let pages = self.node.reader().pages(memory, &requester, &range, encoder).await;
        let pages = pages.map_err(status::read)?;
        let frame = Frame::of(header, pages.summary());
        let messages = stream::try_unfold(Some((pages, FIRST_KEYS)), move |state| async move {
            let Some((mut pages, max_rows)) = state else {
                return Ok(None);
            };
            let page = pages.next(max_rows).await.map_err(status::read)?;
            let is_last = pages.is_done();
            let message = message(&page, is_last.then_some(&frame));
            // Small pages first give the client its first keys quickly. Larger ones then cut the
            // overhead per message.
            let next = (pages, max_rows.saturating_mul(2));
            Ok(Some((message, (!is_last).then_some(next))))
        });
        Ok(Box::pin(messages))
    }
}

/// Frames a message with these rows. Only the last one has `frame`: header, more and count.
fn message(rows: &[u8], frame: Option<&Frame>) -> Bytes {
    let len = frame.map_or(rows.len(), |frame| frame.message_len(rows.len()));
    let mut to = unary::prefixed(nested_len(RANGE_RESPONSE, len));
    put_len(&mut to, RANGE_RESPONSE, len);
    if let Some(frame) = frame {
        frame.put_head(&mut to);
    }
    to.extend_from_slice(rows);
    if let Some(frame) = frame {
        frame.put_tail(&mut to);
    }
    quorate_planted::test_assert!(
        to.len() == unary::PREFIX_BYTES + nested_len(RANGE_RESPONSE, len),
        "a message has the length that its prefix announces"
    );
    to.freeze()
}

/// Refuses what etcd refuses: filters, and any explicit order but ascending keys.
fn check(range: &Range, is_unordered: bool) -> Result<(), Status> {
    let is_by_key = range.sort.target == SortTarget::Key && !range.sort.descending;
    if !is_unordered && !is_by_key {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    let has_mod_filter = range.min_mod != 0 || range.max_mod != 0;
    let has_create_filter = range.min_create != 0 || range.max_create != 0;
    if has_mod_filter || has_create_filter {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
}
