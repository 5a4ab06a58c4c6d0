//! The transitions of jobs, and their effects on the stores: see [`crate::job`].

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use quorate_planted::planted;

use super::{ReplicatedState, Tenants};
use crate::codec::{DecodeError, Wire as _};
use crate::job::{
    Action, Job, JobId, JobStep, Kind, MAX_FINISHED_JOBS, MAX_JOBS, MAX_TEXT_BYTES,
    MIN_COPY_QUOTA_BYTES, Outcome, Plan, Progress, Refusal, TTL_MS,
};
use crate::tenant::{self, Limit, Phase, Tenant};
use crate::{ClusterTime, Revision, Store, StoreId, UnixMs};

/// Revisions that a replaced store skips. A client that resumes a watch asks for the revision after
/// the last one that it has seen, and must find it compacted.
const REPLACED_REVISIONS: u64 = 1_000;

/// All jobs that the cluster knows.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    by_id: BTreeMap<JobId, Job>,
    /// The running jobs, by the ids of their tenants (PHASE-3).
    running: BTreeMap<u64, JobId>,
    /// In the order in which they have finished.
    finished: VecDeque<JobId>,
    pub(super) digest: u64,
}

impl Jobs {
    /// Adds a job, or replaces one that is not finished.
    fn put(&mut self, job: Job) {
        let (id, tenant) = (job.id, job.plan.tenant.id);
        self.remove(id);
        if job.is_running() {
            self.running.insert(tenant, id);
        } else if matches!(job.step, JobStep::Finished(_)) {
            self.finished.push_back(id);
        }
        self.digest = self.digest.wrapping_add(digest(&job));
        self.by_id.insert(id, job);
        if self.finished.len() > MAX_FINISHED_JOBS
            && let Some(oldest) = self.finished.pop_front()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, id: JobId) {
        if let Some(job) = self.by_id.remove(&id) {
            self.digest = self.digest.wrapping_sub(digest(&job));
            if job.is_running() {
                self.running.remove(&job.plan.tenant.id);
            }
        }
    }

    /// Adds the job of a row. [`Tenants::check_jobs`] compares it with the stores.
    pub(crate) fn load(&mut self, job: Job) -> Result<(), DecodeError> {
        let is_second = job.is_running() && self.of_tenant(job.plan.tenant.id).is_some();
        if is_second || self.by_id.contains_key(&job.id) {
            return Err(DecodeError::Bad("job given twice"));
        }
        self.put(job);
        Ok(())
    }

    fn of_tenant(&self, id: u64) -> Option<&Job> {
        self.running.get(&id).map(|job| &self.by_id[job])
    }

    fn running(&self) -> impl Iterator<Item = &Job> {
        self.running.values().map(|job| &self.by_id[job])
    }

    /// Refuses if a running job has the id or the name of this tenant (PHASE-3).
    pub(super) fn check_idle(&self, Tenant { id, name, .. }: &Tenant) -> Result<(), Refusal> {
        let mut running = self.running().map(|job| (job.id, &job.plan.tenant));
        match running.find(|(_, other)| other.id == *id || other.name == *name) {
            Some((job, other)) => Err(Refusal::Busy(other.name.clone(), job)),
            None => Ok(()),
        }
    }
}

fn digest(job: &Job) -> u64 {
    let mut row = Vec::with_capacity(512);
    job.encode(&mut row);
    xxhash_rust::xxh3::xxh3_64(&row)
}

impl Tenants {
    /// Applies an action, whose command has these times.
    pub(super) fn change_job(
        &mut self,
        id: JobId,
        action: Action,
        (time, wall): (ClusterTime, UnixMs),
    ) -> Result<(), crate::Refusal> {
        let mut job = match (self.jobs.by_id.get(&id), action) {
            (None, Action::Start(plan)) => self.start(id, *plan, wall)?,
            (None, _) => return Err(Refusal::NotFound(id).into()),
            (Some(job), action) => match self.advance(job.clone(), action, time)? {
                Some(job) => job,
                None => return Ok(()),
            },
        };
        let has_deadline =
            job.is_running() && (job.plan.kind != Kind::MoveIn || planted!(ExpiresFollower));
        job.deadline = has_deadline.then(|| ClusterTime(time.0.saturating_add(TTL_MS)));
        job.updated_at = wall;
        self.jobs.put(job);
        Ok(())
    }

