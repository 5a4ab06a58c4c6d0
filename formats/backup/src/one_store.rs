//! Restores a moment of one store: to read it, or to restore one tenant in a running cluster.
//! The keys and values of the other stores are read and checked, but not kept.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_log::{Disk, Journal, LogError};
use quorate_member::StateMachine;
use quorate_store::tenant::Tenant;
use quorate_store::{ReplicatedState, Revision, Store, StoreId, Values};

use crate::BackupError::{Corrupt, NotCovered};
use crate::restore::{Restored, Scope, head_at, replay_until, restore_scope};
use crate::{BackupError, Catalog, RecoveryTarget, Repository};

/// Restores a moment of one store: that of the tenant with this name, or the default one. A
/// revision is one of that store; if several tenants had the name, of the last one. The last moment
/// of a deleted tenant is the one before its deletion. Returns the journal that has the values.
///
/// # Errors
/// [`BackupError::NoTenant`], and those of [`crate::restore()`].
pub fn restore_store<D: Disk>(
    backup: (&Repository, &Catalog),
    tenant: Option<&str>,
    target: RecoveryTarget,
    new_journal: &dyn Fn() -> Result<Journal<D>, LogError>,
) -> Result<(Restored, Journal<D>), BackupError> {
    let mut journal = new_journal()?;
    let Some(name) = tenant else {
        let restored = restore_scope(backup, Scope::Default, target, &mut journal)?;
        return Ok((restored, journal));
    };
    let scope = Scope::Tenant(name);
    let mut restored = match target {
        RecoveryTarget::Time(_) => restore_scope(backup, scope, target, &mut journal)?,
        RecoveryTarget::Latest | RecoveryTarget::Revision(_) => {
            let until = find_entry(backup, name, target, new_journal)?;
            let visit = &mut |_: &ReplicatedState, _: &dyn Values| ControlFlow::<()>::Continue(());
            let (state_machine, _) =
                replay_until(backup, scope, until, &mut journal, &mut |_| {}, visit)?;
            Restored::latest(state_machine)
        }
    };
    let no_tenant = || BackupError::NoTenant(name.to_owned());
    let state = restored.state_machine.state();
    let (id, store) = tenant_store(state, name).ok_or_else(no_tenant)?;
    let (_, _, head) =
        (restored.tenants.heads.iter()).find(|(other, ..)| *other == id).ok_or_else(no_tenant)?;
    (restored.store, restored.head) = match target {
        RecoveryTarget::Revision(revision) => (id, head_at(state, store, Revision::new(revision))),
        RecoveryTarget::Latest | RecoveryTarget::Time(_) => (id, head.clone()),
    };
    Ok((restored, journal))
}

/// What a backup last shows of a tenant.
#[derive(Clone, Debug)]
pub struct LastState {
    /// Its identity and settings.
    pub tenant: Tenant,
    /// Its revision.
    pub revision: Revision,
    /// Whether it is frozen, because its clients have returned to etcd.
    pub is_frozen: bool,
    /// Whether a later part of the log is missing or corrupt, and may hide a later state.
    pub may_be_outdated: bool,
}

/// Finds the last readable state of the tenant with this name and id, if any.
///
/// # Errors
/// Those of the store and of the journal.
pub fn last_state<D: Disk>(
    backup: (&Repository, &Catalog),
    (name, id): (&str, u64),
    new_journal: &dyn Fn() -> Result<Journal<D>, LogError>,
) -> Result<Option<LastState>, BackupError> {
    let mut may_be_outdated = false;
    for position in (0..backup.1.copies.len()).rev() {
        let mut state = None;
        let mut visit_entry = |state_machine: &StateMachine| {
            if let Some((_, store)) = tenant_store(state_machine.state(), name)
                && let Some(tenant) = store.tenant().filter(|tenant| tenant.id == id)
            {
                state = Some((tenant.clone(), store.revision(), store.mirror().is_some()));
            }
        };
        let visit = &mut |_: &ReplicatedState, _: &dyn Values| ControlFlow::<()>::Continue(());
        let (until, journal) = ((position, u64::MAX), &mut new_journal()?);
        match replay_until(backup, Scope::Tenant(name), until, journal, &mut visit_entry, visit) {
            Ok(_) => {}
            Err(NotCovered(_) | Corrupt(..)) => may_be_outdated = true,
            Err(error) => return Err(error),
        }
        if let Some((tenant, revision, is_frozen)) = state {
            return Ok(Some(LastState { tenant, revision, is_frozen, may_be_outdated }));
        }
    }
    Ok(None)
}

