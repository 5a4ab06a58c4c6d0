//! Moves a tenant to another cluster.
//!
//! | phase | source | target |
//! |---|---|---|
//! | copy and follow | active | suspended |
//! | catch up and compare | suspended | suspended |
//! | check that nothing has changed since, and end the mirror | moved | suspended |
//! | done | moved | active |
//!
//! A failed cut-over makes the source active again. That needs no fence: it is refused once the
//! source has moved, and until then the target is suspended. Late requests can make the source
//! active after the comparison, or mark it as moved at any later time. So the move is completed
//! only from what is read after that mark, which is final (TENANT-3).
//!
//! MOVE-1: the target serves only after the source has moved to it. The mark names one copy, so a
//!     cut-over to any other cluster fails.
//! MOVE-2: it then has all keys, leases, users and settings that the source has.
//! MOVE-3: a tenant that has let its clients return to etcd does not move. The store refuses the
//!     mark then, and refuses the return after the mark.
//!
//! Source: docs/decisions/020-tenants.md.

use std::cell::Cell;
use std::time::Duration;

use quorate_proto::Reason;
use quorate_proto::etcdserverpb::AuthStatusRequest;
use quorate_proto::inspect::Tenant;
use quorate_proto::inspect::tenant::Status;
use quorate_proto::mirrorpb::{self, ResumeExpiryRequest, StatusResponse};
use quorate_store::tenant::Refusal;

use crate::pair::Pair;
use crate::release::RELEASE_TIMEOUT;
use crate::stop::{RequestError, Stop};
use crate::tenants::Tenants;
use crate::{compare, copy, follow, users};

/// Time for the last events. A revision that only changes v2 directories has none.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that `--abort` waits for the target, which may be down.
const TARGET_TIMEOUT: Duration = Duration::from_secs(5);

struct Move<'a> {
    pair: Pair<'a>,
    name: &'a str,
    old: Tenants,
    new: Tenants,
    /// When this process has begun to suspend the active source.
    suspended_at: Cell<Option<Duration>>,
    /// Whether the source was suspended when it was last read.
    is_suspended: Cell<bool>,
    /// Whether authentication was enabled, and its revision, before the users were last copied.
    copied_users: Cell<Option<(bool, u64)>>,
}

/// Executes the command for the tenant `name`.
pub(crate) async fn run(
    pair: Pair<'_>,
    name: &str,
    shutdown: impl Future<Output = ()>,
) -> Result<(), String> {
    let (source, target, command) = pair.parts();
    let this = Move {
        pair,
        name,
        old: Tenants::of(&*source.client)?,
        new: Tenants::of(&*target.client)?,
        suspended_at: Cell::new(None),
        is_suspended: Cell::new(false),
        copied_users: Cell::new(None),
    };
    let (env, copy_again) = (&source.env, Cell::new(false));
    if command.abort {
        return this.abort().await;
    }
    let step = async || {
        let result = this.advance(copy_again.get()).await;
        copy_again.set(matches!(result, Err(Stop::CopyAgain)));
        result
    };
    let [repeat, abort] = ["--cut-over", "--abort"].map(|flags| command.with_flags(flags));
    match env.supervise(command, shutdown, env.retry(step)).await {
        Err(reason) if this.suspended_at.get().is_some() => {
            this.old.disconnect();
            let resumed = env.timeout(RELEASE_TIMEOUT, env.retry(async || this.resume().await));
            let unknown = format!("Tenant {name} may be suspended: run {repeat} or {abort}");
            let (Ok(state) | Err(state)) = resumed.await.unwrap_or(Err(unknown));
            Err(format!("{reason}. {state}"))
        }
        // The operator may have suspended it for another reason.
        Err(reason) if this.is_suspended.get() => Err(format!(
            "{reason}. Tenant {name} is not served: run {repeat} or {abort}"
        )),
        result => result,
    }
}

/// Turns this refusal of a change into a retry: a late request or another cut-over has changed the
/// tenant since it was read.
fn retry_on<T>(reason: Reason, result: Result<T, RequestError>) -> Result<(), Stop> {
    match result {
        Err(error) if error.reason == Some(reason) => {
            Err(Stop::retry("another request has changed the tenant"))
        }
        result => Ok(result.map(drop)?),
    }
}