    /// Returns the job after an action; `None` if that has no effect, as when it is repeated.
    fn advance(
        &mut self,
        mut job: Job,
        action: Action,
        time: ClusterTime,
    ) -> Result<Option<Job>, crate::Refusal> {
        let (kind, outcome) = (job.plan.kind, job.step.outcome());
        let is_done = outcome == Some(Outcome::Done);
        let is_move_in = kind == Kind::MoveIn;
        let step = match (&action, job.step) {
            (Action::Commit { .. }, JobStep::Delivering(_)) if planted!(CommitsWithoutHold) => {
                JobStep::Holding
            }
            (Action::Cancel, JobStep::Prepared) if planted!(CancelsPreparedCopy) => {
                JobStep::Copying
            }
            (Action::Prepare { .. }, JobStep::Aborted) if planted!(PreparesAbortedCopy) => {
                JobStep::Copying
            }
            _ => job.step,
        };
        job.step = match (action, step) {
            (Action::Start(plan), _) => {
                if (plan.kind, plan.tenant.id) != (kind, job.plan.tenant.id) {
                    return Err(Refusal::Invalid("id").into());
                }
                return Ok(None);
            }
            (Action::Renew(progress), step) if job.is_running() => {
                check_text(&progress.activity, "activity")?;
                job.progress = progress;
                step
            }
            (Action::Prepare { revision, tenant }, JobStep::Copying) if is_move_in => {
                self.prepare(&mut job, revision, &tenant)?
            }
            (Action::Prepare { .. }, JobStep::Prepared) => return Ok(None),
            (Action::Commit { revision, bump_revision }, JobStep::Copying) if !is_move_in => {
                self.check_copy(&job, revision)?;
                self.serve(&job, bump_revision)?
            }
            (Action::Commit { revision, .. }, JobStep::Holding) => {
                // Only a restore of the cluster can have changed it.
                if self.store(job.store).revision != revision {
                    return Err(Refusal::Unverified(job.id).into());
                }
                self.set_phase(job.store, Phase::Moved(job.id));
                JobStep::Delivering(Outcome::Done)
            }
            (Action::Commit { .. }, _) if is_done && !is_move_in => return Ok(None),
            (Action::Cancel, JobStep::Copying | JobStep::Aborted | JobStep::Holding) => {
                self.roll_back(&job, Outcome::Cancelled)
            }
            (Action::Cancel, JobStep::Delivering(_) | JobStep::Finished(_)) if !is_done => {
                return Ok(None);
            }
            (Action::Expire, _) => match job.deadline {
                Some(deadline) if deadline <= time || planted!(ExpiresRenewedJob) => {
                    self.roll_back(&job, Outcome::Expired)
                }
                // A renewal or a commit was logged first.
                Some(_) | None => return Ok(None),
            },
            (Action::Serve, JobStep::Prepared) => self.serve(&job, 0)?,
            (Action::Serve, _) if is_move_in && is_done => return Ok(None),
            (Action::Abort, JobStep::Copying | JobStep::Prepared) if is_move_in => {
                self.set_phase(job.store, Phase::Filling(job.id));
                JobStep::Aborted
            }
            (Action::Abort, _) if is_move_in && !is_done => return Ok(None),
            (Action::Acknowledge, JobStep::Delivering(outcome)) => JobStep::Finished(outcome),
            (Action::Acknowledge, JobStep::Finished(_)) if kind == Kind::MoveOut => {
                return Ok(None);
            }
            (
                Action::Renew(_)
                | Action::Prepare { .. }
                | Action::Commit { .. }
                | Action::Cancel
                | Action::Serve
                | Action::Abort
                | Action::Acknowledge,
                step,
            ) => {
                let ended = outcome.map(|outcome| Refusal::Ended(job.id, outcome));
                return Err(ended.unwrap_or(Refusal::WrongStep(job.id, step)).into());
            }
        };
        Ok(Some(job))
    }

