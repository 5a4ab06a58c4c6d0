//! Lists and changes the tenants and their jobs.

use quorate_api::grpc::status;
use quorate_node::{Load, random};
use quorate_proto::convert;
use quorate_proto::inspect::{
    self, ChangeJobRequest, ChangeJobResponse, ChangeTenantRequest, ChangeTenantResponse,
    JobsRequest, JobsResponse, TenantsRequest, TenantsResponse,
};
use quorate_store::job::{Action, JobId};
use quorate_store::tenant::{self, Change};
use quorate_store::{Operation, ReplicatedState, Requester, Store, StoreId};
use tonic::Status;

use crate::handlers::ClusterInspectApi;

/// Tenants that are described under one lock of the state.
const STEP_TENANTS: usize = 128;

impl ClusterInspectApi<'_> {
    pub(crate) async fn tenants(&self, request: TenantsRequest) -> Result<TenantsResponse, Status> {
        self.api.linearize().await?;
        let (mut next, count) = match request.name.as_str() {
            "" => (StoreId::DEFAULT, usize::MAX),
            name => {
                let store = self.node.view_cluster(|state| convert::tenant::find(state, name));
                (store.await.map_err(status::refused)?, 1)
            }
        };
        let mut tenants = Vec::new();
        while tenants.len() < count {
            quorate_scheduler::long_read_turn().await;
            // Release the lock between steps, so that listing many tenants does not hold up writes.
            let step = self.node.view_cluster(|state| {
                let stores = state.stores(next).take(count.min(STEP_TENANTS));
                let load = |id| self.node.state().load(id);
                stores.map(|(id, store)| (id, describe(state, store, load(id)))).collect()
            });
            let step: Vec<_> = step.await;
            let Some((last, _)) = step.last() else {
                break;
            };
            next = StoreId(last.0 + 1);
            tenants.extend(step.into_iter().filter_map(|(_, tenant)| tenant));
        }
        // It may have been deleted or restored between the two reads.
        if count == 1 && tenants.first().is_none_or(|tenant| tenant.name != request.name) {
            return Err(status::tenant(&tenant::Refusal::Closed));
        }
        tenants.sort_by(|one, other| one.name.cmp(&other.name));
        let domain = self.tenant_domain().into_iter();
        Ok(TenantsResponse {
            header: self.api.latest_header(),
            tenants,
            domain: domain.map(ToString::to_string).collect(),
        })
    }

    pub(crate) async fn change_tenant(
        &self,
        requester: &Requester,
        request: ChangeTenantRequest,
    ) -> Result<ChangeTenantResponse, Status> {
        self.api.linearize().await?;
        // Randomness is drawn here, since applying the command must be deterministic.
        let random = [random(), random()].map(u64::from_le_bytes);
        let change =
            self.node.view_cluster(|state| convert::tenant::change(state, request, random));
        let (id, change) = change.await.map_err(status::refused)?;
        self.check_change(&change).await?;
        let (header, _) = self.api.propose(requester, 0, Operation::Tenant(change)).await?;
        Ok(ChangeTenantResponse { header: Some(header), id })
    }

    pub(crate) async fn jobs(&self, request: JobsRequest) -> Result<JobsResponse, Status> {
        self.api.linearize().await?;
        let jobs = self.node.view_cluster(|state| convert::job::list(state, &request)).await;
        Ok(JobsResponse { header: self.api.latest_header(), jobs })
    }

    async fn has_had_tenants(&self) -> Result<bool, Status> {
        // This never becomes false again, so only a negative answer can be stale.
        let check = || self.node.view_cluster(ReplicatedState::has_had_tenants);
        if check().await {
            return Ok(true);
        }
        // The first tenant may have been created through another member just now.
        self.api.linearize().await?;
        Ok(check().await)
    }

    /// Checks a change before it is proposed.
    async fn check_change(&self, change: &Change) -> Result<(), Status> {
        // TENANT-4: even a refused command would raise the format of the log.
        if !self.has_had_tenants().await? {
            change.check_as_first().map_err(status::refused)?;
        }
        match change {
            Change::Create(tenant) => self.check_new_tenant(&tenant.name).await,
            Change::Job { action: Action::Start(plan), .. } if plan.creates_tenant() => {
                self.check_new_tenant(&plan.tenant.name).await
            }
            Change::Job { .. } | Change::Set { .. } | Change::Delete { .. } => Ok(()),
        }
    }

    pub(crate) async fn change_job(
        &self,
        requester: &Requester,
        request: ChangeJobRequest,
    ) -> Result<ChangeJobResponse, Status> {
        let id = JobId(request.id);
        let change = convert::job::change(request).map_err(status::refused)?;
        self.check_change(&change).await?;
        let (header, _) = self.api.propose(requester, 0, Operation::Tenant(change)).await?;
        let job = self.node.view_cluster(|state| state.job(id).map(convert::job::describe)).await;
        Ok(ChangeJobResponse { header: Some(header), job })
    }
}

/// `None` for a store that is not a tenant's.
fn describe(state: &ReplicatedState, store: &Store, load: Load) -> Option<inspect::Tenant> {
    Some(inspect::Tenant {
        load: Some(inspect::TenantLoad {
            connections: load.usage.connections,
            watches: load.watches,
            requests: load.usage.total.requests,
            refused_requests: load.usage.total.refused,
            state_memory_bytes: store.memory_bytes(),
            buffer_memory_bytes: load.usage.buffer_bytes,
            logged_bytes: load.usage.total.logged_bytes,
            thread_time_us: load.usage.total.thread_time_us,
        }),
        ..convert::tenant::describe(state, store)?
    })
}
