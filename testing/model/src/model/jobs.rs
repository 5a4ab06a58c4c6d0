//! Jobs, as the table in docs/decisions/023-jobs.md has them. Generated plans must be valid, and
//! stay below the limits on the numbers of jobs and tenants.

use quorate_store::job::{Action, Job, JobId, JobStep, Kind, Outcome, Plan, Progress, Refusal};
use quorate_store::tenant::{Limit, Phase, Tenant, TenantLimits};
use quorate_store::{ClusterTime, Command, Revision, StoreId};

use super::Model;

/// Revisions that a replaced store skips.
const SKIPPED_REVISIONS: u64 = 1_000;
const TTL_MS: u64 = 15_000;

type Result<T> = std::result::Result<T, quorate_store::Refusal>;

impl Model {
    /// PHASE-3
    pub(super) fn check_idle(&self, tenant: &Tenant) -> Result<()> {
        let running = self.jobs.values().filter(|job| job.is_running());
        let rivals = running
            .filter(|job| job.plan.tenant.id == tenant.id || job.plan.tenant.name == tenant.name);
        match rivals.min_by_key(|job| job.plan.tenant.id) {
            Some(job) => Err(Refusal::Busy(job.plan.tenant.name.clone(), job.id).into()),
            None => Ok(()),
        }
    }

    /// After a recovery, which may have lost the commit of a move.
    pub(super) fn suspend_held(&mut self) {
        for tenant in self.tenants.values_mut().flat_map(|model| &mut model.tenant) {
            tenant.is_suspended |= matches!(tenant.phase, Phase::Held(_));
        }
    }

    pub(super) fn change_job(
        &mut self,
        (id, action): (JobId, &Action),
        command: &Command,
        now_ms: u64,
    ) -> Result<()> {
        let mut job = match (self.jobs.get(&id), action) {
            (None, Action::Start(plan)) => self.start_job(id, plan, command, now_ms)?,
            (None, _) => return Err(Refusal::NotFound(id).into()),
            (Some(job), _) if has_no_effect(job, action, command.time) => return Ok(()),
            (Some(job), _) => self.advance_job(job.clone(), action, now_ms)?,
        };
        let has_deadline = job.plan.kind != Kind::MoveIn && job.is_running();
        job.deadline = has_deadline.then_some(ClusterTime(command.time.0 + TTL_MS));
        job.updated_at = command.wall;
        self.jobs.insert(id, job);
        Ok(())
    }

    fn start_job(&mut self, id: JobId, plan: &Plan, command: &Command, now_ms: u64) -> Result<Job> {
        let mut copy = Tenant::new(plan.tenant.id, plan.tenant.name.clone());
        (copy.instance, copy.phase) = (id.0, Phase::Filling(id));
        copy.limits = copy_limits(&plan.tenant);
        let quota = plan.tenant.limits.get(Limit::QuotaBytes);
        if quota > 0 {
            copy.limits.set([(Limit::QuotaBytes, quota.max(2 << 30).saturating_mul(2))]);
        }
        let is_predecessor = |job: &&mut Job| {
            (plan.kind, job.plan.kind) == (Kind::MoveIn, Kind::MoveIn)
                && (job.plan.tenant.id, &job.plan.tenant.name) == (copy.id, &copy.name)
                && [JobStep::Copying, JobStep::Aborted].contains(&job.step)
        };
        let mut step = JobStep::Copying;
        let store = if let Some(old) = self.jobs.values_mut().find(is_predecessor) {
            (old.step, old.updated_at) = (JobStep::Finished(Outcome::Superseded), command.wall);
            let (store, instance) = (old.store, old.plan.tenant.instance);
            let mut model = self.tenants.remove(&store).expect("the job's store");
            if instance == plan.tenant.instance && !model.mirror.is_some_and(|copy| copy.is_v2) {
                model.tenant = Some(copy);
                self.tenants.insert(store, model);
                store
            } else {
                self.add_store(copy)
            }
        } else {
            self.check_idle(&plan.tenant)?;
            if plan.kind == Kind::MoveOut {
                let store = self.subject(plan)?.0;
                step = JobStep::Holding;
                self.change_tenant(store, now_ms, |tenant| tenant.phase = Phase::Held(id));
                store
            } else if is_replacement(plan) {
                copy.limits = copy_limits(&self.subject(plan)?.1);
                self.add_store(copy)
            } else {
                self.check_unique(&plan.tenant)?;
                self.add_store(copy)
            }
        };
        Ok(Job {
            id,
            plan: plan.clone(),
            store,
            step,
            deadline: None,
            progress: Progress::default(),
            started_at: command.wall,
            updated_at: command.wall,
        })
    }

    /// The tenant that a job replaces or moves, with its store.
    fn subject(&self, plan: &Plan) -> Result<(StoreId, Tenant)> {
        let (store, tenant) = self.find_unmoved(plan.tenant.id)?;
        if tenant.name != plan.tenant.name || tenant.instance != plan.tenant.instance {
            return Err(Refusal::OtherInstance(tenant.name.clone()).into());
        }
        Ok((store, tenant.clone()))
    }

