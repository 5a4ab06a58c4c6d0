//! Fills a tenant from a snapshot: `quoratectl tenant restore` and `clone`.
//!
//! The snapshot is copied into a new tenant, which is suspended until both were compared. If the
//! restored tenant exists, that new one is temporary, and a last command swaps in its store.
//!
//! Each run has a temporary tenant of its own, and first deletes those of earlier runs for the same
//! tenant. So a killed run leaves nothing for long, and of two runs at once, the earlier one fails.
//!
//! RESTORE-1: clients see either the previous state of a tenant or the complete restored one.
//! RESTORE-2: a run fills, activates and deletes only the instance of a tenant that it has created.
//!
//! Source: docs/decisions/020-tenants.md.

use std::cell::Cell;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_proto::inspect::Tenant;
use quorate_proto::inspect::tenant::Status;
use quorate_store::Revision;
use quorate_store::tenant::Limit;

use crate::client::Client;
use crate::env::{Env, race};
use crate::host::{Cluster, Snapshot};
use crate::release::RELEASE_TIMEOUT;
use crate::stop::Stop;
use crate::target::Target;
use crate::tenants::Tenants;
use crate::{compare, copy, users};

/// Time without progress after which a restore fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The id of the source in the state of the mirror.
const SOURCE: u64 = u64::from_be_bytes(*b"snapshot");

/// The tenant that gets the data of a snapshot.
#[derive(Clone, Debug)]
pub enum Destination {
    /// This one exists, and loses its data.
    Existing {
        /// The tenant.
        tenant: Tenant,
        /// A random id for the temporary tenant.
        temporary_id: u64,
    },
    /// This one is created.
    New {
        /// Its identity and settings.
        tenant: Tenant,
        /// If not 0, it skips this many revisions, and all earlier ones are compacted.
        bump_revision: i64,
    },
}

/// Restores a snapshot, and returns the revision that was copied. Cleans up after an error, and if
/// `shutdown` resolves.
pub(crate) async fn run(
    env: &Env,
    cluster: &dyn Cluster,
    (snapshot, destination): (&Snapshot, &Destination),
    shutdown: impl Future<Output = ()>,
) -> Result<i64, String> {
    let tenants = Tenants::of(cluster)?;
    let (tenant, filled, bump_revision) = match destination {
        Destination::Existing {
            tenant,
            temporary_id,
        } => {
            let cleanup = env.retry(async || delete_leftovers(env, &tenants, tenant).await);
            let cleanup = env.timeout(STALL_TIMEOUT, cleanup).await;
            cleanup.ok_or("the cluster does not respond: nothing was changed")??;
            (tenant, temporary(tenant, *temporary_id), 0)
        }
        Destination::New {
            tenant,
            bump_revision,
        } => (tenant, tenant.clone(), *bump_revision),
    };
    let instance = tenants.create(&filled).await.map_err(|error| error.text)?;
    let filled = Tenant { instance, ..filled };
    let mut target = Target::new(Client(cluster.for_tenant(Some(&filled))?), env);
    // Waiting does not help against the quota of a tenant that nobody else uses.
    target.waits_for_space = false;
    env.watchdog.step();
    let (is_temporary, may_serve) = (filled.id != tenant.id, Cell::new(false));
    let work = async {
        let lift_quota = async || env.retry(async || tenants.lift_quota(&filled).await).await;
        // Nobody can raise the quota of a tenant that was deleted or has moved.
        if !is_temporary {
            lift_quota().await?;
        }
        let copy = async || copy_and_compare(&target, snapshot).await;
        let revision = retry(&target, copy).await?;
        lift_quota().await?;
        complete(&target, snapshot, bump_revision).await?;
        // Before the end, after which the operator can resume the copy of a killed command.
        env.retry(async || tenants.copy_settings(&filled).await)
            .await?;
        retry(&target, async || end_mirror(&target).await).await?;
        // A new tenant has no data to lose, and no limit that could be raised first.
        if is_temporary {
            let check = async || check_replacement(&tenants, tenant, &filled).await;
            env.retry(check).await?;
        }
        may_serve.set(!is_temporary);
        let activate = async || Ok(tenants.set_status(&filled, Status::Active).await?);
        env.retry(activate).await?;
        if is_temporary {
            // RESTORE-1. It is not repeated, because its source is gone if it has succeeded.
            may_serve.set(true);
            tenants
                .replace(tenant, &filled)
                .await
                .map_err(Stop::into_text)?;
        }
        Ok(revision)
    };
    let interrupted = shutdown.map(|()| "the command was interrupted".to_owned());
    let stopped = race(interrupted, env.watchdog.stalled("the copy", STALL_TIMEOUT));
    let reason = match race(work, stopped.map(Err)).await {
        Ok(revision) => return Ok(revision),
        Err(reason) => reason,
    };
    // A client may already have written to a new tenant.
    let delete = env.retry(async || tenants.delete(&filled).await);
    let deleted = match is_temporary || !may_serve.get() {
        true => env.timeout(RELEASE_TIMEOUT, delete).await,
        false => None,
    };
    let name = &tenant.name;
    Err(match deleted {
        Some(Ok(())) => format!("{reason}. Nothing was changed"),
        _ if may_serve.get() => format!(
            "{reason}. It may have succeeded nevertheless: see `quoratectl tenant show {name}`"
        ),
        _ if is_temporary => format!(
            "{reason}. This command has not changed tenant {name}. Did a second restore begin?"
        ),
        Some(Err(refusal)) if refusal == reason => reason,
        Some(Err(refusal)) => format!("{reason}. Nothing was deleted: {refusal}"),
        None => format!("{reason}. If tenant {name} is suspended, it is incomplete: delete it"),
    })
}