    fn start(&mut self, id: JobId, plan: Plan, wall: UnixMs) -> Result<Job, crate::Refusal> {
        plan.tenant.check_new()?;
        check_text(&plan.command, "command")?;
        if id.0 == 0 {
            return Err(Refusal::Invalid("id").into());
        }
        let predecessor = self.jobs.of_tenant(plan.tenant.id).filter(|other| {
            [other.plan.kind, plan.kind] == [Kind::MoveIn; 2]
                && other.plan.tenant.name == plan.tenant.name
                && (other.step != JobStep::Prepared || planted!(TakesOverPreparedCopy))
        });
        let store = match predecessor.cloned() {
            Some(predecessor) => self.take_over(predecessor, (id, &plan), wall),
            None => self.claim(id, &plan)?,
        };
        let is_move_out = plan.kind == Kind::MoveOut;
        Ok(Job {
            id,
            plan,
            store,
            step: if is_move_out { JobStep::Holding } else { JobStep::Copying },
            deadline: None,
            progress: Progress::default(),
            started_at: wall,
            updated_at: wall,
        })
    }

    /// Creates or holds the store of a new job.
    fn claim(&mut self, id: JobId, plan: &Plan) -> Result<StoreId, crate::Refusal> {
        self.jobs.check_idle(&plan.tenant)?;
        if self.jobs.by_id.len() - self.jobs.finished.len() >= MAX_JOBS {
            return Err(Refusal::TooMany.into());
        }
        if plan.creates_tenant() {
            self.check_vacancy(&plan.tenant)?;
            return Ok(self.add_store(new_copy_for(id, &plan.tenant)));
        }
        let (store, tenant) = self.subject(plan)?;
        if plan.kind == Kind::MoveOut {
            self.set_phase(store, Phase::Held(id));
            return Ok(store);
        }
        let copy = copy_for(id, tenant);
        Ok(self.add_store(copy))
    }

    /// The tenant that a job replaces or moves, with its store.
    fn subject(&self, plan: &Plan) -> Result<(StoreId, &Tenant), crate::Refusal> {
        let (store, tenant) = self.find_unmoved(plan.tenant.id)?;
        if (&tenant.name, tenant.instance) != (&plan.tenant.name, plan.tenant.instance) {
            return Err(Refusal::OtherInstance(tenant.name.clone()).into());
        }
        // Its clients may be writing to etcd.
        if self.store(store).mirror().is_some() {
            return Err(Refusal::IsMirror.into());
        }
        Ok((store, tenant))
    }

    /// Ends a move in, and returns the store of its successor.
    fn take_over(&mut self, old: Job, (id, plan): (JobId, &Plan), wall: UnixMs) -> StoreId {
        let (store, copy) = (old.store, new_copy_for(id, &plan.tenant));
        // v2 nodes take revisions that the source does not have.
        let can_follow = old.plan.tenant.instance == plan.tenant.instance
            && !self.store(store).mirror.is_some_and(|mirror| mirror.is_v2);
        self.jobs.put(Job {
            step: JobStep::Finished(Outcome::Superseded),
            updated_at: wall,
            ..old
        });
        if !can_follow {
            self.delete(store);
            return self.add_store(copy);
        }
        self.update_tenant(store, |tenant| *tenant = copy);
        store
    }

    fn check_copy(&self, job: &Job, revision: Revision) -> Result<(), Refusal> {
        let store = self.store(job.store);
        let is_complete = !store.is_incomplete() && store.revision == revision;
        if store.mirror().is_none() || !is_complete && !planted!(CommitsIncompleteCopy) {
            return Err(Refusal::Unverified(job.id));
        }
        Ok(())
    }

    fn prepare(
        &mut self,
        job: &mut Job,
        revision: Revision,
        source: &Tenant,
    ) -> Result<JobStep, Refusal> {
        let tenant = &mut job.plan.tenant;
        if (source.id, source.instance) != (tenant.id, tenant.instance) {
            return Err(Refusal::OtherInstance(tenant.name.clone()));
        }
        (tenant.is_open, tenant.is_suspended) = (source.is_open, source.is_suspended);
        tenant.limits = source.limits;
        self.check_copy(job, revision)?;
        self.set_phase(job.store, Phase::Prepared(job.id));
        Ok(JobStep::Prepared)
    }

