//! Reads and changes the tenants of a cluster, as its operator.

use quorate_proto::Reason;
use quorate_proto::inspect::change_tenant_request::{Action, Openness};
use quorate_proto::inspect::tenant::Status;
use quorate_proto::inspect::{ChangeTenantRequest, Tenant, TenantLimit, TenantsRequest};
use quorate_store::tenant::Limit;

use crate::client::Client;
use crate::host::Cluster;
use crate::stop::{RequestError, Stop};

/// A connection to the default store. Each change names the tenant's id and instance, so it never
/// affects a later tenant of the same name, or one that was restored meanwhile.
pub(crate) struct Tenants(Client);

impl Tenants {
    pub(crate) fn of(cluster: &dyn Cluster) -> Result<Self, String> {
        Ok(Self(Client(cluster.for_tenant(None)?)))
    }

    pub(crate) fn disconnect(&self) {
        self.0.disconnect();
    }

    pub(crate) async fn list(&self) -> Result<Vec<Tenant>, Stop> {
        let request = TenantsRequest::default();
        Ok(self.0.request(request, true).await?.tenants)
    }

    pub(crate) async fn find(&self, name: &str) -> Result<Option<Tenant>, Stop> {
        let request = TenantsRequest { name: name.into() };
        match self.0.request(request, true).await {
            Ok(mut response) => Ok(response.tenants.pop()),
            Err(error) if error.reason == Some(Reason::TenantNotFound) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates a tenant like this one. It is suspended and not open, so that no client sees it
    /// incomplete. Returns its instance.
    pub(crate) async fn create(&self, tenant: &Tenant) -> Result<u64, RequestError> {
        let mut request = with_settings(Action::Create, tenant, Status::Suspended);
        request.set_openness(Openness::Closed);
        Ok(self.0.request(request, false).await?.instance)
    }

    /// Gives the tenant these limits and this openness.
    pub(crate) async fn copy_settings(&self, tenant: &Tenant) -> Result<(), Stop> {
        let request = with_settings(Action::Set, tenant, Status::Unchanged);
        Ok(self.send(request).await?)
    }

    /// Lets a copy exceed its quota until it gets its settings again.
    pub(crate) async fn lift_quota(&self, tenant: &Tenant) -> Result<(), Stop> {
        let mut request = request(Action::Set, tenant);
        let name = Limit::QuotaBytes.name().to_owned();
        request.limits = vec![TenantLimit { name, value: 0 }];
        Ok(self.send(request).await?)
    }

    pub(crate) async fn set_status(
        &self,
        tenant: &Tenant,
        status: Status,
    ) -> Result<(), RequestError> {
        let mut request = request(Action::Set, tenant);
        request.set_status(status);
        self.send(request).await
    }

    /// Ends the service of `tenant` for good, in favour of its copy with this instance.
    pub(crate) async fn mark_moved(
        &self,
        tenant: &Tenant,
        instance: u64,
    ) -> Result<(), RequestError> {
        let mut request = request(Action::Move, tenant);
        request.instance = instance;
        self.send(request).await
    }

    pub(crate) async fn delete(&self, tenant: &Tenant) -> Result<(), Stop> {
        Ok(self.send(request(Action::Delete, tenant)).await?)
    }

    /// Gives `tenant` the store of `source`.
    pub(crate) async fn replace(&self, tenant: &Tenant, source: &Tenant) -> Result<(), Stop> {
        let mut request = request(Action::Replace, tenant);
        request.source = source.id;
        Ok(self.send(request).await?)
    }

    async fn send(&self, request: ChangeTenantRequest) -> Result<(), RequestError> {
        self.0.request(request, false).await?;
        Ok(())
    }
}

fn request(action: Action, tenant: &Tenant) -> ChangeTenantRequest {
    ChangeTenantRequest {
        action: action.into(),
        name: tenant.name.clone(),
        id: tenant.id,
        expected_instance: tenant.instance,
        ..ChangeTenantRequest::default()
    }
}

fn with_settings(action: Action, tenant: &Tenant, status: Status) -> ChangeTenantRequest {
    let openness = match tenant.is_open {
        true => Openness::Open,
        false => Openness::Closed,
    };
    ChangeTenantRequest {
        openness: openness.into(),
        status: status.into(),
        limits: tenant.limits.clone(),
        ..request(action, tenant)
    }
}
