//! The worker of `quorate migrate --from-tenant`, which moves a tenant to another cluster.
//!
//! A command makes one attempt: a job with the same id in each cluster.
//!
//! | the worker | job of the source | job of the target |
//! |---|---|---|
//! | copies and follows | | copying |
//! | catches up and compares | holding | copying |
//! | prepares the target | holding | prepared |
//! | commits the source, or cancels | delivering its verdict | prepared |
//! | delivers the verdict | delivering | done, or aborted |
//! | acknowledges the delivery | finished | done, or aborted |
//!
//! The last two steps need only the job's id. So a command runs them for its own attempt, however
//! that has ended, and at its start for the attempts of killed commands.
//!
//! MOVE-1: the target serves only after the source has committed the same job.
//! MOVE-2: it then has all keys, leases, users and settings that the source has.
//!
//! Source: docs/decisions/023-jobs.md.

mod transfer;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use quorate_planted::planted;
use quorate_proto::inspect::change_job_request::Action;
use quorate_proto::inspect::job::{Kind, Outcome, Step};
use quorate_proto::inspect::tenant::Status;
use quorate_proto::inspect::{ChangeJobRequest, Job, Tenant};
use quorate_store::job::{Refusal, TTL_MS};

use crate::command::Migrate;
use crate::env::Env;
use crate::host::Cluster;
use crate::jobs::{Jobs, request};
use crate::pair::Pair;
use crate::release::RELEASE_TIMEOUT;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::Target;
use transfer::Transfer;

/// Time that `--abort` waits for the target, which may be down, before it ends a hold.
const TARGET_TIMEOUT: Duration = Duration::from_secs(5);
const LOST_COPY: &str = "If no cluster has a copy, save the tenant's data with `quoratectl tenant \
    clone` in the old cluster";

struct Move<'a> {
    env: &'a Env,
    command: &'a Migrate,
    name: &'a str,
    old: Jobs,
    new: Jobs,
    /// The job of this command in the target, and when it asked the source for the hold.
    hold: RefCell<Option<(Job, Duration)>>,
    /// From then on, what this command knows.
    served_by: Cell<ServedBy>,
    /// The tenant's setting, as last read.
    is_suspended: Cell<bool>,
}

/// In the order in which a command can learn it.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum ServedBy {
    Unknown,
    Source,
    Neither,
    Target,
}