/// The store of a tenant, unless it is only the target of a migration from etcd. One that is frozen
/// for a return to etcd is complete, and shows that return.
fn tenant_store<'a>(state: &'a ReplicatedState, name: &str) -> Option<(StoreId, &'a Store)> {
    let id = state.find_by_name(name)?;
    let store = state.get(id)?;
    store.mirror().is_none_or(|mirror| mirror.is_frozen).then_some((id, store))
}

/// Finds the last log entry after which a tenant exists, or the one that has written its revision.
/// Returns the position of the full copy before it, and its index. The catalog knows only the
/// default store, so this replays one period after another, the newest first.
fn find_entry<D: Disk>(
    backup: (&Repository, &Catalog),
    name: &str,
    target: RecoveryTarget,
    new_journal: &dyn Fn() -> Result<Journal<D>, LogError>,
) -> Result<(usize, u64), BackupError> {
    let revision = match target {
        RecoveryTarget::Revision(revision) => Some(Revision::new(revision)),
        RecoveryTarget::Latest | RecoveryTarget::Time(_) => None,
    };
    // A later state that has the revision in its history, in case the log lacks it.
    let (mut later, mut error) = (None, BackupError::NoTenant(name.to_owned()));
    // The id of the last tenant that had the name. An earlier one may have the same revisions.
    let mut last_id = None;
    for position in (0..backup.1.copies.len()).rev() {
        let (mut entries_by_id, mut period_id) = (BTreeMap::new(), None);
        let mut visit_entry = |state_machine: &StateMachine| {
            let Some((_, store)) = tenant_store(state_machine.state(), name) else {
                return;
            };
            let entry = (position, state_machine.applied().0);
            period_id = store.tenant().map(|tenant| tenant.id);
            let (exact, first) = entries_by_id.entry(period_id).or_insert((None, None));
            match revision {
                None => *exact = Some(entry),
                Some(revision) if revision == store.revision() => *exact = exact.or(Some(entry)),
                Some(revision) if (store.oldest()..store.revision()).contains(&revision) => {
                    *first = first.or(Some(entry));
                }
                Some(_) => {}
            }
        };
        let visit = &mut |_: &ReplicatedState, _: &dyn Values| ControlFlow::<()>::Continue(());
        let (until, journal) = ((position, u64::MAX), &mut new_journal()?);
        let replayed =
            replay_until(backup, Scope::Tenant(name), until, journal, &mut visit_entry, visit);
        last_id = last_id.or(period_id);
        let (exact, first) = entries_by_id.remove(&last_id).unwrap_or_default();
        if last_id.is_some() && !matches!(error, Corrupt(..)) {
            error = NotCovered(target);
        }
        match replayed {
            Ok(_) => {}
            // Another period may have the revision. But the last state may be in the missing part.
            Err(NotCovered(_)) if revision.is_some() => {}
            Err(NotCovered(_)) => return Err(NotCovered(target)),
            Err(corrupt @ Corrupt(..)) if revision.is_some() => error = corrupt,
            Err(error) => return Err(error),
        }
        if let Some(entry) = exact {
            return Ok(entry);
        }
        later = first.or(later);
    }
    later.ok_or(error)
}