    /// Makes the complete store of a job that of its tenant (PHASE-1).
    fn serve(&mut self, job: &Job, bump_revision: u64) -> Result<JobStep, crate::Refusal> {
        let copy = self.store(job.store);
        let mut revision = copy.revision.get().saturating_add(bump_revision);
        let (replaced, tenant) = if job.plan.creates_tenant() {
            (None, &job.plan.tenant)
        } else {
            let (replaced, tenant) = self.subject(&job.plan)?;
            let old = self.store(replaced);
            check_replacement(old, tenant, copy)?;
            revision = revision.max(old.revision.max(copy.revision).get() + REPLACED_REVISIONS);
            (Some(replaced), tenant)
        };
        // A move skips nothing, so its verdict is never refused.
        if revision > Revision::MAX_LOADED.max(copy.revision).get() {
            return Err(Refusal::Invalid("revision").into());
        }
        let tenant = Tenant { instance: job.id.0, phase: Phase::Serving, ..tenant.clone() };
        if let Some(replaced) = replaced {
            self.delete(replaced);
        }
        let mut store = self.remove(job.store);
        (store.tenant, store.mirror) = (Some(tenant), None);
        if revision > store.revision.get() {
            store.revision = Revision::new(revision);
            store.compacted = store.revision.to_wire();
        }
        self.insert(job.store, store).expect("PHASE-3");
        Ok(JobStep::Finished(Outcome::Done))
    }

    fn roll_back(&mut self, job: &Job, outcome: Outcome) -> JobStep {
        if job.step == JobStep::Holding {
            if !planted!(RollbackKeepsHold) {
                self.set_phase(job.store, Phase::Serving);
            }
            if planted!(ForgetsVerdict) {
                return JobStep::Finished(outcome);
            }
            // PHASE-4: the target may be prepared.
            return JobStep::Delivering(outcome);
        }
        self.delete(job.store);
        JobStep::Finished(outcome)
    }

    /// Suspends the held tenants, because the cluster has lost entries. One of those may have
    /// committed a move, so the expiry of its hold must not let the tenant serve.
    pub(crate) fn suspend_held(&mut self) {
        let holds = self.jobs.running().filter(|job| job.step == JobStep::Holding);
        let stores: Vec<_> = holds.map(|job| job.store).collect();
        for store in stores {
            self.update_tenant(store, |tenant| tenant.is_suspended = true);
        }
    }

    fn set_phase(&mut self, store: StoreId, phase: Phase) {
        self.update_tenant(store, |tenant| tenant.phase = phase);
    }

    /// Checks that the loaded jobs and the phases of the stores agree, which the transitions
    /// assert.
    pub(crate) fn check_jobs(&self) -> Result<(), DecodeError> {
        let tenants = self.stores.values().filter_map(|(store, _)| store.tenant());
        let is_claimed =
            |tenant: &&Tenant| !matches!(tenant.phase, Phase::Serving | Phase::Moved(_));
        let agrees = |job: &Job| {
            let phase = match (job.plan.kind, job.step) {
                (Kind::MoveOut, JobStep::Holding) => Phase::Held(job.id),
                (Kind::MoveIn, JobStep::Prepared) => Phase::Prepared(job.id),
                (Kind::MoveIn, JobStep::Aborted)
                | (Kind::Restore | Kind::Clone | Kind::MoveIn, JobStep::Copying) => {
                    Phase::Filling(job.id)
                }
                _ => return false,
            };
            let planned = &job.plan.tenant;
            let tenant = self.stores.get(&job.store).and_then(|(store, _)| store.tenant());
            let namesakes = self.jobs.running();
            let namesakes = namesakes.filter(|other| other.plan.tenant.name == planned.name);
            tenant.is_some_and(|tenant| (tenant.id, tenant.phase) == (planned.id, phase))
                && planned.check_new().is_ok()
                && namesakes.count() == 1
                && (!job.plan.creates_tenant() || self.check_unique(planned).is_ok())
        };
        let is_valid = tenants.filter(is_claimed).count() == self.jobs.running.len()
            && self.jobs.running().all(agrees)
            && (self.jobs.by_id.values()).all(|job| job.is_running() || job.deadline.is_none());
        is_valid.then_some(()).ok_or(DecodeError::Bad("job"))
    }
}

