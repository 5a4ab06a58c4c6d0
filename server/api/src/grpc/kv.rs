//! The KV service.

use std::time::Instant;

use bytes::Bytes;
use quorate_net::memory::CallMemory;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, RangeRequest, ResponseHeader, TxnRequest,
    request_op::Request as Op,
};
use quorate_proto::method::KvMethod;
use quorate_store::command::Txn;
use quorate_store::{Operation, Reply, Requester, Revision, TxnReply};
use tonic::Status;

use super::listing::Listing;
use super::response::UnaryResponse;
use super::unary::{decode, framed};
use super::{Api, encode, limits, rows, status};
use quorate_node::RangeOutput;

impl Api {
    /// Executes a unary call of the KV service.
    pub(super) async fn kv(
        &self,
        memory: &CallMemory<'_>,
        method: KvMethod,
        requester: Requester,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        // The size limit applies to the encoded request, so measure it before decoding.
        let bytes = message.len();
        let mut awaits_purge = false;
        let operation = match method {
            KvMethod::Range => return self.range(memory, requester, decode(message)?).await,
            KvMethod::Put => convert::put(decode(message)?).map(Operation::Put),
            KvMethod::DeleteRange => convert::delete(decode(message)?).map(Operation::DeleteRange),
            // Boxed to keep the future of the other calls small.
            KvMethod::Txn => return Box::pin(self.txn(memory, requester, message)).await,
            KvMethod::Compact => {
                let CompactionRequest { revision, physical } = decode(message)?;
                awaits_purge = physical;
                Ok(Operation::Compact { revision })
            }
        };
        let operation = operation.map_err(status::refused)?;
        let (header, reply) = self.propose(memory, &requester, bytes, operation).await?;
        let message = match reply {
            Reply::Put { prev } => framed(&encode::put(header, prev)),
            Reply::Deleted { count, prev } => framed(&encode::deleted(header, count, prev)),
            Reply::Compacted => {
                // As in etcd, a physical compaction responds only after the old versions are
                // removed.
                if awaits_purge {
                    self.node.state().purged().await;
                }
                framed(&CompactionResponse { header: Some(header) })
            }
            other => return Err(status::mismatch(&other)),
        };
        Ok(UnaryResponse::Buffered(message))
    }

    async fn txn(
        &self,
        memory: &CallMemory<'_>,
        requester: Requester,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        let bytes = message.len();
        let request: TxnRequest = decode(message)?;
        let serializable = is_serializable(&request);
        let txn = convert::txn(request, limits::commands(self.node.config()));
        let txn = txn.map_err(status::refused)?;
        let (header, reply) = self.transact(memory, &requester, bytes, serializable, txn).await?;
        Ok(UnaryResponse::Buffered(framed(&encode::txn(header, reply))))
    }

    async fn range(
        &self,
        memory: &CallMemory<'_>,
        requester: Requester,
        request: RangeRequest,
    ) -> Result<UnaryResponse, Status> {
        let serializable = request.serializable;
        let range = convert::range(request).map_err(status::refused)?;
        if !serializable {
            self.linearize().await?;
        }
        // The timer starts after the read index, so the metric covers only the local read.
        let began = Instant::now();
        // The encoder fills in the revision that was current during the read.
        let header = self.header(Revision::ZERO);
        let encoder = rows::Encoder::new(header, &range);
        let reader = self.node.reader();
        let read = reader.range(memory, &requester, &range, self.range_limits, encoder);
        let response = match read.await {
            Ok(RangeOutput::Buffered(message)) => Ok(UnaryResponse::Buffered(message)),
            Ok(RangeOutput::Paged(first, pages)) => Listing::new(header, &first, *pages)
                .map(|body| UnaryResponse::Pieces(Box::new(body))),
            Err(error) => Err(status::read(error)),
        };
        let metrics = self.node.metrics();
        metrics.read_range(response.is_ok(), began.elapsed());
        response
    }

    /// Executes a txn whose request has `bytes` bytes. A read-only txn does not go through the log.
    pub(super) async fn transact(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
        bytes: usize,
        serializable: bool,
        txn: Txn,
    ) -> Result<(ResponseHeader, TxnReply), Status> {
        if !txn.only_reads() {
            let operation = Operation::Txn(Box::new(txn));
            return match self.propose(memory, requester, bytes, operation).await? {
                (header, Reply::Txn(reply)) => Ok((header, reply)),
                (_, other) => Err(status::mismatch(&other)),
            };
        }
        if !serializable {
            self.linearize().await?;
        }
        let header = self.header(Revision::ZERO);
        let read = self.node.reader().txn(memory, requester, &txn).await;
        let read = read.map_err(status::read)?;
        let (revision, reply) = read.map_err(status::unavailable)?;
        self.node.metrics().ranges.add(reply.responses.len() as u64);
        Ok((encode::at(header, revision), reply))
    }
}

/// Whether a read-only txn may be answered from this member's state without a linearizable read.
fn is_serializable(txn: &TxnRequest) -> bool {
    // Both branches count, because the comparison has not been evaluated yet.
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.all(|op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable))
}
