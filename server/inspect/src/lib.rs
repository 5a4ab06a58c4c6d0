//! The Inspect service: what operators see of a running member.
//!
//! Everything is read when it is requested, except for the samples and events of `Activity`.
//! Calls about keys require permission for these keys. Every user may call `Decode`, and only root
//! the others. [`quorate_api::grpc::Policy`] declares that, and `quorate_api` admits each call
//! before it reaches [`handle`].
//!
//! Keys may be as long as a request, so work and responses are limited in bytes as well as in
//! items.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod backup_search;
mod backups;
mod clients;
pub mod console;
mod decode;
mod handlers;
mod history;
mod members;
mod names;
mod prefixes;
mod recorder;
mod tenants;
mod undo;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_api::grpc::{Api, decode, framed};
use quorate_proto::method::InspectMethod;
use quorate_store::Requester;
use tonic::Status;

use backup_search::BackupAccess;
use handlers::{ClusterInspectApi, InspectApi};

/// Executes a call. Pass this function to [`Api::with_inspect`].
pub fn handle<'a>(
    api: &'a Api,
    method: InspectMethod,
    requester: &'a Requester,
    message: Bytes,
) -> BoxFuture<'a, Result<Bytes, Status>> {
    Box::pin(execute(api, method, requester, message))
}

async fn execute(
    api: &Api,
    method: InspectMethod,
    requester: &Requester,
    message: Bytes,
) -> Result<Bytes, Status> {
    use InspectMethod::{Changes, Deletions, History, Names, Recover, Undo, Usage, Writes};
    // These calls build their responses in memory, so their concurrency is limited.
    let _permit = match method {
        Names | Usage | Writes | History | Undo => {
            // A refusal waits for the leader, and would keep the permit meanwhile.
            api.permit(requester, |_, _| true).await?;
            Some(api.collecting().acquire().await)
        }
        _ => None,
    };
    let backup = match method {
        History | Changes | Deletions | Recover => BackupAccess::of(api, requester).await,
        _ => None,
    };
    // In a tenant, `cluster` is an error, which only the cluster-wide methods return.
    let (store, cluster) = (InspectApi { api, backup }, api.cluster_api().map(ClusterInspectApi));
    Ok(match method {
        InspectMethod::Names => store.names(requester, decode(message)?).await?,
        InspectMethod::Usage => store.usage(requester, decode(message)?).await?,
        InspectMethod::Writes => store.writes(requester, decode(message)?).await?,
        InspectMethod::History => store.history(requester, decode(message)?).await?,
        InspectMethod::Decode => store.decode(decode(message)?).await?,
        InspectMethod::Changes => store.changes(requester, decode(message)?).await?,
        InspectMethod::Deletions => store.deletions(requester, decode(message)?).await?,
        InspectMethod::Recover => store.recover(requester, decode(message)?).await?,
        InspectMethod::Undo => store.undo(requester, decode(message)?).await?,
        InspectMethod::Members => framed(&cluster?.inspect_members().await),
        InspectMethod::Resize => framed(&cluster?.resize(requester, decode(message)?).await?),
        InspectMethod::Backups => framed(&cluster?.backups(decode(message)?).await?),
        InspectMethod::Tenants => framed(&cluster?.tenants(decode(message)?).await?),
        InspectMethod::Jobs => framed(&cluster?.jobs(decode(message)?).await?),
        InspectMethod::ChangeJob => {
            framed(&cluster?.change_job(requester, decode(message)?).await?)
        }
        InspectMethod::ChangeTenant => {
            framed(&cluster?.change_tenant(requester, decode(message)?).await?)
        }
        InspectMethod::Activity => framed(&cluster?.activity(decode(message)?).await),
        InspectMethod::BackupPeriods => framed(&cluster?.backup_periods().await?),
        InspectMethod::Clients => framed(&cluster?.clients(&decode(message)?)),
        InspectMethod::Watches => framed(&cluster?.watches(&decode(message)?)),
        InspectMethod::CloseClient => cluster?.close_client(decode(message)?).await?,
    })
}
