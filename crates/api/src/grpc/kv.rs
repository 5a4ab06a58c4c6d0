//! The KV service.

use std::time::Instant;

use bytes::Bytes;
use quorate_member::Machine;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, RangeRequest, ResponseHeader, TxnRequest,
    request_op::Request as Op,
};
use quorate_proto::method::KvMethod;
use quorate_store::command::{Range, Txn};
use quorate_store::{Body, ReadError, Refusal, Reply, Requester, Revision, TxnReply, Values};
use tonic::Status;

use super::listing::{Listing, Pinned};
use super::unary::{UnaryResponse, decode, framed};
use super::{Api, encode, limits, rows, status};
use quorate_net::{has_response_room, long_read_turn, response_room, thread_turn};
use quorate_node::{MAX_RESPONSE_BYTES, MAX_TXN_KEYS, Unavailable};

/// Number of attempts to read a long range in pieces. After them, it is read at once under the state machine's lock.
const LONG_RANGE_TRIES: usize = 4;
/// Maximum length of the response to a read that does not wait for its turn.
const SHORT_BYTES: usize = 64 << 10;

/// Limits of a range that is read at once. A larger one would hold the state machine's lock, or memory, for too long.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    /// Keys in the range, including deleted ones.
    pub(super) keys: usize,
    /// Length of a message with several rows.
    pub(super) bytes: usize,
    /// Length of a message with one row.
    pub(super) row_bytes: usize,
}

impl Bounds {
    pub(super) const DEFAULT: Self = Self {
        keys: 4_096,
        bytes: 1 << 20,
        row_bytes: usize::MAX,
    };
    const NONE: Self = Self {
        keys: usize::MAX,
        bytes: usize::MAX,
        row_bytes: usize::MAX,
    };

    /// The limits of a range that need not wait for its turn.
    fn short(self) -> Self {
        Self {
            keys: self.keys.min(64),
            bytes: self.bytes.min(SHORT_BYTES),
            row_bytes: SHORT_BYTES,
        }
    }
}

impl Api {
    /// Executes a unary call of the KV service.
    pub(super) async fn kv(
        &self,
        method: KvMethod,
        requester: Requester,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        let bytes = message.len();
        let mut awaits_purge = false;
        let body = match method {
            KvMethod::Range => return self.range(requester, decode(message)?).await,
            KvMethod::Put => convert::put(decode(message)?).map(Body::Put),
            KvMethod::DeleteRange => convert::delete(decode(message)?).map(Body::DeleteRange),
            // Boxed to keep the future of the other calls small.
            KvMethod::Txn => return Box::pin(self.txn(requester, message)).await,
            KvMethod::Compact => {
                let CompactionRequest { revision, physical } = decode(message)?;
                awaits_purge = physical;
                Ok(Body::Compact { revision })
            }
        };
        let body = body.map_err(status::refused)?;
        let (header, reply) = self.propose(&requester, bytes, body).await?;
        let message = match reply {
            Reply::Put { prev } => framed(&encode::put(header, prev)),
            Reply::Deleted { count, prev } => framed(&encode::deleted(header, count, prev)),
            Reply::Compacted => {
                if awaits_purge {
                    self.node.purged().await;
                }
                let header = Some(header);
                framed(&CompactionResponse { header })
            }
            other => return Err(status::mismatch(&other)),
        };
        Ok(message.into())
    }

    async fn txn(&self, requester: Requester, message: Bytes) -> Result<UnaryResponse, Status> {
        let bytes = message.len();
        let request: TxnRequest = decode(message)?;
        let serializable = is_serializable(&request);
        let txn = convert::txn(request, limits::commands(self.node.config()));
        let txn = txn.map_err(status::refused)?;
        let (header, reply) = self.transact(&requester, bytes, serializable, txn).await?;
        Ok(framed(&encode::txn(header, reply)).into())
    }

    async fn range(
        &self,
        requester: Requester,
        request: RangeRequest,
    ) -> Result<UnaryResponse, Status> {
        let serializable = request.serializable;
        let asked = convert::range(request).map_err(status::refused)?;
        if !serializable {
            if self.node.is_learner() {
                return Err(status::not_for_learner());
            }
            self.linearize().await?;
        }
        let began = Instant::now();
        let header = self.header(Revision::ZERO);
        let short = self.range_within(&requester, &asked, header, self.whole.short());
        let answer = match short.await {
            Ok(Some(message)) => Ok(UnaryResponse::Whole(message)),
            // Boxed to keep the future of the frequent calls small.
            Ok(None) => Box::pin(self.long_range(requester, asked, header)).await,
            Err(status) => Err(status),
        };
        let metrics = self.node.metrics();
        metrics.read_range(answer.is_ok(), began.elapsed());
        answer
    }

