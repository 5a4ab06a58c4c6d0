//! Requests of the operator of tenants. There are few names and ids, so they are used again.

use quorate_model::Model;
use quorate_store::tenant::{Change, Limit, Status, Tenant};

use crate::rng::Rng;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const IDS: u64 = 8;
/// Values of limits that clients reach.
const LIMITS: [(Limit, u64); 5] = [
    (Limit::QuotaBytes, 12 << 10),
    (Limit::HistoryBytes, 2 << 10),
    (Limit::Keys, 14),
    (Limit::Leases, 3),
    (Limit::KeysPerWrite, 3),
];

/// Returns a random change. It uses the model so that most changes succeed.
pub(crate) fn tenant_change(rng: &mut Rng, model: &Model) -> Change {
    let tenants = Vec::from_iter(model.settings().map(|(_, tenant)| tenant));
    let (name, any_id) = (*rng.pick(&NAMES), 1 + rng.below(IDS));
    if tenants.is_empty() || rng.below(NAMES.len() as u64 + 2) > tenants.len() as u64 {
        let mut tenant = Tenant::new(any_id, name);
        (tenant.instance, tenant.is_open) = (model.last_store.0 + 1, rng.one_in(2));
        tenant.limits.set(limits(rng));
        return Change::Create(tenant);
    }
    let (tenant, source) = (*rng.pick(&tenants), rng.pick(&tenants).id);
    let id = if rng.one_in(16) { any_id } else { tenant.id };
    let status = match (rng.below(12), tenant.status) {
        (0..=1, _) | (2..=7, Status::Moved) => return Change::Delete { id },
        (2..=3, _) => return Change::Replace { id, source },
        (_, Status::Suspended | Status::Moved) => Some(Status::Active),
        (4, Status::Active) => {
            return Change::Move {
                id,
                instance: any_id,
            };
        }
        (5..=8, Status::Active) => Some(Status::Suspended),
        (_, Status::Active) => None,
    };
    tenant_settings(id, status, &limits(rng))
}

/// A change of a tenant's status and limits.
pub(crate) fn tenant_settings(id: u64, status: Option<Status>, limits: &[(Limit, u64)]) -> Change {
    Change::Set {
        id,
        is_open: None,
        status,
        limits: limits.to_vec(),
    }
}

/// Sets some limits to a low value, and removes some.
fn limits(rng: &mut Rng) -> Vec<(Limit, u64)> {
    let limits = LIMITS.map(|(limit, low)| match rng.below(4) {
        0 => Some((limit, low / 2 + rng.below(low))),
        1 => Some((limit, 0)),
        _ => None,
    });
    limits.into_iter().flatten().collect()
}
