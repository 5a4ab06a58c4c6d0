//! Restores keys to an earlier state, and deletes or imports them in the same way.
//!
//! The difference becomes ordinary transactions, so permissions, the quota and watches work as for
//! any other write. The [`planner`] computes it from the store's
//! history or from the backup. A client first gets a preview, and then has it written: at once if
//! it fits into one transaction, and otherwise with one call for each step.
//!
//! Each call describes the whole undo, so any member can serve it. The [`cache`] only saves the
//! work of planning again.
//!
//! UNDO-1: nothing is overwritten that was written after the preview: each transaction requires
//!     that its keys still have the versions that were shown.
//! UNDO-3: an object of Kubernetes is written or deleted only with `bypass_kubernetes`.
//! UNDO-5: nothing is written until the whole plan has been read and checked. So a gap in the
//!     backup, a conflict or a missing permission never causes a partial undo.
//! UNDO-12: a step is written only if it and all later ones fit into the quota, and into the memory
//!     of each voter that this member knows.
//!
//! Source: docs/decisions/027-undo.md.

mod cache;
mod growth;
mod plan;
mod planner;
mod revert;
mod scope;
mod snapshot;
mod space;
mod step;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;
use quorate_api::grpc::{framed, status};
use quorate_net::memory::Client;
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::inspect::{BulkWriteRequest, Space, UndoRequest, UndoResponse};
use quorate_proto::list::limit;
use quorate_proto::size::size;
use quorate_store::command::{Op, UNDO_ID_FORMAT};
use quorate_store::{Operation, Reply, Requester, TxnReply};
use tonic::{Code, Status};

use crate::handlers::InspectApi;
use plan::Plan;
use scope::Scope;
use step::{KeyWrite, Step, transaction};

/// Number of keys in a response.
const LIMIT: usize = 100;
/// The longest pause after a step.
const MAX_PAUSE: Duration = Duration::from_millis(500);