/// The identity of a store while a job fills it for `tenant`. It has the tenant's limits on data,
/// which decide what may be copied (IMPORT-2). It gets the other settings at the end.
fn copy_for(job: JobId, tenant: &Tenant) -> Tenant {
    let mut copy = Tenant::new(tenant.id, tenant.name.clone());
    (copy.instance, copy.phase) = (job.0, Phase::Filling(job));
    copy.limits = tenant.limits;
    // They are meant for the tenant's clients, and must not slow the worker.
    copy.limits.set([(Limit::Watches, 0), (Limit::Connections, 0), (Limit::LogBytesPerSecond, 0)]);
    copy
}

/// The same for a tenant that does not exist yet. Its data may exceed its quota, which nobody can
/// raise here. But an untrusted source must not fill the disks.
fn new_copy_for(job: JobId, tenant: &Tenant) -> Tenant {
    let mut copy = copy_for(job, tenant);
    let quota_bytes = match tenant.limits.get(Limit::QuotaBytes) {
        0 => 0,
        bytes => bytes.saturating_mul(2).max(MIN_COPY_QUOTA_BYTES),
    };
    copy.limits.set([(Limit::QuotaBytes, quota_bytes)]);
    copy
}

fn check_text(text: &str, field: &'static str) -> Result<(), Refusal> {
    (text.len() <= MAX_TEXT_BYTES).then_some(()).ok_or(Refusal::Invalid(field))
}

/// Checks that `copy` may replace the `old` store of `tenant`. The commands of a mirror may
/// exceed its limits.
fn check_replacement(old: &Store, tenant: &Tenant, copy: &Store) -> Result<(), Refusal> {
    let (keys, leases) = (copy.live_key_count(), copy.leases.len() as u64);
    if keys == 0 && old.live_key_count() > 0 {
        return Err(Refusal::Empty(old.live_key_count()));
    }
    // Writes through several members can together exceed the limit on memory (IMPORT-2).
    let memory_bytes = copy.live_memory / crate::tenant::import::HEADROOM;
    for (limit, count) in
        [(Limit::Keys, keys), (Limit::Leases, leases), (Limit::MemoryBytes, memory_bytes)]
    {
        if count > tenant.limits.max(limit) {
            return Err(Refusal::Exceeds(limit, count));
        }
    }
    Ok(())
}

impl ReplicatedState {
    /// All jobs: first the unfinished ones, then the others in the order of their ends.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        let jobs = &self.tenants.jobs;
        let unfinished =
            (jobs.by_id.values()).filter(|job| !matches!(job.step, JobStep::Finished(_)));
        unfinished.chain(jobs.finished.iter().map(|id| &jobs.by_id[id]))
    }

    /// The job with this id.
    pub fn job(&self, id: JobId) -> Option<&Job> {
        self.tenants.jobs.by_id.get(&id)
    }

    /// The running job of the tenant with this id.
    pub fn job_of(&self, tenant: u64) -> Option<&Job> {
        self.tenants.jobs.of_tenant(tenant)
    }

    /// The store that a running job fills or holds.
    ///
    /// # Errors
    /// [`Refusal::NotFound`], [`Refusal::Ended`].
    pub fn job_store(&self, id: JobId) -> Result<StoreId, Refusal> {
        let job = self.job(id).ok_or(Refusal::NotFound(id))?;
        let outcome = job.step.outcome();
        outcome.map_or(Ok(job.store), |outcome| Err(Refusal::Ended(id, outcome)))
    }

    /// The deadlines of the jobs that have one.
    pub fn job_deadlines(&self) -> BTreeMap<JobId, ClusterTime> {
        let running = self.tenants.jobs.running();
        running.filter_map(|job| Some((job.id, job.deadline?))).collect()
    }

    /// The existing stores that a change may affect: first the one whose time may start or stop,
    /// then the one that it may replace.
    pub fn stores_of_change(&self, change: &tenant::Change) -> [Option<StoreId>; 2] {
        match change {
            tenant::Change::Create(_) => [None; 2],
            tenant::Change::Set { id, .. } | tenant::Change::Delete { id } => {
                [self.find_by_id(*id), None]
            }
            tenant::Change::Job { id, action } => match (self.job(*id), action) {
                (Some(job), _) => [Some(job.store), self.find_by_id(job.plan.tenant.id)],
                (None, Action::Start(plan)) => [self.find_by_id(plan.tenant.id), None],
                (None, _) => [None; 2],
            },
        }
    }
}
