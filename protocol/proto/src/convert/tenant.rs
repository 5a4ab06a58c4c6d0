//! Conversions for the calls about tenants, which the server and the simulator share.

use quorate_store::tenant::{Change, Limit, Phase, Refusal, Tenant};
use quorate_store::{AlarmKind, ReplicatedState, Store, StoreId};

use crate::inspect::change_tenant_request::{Action, Openness};
use crate::inspect::tenant::Status;
use crate::inspect::{self, ChangeTenantRequest, TenantLimit};

/// The store of the tenant with this name.
///
/// # Errors
/// [`Refusal::NameNotFound`].
pub fn find(state: &ReplicatedState, name: &str) -> Result<StoreId, quorate_store::Refusal> {
    let not_found = || Refusal::NameNotFound(name.to_owned()).into();
    state.find_by_name(name).ok_or_else(not_found)
}

/// The tenant of `store`, without its load. `None` for the `default` store, and for one that a job
/// is filling.
pub fn describe(state: &ReplicatedState, store: &Store) -> Option<inspect::Tenant> {
    let tenant = store.tenant().filter(|tenant| tenant.is_listed())?;
    let limits = Limit::ALL.map(|limit| TenantLimit {
        name: limit.name().to_owned(),
        value: tenant.limits.get(limit),
    });
    let job = state.job_of(tenant.id).map_or(0, |job| job.id.0);
    let (status, job) = match tenant.phase {
        Phase::Moved(job) => (Status::Moved, job.0),
        Phase::Serving if !tenant.is_suspended => (Status::Active, job),
        Phase::Serving | Phase::Held(_) | Phase::Filling(_) | Phase::Prepared(_) => {
            (Status::Suspended, job)
        }
    };
    Some(inspect::Tenant {
        id: tenant.id,
        name: tenant.name.clone(),
        instance: tenant.instance,
        is_open: tenant.is_open,
        is_suspended: tenant.is_suspended,
        status: status.into(),
        job,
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
        load: None,
    })
}

/// The id of the tenant that a request changes, and the change. A new tenant gets its id and its
/// instance from `random`.
///
/// # Errors
/// [`Refusal`] if the request is invalid, or its tenant does not exist.
pub fn change(
    state: &ReplicatedState,
    request: ChangeTenantRequest,
    random: [u64; 2],
) -> Result<(u64, Change), quorate_store::Refusal> {
    let action = Action::try_from(request.action).or(Err(Refusal::Malformed("action")))?;
    let is_open = match Openness::try_from(request.openness) {
        Ok(Openness::Unchanged) => None,
        Ok(openness) => Some(openness == Openness::Open),
        Err(_) => return Err(Refusal::Malformed("openness").into()),
    };
    let is_suspended = match Status::try_from(request.status) {
        Ok(Status::Unchanged) => None,
        Ok(Status::Active) => Some(false),
        Ok(Status::Suspended) => Some(true),
        Ok(Status::Moved) | Err(_) => return Err(Refusal::Malformed("status").into()),
    };
    let limits = limits(&request.limits)?;
    if action == Action::Create {
        let [id, instance] = random.map(|number| number.max(1));
        let id = if request.id == 0 { id } else { request.id };
        let mut tenant = Tenant::new(id, request.name);
        tenant.instance = instance;
        tenant.is_open = is_open.unwrap_or(false);
        tenant.is_suspended = is_suspended.unwrap_or(false);
        tenant.limits.set(limits);
        return Ok((id, Change::Create(tenant)));
    }
    let store = state.get(find(state, &request.name)?);
    let id = store.and_then(Store::tenant).map_or(0, |tenant| tenant.id);
    if ![0, id].contains(&request.id) {
        return Err(Refusal::NotFound(request.id).into());
    }
    if action == Action::Delete {
        return Ok((id, Change::Delete { id }));
    }
    let change = Change::Set { id, is_open, is_suspended, limits };
    Ok((id, change))
}

/// The identity and the settings in a message.
pub(super) fn settings(message: inspect::Tenant) -> Result<Tenant, Refusal> {
    let mut tenant = Tenant::new(message.id, message.name);
    tenant.instance = message.instance;
    (tenant.is_open, tenant.is_suspended) = (message.is_open, message.is_suspended);
    tenant.limits.set(limits(&message.limits)?);
    Ok(tenant)
}

fn limits(limits: &[TenantLimit]) -> Result<Vec<(Limit, u64)>, Refusal> {
    let parse = |TenantLimit { name, value }: &TenantLimit| {
        let limit = Limit::ALL.into_iter().find(|limit| limit.name() == name);
        Ok((limit.ok_or_else(|| Refusal::UnknownLimit(name.clone()))?, *value))
    };
    limits.iter().map(parse).collect()
}
