//! Lists and changes the tenants.

use quorate_node::{Load, random};
use quorate_proto::Reason;
use quorate_proto::inspect::change_tenant_request::{Action, Openness};
use quorate_proto::inspect::{
    self, ChangeTenantRequest, ChangeTenantResponse, TenantLimit, TenantsRequest, TenantsResponse,
};
use quorate_store::tenant::{self, Change, Limit, Tenant};
use quorate_store::{AlarmKind, Operation, Requester, Store, StoreId};
use tonic::Status;

use crate::domain::host_name;
use crate::grpc::{Api, status};

/// Tenants that are described under one lock of the state.
const STEP_TENANTS: usize = 128;

impl Api {
    pub(super) async fn tenants(&self, request: TenantsRequest) -> Result<TenantsResponse, Status> {
        self.linearize().await?;
        let (mut next, count) = match request.name.as_str() {
            "" => (StoreId::DEFAULT, usize::MAX),
            name => (self.find_tenant(name, 0).await?.0, 1),
        };
        let mut tenants = Vec::new();
        while tenants.len() < count {
            let step = self.node.reader().view_in_turn(|default| {
                let stores = default.stores(next).take(count.min(STEP_TENANTS));
                Vec::from_iter(
                    stores.map(|(id, store)| (id, describe(store, self.node.state().load(id)))),
                )
            });
            let step = step.await;
            let Some((last, _)) = step.last() else {
                break;
            };
            next = StoreId(last.0 + 1);
            tenants.extend(step.into_iter().filter_map(|(_, tenant)| tenant));
        }
        // It may have been deleted or restored between the two reads.
        if count == 1 && tenants.first().is_none_or(|it| it.name != request.name) {
            return Err(status::tenant(&tenant::Refusal::Closed));
        }
        tenants.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(TenantsResponse {
            header: self.latest_header(),
            tenants,
            domain: self.tenant_domain.iter().map(ToString::to_string).collect(),
        })
    }

    /// The store and the id of a tenant. It must have this instance, unless that is 0.
    pub(crate) async fn find_tenant(
        &self,
        name: &str,
        instance: u64,
    ) -> Result<(StoreId, u64), Status> {
        let found = self.view(|default| {
            let store = default.find_by_name(name)?;
            let tenant = default.get(store)?.tenant()?;
            Some((store, tenant.id, tenant.has_instance(instance)))
        });
        match found.await {
            Some((store, id, true)) => Ok((store, id)),
            Some((.., false)) => Err(Status::failed_precondition(format!(
                "tenant {name} was restored, or deleted and created again, since this command \
                 began: check it with `quoratectl tenant show {name}`"
            ))),
            None => Err(Reason::TenantNotFound.attach(Status::not_found(format!(
                "tenant {name:.63} not found: list the tenants with `quoratectl tenant list`"
            )))),
        }
    }

    /// A host that a member advertises selects the default store, so no tenant may depend on it.
    async fn check_name_is_no_member(&self, name: &str) -> Result<(), Status> {
        let Some(domain) = &self.tenant_domain else {
            return Ok(());
        };
        let host = format!("{name}.{domain}");
        let is_member = self.view(|store| {
            let mut urls = store.members().values().flat_map(|it| &it.client_urls);
            urls.any(|url| host_name(url) == host)
        });
        match is_member.await {
            true => Err(Status::invalid_argument(format!(
                "{host} is the host of a member: choose another name for the tenant"
            ))),
            false => Ok(()),
        }
    }