/// Executes the command for the tenant `name`.
pub(crate) async fn run(
    (source, target): (&Source, &dyn Cluster),
    command: &Migrate,
    name: &str,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Stop> {
    let env = &source.env;
    let this = Move {
        env,
        command,
        name,
        old: Jobs::of(&*source.client, env)?,
        new: Jobs::of(target, env)?,
        hold: RefCell::new(None),
        served_by: Cell::new(ServedBy::Unknown),
        is_suspended: Cell::new(false),
    };
    if command.abort {
        return this.abort().await;
    }
    let attempt = async { this.attempt(source).await.map_err(Stop::into_text) };
    match env.supervise(command, shutdown, attempt).await {
        Ok(false) => return Ok(()),
        Ok(true) => {}
        Err(reason) => this.recover(&reason).await?,
    }
    if let Some((_, began)) = this.hold.take() {
        let pause_ms = (env.host.now() - began).as_millis();
        env.note(format_args!("the cut-over took {pause_ms} ms"));
    }
    this.note_suspension(this.is_suspended.get());
    env.report(format_args!(
        "Tenant {name} has moved. Switch now: point its host name or proxy to the new cluster"
    ))
}

impl Move<'_> {
    /// Returns whether the target serves the tenant.
    async fn attempt(&self, source: &Source) -> Result<bool, Stop> {
        let (env, command) = (self.env, self.command);
        if !command.cut_over {
            env.retry_step(async || self.await_worker().await).await?;
        }
        let Some(tenant) = env.retry_step(async || self.movable_tenant().await).await? else {
            return Ok(true);
        };
        // The source has committed, but a restore of the target has undone its preparation.
        let is_committed = has_left(&tenant);
        let id = if is_committed { tenant.job } else { env.new_job_id() };
        let start = async || self.new.start(id, Kind::MoveIn, &tenant, &self.line()).await;
        let job = env.retry_step(start).await?;
        let target = &Target::new(self.new.store(id)?, env);
        let transfer = Transfer::new(Pair { source, target, command });
        let copy = async || {
            self.current(&tenant).await?;
            transfer.copy().await
        };
        self.new.renew_during(&job, env.retry_step(copy)).await?;
        if !command.cut_over {
            return Ok(false);
        }

        let prepare = self.prepare(id, &tenant, &transfer);
        let prepare = self.new.renew_during(&job, prepare);
        if is_committed {
            prepare.await?;
        } else {
            env.note("pausing the tenant: if this command is killed, rerun it");
            self.served_by.set(ServedBy::Unknown);
            self.hold.replace(Some((job.clone(), env.host.now())));
            let hold = env.retry_step(async || self.start_hold(&job).await).await;
            // After a refusal, there is nothing to roll back.
            let hold = hold.inspect_err(|_| drop(self.hold.take()))?;
            let revision = self.old.renew_during(&hold, prepare).await?;
            env.retry_step(async || self.commit(id, revision).await).await?;
        }
        // MOVE-1
        env.retry_step(async || self.deliver(id, Outcome::Done).await).await?;
        Ok(true)
    }

    /// Makes the copy equal to the held tenant, and freezes it. Returns the tenant's revision.
    async fn prepare(
        &self,
        id: u64,
        tenant: &Tenant,
        transfer: &Transfer<'_>,
    ) -> Result<i64, Stop> {
        let (source_revision, revision) = transfer.complete().await?;
        let prepare = async || {
            let prepare = ChangeJobRequest {
                revision,
                // MOVE-2. The settings are final now.
                tenant: Some(self.current(tenant).await?),
                ..request(Action::Prepare, id)
            };
            if !planted!(CommitsUnprepared) {
                self.new.change(prepare).await?;
            }
            transfer.verify().await
        };
        self.env.retry_step(prepare).await?;
        Ok(source_revision)
    }

    /// Ends an attempt that has failed. Succeeds if the tenant has moved nevertheless.
    async fn recover(&self, reason: &str) -> Result<(), Stop> {
        let Some((job, _)) = self.hold.borrow().clone() else {
            return Err(Stop::fail(reason));
        };
        // The current members may be the ones that do not respond.
        self.old.disconnect();
        self.new.disconnect();
        let settle = async || self.deliver(job.id, self.verdict(&job).await?).await;
        let is_settled = self.env.retry_for(RELEASE_TIMEOUT, settle).await.is_some();
        let (name, repeat) = (self.name, self.command.with_flags("--cut-over"));
        let state = match self.served_by.get() {
            ServedBy::Target if is_settled => return Ok(()),
            ServedBy::Target => {
                let note = format!("{reason}. To finish the job in the old cluster, run {repeat}");
                self.env.note(note);
                return Ok(());
            }
            ServedBy::Source => format!(
                "Tenant {name} stays in the old cluster. Run {repeat} again, or discard the copy \
                 with --abort"
            ),
            ServedBy::Neither => format!(
                "Tenant {name} has left the old cluster and may not be served until you run \
                 {repeat}"
            ),
            ServedBy::Unknown => format!(
                "Unless the old cluster has committed the move, it will resume serving tenant \
                 {name} automatically. When it responds, run {repeat}"
            ),
        };
        Err(Stop::Fail(format!("{reason}. {state}")))
    }

    /// `--abort`: lets the source serve, and discards the copy.
    async fn abort(&self) -> Result<(), Stop> {
        let (env, name) = (self.env, self.name);
        let check = env.retry_step(async || self.restore_commit().await);
        env.timeout(TARGET_TIMEOUT, check).await.transpose()?;
        // This does not need the target.
        let release = async || {
            if let Some(id) = self.current_hold().await? {
                self.old.end(Action::Cancel, id).await?;
            }
            Ok(())
        };
        env.retry_step(release).await?;
        let (has_discarded, can_finish) = (Cell::new(false), Cell::new(false));
        let discard = async || {
            self.settle().await?;
            // Only the copy of that job can still become the tenant.
            let committed = self.old.tenant(name).await?.filter(has_left).map(|tenant| tenant.job);
            let mut incoming = self.new.list(name, Kind::MoveIn).await?;
            incoming.retain(|job| job.outcome() == Outcome::Running);
            for job in incoming {
                if Some(job.id) == committed {
                    can_finish.set(true);
                } else {
                    self.new.end(Action::Cancel, job.id).await?;
                    has_discarded.set(true);
                }
            }
            self.new.tenant(name).await
        };
        let copy = env.timeout(RELEASE_TIMEOUT, env.retry_step(discard)).await;
        let copy = copy.transpose()?;
        if copy.is_none() {
            env.note("warning: the new cluster may still have a copy: rerun this command later");
        }
        let may_finish = copy.is_none() || can_finish.get();
        let copy = copy.flatten().filter(|copy| !has_left(copy));
        match env.retry_step(async || self.old.tenant(name).await).await? {
            None if has_discarded.get() => env.report(format_args!(
                "The old cluster has no tenant {name}. Its copy in the new one was deleted"
            )),
            None => Err(match copy {
                Some(copy) => {
                    self.note_suspension(copy.is_suspended);
                    Stop::Fail(format!(
                        "nothing was rolled back: the old cluster has no tenant {name}, and the \
                         new one serves it"
                    ))
                }
                None => self.no_tenant(),
            }),
            Some(tenant) if has_left(&tenant) => {
                let state = match copy.filter(|copy| copy.id == tenant.id) {
                    Some(copy) => {
                        self.note_suspension(copy.is_suspended);
                        "The new cluster serves it".to_owned()
                    }
                    None if may_finish => format!(
                        "If the new cluster is not serving it, run {}",
                        self.command.with_flags("--cut-over")
                    ),
                    None => format!("The cluster at --to does not serve it either. {LOST_COPY}"),
                };
                Err(Stop::Fail(format!(
                    "tenant {name} has moved, so the old cluster will never serve it again. {state}"
                )))
            }
            Some(tenant) => {
                (copy.iter()).try_for_each(|copy| check_is_unique(&tenant, copy))?;
                self.note_suspension(tenant.is_suspended);
                env.report(format_args!("Tenant {name} stays in the old cluster"))
            }
        }
    }

    fn note_suspension(&self, is_suspended: bool) {
        if is_suspended {
            self.env.note("the tenant stays suspended");
        }
    }

    /// Waits while another command works on the move. A follower that a supervisor restarts must
    /// not undo the cut-over that has replaced it.
    async fn await_worker(&self) -> Result<(), Stop> {
        let mut last_renewal = None;
        loop {
            let incoming = self.new.list(self.name, Kind::MoveIn).await?;
            let is_active = |job: &&Job| matches!(job.step(), Step::Copying | Step::Prepared);
            let Some(job) = incoming.iter().find(is_active) else {
                return Ok(());
            };
            let renewal = (job.id, job.updated_at);
            match last_renewal.replace(renewal) {
                None => self.env.note(format_args!(
                    "waiting for the current worker to release job {:016x}",
                    job.id
                )),
                Some(last) if last == renewal && self.current_hold().await?.is_none() => {
                    return Ok(());
                }
                Some(_) => {}
            }
            self.env.host.sleep(Duration::from_millis(TTL_MS)).await;
        }
    }

    /// The job that holds the source's tenant.
    async fn current_hold(&self) -> Result<Option<u64>, Stop> {
        let outgoing = self.old.list(self.name, Kind::MoveOut).await?;
        let hold = outgoing.iter().find(|job| job.step() == Step::Holding);
        Ok(hold.map(|job| job.id))
    }

    /// Commits a hold whose copy serves: a restore or recovery of the source has lost the commit.
    async fn restore_commit(&self) -> Result<(), Stop> {
        let Some(id) = self.current_hold().await? else {
            return Ok(());
        };
        let incoming = self.new.list(self.name, Kind::MoveIn).await?;
        let is_done = |job: &Job| job.id == id && job.outcome() == Outcome::Done;
        let copy = self.new.tenant(self.name).await?;
        if incoming.iter().any(is_done) || copy.is_some_and(|copy| copy.instance == id) {
            let tenant = self.old.tenant(self.name).await?.unwrap_or_default();
            self.commit(id, tenant.revision).await?;
        }
        Ok(())
    }

    async fn commit(&self, id: u64, revision: i64) -> Result<Job, Stop> {
        let commit = request(Action::Commit, id);
        self.old.change(ChangeJobRequest { revision, ..commit }).await
    }

    /// Ends the earlier attempts between both clusters. Returns whether one was committed.
    async fn settle(&self) -> Result<bool, Stop> {
        self.restore_commit().await?;
        let incoming = self.new.list(self.name, Kind::MoveIn).await?;
        let mut outgoing = self.old.list(self.name, Kind::MoveOut).await?;
        outgoing.retain(|job| job.step() != Step::Finished);
        let mut has_moved = false;
        for job in &incoming {
            if job.step() == Step::Prepared || outgoing.iter().any(|other| other.id == job.id) {
                if planted!(AbortsWithoutVerdict) {
                    self.new.end(Action::Abort, job.id).await?;
                }
                let verdict = self.verdict(job).await?;
                if job.outcome() == Outcome::Done && verdict != Outcome::Done {
                    self.check_lost_commit(job).await?;
                    has_moved = true;
                }
                // Otherwise the copy must be completed first.
                if (verdict, job.step()) != (Outcome::Done, Step::Copying) {
                    self.deliver(job.id, verdict).await?;
                    has_moved |= verdict == Outcome::Done;
                }
            }
        }
        // The target may have forgotten its job. Verdicts for other targets must stay.
        outgoing.retain(|job| incoming.iter().all(|other| other.id != job.id));
        if !outgoing.is_empty()
            && let Some(copy) = self.new.tenant(self.name).await?
            && let Some(job) = outgoing.iter().find(|job| job.id == copy.instance)
        {
            if job.outcome() != Outcome::Done {
                self.check_lost_commit(job).await?;
            }
            let acknowledgement = request(Action::Acknowledge, copy.instance);
            self.old.change(acknowledgement).await?;
            has_moved = true;
        }
        Ok(has_moved)
    }

    /// For a job that is done only in the target. Fails while the source has the tenant that the
    /// job has copied: its verdict is the only trace of the move there, and must stay.
    async fn check_lost_commit(&self, job: &Job) -> Result<(), Stop> {
        let (name, id) = (self.name, job.id);
        let is_outdated = |tenant: &Tenant| tenant.instance == job.instance && !has_left(tenant);
        let Some(tenant) = self.old.tenant(name).await?.filter(is_outdated) else {
            return Ok(());
        };
        let copy = self.new.tenant(name).await?;
        let is_served = copy.is_some_and(|copy| copy.id == tenant.id && !has_left(&copy));
        let advice = if is_served && tenant.is_suspended {
            format!(
                "The new cluster serves it, so never resume it in the old one. Delete it there \
                 with `quoratectl tenant delete {name} --force`, then rerun this command"
            )
        } else {
            format!(
                "Keep the tenant only in the cluster that clients used last, and delete it in all \
                 others. Then run `quoratectl job finish {id:016x} --force` in the old one"
            )
        };
        Err(Stop::Fail(format!(
            "job {id:016x} moved tenant {name}, but the old cluster has no record of committing \
             the move. {advice}"
        )))
    }

    /// Cancels the source's side of a job of the target, unless it has ended. Returns its outcome.
    async fn verdict(&self, job: &Job) -> Result<Outcome, Stop> {
        let cancel = async || self.old.end(Action::Cancel, job.id).await;
        if let Some(outgoing) = cancel().await? {
            return Ok(outgoing.outcome());
        }
        let tenant = self.old.tenant(self.name).await?.unwrap_or_default();
        if has_left(&tenant) && tenant.job == job.id {
            return Ok(Outcome::Done);
        }
        // The start is still in flight, or the source has lost the job. Only a recorded verdict
        // rules out a later commit.
        let advice = format!(
            "The old cluster has no recorded outcome for job {:016x}: check --from, and see \
             `quoratectl job list` in the new one",
            job.id
        );
        let started = self.start_hold(job).await;
        started.map_err(|stop| stop.with_advice(&advice))?;
        let outgoing = cancel().await?.ok_or(Stop::Retry(advice))?;
        Ok(outgoing.outcome())
    }

    async fn deliver(&self, id: u64, verdict: Outcome) -> Result<(), Stop> {
        if verdict == Outcome::Done || planted!(ServesWithoutVerdict) {
            self.served_by.update(|known| known.max(ServedBy::Neither));
            let served = self.new.change(request(Action::Serve, id)).await;
            served.map_err(|stop| stop.with_advice(LOST_COPY))?;
            self.served_by.set(ServedBy::Target);
        } else {
            self.served_by.set(ServedBy::Source);
            self.new.end(Action::Abort, id).await?;
        }
        self.old.end(Action::Acknowledge, id).await.map(drop)
    }

    /// Starts the source's side of a job of the target.
    async fn start_hold(&self, job: &Job) -> Result<Job, Stop> {
        let tenant = Tenant {
            id: job.tenant_id,
            name: job.tenant.clone(),
            instance: job.instance,
            ..Tenant::default()
        };
        self.old.start(job.id, Kind::MoveOut, &tenant, &self.line()).await
    }

    /// Ends earlier attempts. Returns the source's tenant; `None` if it has moved to the target.
    async fn movable_tenant(&self) -> Result<Option<Tenant>, Stop> {
        let (name, has_moved) = (self.name, self.settle().await?);
        let copy = self.new.tenant(name).await?;
        self.is_suspended.set(copy.as_ref().is_some_and(|copy| copy.is_suspended));
        let Some(tenant) = self.old.tenant(name).await? else {
            let has_arrived = has_moved && copy.is_some_and(|copy| !has_left(&copy));
            return has_arrived.then_some(None).ok_or_else(|| self.no_tenant());
        };
        (copy.iter()).try_for_each(|copy| check_is_unique(&tenant, copy))?;
        let incoming = self.new.list(name, Kind::MoveIn).await?;
        let job = incoming.iter().find(|job| job.id == tenant.job);
        Err(Stop::Fail(match copy {
            Some(copy) if has_left(&copy) => {
                format!("tenant {name} has moved away from --to: delete it there")
            }
            Some(copy) if has_left(&tenant) && copy.instance == tenant.job => return Ok(None),
            _ if has_left(&tenant) && job.is_some_and(|job| job.step() == Step::Copying) => {
                if self.command.cut_over {
                    return Ok(Some(tenant));
                }
                format!("tenant {name} has left the old cluster: finish the move with --cut-over")
            }
            _ if has_left(&tenant) => format!(
                "tenant {name} has already moved: either to a third cluster, or it has since been \
                 restored or deleted at --to. {LOST_COPY}"
            ),
            _ if tenant.is_mirror => Refusal::IsMirror.to_string(),
            _ => return Ok(Some(tenant)),
        }))
    }

    /// Reads the source's tenant again. Fails if it no longer has the store that is being copied.
    async fn current(&self, tenant: &Tenant) -> Result<Tenant, Stop> {
        let current = self.old.tenant(self.name).await?;
        let current = current.ok_or_else(|| self.no_tenant())?;
        if current.instance != tenant.instance {
            let refusal = Refusal::OtherInstance(current.name);
            return Err(Stop::Fail(refusal.to_string()));
        }
        self.is_suspended.set(current.is_suspended);
        Ok(current)
    }

    fn no_tenant(&self) -> Stop {
        Stop::Fail(format!("the cluster at --from has no tenant {}", self.name))
    }

    /// The command that `quoratectl job list` shows.
    fn line(&self) -> String {
        let flags = if self.command.cut_over { "--cut-over" } else { "" };
        self.command.line(flags)
    }
}

fn has_left(tenant: &Tenant) -> bool {
    tenant.status() == Status::Moved
}

/// Fails if both clusters serve the same tenant.
fn check_is_unique(tenant: &Tenant, other: &Tenant) -> Result<(), Stop> {
    if tenant.id != other.id || has_left(tenant) || has_left(other) {
        return Ok(());
    }
    Err(Stop::Fail(format!(
        "--from and --to both have tenant {} with the same ID. Unless they point to the same \
         cluster, one lost track of a move after a force-new-cluster or restore. Compare both \
         tenants and delete the outdated one: keep the one that clients used last",
        tenant.name
    )))
}
