//! Requests of the operator of tenants. There are few names and ids, so they are used again.

use quorate_model::Model;
use quorate_store::tenant::{Change, Limit, Phase, Tenant};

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
    let tenants: Vec<_> = model.settings().map(|(_, tenant)| tenant).collect();
    let any_id = 1 + rng.below(IDS);
    if tenants.is_empty() || rng.below(NAMES.len() as u64 + 2) > tenants.len() as u64 {
        return Change::Create(new_tenant(rng));
    }
    let tenant = *rng.pick(&tenants);
    let id = if rng.one_in(16) { any_id } else { tenant.id };
    let is_suspended = match rng.below(12) {
        0..=1 => return Change::Delete { id },
        2..=9 if matches!(tenant.phase, Phase::Moved(_)) => return Change::Delete { id },
        _ if tenant.is_suspended => Some(false),
        2..=6 => Some(true),
        _ => None,
    };
    tenant_settings(id, is_suspended, &limits(rng))
}

/// A tenant whose name or id may be in use.
pub(super) fn new_tenant(rng: &mut Rng) -> Tenant {
    let mut tenant = Tenant::new(1 + rng.below(IDS), *rng.pick(&NAMES));
    (tenant.instance, tenant.is_open) = (1 + rng.below(2), rng.one_in(2));
    tenant.limits.set(limits(rng));
    tenant
}

/// A change of a tenant's suspension and limits.
pub(crate) fn tenant_settings(
    id: u64,
    is_suspended: Option<bool>,
    limits: &[(Limit, u64)],
) -> Change {
    Change::Set { id, is_open: None, is_suspended, limits: limits.to_vec() }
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
