//! The Mirror service, with which `quorate migrate` copies another cluster into this one.

use std::time::Duration;

use bytes::Bytes;
use quorate_net::memory::CallMemory;
use quorate_proto::convert::mirror as convert;
use quorate_proto::method::MirrorMethod;
use quorate_proto::mirrorpb::StatusRequest;
use quorate_store::mirror::{Batch, Change};
use quorate_store::{Operation, Revision, Store};
use tokio::time::timeout;
use tonic::Status;

use crate::grpc::unary::{decode, framed};
use crate::grpc::{Api, status};
use quorate_auth::Caller;

/// Time that a batch waits for the one before it.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
/// The memory of a lease in a status, with its encoding, in bytes.
const LEASE_BYTES: u64 = 128;

/// The handlers of the Mirror service.
pub(super) struct MirrorApi<'a> {
    pub(super) api: &'a Api,
    pub(super) memory: &'a CallMemory<'a>,
}

impl MirrorApi<'_> {
    /// Executes a call of the Mirror service.
    pub(super) async fn mirror(
        self,
        method: MirrorMethod,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let change = match method {
            MirrorMethod::Begin => convert::begin(&decode(message)?),
            MirrorMethod::Write => convert::write(decode(message)?),
            MirrorMethod::WriteV2 => convert::write_v2(decode(message)?),
            MirrorMethod::SetLeases => Ok(convert::leases(&decode(message)?)),
            MirrorMethod::End => convert::end(decode(message)?),
            MirrorMethod::Freeze => Ok(Change::Freeze),
            MirrorMethod::ResumeExpiry => Ok(Change::ResumeExpiry),
            MirrorMethod::SetUsers => Ok(convert::users(decode(message)?)),
            MirrorMethod::Status => {
                let StatusRequest { with_leases } = decode(message)?;
                if with_leases {
                    let count = self.api.view(|store| store.leases().len()).await as u64;
                    self.memory.reserve(LEASE_BYTES * count).await.map_err(status::no_memory)?;
                }
                let linearized = self.api.linearize().await?;
                let status = linearized.view(|store| self.mirror_status(store, with_leases));
                return status.await.map_err(status::unavailable);
            }
        };
        let change = change.and_then(|change| change.check().map(|()| change));
        let change = change.map_err(|refusal| status::refused(refusal.into()))?;
        let requester = self.api.requester(caller).await?;
        if let Change::Write(batch) = &change {
            self.await_turn(batch).await;
        }
        // A size of 0 bypasses `--max-request-bytes`: the policy sets this service's limit.
        self.api.propose(self.memory, &requester, 0, Operation::Mirror(change)).await?;
        Ok(self.api.view(|store| self.mirror_status(store, false)).await)
    }

    /// Several batches may be in flight, and arrive in any order. The store refuses one that still
    /// comes too early.
    async fn await_turn(&self, batch: &Batch) {
        let mut proposed = self.api.resources.mirror_proposed.subscribe();
        // The previous batch only has to be proposed, not applied, so batches are pipelined.
        let is_next = |last: &Revision| *last == batch.after || self.api.revision() >= batch.after;
        let _ = timeout(ORDER_TIMEOUT, proposed.wait_for(is_next)).await;
        self.api.resources.mirror_proposed.send_replace(batch.revision);
    }

    fn mirror_status(&self, store: &Store, with_leases: bool) -> Bytes {
        framed(&convert::status(store, self.api.header(Revision::ZERO), with_leases))
    }
}