    fn advance_job(&mut self, mut job: Job, action: &Action, now_ms: u64) -> Result<Job> {
        let (id, store) = (job.id, job.store);
        let ending = if *action == Action::Expire { Outcome::Expired } else { Outcome::Cancelled };
        let mut phase = None;
        match (job.plan.kind, job.step, action) {
            (_, _, Action::Start(_)) => return Err(Refusal::Invalid("id").into()),
            (_, JobStep::Delivering(outcome), Action::Acknowledge) => {
                job.step = JobStep::Finished(outcome);
            }
            (_, JobStep::Delivering(outcome) | JobStep::Finished(outcome), _) => {
                return Err(Refusal::Ended(id, outcome).into());
            }
            (_, _, Action::Renew(progress)) => job.progress = progress.clone(),
            (Kind::MoveIn, JobStep::Copying, Action::Prepare { revision, tenant }) => {
                let planned = job.plan.tenant;
                if (tenant.id, tenant.instance) != (planned.id, planned.instance) {
                    return Err(Refusal::OtherInstance(planned.name).into());
                }
                job.plan.tenant = Tenant { name: planned.name, phase: Phase::Serving, ..**tenant };
                self.check_copy(&job, *revision)?;
                (job.step, phase) = (JobStep::Prepared, Some(Phase::Prepared(id)));
            }
            (Kind::MoveIn, JobStep::Prepared, Action::Serve) => self.serve(&mut job, 0, now_ms)?,
            (Kind::MoveIn, _, Action::Abort) => {
                (job.step, phase) = (JobStep::Aborted, Some(Phase::Filling(id)));
            }
            (Kind::MoveOut, _, Action::Commit { revision, .. }) => {
                if self.tenants[&store].revision != revision.get() {
                    return Err(Refusal::Unverified(id).into());
                }
                (job.step, phase) = (JobStep::Delivering(Outcome::Done), Some(Phase::Moved(id)));
            }
            (Kind::MoveOut, _, Action::Cancel | Action::Expire) => {
                (job.step, phase) = (JobStep::Delivering(ending), Some(Phase::Serving));
            }
            (Kind::Restore | Kind::Clone, _, Action::Commit { revision, bump_revision }) => {
                self.check_copy(&job, *revision)?;
                self.serve(&mut job, *bump_revision, now_ms)?;
            }
            (_, JobStep::Copying | JobStep::Aborted, Action::Cancel | Action::Expire) => {
                self.tenants.remove(&store);
                job.step = JobStep::Finished(ending);
            }
            (_, step, _) => return Err(Refusal::WrongStep(id, step).into()),
        }
        if let Some(phase) = phase {
            self.change_tenant(store, now_ms, |tenant| tenant.phase = phase);
        }
        Ok(job)
    }

    fn check_copy(&self, job: &Job, revision: Revision) -> Result<()> {
        let copy = &self.tenants[&job.store];
        if copy.mirror.is_none() || copy.is_incomplete() || copy.revision != revision.get() {
            return Err(Refusal::Unverified(job.id).into());
        }
        Ok(())
    }

    /// PHASE-1
    fn serve(&mut self, job: &mut Job, bump_revision: u64, now_ms: u64) -> Result<()> {
        let copy = &self.tenants[&job.store];
        let (mut revision, mut settings) = (copy.revision + bump_revision, job.plan.tenant.clone());
        if is_replacement(&job.plan) {
            let (store, tenant) = self.subject(&job.plan)?;
            let old = &self.tenants[&store];
            if copy.files.is_empty() && !old.files.is_empty() {
                return Err(Refusal::Empty(old.files.len() as u64).into());
            }
            let (keys, leases) = (copy.files.len() as u64, copy.leases.len() as u64);
            for (limit, count) in [(Limit::Keys, keys), (Limit::Leases, leases)] {
                if (1..count).contains(&tenant.limits.get(limit)) {
                    return Err(Refusal::Exceeds(limit, count).into());
                }
            }
            revision = revision.max(old.revision.max(copy.revision) + SKIPPED_REVISIONS);
            settings = tenant;
            self.tenants.remove(&store);
        }
        settings.instance = job.id.0;
        self.change_tenant(job.store, now_ms, |tenant| *tenant = settings);
        let copy = self.get_mut(job.store).expect("the job's store");
        copy.mirror = None;
        if revision > copy.revision {
            (copy.revision, copy.compacted) = (revision, revision as i64);
        }
        job.step = JobStep::Finished(Outcome::Done);
        Ok(())
    }
}

fn is_replacement(plan: &Plan) -> bool {
    plan.kind == Kind::Restore && plan.tenant.instance != 0
}

/// Whether the job already is where the action leads, or is not due for its expiry.
fn has_no_effect(job: &Job, action: &Action, time: ClusterTime) -> bool {
    let (kind, outcome) = (job.plan.kind, job.step.outcome());
    let is_done = outcome == Some(Outcome::Done);
    let is_rolled_back = outcome.is_some() && !is_done;
    match action {
        Action::Start(plan) => plan.kind == kind && plan.tenant.id == job.plan.tenant.id,
        Action::Renew(_) => false,
        Action::Prepare { .. } => job.step == JobStep::Prepared,
        Action::Commit { .. } => is_done && kind != Kind::MoveIn,
        Action::Cancel => is_rolled_back,
        Action::Expire => job.deadline.is_none_or(|deadline| time < deadline),
        Action::Serve => is_done && kind == Kind::MoveIn,
        Action::Abort => kind == Kind::MoveIn && (is_rolled_back || job.step == JobStep::Aborted),
        Action::Acknowledge => kind == Kind::MoveOut && matches!(job.step, JobStep::Finished(_)),
    }
}

/// The limits of a tenant on its data, without those on its clients.
fn copy_limits(tenant: &Tenant) -> TenantLimits {
    let mut limits = tenant.limits;
    limits.set([Limit::Watches, Limit::Connections].map(|limit| (limit, 0)));
    limits.set([(Limit::LogBytesPerSecond, 0)]);
    limits
}