impl InspectApi<'_> {
    /// Answers `Undo`.
    pub(crate) async fn undo(
        &self,
        requester: &Requester,
        request: UndoRequest,
    ) -> Result<Bytes, Status> {
        if request.overwrite && request.keep_newer {
            return Err(Status::invalid_argument("set either `overwrite` or `keep_newer`"));
        }
        let scope = Scope::of_undo(requester, &request)?;
        Ok(framed(&self.preview_or_write(scope, &request, Space::default()).await?))
    }

    /// Answers `BulkWrite`.
    pub(crate) async fn bulk_write(
        &self,
        requester: &Requester,
        request: BulkWriteRequest,
    ) -> Result<Bytes, Status> {
        let max_bytes = self.api.node.config().max_request_bytes;
        if request.encoded_len() as u64 > max_bytes {
            let reason = format!("the request exceeds {}: import fewer keys", size(max_bytes));
            return Err(Reason::RequestTooLarge.attach(Status::invalid_argument(reason)));
        }
        let scope = Scope::of_bulk_write(requester, &request)?;
        let later_space = request.later_space.unwrap_or_default();
        let BulkWriteRequest { limit, in_steps, next_key, keep_newer, .. } = request;
        let options =
            UndoRequest { limit, in_steps, next_key, keep_newer, ..UndoRequest::default() };
        Ok(framed(&self.preview_or_write(scope, &options, later_space).await?))
    }

    async fn preview_or_write(
        &self,
        mut scope: Scope,
        options: &UndoRequest,
        later_space: Space,
    ) -> Result<UndoResponse, Status> {
        self.api.linearize().await?;
        scope.has_operation_id = self.api.node.reader().format().await >= UNDO_ID_FORMAT;
        // Without a range, the keys are not known yet. The planner checks each one.
        if let Some(range) = scope.target.range() {
            self.api.permit_read(&scope.requester, range).await?;
        }
        let is_preview = scope.shown.is_none();
        let next_key = &options.next_key;
        let cached = cache::find(&self.api.node, &scope, next_key);
        // The user may no longer be root (LOOKBACK-3).
        let cached = cached.filter(|plan| !plan.summary.is_from_backup || self.backup.is_some());
        let (plan, keys) = match cached {
            Some(plan) => (plan, Vec::new()),
            None => self.plan(scope, next_key, limit(options.limit, LIMIT)).await?,
        };
        let needs_steps = !next_key.is_empty() || !fits_one_command(&plan, self.memory.client());
        let header = plan.scope.shown.map(|shown| self.api.header(shown));
        let response =
            UndoResponse { header, keys, needs_steps, ..plan.summary(options.keep_newer) };
        if plan.step_count() == 0 {
            return Ok(response);
        }
        if needs_steps || plan.summary.is_from_backup {
            cache::keep(&self.api.node, self.memory.client(), &plan);
        }
        let first = plan.step_at(next_key).expect("the plan was made or chosen for this key");
        if is_preview {
            let needed_space = Some(self.needed_space(&plan, first, options.keep_newer).await);
            return Ok(UndoResponse { needed_space, ..response });
        }
        plan.check_overrides(options)?;
        if needs_steps && !options.in_steps {
            return Err(Status::resource_exhausted(
                "the changes need more than one transaction, so nothing was written: set \
                 `in_steps` to write them in several, which is not atomic",
            ));
        }
        self.check_space(&plan, first, options.keep_newer, later_space).await?;
        self.write(&plan, first, options, response).await
    }

    /// Writes all of a plan, or the step `first` if the response says that it needs steps.
    async fn write(
        &self,
        plan: &Arc<Plan>,
        first: usize,
        options: &UndoRequest,
        mut response: UndoResponse,
    ) -> Result<UndoResponse, Status> {
        let end = if response.needs_steps { first + 1 } else { plan.step_count() };
        self.memory
            .reserve(plan.write_memory_bytes(first..end))
            .await
            .map_err(status::no_memory)?;
        let step = plan.clone().load(first..end).await?;
        if response.needs_steps {
            response.keys.clear();
        }
        let began = Instant::now();
        self.write_step(plan, step, options, &mut response).await?;
        match plan.first_key_of(end) {
            Some(key) => {
                response.next_key = key;
                cache::note_running(plan);
                // Other clients get at least half of the log's time.
                tokio::time::sleep(began.elapsed().min(MAX_PAUSE)).await;
            }
            None => cache::remove(plan),
        }
        Ok(response)
    }

    /// Proposes the transactions of a step, and sets the counts of the response to what they did.
    async fn write_step(
        &self,
        plan: &Plan,
        mut step: Step,
        options: &UndoRequest,
        response: &mut UndoResponse,
    ) -> Result<(), Status> {
        response.restored = 0;
        response.deleted = 0;
        response.changed_again =
            step.writes.iter().filter(|write| write.is_conflict).count() as i64;
        if options.keep_newer {
            step.writes.retain(|write| !write.is_conflict);
        }
        let groups = step.groups();
        let is_first = options.next_key.is_empty() && groups.len() <= 1;
        let outcome = if is_first { "nothing was written" } else { "the undo is incomplete" };
        if self.api.view(|store| step.has_lost_directory(store)).await {
            return Err(changed("a directory with a TTL expired or was changed", outcome));
        }
        let commits = groups.iter().map(|writes| self.commit(plan, writes, options, outcome));
        for (writes, result) in groups.iter().zip(join_all(commits).await) {
            let (header, reply) = result?;
            for (write, (_, reply)) in writes.iter().zip(&reply.responses) {
                if matches!(reply, Reply::Txn(nested) if !nested.succeeded) {
                    response.changed_again += 1;
                } else if matches!(write.operation, Op::Put(_)) {
                    response.restored += 1;
                } else {
                    response.deleted += 1;
                }
            }
            if response.header.is_none_or(|newest| newest.revision <= header.revision) {
                response.header = Some(header);
            }
        }
        response.is_done = response.restored + response.deleted > 0;
        Ok(())
    }

    /// Proposes one transaction. `outcome` describes the undo if that is refused.
    async fn commit(
        &self,
        plan: &Plan,
        writes: &[&KeyWrite],
        options: &UndoRequest,
        outcome: &str,
    ) -> Result<(ResponseHeader, TxnReply), Status> {
        let txn = transaction(writes, plan.scope.mark(), options.keep_newer);
        // A size of 0 bypasses `--max-request-bytes`, which only a single key can exceed (UNDO-8).
        match self
            .api
            .propose(self.memory, &plan.scope.requester, 0, Operation::Txn(Box::new(txn)))
            .await
        {
            Ok((header, Reply::Txn(reply))) if reply.succeeded => Ok((header, reply)),
            // The reply does not name the key.
            Ok((_, Reply::Txn(_))) => {
                let write = self.api.view(|store| writes.iter().find(|one| one.has_changed(store)));
                let key = match write.await {
                    Some(write) => format!("key \"{}\"", write.key().escape_ascii()),
                    None => "a key".to_owned(),
                };
                Err(Reason::KeyChanged.attach(changed(&format!("{key} was changed"), outcome)))
            }
            Ok((_, other)) => Err(status::mismatch(&other)),
            Err(status) if status.code() == Code::NotFound => {
                Err(changed("a lease expired or was revoked", outcome))
            }
            Err(status) => Err(status),
        }
    }
}

/// Whether the plan may be one command, and this member has the memory for that.
fn fits_one_command(plan: &Plan, client: &Client) -> bool {
    let memory_bytes = plan.write_memory_bytes(0..plan.step_count());
    // A single step is never divided, however little memory there is.
    plan.fits_one_revision && (plan.step_count() <= 1 || memory_bytes <= client.share_bytes() / 2)
}

fn changed(change: &str, outcome: &str) -> Status {
    Status::failed_precondition(format!(
        "{change} after the preview, so {outcome}: preview it again"
    ))
}