fn unless_moved(result: Result<(), RequestError>) -> Result<(), Stop> {
    retry_on(Reason::TenantMoved, result)
}

/// Whether `copy` is `tenant` after a move, and so may have writes of its own.
fn is_finished_copy(copy: &Tenant, tenant: &Tenant) -> bool {
    // A new copy is suspended and empty until it becomes a mirror.
    let is_new = copy.status() == Status::Suspended && copy.revision <= 1;
    copy.id == tenant.id && copy.status() != Status::Moved && !copy.is_mirror && !is_new
}

impl Move<'_> {
    async fn abort(&self) -> Result<(), String> {
        let env = &self.pair.source.env;
        let find = env.retry(async || self.new.find(self.name).await);
        let copy = env.timeout(TARGET_TIMEOUT, find).await.unwrap_or_else(|| {
            env.note(
                "warning: --to does not respond. If --from was recovered or restored, make sure \
                 that the tenant had not moved",
            );
            Ok(None)
        })?;
        let step = async || {
            let tenant = self.source_tenant().await?;
            (copy.iter()).try_for_each(|copy| self.check_mark_is_not_lost(&tenant, copy))?;
            env.report(self.resume().await?)
        };
        env.retry(step).await
    }

    /// A recovery or a restore of the old cluster can lose the mark of a finished move.
    fn check_mark_is_not_lost(&self, tenant: &Tenant, copy: &Tenant) -> Result<(), Stop> {
        let is_unmarked = tenant.status() != Status::Moved && copy.instance != tenant.instance;
        if !is_unmarked || tenant.is_mirror || !is_finished_copy(copy, tenant) {
            return Ok(());
        }
        // The source must not be resumed.
        self.suspended_at.set(None);
        self.is_suspended.set(false);
        Err(Stop::Fail(format!(
            "both clusters have a complete tenant {} with the same id, so one was recovered or \
             restored, and has lost a move. Compare them, and delete the outdated one: keep the \
             one that clients have used last",
            self.name
        )))
    }

    /// Lets the source serve again.
    async fn resume(&self) -> Result<String, Stop> {
        let (name, tenant) = (self.name, self.source_tenant().await?);
        if tenant.status() == Status::Moved {
            return Err(Stop::Fail(format!(
                "The old cluster never serves tenant {name} again. Unless it has moved to a third \
                 cluster, finish the move with {}",
                self.pair.command.with_flags("--cut-over")
            )));
        }
        unless_moved(self.old.set_status(&tenant, Status::Active).await)?;
        Ok(format!("The old cluster serves tenant {name}"))
    }

    fn moved_elsewhere(&self) -> Stop {
        // There is nothing left to resume.
        self.suspended_at.set(None);
        Stop::Fail(format!(
            "tenant {} has moved to a third cluster: delete any unfinished copy at --to, and \
             pass that cluster as --from. If the copy that it moved to was deleted, save its data \
             with `quoratectl tenant clone`",
            self.name
        ))
    }

    async fn source_tenant(&self) -> Result<Tenant, Stop> {
        let name = self.name;
        let missing = || Stop::Fail(format!("the cluster at --from has no tenant {name}"));
        self.old.find(name).await?.ok_or_else(missing)
    }

    async fn target_tenant(&self) -> Result<Tenant, Stop> {
        let copy = self.new.find(self.name).await?;
        copy.ok_or_else(|| Stop::fail("the copy was deleted"))
    }

    /// A move lets all leases expire, also those that clients may still renew in etcd (MIRROR-3).
    async fn check_switch_is_confirmed(&self) -> Result<(), Stop> {
        let request = mirrorpb::StatusRequest { with_leases: true };
        let status = self.pair.source.client.request(request, true).await?;
        match (status.paused_leases.len(), status.paused_ttls) {
            (0, 0) => Ok(()),
            (leases, ttls) => Err(Stop::Fail(format!(
                "tenant {} has {leases} leases and {ttls} v2 TTLs that clients may still renew in \
                 etcd: first finish the migration from there with --confirm-switch",
                self.name
            ))),
        }
    }

    /// Copies what is missing, and follows the source or cuts over.
    async fn advance(&self, copy_again: bool) -> Result<(), Stop> {
        let (source, target, command) = self.pair.parts();
        let tenant = self.source_tenant().await?;
        let has_moved = tenant.status() == Status::Moved;
        self.is_suspended.set(tenant.status() == Status::Suspended);
        let status = self.prepare_target(&tenant).await?;
        if has_moved && !status.is_mirror {
            return self.serve().await;
        } else if has_moved && !command.cut_over {
            return self.resume().await.map(drop);
        } else if has_moved && status.is_v2 {
            // It was compared before its v2 nodes were written, which have taken revisions.
            return self.finish(&status).await;
        } else if command.cut_over && !has_moved {
            self.check_switch_is_confirmed().await?;
        }
        let latest = source.latest().await?;
        if target.revision() > latest.revision {
            let reason = "the copy is ahead of the tenant, which was restored: delete the copy";
            return Err(Stop::fail(reason));
        }
        let compacted = source.compacted(latest.revision).await?;
        let has_v2_nodes = self.has_v2_nodes().await?;
        if !copy::is_complete(&status, compacted) || copy_again {
            copy::run(self.pair, &latest, status.is_mirror).await?;
        }
        match (command.cut_over, has_v2_nodes) {
            (true, _) => self.cut_over(&tenant, has_v2_nodes).await,
            (false, false) => follow::run(source, target, None).await,
            (false, true) => source.env.report(
                "the tenant has directories or TTLs of the v2 API, which cannot be followed: \
                 --cut-over copies the rest",
            ),
        }
    }

    /// Creates the target if necessary, and returns its status.
    async fn prepare_target(&self, tenant: &Tenant) -> Result<StatusResponse, Stop> {
        let (name, has_moved) = (self.name, tenant.status() == Status::Moved);
        if tenant.is_mirror {
            return Err(Stop::Fail(Refusal::IsMirror.to_string()));
        }
        let copy = match self.new.find(name).await? {
            Some(copy) if (copy.instance, copy.status) == (tenant.instance, tenant.status) => {
                let reason = "--from and --to reach the same cluster: check both URLs";
                return Err(Stop::fail(reason));
            }
            Some(copy) if has_moved && copy.instance != tenant.instance => {
                let elsewhere = self.moved_elsewhere();
                if !is_finished_copy(&copy, tenant) {
                    return Err(elsewhere);
                }
                return Err(Stop::Fail(format!(
                    "tenant {name} has moved already. --to has it, but has restored it since, \
                     or has it from a third cluster"
                )));
            }
            Some(copy) => {
                self.check_mark_is_not_lost(tenant, &copy)?;
                Some((copy.id, copy.status()))
            }
            None if has_moved => return Err(self.moved_elsewhere()),
            None => retry_on(Reason::TenantExists, self.new.create(tenant).await).map(|()| None)?,
        };
        let in_the_way = || {
            Stop::Fail(format!(
                "the cluster at --to has a tenant {name} that is not an unfinished copy of this \
                 one: compare both with `quoratectl tenant show`, or choose another cluster"
            ))
        };
        match copy {
            Some(copy) if copy == (tenant.id, Status::Active) && has_moved => {}
            Some((_, Status::Moved)) => {
                let reason = format!("tenant {name} has moved away from --to: delete it there");
                return Err(Stop::Fail(reason));
            }
            Some(copy) if copy != (tenant.id, Status::Suspended) => return Err(in_the_way()),
            Some(_) | None => {}
        }
        let status = self.pair.target.status().await?;
        let is_usable = match status.is_mirror {
            // The name was given to another tenant before this process first reached it.
            _ if status.header.is_some_and(|it| it.cluster_id != tenant.id) => false,
            true => status.source == tenant.id,
            false => has_moved || self.pair.target.revision() == 1,
        };
        is_usable.then_some(status).ok_or_else(in_the_way)
    }

    async fn cut_over(&self, tenant: &Tenant, has_v2_nodes: bool) -> Result<(), Stop> {
        let (source, target, _) = self.pair.parts();
        let has_moved = tenant.status() == Status::Moved;
        self.copy_users().await?;
        // Also connects again, which must not prolong the pause.
        let status = target.status().await?;
        let copy = self.target_tenant().await?;
        if !has_v2_nodes {
            follow::approach(source, target).await?;
        }
        if tenant.status() == Status::Active {
            source.env.note(
                "suspending the tenant: if this command is killed, repeat it, or use --abort",
            );
            let now = source.env.host.now();
            self.suspended_at.update(|first| first.or(Some(now)));
            unless_moved(self.old.set_status(tenant, Status::Suspended).await)?;
            source.env.watchdog.step();
        }
        let revision = self.catch_up().await?;
        let compared = compare::run(source, target, revision).await;
        compared.map_err(|stop| match stop {
            Stop::Fail(text) => Stop::Fail(format!(
                "{text}. If the tenant was restored meanwhile, delete its copy at --to, and repeat"
            )),
            stop => stop,
        })?;
        target.begin_attempt(&status, status.complete_at).await?;
        if !has_moved {
            unless_moved(self.old.mark_moved(tenant, copy.instance).await)?;
            source.env.watchdog.step();
            // MOVE-2
            if source.latest().await?.revision != revision {
                return Err(Stop::retry("the tenant has changed after the comparison"));
            }
            target.copy_leases(source, true).await?;
        }
        self.copy_users().await?;
        self.finish(&target.status().await?).await
    }

    /// Copies the last changes of the source, and returns its revision.
    async fn catch_up(&self) -> Result<i64, Stop> {
        let (source, target, _) = self.pair.parts();
        let latest = source.latest().await?;
        if target.revision() < latest.revision {
            let events = follow::run(source, target, Some(latest.revision));
            if self.has_v2_nodes().await?
                || source
                    .env
                    .timeout(CATCH_UP_TIMEOUT, events)
                    .await
                    .transpose()?
                    .is_none()
            {
                target.status().await?;
                copy::run(self.pair, &latest, true).await?;
            }
        }
        follow::synchronize(source, target, latest.revision, true).await?;
        Ok(latest.revision)
    }

    /// Copies the users, unless they are unchanged since the last call.
    async fn copy_users(&self) -> Result<(), Stop> {
        let (source, target, _) = self.pair.parts();
        let status = source.client.request(AuthStatusRequest {}, true).await?;
        let version = Some((status.enabled, status.auth_revision));
        if self.copied_users.get() != version {
            // Also if there are none: the request of a killed command may still add some.
            users::replace(&users::read(source).await?, target).await?;
            self.copied_users.set(version);
        }
        Ok(())
    }

    async fn has_v2_nodes(&self) -> Result<bool, Stop> {
        let request = mirrorpb::StatusRequest::default();
        let status = self.pair.source.client.request(request, true).await?;
        Ok(status.has_v2_nodes)
    }

    /// Ends the mirror with this status. The source has moved, and both are equal (MOVE-1).
    async fn finish(&self, status: &StatusResponse) -> Result<(), Stop> {
        let (source, target, _) = self.pair.parts();
        if status.is_mirror {
            // MOVE-2. After the mark, the source has its final settings, and the target's instance.
            let tenant = self.source_tenant().await?;
            if self.has_v2_nodes().await? {
                self.new.lift_quota(&tenant).await?;
                target.copy_v2_nodes(&source.snapshot().await?).await?;
            }
            self.new.copy_settings(&tenant).await?;
            target.end_attempt(status).await?;
        }
        self.serve().await
    }

    /// Activates the target if this process has ended its mirror. Otherwise it may have served
    /// already, and have been suspended on purpose.
    async fn serve(&self) -> Result<(), Stop> {
        let (env, name, target) = (&self.pair.source.env, self.name, self.pair.target);
        let copy = self.target_tenant().await?;
        // No client can renew a lease at the source any more, so the copies need no pause.
        target.send(ResumeExpiryRequest {}, true).await?;
        if copy.status() != Status::Active {
            if !target.has_sent_end() {
                return Err(Stop::Fail(format!(
                    "tenant {name} has moved, and is suspended at --to. To serve it there, run \
                     `quoratectl tenant set {name} --suspended=false`"
                )));
            }
            self.new.set_status(&copy, Status::Active).await?;
        }
        if let Some(began) = self.suspended_at.get() {
            let pause_ms = (env.host.now() - began).as_millis();
            env.note(format_args!("no cluster has served it for {pause_ms} ms"));
        }
        env.report(format_args!(
            "Tenant {name} has moved. Switch now: point its host name or proxy to the new cluster"
        ))
    }
}