    pub(super) async fn change_tenant(
        &self,
        requester: &Requester,
        request: ChangeTenantRequest,
    ) -> Result<ChangeTenantResponse, Status> {
        let invalid = |error| Status::invalid_argument(format!("the request is invalid: {error}"));
        let action = Action::try_from(request.action).map_err(invalid)?;
        let is_open = match Openness::try_from(request.openness).map_err(invalid)? {
            Openness::Unchanged => None,
            openness => Some(openness == Openness::Open),
        };
        let status = inspect::tenant::Status::try_from(request.status).map_err(invalid)?;
        let status = STATUSES.iter().find(|(_, it)| *it == status).map(|it| it.0);
        if status == Some(tenant::Status::Moved) {
            return Err(Status::invalid_argument(
                "a tenant gets the status MOVED only from a move: use `quorate migrate`",
            ));
        }
        let limits = limits(&request.limits)?;
        let id = match (action, request.id) {
            (Action::Create, 0) => u64::from_le_bytes(random()).max(1),
            (Action::Create, id) => id,
            (Action::Set | Action::Move | Action::Delete | Action::Replace, expected) => {
                self.linearize().await?;
                let (_, id) = self
                    .find_tenant(&request.name, request.expected_instance)
                    .await?;
                if ![0, id].contains(&expected) {
                    return Err(status::tenant(&tenant::Refusal::NotFound(expected)));
                }
                id
            }
        };
        let mut instance = 0;
        let change = match action {
            Action::Create => {
                self.check_operator_is_protected().await?;
                self.check_name_is_no_member(&request.name).await?;
                let mut tenant = Tenant::new(id, request.name);
                instance = u64::from_le_bytes(random()).max(1);
                tenant.instance = instance;
                tenant.is_open = is_open.unwrap_or(tenant.is_open);
                tenant.status = status.unwrap_or(tenant.status);
                tenant.limits.set(limits);
                Change::Create(tenant)
            }
            Action::Set => Change::Set {
                id,
                is_open,
                status,
                limits,
            },
            Action::Move => Change::Move {
                id,
                instance: request.instance,
            },
            Action::Delete => Change::Delete { id },
            Action::Replace => Change::Replace {
                id,
                source: request.source,
            },
        };
        let (header, _) = self
            .propose(requester, 0, Operation::Tenant(change))
            .await?;
        let header = Some(header);
        Ok(ChangeTenantResponse {
            header,
            id,
            instance,
        })
    }
}

const STATUSES: [(tenant::Status, inspect::tenant::Status); 3] = [
    (tenant::Status::Active, inspect::tenant::Status::Active),
    (
        tenant::Status::Suspended,
        inspect::tenant::Status::Suspended,
    ),
    (tenant::Status::Moved, inspect::tenant::Status::Moved),
];

fn limits(limits: &[TenantLimit]) -> Result<Vec<(Limit, u64)>, Status> {
    let parse = |TenantLimit { name, value }: &TenantLimit| {
        let limit = Limit::ALL.into_iter().find(|limit| limit.name() == name);
        let limit = limit.ok_or_else(|| {
            let names = Limit::ALL.map(Limit::name).join(", ");
            Status::invalid_argument(format!("there is no limit {name:.63}: use one of {names}"))
        })?;
        Ok((limit, *value))
    };
    limits.iter().map(parse).collect()
}

/// `None` for the default store.
fn describe(store: &Store, load: Load) -> Option<inspect::Tenant> {
    let tenant = store.tenant()?;
    let limits = Limit::ALL.map(|limit| TenantLimit {
        name: limit.name().to_owned(),
        value: tenant.limits.get(limit),
    });
    Some(inspect::Tenant {
        id: tenant.id,
        name: tenant.name.clone(),
        instance: tenant.instance,
        is_open: tenant.is_open,
        status: STATUSES[tenant.status as usize].1.into(),
        limits: limits.into(),
        revision: store.revision().to_wire(),
        bytes: store.live_bytes(),
        history_bytes: store.history_bytes(),
        keys: store.live_key_count(),
        leases: store.leases().len() as u64,
        is_auth_enabled: store.auth().is_enabled(),
        is_full: store.is_raised(AlarmKind::NoSpace),
        is_corrupt: store.is_raised(AlarmKind::Corrupt),
        is_mirror: store.mirror().is_some(),
        load: Some(inspect::TenantLoad {
            connections: load.connections,
            watches: load.watches,
            requests: load.total.requests,
            refused_requests: load.total.refused,
            transferred_bytes: load.total.bytes,
        }),
    })
}
