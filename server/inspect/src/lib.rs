//! The Inspect service: what operators see of a running member.
//!
//! Everything is read when it is requested, except for the samples and events of `Activity`.
//! Calls about keys require permission for these keys. Every user may call `Decode` and `Logout`,
//! and only root the others. [`quorate_api::grpc::Policy`] declares that, and `quorate_api` admits
//! each call before it reaches [`handle`].
//!
//! Keys may be as long as a request, so work and responses are limited in bytes as well as in
//! items.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod backup_search;
mod backups;
mod changes;
mod clients;
pub mod console;
mod decode;
mod details;
mod handlers;
mod leases;
mod locks;
mod logout;
mod members;
mod moments;
mod names;
mod prefixes;
mod range_at;
mod revisions;
mod search;
mod text_match;
mod undo;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_api::grpc::{Api, decode, framed, status};
use quorate_net::memory::CallMemory;
use quorate_proto::method::InspectMethod;
use quorate_store::{Requester, Store};
use tonic::Status;

use backup_search::BackupAccess;
use handlers::InspectApi;

/// Executes a call. Pass this function to [`Api::with_inspect`].
pub fn handle<'a>(
    api: &'a Api,
    memory: &'a CallMemory<'a>,
    method: InspectMethod,
    requester: &'a Requester,
    message: Bytes,
) -> BoxFuture<'a, Result<Bytes, Status>> {
    Box::pin(execute(api, memory, method, requester, message))
}

async fn execute(
    api: &Api,
    memory: &CallMemory<'_>,
    method: InspectMethod,
    requester: &Requester,
    message: Bytes,
) -> Result<Bytes, Status> {
    use InspectMethod::{Deletions, RangeAt, Recover, Revisions, Undo};
    let memory_bytes = memory_bytes(api, memory, method).await;
    if memory_bytes > 0 {
        // A refusal waits for the leader, and would keep the memory meanwhile.
        api.permit(requester, |_, _| true).await?;
        memory.reserve(memory_bytes).await.map_err(status::no_memory)?;
    }
    let backup = match method {
        RangeAt | Revisions | Deletions | Recover | Undo => BackupAccess::of(api, requester).await,
        _ => None,
    };
    let inspect = InspectApi { api, memory, backup, memory_bytes };
    Ok(match method {
        InspectMethod::Names => inspect.names(requester, decode(message)?).await?,
        InspectMethod::Usage => inspect.usage(requester, decode(message)?).await?,
        InspectMethod::Writes => inspect.writes(requester, decode(message)?).await?,
        InspectMethod::RangeAt => inspect.range_at(requester, decode(message)?).await?,
        InspectMethod::Decode => inspect.decode(decode(message)?).await?,
        InspectMethod::Revisions => inspect.revisions(requester, decode(message)?).await?,
        InspectMethod::Deletions => inspect.deletions(requester, decode(message)?).await?,
        InspectMethod::Recover => inspect.recover(requester, decode(message)?).await?,
        InspectMethod::Undo => inspect.undo(requester, decode(message)?).await?,
        InspectMethod::BulkWrite => inspect.bulk_write(requester, decode(message)?).await?,
        InspectMethod::Members => framed(&inspect.members(decode(message)?).await),
        InspectMethod::FinishUpgrade => framed(&inspect.finish_upgrade(requester).await?),
        InspectMethod::Resize => framed(&inspect.resize(requester, decode(message)?).await?),
        InspectMethod::Backups => framed(&inspect.backups(decode(message)?).await?),
        InspectMethod::Activity => framed(&inspect.activity(decode(message)?).await?),
        InspectMethod::BackupPeriods => framed(&inspect.backup_periods().await?),
        InspectMethod::Clients => framed(&inspect.clients(&decode(message)?)),
        InspectMethod::Watches => framed(&inspect.watches(&decode(message)?)),
        InspectMethod::Leases => framed(&inspect.leases(requester, decode(message)?).await?),
        InspectMethod::Locks => framed(&inspect.locks(requester, decode(message)?).await?),
        InspectMethod::Logout => framed(&inspect.log_out(decode(message)?).await),
        InspectMethod::CloseClient => inspect.close_client(decode(message)?).await?,
    })
}

/// The memory that a call reserves for what it collects, and for its response, in bytes. Decoding
/// objects and writing reserve more.
async fn memory_bytes(api: &Api, memory: &CallMemory<'_>, method: InspectMethod) -> u64 {
    use InspectMethod as M;
    const MIB: u64 = 1 << 20;
    // A page ends after the key or the value that fills it.
    let page_bytes = 2 * MIB + 2 * api.node.config().max_request_bytes;
    let bytes = match method {
        // Operators must be able to find and close the client that holds the memory.
        M::Members | M::Resize | M::FinishUpgrade | M::CloseClient | M::Clients | M::Activity => {
            return 0;
        }
        M::Backups | M::BackupPeriods | M::Logout => return 0,
        M::Watches | M::Names | M::Usage | M::Writes | M::Decode => 3 * page_bytes,
        M::Revisions | M::Leases | M::Locks => 3 * page_bytes,
        M::RangeAt => 32 * MIB,
        M::Deletions => 32 * MIB + 2 * page_bytes,
        M::Recover => 256 * MIB,
        // The plan lists the keys that differ, which may be all.
        M::Undo | M::BulkWrite => 4 * page_bytes + 32 * api.view(Store::version_count).await as u64,
    };
    // Few calls need that much, so a small member still serves them.
    bytes.min(memory.client().share_bytes() / 5 * 2)
}