    /// Reads a range at once. Returns `None` if it exceeds `bounds`.
    async fn range_within(
        &self,
        requester: &Requester,
        asked: &Range,
        header: ResponseHeader,
        bounds: Bounds,
    ) -> Result<Option<Bytes>, Status> {
        let read = self.node.read(|machine, values| {
            let store = machine.store();
            store.permit_read(requester, &asked.range)?;
            let answer = store.range_within(asked, values, bounds.keys, bounds.bytes)?;
            let Some(answer) = answer else {
                return Ok(None);
            };
            let header = encode::at(header, store.revision());
            let max_bytes = match answer.rows.len() {
                0 | 1 => bounds.row_bytes,
                _ => bounds.bytes,
            };
            let response = rows::response(header, &answer, asked.keys_only, max_bytes, values)?;
            Ok(response)
        });
        read.await.map_err(status::read)
    }

    /// Answers a range that is not [short](Bounds::short). One that exceeds [`Self::whole`] is answered in pieces: a
    /// read of the latest revision is retried if that revision is compacted meanwhile, and the last attempt reads the
    /// range at once under the state machine's lock.
    async fn long_range(
        &self,
        requester: Requester,
        asked: Range,
        header: ResponseHeader,
    ) -> Result<UnaryResponse, Status> {
        thread_turn().await;
        if !has_response_room() {
            // A short response needs no room, even if it has many keys (CALLS-2).
            let bounds = Bounds {
                keys: self.whole.keys,
                ..self.whole.short()
            };
            let short = self.range_within(&requester, &asked, header, bounds);
            if let Some(message) = short.await? {
                return Ok(UnaryResponse::Whole(message));
            }
        }
        response_room().await;
        let whole = self.range_within(&requester, &asked, header, self.whole);
        if let Some(message) = whole.await? {
            return Ok(UnaryResponse::Whole(message));
        }
        for _ in 0..LONG_RANGE_TRIES {
            let pinned = Pinned::new(&self.node, asked.clone());
            let (pinned, latest) = pinned.map_err(status::refused)?;
            match Listing::begin(pinned, encode::at(header, latest)).await {
                Err(ReadError::Refused(Refusal::Compacted { .. })) if asked.revision <= 0 => {}
                Err(error) => return Err(status::read(error)),
                Ok(listing) => {
                    listing.check_len()?;
                    return Ok(UnaryResponse::Pieces(Box::new(listing)));
                }
            }
        }
        let whole = self
            .range_within(&requester, &asked, header, Bounds::NONE)
            .await?;
        Ok(UnaryResponse::Whole(
            whole.expect("without bounds it is whole"),
        ))
    }

    /// Executes a txn whose request has `bytes` bytes. A read-only txn does not go through the log.
    pub(super) async fn transact(
        &self,
        requester: &Requester,
        bytes: usize,
        serializable: bool,
        txn: Txn,
    ) -> Result<(ResponseHeader, TxnReply), Status> {
        if !txn.only_reads() {
            return match self
                .propose(requester, bytes, Body::Txn(Box::new(txn)))
                .await?
            {
                (header, Reply::Txn(reply)) => Ok((header, reply)),
                (_, other) => Err(status::mismatch(&other)),
            };
        }
        if !serializable {
            self.linearize().await?;
        }
        let header = self.header(Revision::ZERO);
        let txn = &txn;
        let read_within = |max_bytes| {
            self.node
                .read(move |machine: &Machine, values: &dyn Values| {
                    let store = machine.store();
                    store.permit_read_txn(requester, txn)?;
                    if store.exceeds_work(txn, MAX_TXN_KEYS) {
                        return Ok(Err(Unavailable::TooMuchWork));
                    }
                    if store.txn_response_bytes(txn, max_bytes) > max_bytes {
                        return Ok(Err(Unavailable::AnswerTooLong));
                    }
                    Ok(Ok((store.revision(), store.read_txn(txn, values)?)))
                })
        };
        let mut read = read_within(SHORT_BYTES as u64)
            .await
            .map_err(status::read)?;
        if matches!(read, Err(Unavailable::AnswerTooLong)) {
            long_read_turn().await;
            read = read_within(MAX_RESPONSE_BYTES)
                .await
                .map_err(status::read)?;
        }
        let (revision, reply) = read.map_err(status::unavailable)?;
        self.node.metrics().ranges.add(reply.responses.len() as u64);
        Ok((encode::at(header, revision), reply))
    }
}

/// Whether a read-only txn may be answered from this member's state without a linearizable read.
fn is_serializable(txn: &TxnRequest) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable))
}
