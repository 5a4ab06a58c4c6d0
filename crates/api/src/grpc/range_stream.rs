//! RangeStream: sends a range in several messages, so that neither side buffers a whole long response.
//!
//! Reads it like a long Range: at one revision, with the state machine's lock held for one message at a time. If that
//! revision is compacted, the stream ends with an error.
//!
//! Source: docs/spec/v3-api.md §2.2.

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{RangeRequest, range_request::SortOrder};
use quorate_store::Revision;
use quorate_store::command::{Range, SortTarget};
use tonic::Status;

use super::listing::{Pinned, Rows};
use super::messages::Responses;
use super::rows::{Frame, nested_len, put_len};
use super::{Api, encode, status, unary};
use quorate_net::long_read_turn;
use quorate_node::auth::Caller;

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
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<Responses, Status> {
        let requester = self.requester(caller).await?;
        let serializable = request.serializable;
        let is_unordered = request.sort_order == SortOrder::None as i32;
        let asked = convert::range(request).map_err(status::refused)?;
        check(&asked, is_unordered)?;
        if !serializable {
            self.linearize().await?;
        }
        let permitted = self
            .node
            .machine()
            .store()
            .permit_read(&requester, &asked.range)
            .map(drop);
        permitted.map_err(status::refused)?;
        long_read_turn().await;
        let header = self.header(Revision::ZERO);
        let (pinned, latest) = Pinned::new(&self.node, asked).map_err(status::refused)?;
        let (rows, found) = Rows::find(pinned).await.map_err(status::read)?;
        let frame = found.frame(encode::at(header, latest));
        let start = Some((rows, FIRST_KEYS));
        Ok(Box::pin(stream::try_unfold(
            start,
            move |state| async move {
                let Some((mut rows, max)) = state else {
                    return Ok(None);
                };
                long_read_turn().await;
                let mut written = BytesMut::new();
                let read = rows.write(&mut written, max).await;
                read.map_err(status::read)?;
                let is_last = rows.left == 0;
                let message = message(&written, is_last.then_some(&frame));
                let next = (rows, max.saturating_mul(2));
                Ok(Some((message, (!is_last).then_some(next))))
            },
        )))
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
    to.freeze()
}

/// Refuses what etcd refuses: filters, and any explicit order but ascending keys.
fn check(asked: &Range, is_unordered: bool) -> Result<(), Status> {
    let is_by_key = asked.sort.target == SortTarget::Key && !asked.sort.descending;
    if !is_unordered && !is_by_key {
        return Err(Status::unimplemented(
            "RangeStream does not support custom sort orders",
        ));
    }
    let bounds = [
        asked.min_mod,
        asked.max_mod,
        asked.min_create,
        asked.max_create,
    ];
    if bounds.iter().any(|bound| *bound != 0) {
        return Err(Status::unimplemented(
            "RangeStream does not support revision filters",
        ));
    }
    Ok(())
}