/// The temporary tenant with this id for a restore of `tenant`. Its name has at most 63 bytes.
fn temporary(tenant: &Tenant, id: u64) -> Tenant {
    Tenant {
        id,
        name: format!("restoring-{:.36}-{id:016x}", tenant.name),
        is_open: false,
        ..tenant.clone()
    }
}

async fn delete_leftovers(env: &Env, tenants: &Tenants, tenant: &Tenant) -> Result<(), Stop> {
    for other in tenants.list().await? {
        if other.name == temporary(tenant, other.id).name {
            env.note(format_args!(
                "deleting {} of an earlier restore",
                other.name
            ));
            // Its own run may have deleted it meanwhile.
            let deleted = tenants.delete(&other).await;
            deleted.map_err(|stop| Stop::Retry(stop.into_text()))?;
        }
    }
    Ok(())
}

/// Adds the v2 nodes to the copy of the snapshot's keys, and skips revisions.
async fn complete(target: &Target, snapshot: &Snapshot, bump_revision: i64) -> Result<(), String> {
    retry(target, async || target.copy_v2_nodes(snapshot).await).await?;
    if bump_revision > 0 {
        let bumped = target.revision().saturating_add(bump_revision);
        target.compacted.set(bumped);
        retry(target, async || {
            target.write(snapshot, Vec::new(), bumped).await
        })
        .await?;
    }
    Ok(())
}

/// The attempt is 0, so leases and TTLs run as soon as the tenant is active.
async fn end_mirror(target: &Target) -> Result<(), Stop> {
    match target.status().await? {
        status if status.is_mirror => target.end_attempt(&status).await,
        _ => Ok(()),
    }
}

/// Repeats a step from the target's current revision.
async fn retry<T>(target: &Target, step: impl AsyncFn() -> Result<T, Stop>) -> Result<T, String> {
    let step = async || {
        target.status().await?;
        step().await
    };
    target.env.retry(step).await
}

async fn copy_and_compare(target: &Target, snapshot: &Snapshot) -> Result<i64, Stop> {
    // The last revision is not known yet. Reads are refused even if the operator resumes it.
    target
        .begin(SOURCE, Revision::MAX_ASSIGNED.to_wire())
        .await?;
    users::copy(&snapshot.auth, target).await?;
    target.compacted.set(snapshot.compacted);
    copy::write(snapshot, target, snapshot, 0, true).await?;
    target.set_leases(snapshot.leases.clone()).await?;
    let (env, revision) = (&target.env, target.revision());
    target.begin(SOURCE, revision).await?;
    let copy = target.client.snapshot(&|| env.watchdog.step()).await?;
    match compare::are_equal(env, snapshot, &copy, revision).await? {
        true => Ok(revision),
        false => Err(Stop::fail("the copy differs from the snapshot")),
    }
}

/// Checks that `filled` may replace `tenant`. The commands of a mirror are limited only by the
/// quota.
async fn check_replacement(
    tenants: &Tenants,
    tenant: &Tenant,
    filled: &Tenant,
) -> Result<(), Stop> {
    let current = tenants.find(&filled.name).await?;
    let current = current.filter(|it| it.id == filled.id && it.status() == Status::Suspended);
    let current = current.ok_or_else(|| Stop::fail("the copy was deleted or changed"))?;
    if current.keys == 0 && tenant.keys > 0 {
        return Err(Stop::Fail(format!(
            "that state has no keys, and tenant {} has {}. Was the snapshot saved without \
             --tenant? To restore it anyway, delete those keys first",
            tenant.name, tenant.keys
        )));
    }
    for (limit, count) in [(Limit::Keys, current.keys), (Limit::Leases, current.leases)] {
        let name = limit.name();
        let mut values = current.limits.iter().filter(|it| it.name == name);
        if values.any(|it| (1..count).contains(&it.value)) {
            return Err(Stop::Fail(format!(
                "the data exceeds a limit of the tenant: raise --{name} to {count} or more"
            )));
        }
    }
    Ok(())
}
