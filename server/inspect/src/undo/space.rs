//! Refuses an undo or an import that would fill the quota or the memory (UNDO-12). It would end
//! halfway, and the alarm would stop all other clients, too.

use quorate_proto::Reason;
use quorate_proto::inspect::Space;
use quorate_proto::size::size;
use tonic::Status;

use super::plan::Plan;
use crate::handlers::InspectApi;

impl InspectApi<'_> {
    /// What the steps from `first_step` on need.
    pub(super) async fn needed_space(
        &self,
        plan: &Plan,
        first_step: usize,
        keeps_newer: bool,
    ) -> Space {
        let room = self.api.node.proposer().memory_room().await;
        let steps = plan.growth_from(first_step, keeps_newer);
        Space {
            quota_bytes: steps.clone().map(|step| step.quota_bytes).sum(),
            memory_bytes: room.needed_bytes(steps.map(|step| step.memory)),
        }
    }

    /// What is left for writes that add `growth_bytes` to the quota.
    pub(crate) async fn free_space(&self, growth_bytes: u64) -> Space {
        let proposer = self.api.node.proposer();
        Space {
            quota_bytes: proposer.free_quota_bytes(growth_bytes).await,
            memory_bytes: proposer.memory_room().await.free_bytes,
        }
    }

    /// Fails unless the steps from `first_step` on fit, together with the `later` requests.
    pub(super) async fn check_space(
        &self,
        plan: &Plan,
        first_step: usize,
        keeps_newer: bool,
        later: Space,
    ) -> Result<(), Status> {
        let needed = self.needed_space(plan, first_step, keeps_newer).await;
        let quota_bytes = needed.quota_bytes.saturating_add(later.quota_bytes);
        let memory_bytes = needed.memory_bytes.saturating_add(later.memory_bytes);
        let free = self.free_space(quota_bytes).await;
        let writes = if first_step == 0 { "the writes" } else { "the remaining writes" };
        let reason = if quota_bytes > free.quota_bytes {
            format!(
                "{writes} need {}, but only {} of the quota is free: raise \
                 --quota-backend-bytes, or select fewer keys{}",
                size(quota_bytes),
                size(free.quota_bytes),
                self.advice_on_compaction(plan)
            )
        } else if memory_bytes > free.memory_bytes {
            let counts_history = self.api.node.proposer().memory_room().await.counts_history;
            format!(
                "{writes} need {} of each voter's memory, but the smallest voter has \
                 only {} free: raise the memory limit, or select fewer keys{}",
                size(memory_bytes),
                size(free.memory_bytes),
                if counts_history { self.advice_on_compaction(plan) } else { "" }
            )
        } else {
            return Ok(());
        };
        Err(Reason::NoSpace.attach(Status::resource_exhausted(reason)))
    }

    fn advice_on_compaction(&self, plan: &Plan) -> &'static str {
        if plan.summary.is_from_backup || plan.scope.target.is_bulk_write() {
            ""
        } else if self.backup.is_some() {
            ". A compaction also frees space, but leaves the old values only in the backup: first \
             run `quoratectl backup verify`, and check that `backup list` covers them"
        } else {
            ". Do not compact: that would discard the values to restore"
        }
    }
}
